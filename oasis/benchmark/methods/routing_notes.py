"""What identifies the routing of a method, and what a caption says about it."""

import re
from collections.abc import Collection
from pathlib import Path

from oasis.core import runs
from oasis.core.runs.formatting import list_names
from oasis.networks.loader import Routing
from oasis.routing import RoutingTable


def routing_key(table: RoutingTable | None) -> str:
    """Return a hash of a routing, or "" for dense attention."""
    if table is None:
        return ""
    patterns = [pattern.to_json() for pattern in table.pattern_by_head.values()]
    names = {"layers": table.layer_names} if table.parts else {}
    return runs.hash_of_values(patterns=patterns, of=table.weights_sha256, **names)


def routed_title(title: str, table: RoutingTable | None) -> str:
    """Return a title such as "DOVE (routed 50%)", with the share of the attention FLOPs that a routing keeps."""
    plain = re.sub(r" \((dense|routed( \d+%)?)\)$", "", title)
    if table is None:
        return f"{plain} (dense)"
    ratio = table.rule.get("attention_flops_ratio")
    words = [] if re.search(r"\brouted\b", plain, re.IGNORECASE) else ["routed"]
    if isinstance(ratio, int | float):
        words.append(f"{ratio:.0%}")
    return f"{plain} ({' '.join(words)})" if words else plain


def describe_routing(title: str, table: RoutingTable | None, given: Routing | None) -> list[str]:
    """Return a sentence on a method's routing, if it has one. `given` is what the user passed."""
    if table is None:
        return []
    origin = f"the routing {Path(*Path(given).parts[-2:])}" if isinstance(given, str | Path) else "a routing"
    patterns = table.pattern_by_head.values()
    heads = f"{sum(pattern.kind != 'global' for pattern in patterns)} of {len(patterns)} heads are restricted"
    return [f"{title} runs with {origin if given else 'the routing that it was trained with'} ({heads})"]


def warn_of_profiled_clips(title: str, table: RoutingTable | None, clips: Collection[str]) -> list[str]:
    """Return a warning if a routing may have been chosen on the clips that score it."""
    profiled = table.probe.get("clips") if table else None
    inputs = {str(name).partition(", forward ")[0] for name in profiled} if isinstance(profiled, list) else set()
    names = inputs.union(*(name.split(" + ") for name in inputs))  # a script may have had several clips in one run
    seen = [clip for clip in clips if clip in names]
    return [f"The routing of {title} was profiled on clips of the same names: {list_names(seen)}"] if seen else []
