"""The default backend: fold tokens into equal cells, and run one dense attention per pattern and cell size."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

import torch
import torch.nn.functional as F
from einops import rearrange
from torch import Tensor

from ...core.versions import zip_strict
from ...core.versions.pytorch import scaled_dot_product_attention
from ...errors import UserError
from ..patterns import Pattern
from ..patterns.axes import AxisCells, pattern_axes
from ..patterns.grid import Grid
from . import limits, sdpa
from .masked import Heads
from .sliding import CellAttention, attend_in_tiles
from .summary import attend_with_summary

PatternAttention = Callable[[Tensor, Tensor, Tensor, Pattern], Tensor]
"""Attention of some heads, all of one pattern, on q, k, v "b heads n d"."""


def folded(q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid) -> Heads:
    """Return routed attention, one pattern per head; neighbouring heads of equal pattern share their calls."""
    return attend_by_pattern(partial(_attend_under_pattern, grid=grid), q, k, v, patterns)


def _attend_under_pattern(q: Heads, k: Heads, v: Heads, pattern: Pattern, grid: Grid) -> Heads:
    if pattern.summary:
        return attend_with_summary(dense_attention, q, k, v, pattern, grid)
    return attend_in_cells(dense_attention, q, k, v, pattern, grid)[0]


def attend_by_pattern(attention: PatternAttention, q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern]) -> Heads:
    """Call `attention` for each run of neighbouring heads of equal pattern, and return the outputs of all heads."""
    outputs = []
    for pattern, heads in runs_of_equal_patterns(patterns):
        with sdpa.prefer_backend_of_pattern(pattern):
            outputs.append(attention(q[:, heads], k[:, heads], v[:, heads], pattern))
    return concatenate(outputs, dim=1)


def runs_of_equal_patterns(patterns: Sequence[Pattern]) -> list[tuple[Pattern, slice]]:
    """Return the runs of equal neighbours: each pattern with the slice of heads that use it."""
    # Not itertools.groupby, which torch.compile cannot trace.
    borders = [head for head in range(1, len(patterns)) if patterns[head] != patterns[head - 1]]
    ends = [*borders, len(patterns)] if patterns else []
    return [(patterns[start], slice(start, stop)) for start, stop in zip([0, *borders], ends)]


def attend_in_cells(
    attention: CellAttention, q: Tensor, k: Tensor, v: Tensor, pattern: Pattern, grid: Grid, *, chunked: bool = True
) -> tuple[Tensor, ...]:
    """Apply `attention` to every set of queries that share their keys, and put its results back in token order.

    Cells go into the batch. A pattern that slides over frames takes one call per frame, with a slice of the keys; one
    that slides over rows or columns is cut into masked tiles (see `sliding`), so memory stays linear in tokens. Text
    keys join those of every cell, and text queries take one call with all keys. `chunked`: see `attend_in_tiles`.
    """
    if pattern.summary:
        raise UserError(f"attention inside a pattern ignores the summary of {pattern.name}; use it without +summary")
    if not pattern.text:
        return _attend_in_video_cells(attention, q, k, v, pattern, grid, chunked)
    text = slice(pattern.text)

    def attend_with_text(q: Tensor, cell_k: Tensor, cell_v: Tensor, mask: Tensor | None) -> tuple[Tensor, ...]:
        pairs = (
            (x[:, :, text].repeat_interleave(len(cell) // len(x), 0), cell) for x, cell in ((k, cell_k), (v, cell_v))
        )
        keys, values = (torch.cat(pair, dim=2) for pair in pairs)
        return attention(q, keys, values, None if mask is None else F.pad(mask, (pattern.text, 0), value=True))

    video_q, video_k, video_v = (x[:, :, pattern.text :] for x in (q, k, v))
    video = _attend_in_video_cells(attend_with_text, video_q, video_k, video_v, pattern, grid, chunked)
    return tuple(torch.cat(outputs, dim=2) for outputs in zip_strict(attention(q[:, :, text], k, v, None), video))


def _attend_in_video_cells(
    attention: CellAttention, q: Tensor, k: Tensor, v: Tensor, pattern: Pattern, grid: Grid, chunked: bool
) -> tuple[Tensor, ...]:
    along_t, along_h, along_w = axes = pattern_axes(pattern, grid)
    if along_h.reach or along_w.reach:
        return attend_in_tiles(attention, q, k, v, axes, chunked=chunked)
    q, k, v = (rearrange(x, "b heads (t h w) d -> b heads t h w d", t=grid.t, h=grid.h) for x in (q, k, v))
    frames = []
    for t in along_t.spans:
        rows = []
        for h in along_h.spans:
            cells = [_attend_in_equal_cells(attention, q, k, v, t, h, w) for w in along_w.spans]
            rows.append(concatenate_each(cells, dim=4))
        frames.append(concatenate_each(rows, dim=3))
    return tuple(rearrange(x, "b heads t h w d -> b heads (t h w) d") for x in concatenate_each(frames, dim=2))


def _attend_in_equal_cells(
    attention: CellAttention, q: Tensor, k: Tensor, v: Tensor, t: AxisCells, h: AxisCells, w: AxisCells
) -> tuple[Tensor, ...]:
    to_cells = "b heads (i t) (j h) (k w) d -> (b i j k) heads (t h w) d"
    cells = {"i": t.cells, "j": h.cells, "k": w.cells}
    queries = rearrange(q[:, :, t.queries, h.queries, w.queries], to_cells, **cells)
    keys, values = (rearrange(x[:, :, t.keys, h.keys, w.keys], to_cells, **cells) for x in (k, v))
    from_cells = "(b i j k) heads (t h w) d -> b heads (i t) (j h) (k w) d"
    sizes = {"t": t.sizes.queries, "h": h.sizes.queries}
    return tuple(rearrange(x, from_cells, **cells, **sizes) for x in attention(queries, keys, values, None))


def concatenate(tensors: list[Tensor] | tuple[Tensor, ...], dim: int) -> Tensor:
    """Concatenate tensors, without copying a single one."""
    return tensors[0] if len(tensors) == 1 else torch.cat(tensors, dim)


def concatenate_each(tuples: Sequence[tuple[Tensor, ...]], dim: int) -> tuple[Tensor, ...]:
    """Concatenate tuples of tensors position by position."""
    return tuple(concatenate(tensors, dim) for tensors in zip_strict(*tuples))


def dense_attention(q: Tensor, k: Tensor, v: Tensor, mask: Tensor | None) -> tuple[Tensor, ...]:
    """Attend to every key, or to those that the mask leaves."""
    if q.device.type == "cuda" and not limits.is_within_limits(q, k, v):
        return limits.attend_within_limits(_scaled_attention, q, k, v, mask)
    return (F.scaled_dot_product_attention(q, k, v, attn_mask=mask),)


def _scaled_attention(q: Tensor, k: Tensor, v: Tensor, mask: Tensor | None, scale: float) -> tuple[Tensor]:
    return (scaled_dot_product_attention(q, k, v, mask, scale=scale),)


@torch.no_grad()
def fastest_backends(layers: Sequence[Sequence[Pattern]], grid: Grid, d: int, like: Tensor) -> dict[Pattern, str]:
    """Return for each pattern the dense backend with which `folded` is the fastest on its heads.

    `layers` holds a pattern per head; `like` has the device and dtype. On the CPU there is one backend and nothing is
    timed.
    """
    group_sizes = usual_group_sizes(layers)
    backends = dict.fromkeys(group_sizes, sdpa.PLAIN)
    if like.device.type != "cuda":
        return backends
    generator = torch.Generator(like.device).manual_seed(0)
    for pattern, heads in group_sizes.items():
        shape = (3, 1, grid.tokens, heads, d)  # as a projection leaves tokens
        q, k, v = torch.randn(shape, generator=generator, device=like.device, dtype=like.dtype).transpose(2, 3)
        call = partial(_attend_under_pattern, q, k, v, pattern, grid)
        backends[pattern] = sdpa.fastest_backend(call, like.device)
    return backends


def usual_group_sizes(layers: Sequence[Sequence[Pattern]]) -> dict[Pattern, int]:
    """Return how many heads share a call of each pattern in most layers; of equally frequent numbers the larger."""
    counts: dict[Pattern, Counter[int]] = {}
    for patterns in layers:
        for pattern, run in runs_of_equal_patterns(patterns):
            counts.setdefault(pattern, Counter())[run.stop - run.start] += 1
    return {pattern: max(sizes.items(), key=lambda item: (item[1], item[0]))[0] for pattern, sizes in counts.items()}
