"""Allocate the buffers of the Triton kernels and launch them. Nothing here waits for the device."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from triton import cdiv, next_power_of_2

from ...patterns import Pattern
from ...patterns.grid import Grid
from ...patterns.tiles import KEY_STEP
from ...tensors import Float
from ..masked import MASKED, Heads
from . import summaries
from .attention import attend_tiles
from .plan import Plan, guard_bits, layout, plans

SEED_ROWS, KEY_ROWS, WINDOW_ROWS = 16, 128, 64
"""The seeds, keys and windows of one program of the kernels that build summaries."""
MAX_PROGRAMS = 65_535
"""CUDA's limit for the second and the third axis of a launch."""
COMPILER_OPTIONS = {"num_stages": 2, "enable_fp_fusion": True}
"""Two stages of prefetched keys fit the shared memory of every supported GPU."""
Arguments = dict[str, Any]
"""The arguments of all kernels by name. Each kernel takes those that its signature lists."""


def attend_heads(
    q: Heads,
    k: Heads,
    v: Heads,
    out: Heads,
    patterns: tuple[Pattern | None, ...],
    grid: Grid,
    key_bias: Float[Tensor, "b heads n"] | None,
) -> None:
    """Write the attention of the heads that have a pattern into `out`. Channels and `key_bias` must be contiguous."""
    batch, heads, length, width = q.shape
    offsets, unit = layout(batch, heads, tuple(x.stride()[:3] for x in (q, k, v, out)), width, q.device)
    layer: Arguments = {"q": q, "k": k, "v": v, "out": out, "layout": offsets, "key_bias": key_bias}
    layer |= {"length": length, "text": length - grid.tokens, "guard_bits": guard_bits(grid)}
    layer |= {"WIDTH": width, "D": max(16, next_power_of_2(width)), "UNIT": unit}
    for plan in plans(patterns, grid, batch, q.device):
        arguments = layer | {"tokens": plan.tokens}
        arguments |= dict.fromkeys(("summary_keys", "summary_values", "summary_biases"))
        if plan.summary_heads:
            _build_summaries(arguments, plan, grid)
        for (rows, slides), tiles in plan.tiles.items():
            arguments |= {"tiles": tiles, "positions": plan.positions if slides else None}
            launch(attend_tiles, (len(tiles),), arguments, ROWS=rows, STEP=KEY_STEP, num_warps=rows // 16)


def launch(kernel: Any, programs: tuple[int, ...], arguments: Arguments, **options: int) -> None:
    """Launch a kernel with the arguments that it names."""
    named = {name: arguments[name] for name in kernel.arg_names if name in arguments}
    kernel[programs](**named, **options, **COMPILER_OPTIONS)


def _build_summaries(arguments: Arguments, plan: Plan, grid: Grid) -> None:
    """Fill the summary keys, values and biases of `arguments`."""
    heads, blocks = len(plan.summary_heads), cdiv(grid.tokens, KEY_ROWS)
    windows = max(head.windows for head in plan.summary_heads)
    clusters = max(head.clusters for head in plan.summary_heads)
    arguments |= _buffers(plan, blocks, arguments["D"], like=arguments["k"])
    arguments |= {"heads": plan.summary_table, "blocks": blocks, "visible": _visible(arguments["key_bias"], grid)}

    window_programs = heads, min(windows, MAX_PROGRAMS), cdiv(windows, MAX_PROGRAMS)
    launch(summaries.average_queries, window_programs, arguments, STEP=64, num_warps=8)
    launch(summaries.project_seeds, (heads, cdiv(clusters, SEED_ROWS)), arguments, ROWS=SEED_ROWS, STEP=16, num_warps=4)
    launch(summaries.assign_keys, (heads, blocks), arguments, ROWS=KEY_ROWS, STEP=64, num_warps=8)
    arguments["starts"] = arguments["counts"].cumsum(0, dtype=torch.int32)
    launch(summaries.sort_keys, (heads, blocks), arguments, ROWS=KEY_ROWS, num_warps=4)
    programs = heads, clusters, cdiv(windows, WINDOW_ROWS)
    launch(summaries.summarise_clusters, programs, arguments, ROWS=WINDOW_ROWS, STEP=32, num_warps=8)


def _buffers(plan: Plan, blocks: int, channels: int, like: Tensor) -> Arguments:
    windows = sum(head.windows for head in plan.summary_heads)
    clusters = sum(head.clusters for head in plan.summary_heads)
    pairs = sum(head.windows * head.clusters for head in plan.summary_heads)
    keys = len(plan.summary_heads) * blocks * KEY_ROWS
    return {
        "means": like.new_empty(windows, channels, dtype=torch.float32),
        "tops": like.new_empty(windows, dtype=torch.float32),
        **{name: like.new_empty(clusters, channels) for name in ("coarse", "fine")},
        **{name: like.new_empty(clusters, dtype=torch.float32) for name in ("scales", "offsets")},
        **{name: like.new_empty(keys, dtype=torch.int32) for name in ("labels", "members")},
        "counts": like.new_zeros(1 + clusters * blocks, dtype=torch.int32),
        **{name: like.new_empty(pairs, channels) for name in ("summary_keys", "summary_values")},
        "summary_biases": like.new_empty(pairs, dtype=torch.float32),
    }


def _visible(key_bias: Tensor | None, grid: Grid) -> Tensor | None:
    """Return for each head how many tokens of the grid are no padding, followed by their indices."""
    if key_bias is None:
        return None
    is_padding = key_bias[..., -grid.tokens :] <= MASKED / 2
    return torch.cat([(~is_padding).sum(-1, keepdim=True), is_padding.byte().argsort(stable=True)], dim=-1)
