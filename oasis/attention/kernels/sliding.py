"""Sliding-window attention as batched dense attention on tiles with a halo, on any device, forward and backward.

Rows and columns are cut into small tiles. The keys of a tile and of its halo are gathered once for all frames, frame
after frame, so the keys that one query frame needs are a view of that copy. A mask hides what a query must not see.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, Optional

import torch
from einops import rearrange, repeat
from torch import Tensor

from ...core.versions import zip_strict
from ...core.versions.pytorch import is_compiling
from ..patterns.axes import Axis, AxisTiles, sliding_tiles
from ..tensors import Bool, Int

CellAttention = Callable[[Tensor, Tensor, Tensor, Optional[Tensor]], tuple[Tensor, ...]]
"""Dense attention on q, k, v ("b heads n d") and a boolean mask ("b 1 n m" or None), returning "b heads n x"."""
CPU_BYTES = 8 * 2**20
"""Bytes of keys processed at a time on a CPU. Small temporaries stay in the cache and reuse mapped memory."""


class _Tiles(NamedTuple):
    """The token numbers of the queries and keys of each tile, and the mask between one frame of either."""

    queries: Int[Tensor, "tiles t q"]
    keys: Int[Tensor, "tiles t k"]
    visible: Bool[Tensor, "tiles q k"]


def attend_in_tiles(
    attention: CellAttention, q: Tensor, k: Tensor, v: Tensor, axes: tuple[Axis, Axis, Axis], *, chunked: bool = True
) -> tuple[Tensor, ...]:
    """Apply dense attention to the tiles of a window that slides along rows or columns.

    Args:
        attention: The dense kernel. It is called once per frame, with tiles in the batch dimension.
        q: Queries of shape (batch, heads, tokens, width).
        k: Keys of the same shape.
        v: Values, with a width of their own.
        axes: The pattern's rules for frames, rows and columns.
        chunked: Allow smaller calls where they are faster. If false, the calls depend on the pattern and grid alone.

    Returns:
        Each result of `attention`, in token order.
    """
    frames = axes[0]
    rows, columns = sliding_tiles(*axes[1:])
    tiles = _index_tiles(frames.length, rows, columns, q.device)
    step = rows.tiles * columns.tiles
    if chunked and q.device.type == "cpu" and _is_eager():
        bytes_per_token = k.shape[0] * k.shape[1] * k.shape[3] * k.element_size()
        step = max(1, CPU_BYTES // max(1, bytes_per_token * frames.length * rows.keys * columns.keys))
    gathered = _gather(q, tiles.queries, step), _gather(k, tiles.keys, step), _gather(v, tiles.keys, step)
    chunks = zip_strict(*gathered, tiles.visible.split(step))
    results = [_attend_in_chunk(attention, *chunk, frames) for chunk in chunks]
    return tuple(_to_token_order(parts, rows, columns) for parts in zip_strict(*results))


def _is_eager() -> bool:
    return not (is_compiling() or torch.jit.is_tracing())  # type: ignore[attr-defined]


def _index_tiles(frames: int, rows: AxisTiles, columns: AxisTiles, device: torch.device) -> _Tiles:
    (query_y, key_y, near_y), (query_x, key_x, near_x) = (_index_axis(axis, device) for axis in (rows, columns))
    first = torch.arange(frames, device=device)[:, None] * (rows.length * columns.length)

    def tokens(y: Tensor, x: Tensor) -> Tensor:
        in_frame = y[:, None, :, None] * columns.length + x[:, None]
        return first + rearrange(in_frame, "i j y x -> (i j) 1 (y x)")

    visible = near_y[:, None, :, None, :, None] & near_x[:, None, :, None, :]
    visible = rearrange(visible, "i j qy qx ky kx -> (i j) (qy qx) (ky kx)")
    return _Tiles(tokens(query_y, query_x), tokens(key_y, key_x), visible)


def _index_axis(axis: AxisTiles, device: torch.device) -> tuple[Tensor, Tensor, Tensor]:
    """Return the positions of each tile's queries and keys along one axis, and which are within reach."""
    starts = torch.arange(axis.tiles, device=device)[:, None] * axis.queries
    queries = (starts + torch.arange(axis.queries, device=device)).clamp(max=axis.length - 1)
    keys = (starts - axis.reach).clamp(0, axis.length - axis.keys) + torch.arange(axis.keys, device=device)
    return queries, keys, (queries[:, :, None] - keys[:, None, :]).abs() <= axis.reach


