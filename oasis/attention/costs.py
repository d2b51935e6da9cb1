"""What a head of one layer costs, dense and under a pattern, and the name by which tables know that layer."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from .calls import AttentionCall
from .patterns import GLOBAL, Pattern, parse_pattern
from .patterns.grid import Grid
from .patterns.pairs import attended_pairs


def layer_name(call: AttentionCall) -> str:
    """Return the name of a layer's module. Its later layers in the same forward pass end in ":2", ":3" and so on."""
    return f"{call.module}:{call.repeat + 1}" if call.repeat else call.module


def head_flops(call: AttentionCall, pattern: Pattern) -> int:
    """Return the FLOPs of one head under a pattern, for all batch items and windows of a layer."""
    batch, _, queries, width = call.query.shape
    grid, keys = call.key_tokens.grid, call.key.shape[2]
    pairs = attended_pairs(replace(pattern, text=keys - grid.tokens), grid) * queries // keys
    return 2 * batch * pairs * (width + call.value.shape[-1]) + sum(head_flops(part, pattern) for part in call.rest)


def why_routing_saves_nothing(call: AttentionCall) -> str:
    """Return why patterns can be applied to a layer only as masks on all its scores, or "" if they save work."""
    if call.score_rows is not None:
        return "its attention kernel has a sparse mask of its own"
    if call.logits is not None:
        return "it computes all attention scores itself"
    if call.is_sliced:
        return "it takes its queries in slices"
    return "it attends to cached keys or to other frames" if call.has_other_keys else ""


def with_costs(call: AttentionCall, rows: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Add the name, grid and FLOPs of a layer to rows that have a `pattern`; see `oasis.routing.layers.joined_rows`."""
    shared = {
        "module": layer_name(call),
        **grid_columns(call.key_tokens.grid),
        "dense_flops": head_flops(call, GLOBAL),
        "saves_nothing": why_routing_saves_nothing(call),
    }
    flops = {name: head_flops(call, parse_pattern(name)) for name in {row["pattern"] for row in rows}}
    return [{**row, **shared, "flops": flops[row["pattern"]]} for row in rows]


def grid_columns(grid: Grid) -> dict[str, int]:
    """Return a grid as the columns T, H and W of heads.csv."""
    return {"T": grid.t, "H": grid.h, "W": grid.w}
