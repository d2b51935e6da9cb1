"""What identifies the routing of a method, and what a caption says about it."""

import contextlib
import re
from pathlib import Path

from oasis.benchmark.datasets.discovery import Dataset
from oasis.benchmark.store.store import ResultStore
from oasis.core import runs
from oasis.core.runs.formatting import list_names
from oasis.data import builtin, thumbnails
from oasis.data.video.source import frame_arrays
from oasis.networks.loader import Routing
from oasis.routing import RoutingTable
from oasis.routing.heads import THUMBNAILS


def routing_key(table: RoutingTable | None) -> str:
    """Return a hash of a routing, or "" for dense attention."""
    if table is None:
        return ""
    patterns = [pattern.to_json() for pattern in table.pattern_by_head.values()]
    names = {"layers": table.layer_names} if table.parts else {}
    return runs.hash_of_values(patterns=patterns, of=table.weights_sha256, **names)


def without_routing(title: str) -> str:
    """Return a title without the words that `routed_title` has added."""
    return re.sub(r" \((dense|routed( \d+%)?)\)$", "", title)


def routed_title(title: str, table: RoutingTable | None) -> str:
    """Return a title such as "DOVE (routed 50%)", with the share of the attention FLOPs that a routing keeps."""
    plain = without_routing(title)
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


def warn_of_profiled_clips(title: str, table: RoutingTable | None, dataset: Dataset, store: ResultStore) -> list[str]:
    """Return a warning if a routing was chosen on frames of the clips that score it. Not every routing tells."""
    if table is None or not (profiled := table.probe.get(THUMBNAILS)):
        return []
    seen = [clip for clip in dataset.clips if thumbnails.any_match(profiled, _thumbnails(dataset, clip, store))]
    return [f"The routing of {title} was profiled on the test clips {list_names(seen)}"] if seen else []


def _thumbnails(dataset: Dataset, clip: str, store: ResultStore) -> list[str]:
    """Return a thumbnail of every frame of a clip."""
    path = (dataset.inputs or dataset.gt_paths).get(clip)

    def read() -> list[str]:
        with contextlib.suppress(OSError, ValueError):  # scoring reports an unreadable clip
            frames = frame_arrays(path) if path else builtin.render_clip(clip, degraded=False).hr
            return list(map(thumbnails.of_frame, frames))
        return []

    return store.cached([THUMBNAILS, dataset.hashes[path] if path else clip], read)