def _attend_in_chunk(
    attention: CellAttention, q: Tensor, k: Tensor, v: Tensor, visible: Bool[Tensor, "tiles q k"], frames: Axis
) -> tuple[Tensor, ...]:
    """Return each result of `attention` on gathered tiles as "b heads tiles t q x"."""
    spans, batch = frames.spans, q.shape[0] // visible.shape[0]
    queries = q.split([span.queries.stop - span.queries.start for span in spans], dim=2)
    keys, values = (_frames_in_reach(x, [span.keys for span in spans]) for x in (k, v))
    masks: dict[tuple[int, int], Tensor] = {}
    results = []
    for span, *tensors in zip_strict(spans, queries, keys, values):
        q_frames, kv_frames = span.sizes
        if (q_frames, kv_frames) not in masks:
            to_cells = "tiles q k -> (b tiles i) 1 (tq q) (tk k)"
            masks[q_frames, kv_frames] = repeat(visible, to_cells, b=batch, i=span.cells, tq=q_frames, tk=kv_frames)
        query, key, value = (rearrange(x, "c heads (i t) n d -> (c i) heads (t n) d", i=span.cells) for x in tensors)
        from_cells = "(b tiles i) heads (t n) x -> b heads tiles (i t) n x"
        outputs = attention(query, key, value, masks[q_frames, kv_frames])
        results.append([rearrange(x, from_cells, b=batch, i=span.cells, t=q_frames) for x in outputs])
    return tuple(torch.cat(parts, dim=3) for parts in zip_strict(*results))


def _gather(x: Tensor, tokens: Int[Tensor, "tiles t n"], step: int) -> Iterator[Tensor]:
    """Yield the tokens of `step` tiles at a time as "(b tiles) heads t n d"."""
    rows = x.transpose(1, 2).contiguous().flatten(0, 1)  # a token's heads side by side, so that whole rows are copied
    first = torch.arange(x.shape[0], device=x.device)[:, None] * x.shape[2]
    indices = [(first + chunk.flatten()).flatten() for chunk in tokens.split(step)]
    gathered_rows: Iterable[Tensor]
    if rows.requires_grad:  # one gather, because the gradient of each is as large as all rows
        gathered_rows = rows.index_select(0, torch.cat(indices)).split([index.shape[0] for index in indices])
    else:
        gathered_rows = (rows.index_select(0, index) for index in indices)
    for chunk in gathered_rows:
        yield rearrange(chunk, "(c t n) heads d -> c heads t n d", t=tokens.shape[1], n=tokens.shape[2])


def _frames_in_reach(x: Tensor, spans: list[slice]) -> Sequence[Tensor]:
    """Return views of some frames of "c heads t n d"."""
    if len(spans) > 1 and x.requires_grad and _is_eager():
        return _OverlappingFrames.apply(x, spans)
    return [x[:, :, span] for span in spans]


class _OverlappingFrames(torch.autograd.Function):
    """Slices whose gradients are added into one buffer; autograd would make a full-size buffer for each."""

    @staticmethod
    def forward(x: Tensor, spans: list[slice]) -> tuple[Tensor, ...]:
        return tuple(x[:, :, span] for span in spans)

    @staticmethod
    def setup_context(ctx: Any, inputs: tuple[Any, ...], output: Any) -> None:
        ctx.shape, ctx.spans = inputs[0].shape, inputs[1]

    @staticmethod
    def backward(ctx: Any, *gradients: Tensor) -> tuple[Tensor, None]:
        cells, heads, frames, tokens, width = ctx.shape
        total = gradients[0].new_zeros(cells, frames, tokens, heads, width).permute(0, 3, 1, 2, 4)  # as gathered
        for span, gradient in zip_strict(ctx.spans, gradients):
            total[:, :, span] += gradient
        return total, None


def _to_token_order(parts: tuple[Tensor, ...], rows: AxisTiles, columns: AxisTiles) -> Tensor:
    tiles = parts[0] if len(parts) == 1 else torch.cat(parts, dim=2)
    grid = rearrange(tiles, "b heads (i j) t (y x) d -> b heads t (i y) (j x) d", i=rows.tiles, y=rows.queries)
    return rearrange(grid[:, :, :, : rows.length, : columns.length], "b heads t h w d -> b heads (t h w) d")
