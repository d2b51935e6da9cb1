"""Record the attention of a lattice of queries in every head, for the head explorer.

The lattice covers the whole clip. Each of its queries is looked up in the window that holds it, and the keys of that
window are drawn where they lie in the clip, also if the window wraps around a border or holds other frames.
"""

from __future__ import annotations

import base64
import math
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor

from ..core.versions import zip_strict
from . import map_format
from .calls import AttentionCall
from .diagnostics import MIN_LOG_PROBABILITY
from .map_format import LEVELS, LEVELS_PER_OCTAVE, Lattice, LayerMaps, Placement, Windows
from .patterns import Pattern
from .patterns.grid import Grid
from .positions.tokens import Axes
from .tensors import Bool, Float, Int, raw_bytes

BLOCK = 2**21
"""The number of scores that are computed at a time."""


class _Window(NamedTuple):
    """One sequence of a call, and the frames, rows and columns of the shown grid at which its tokens lie."""

    call: AttentionCall
    sequence: int
    queries: list[Tensor]
    keys: list[Tensor]


class _Rows(NamedTuple):
    """What is stored of some queries."""

    pooled: Float[Tensor, "heads queries cells"]
    masses: Float[Tensor, "heads queries sums"]
    around: Float[Tensor, "heads queries panels y x"]


def items_of(call: AttentionCall) -> list[int]:
    """Return the batch items that a layer has sequences of."""
    return torch.cat([part.located.items for part in (call, *call.rest)]).unique().tolist()


def layer_maps(call: AttentionCall, patterns: Sequence[Pattern], placement: Placement, detail: float) -> LayerMaps:
    """Return the maps of one batch item of a layer. `detail` scales the number of stored weights."""
    with torch.no_grad(), torch.autocast(call.query.device.type, enabled=False):  # autocast would round the scores
        return _layer_maps(call, patterns, placement, detail)


def _layer_maps(call: AttentionCall, patterns: Sequence[Pattern], placement: Placement, detail: float) -> LayerMaps:
    axes, windows = _windows_of_item(call, placement.item)
    grid, largest = Grid(*map(len, axes)), Grid(*(max(len(x.keys[axis]) for x in windows) for axis in range(3)))
    choices = [torch.cat([window.queries[axis] for window in windows]).unique() for axis in range(3)]
    chosen = map_format.choose_lattice(Grid(*map(len, choices)), largest, detail)
    t, y, x = (choice[indices] for choice, indices in zip_strict(choices, (chosen.t, chosen.y, chosen.x)))
    cells = [largest.t, math.ceil(largest.h / chosen.pool), math.ceil(largest.w / chosen.pool)]
    radii = [min(map_format.THUMBNAIL_RADIUS, side - 1) for side in (largest.h, largest.w)]

    heads, count = call.query.shape[1], len(t) * len(y) * len(x)
    pooled, masses = torch.zeros(heads, count, math.prod(cells)), torch.zeros(heads, count, grid.t + len(patterns))
    around, of_query = [], torch.full((count,), -1)
    keys: list[list[list[int]]] = []
    outlines: list[list[list[list[int]]]] = [[[[] for _ in axis] for axis in (t, y, x)] for _ in patterns]
    for window in windows:
        # By axis: which lattice positions lie in this window, and where in it.
        found = [(stored[:, None] == own).nonzero() for stored, own in zip_strict((t, y, x), window.queries)]
        if not all(map(len, found)):
            continue
        on_lattice, in_window = (torch.cartesian_prod(*(pairs[:, side] for pairs in found)) for side in (0, 1))
        index = (on_lattice[:, 0] * len(y) + on_lattice[:, 1]) * len(x) + on_lattice[:, 2]
        rows, allowed = _rows_of_window(window, in_window, patterns, chosen.pool, cells, radii)
        pooled[:, index], of_query[index] = rows.pooled, len(keys)
        masses[:, index[:, None], torch.cat([window.keys[0], grid.t + torch.arange(len(patterns))])] = rows.masses
        _add_outlines(outlines, allowed.unflatten(1, [len(pairs) for pairs in found]), found, window)
        around.append(rows.around)
        keys.append([axis.tolist() for axis in window.keys])

    is_whole = keys == [[list(range(len(axis))) for axis in axes]]
    thumbnails = largest.tokens * torch.cat(around, dim=1).nanmean(dim=1).nan_to_num()
    return LayerMaps(
        module=call.module,
        grid=grid,
        lattice=Lattice(t=t.tolist(), y=y.tolist(), x=x.tolist(), pool=chosen.pool if is_whole else 1),
        placement=replace(placement, box=_box(placement.box, axes, call.located.extent)),
        outlines={replace(p, text=0).name: outline for p, outline in zip_strict(patterns, outlines)},
        thumbnails=[encode_thumbnail(head) for head in thumbnails],
        heads=list(map(encode_head, pooled, masses)),
        token_frames=axes[0].tolist(),
        windows=None if is_whole else Windows(keys=keys, of_query=of_query.tolist(), largest=largest, pool=chosen.pool),
    )


def _windows_of_item(call: AttentionCall, item: int) -> tuple[list[Tensor], list[_Window]]:
    """Return the coordinates in the clip of the grid that is shown, by axis, and the windows of a batch item."""
    parts = [call, *call.rest] if call.located.extent else [call]  # declared windows do not say where they are
    sequences = [(part, n) for part in parts for n in (part.located.items == item).nonzero()[:, 0].tolist()]
    sequences = sequences if call.located.extent else sequences[:1]
    tensors = [axes for part in parts for axes in (part.located.queries, part.located.keys)]
    rows, columns = (torch.cat([axes[axis].flatten() for axes in tensors]) for axis in (1, 2))
    frames = [axes.frames[n] for part, n in sequences for axes in (part.located.queries, part.located.keys)]
    shown = [torch.cat(frames).unique(), *(torch.arange(int(x.min()), int(x.max()) + 1) for x in (rows, columns))]

    def indices(axes: Axes, sequence: int) -> list[Tensor]:
        return [torch.searchsorted(side, axis[sequence].contiguous()) for side, axis in zip_strict(shown, axes)]

    return shown, [_Window(x, n, indices(x.located.queries, n), indices(x.located.keys, n)) for x, n in sequences]


def _box(
    box: tuple[float, float, float, float], axes: Sequence[Tensor], extent: Sequence[float] | None
) -> tuple[float, float, float, float]:
    """Return the box of the shown grid, which includes padding, from that of the model's whole input."""
    if extent is None:
        return box
    down, across = box[2] / extent[1], box[3] / extent[2]
    _, rows, columns = axes
    top, left = box[0] + int(rows[0]) * down, box[1] + int(columns[0]) * across
    return top, left, len(rows) * down, len(columns) * across


def _rows_of_window(
    window: _Window,
    queries: Int[Tensor, "queries 3"],
    patterns: Sequence[Pattern],
    pool: int,
    cells: Sequence[int],
    radii: Sequence[int],
) -> tuple[_Rows, Bool[Tensor, "patterns queries t h w"]]:
    """Return the stored rows of some queries of a window, on the CPU, and the keys that each pattern allows them."""
    whole = window.call
    call, grid, device = whole.of_items(slice(window.sequence, window.sequence + 1)), whole.grid, whole.query.device
    rows = call.known_tokens.video_last[-grid.tokens :].view(grid.t, grid.h, grid.w)[queries.unbind(1)].to(device)
    allowed = torch.stack([whole.allowed(pattern, rows) for pattern in patterns])
    is_own_frame = (window.queries[0][queries[:, 0], None] == window.keys[0]).to(device)
    parts = []
    for block in torch.arange(len(rows), device=device).split(max(BLOCK // call.key.shape[:3].numel(), 8)):
        weights = _softmax(call.scores(rows[block])[0].float())
        maps = _on_grid(call, weights)
        inside = torch.einsum("hqm,pqm->hqp", weights, allowed[:, block].float())
        around = _around_queries(maps, is_own_frame[block], queries.to(device)[block], radii, has_others=cells[0] > 1)
        parts.append((_pooled(maps, pool, cells), torch.cat([maps.sum(dim=(3, 4)), inside], dim=-1), around))
    return _Rows(*(torch.cat(x, dim=1).cpu() for x in zip_strict(*parts))), _on_grid(call, allowed).cpu()


def _pooled(maps: Float[Tensor, "heads queries t h w"], pool: int, cells: Sequence[int]) -> Tensor:
    """Return the mean weight in each cell, padded with zeros to `cells`, as "heads queries cells"."""
    if pool > 1:
        cell = [min(pool, side) for side in maps.shape[3:]]
        maps = F.avg_pool2d(maps.flatten(0, 1), cell, ceil_mode=True).unflatten(0, maps.shape[:2])
    t, h, w = (total - side for total, side in zip_strict(cells, maps.shape[2:]))
    return F.pad(maps, (0, w, 0, h, 0, t)).flatten(2)


def _softmax(scores: Float[Tensor, "heads queries m"]) -> Float[Tensor, "heads queries m"]:
    """Return the softmax without denormal numbers, which are slow, and with zeros for a query that sees no key."""
    shifted = scores - scores.amax(dim=-1, keepdim=True)
    return shifted.clamp_(min=MIN_LOG_PROBABILITY).softmax(dim=-1).nan_to_num_()


def _on_grid(call: AttentionCall, by_key: Tensor) -> Tensor:
    """Replace the last axis, that of the keys, by the frames, rows and columns of their grid."""
    keys, grid = call.key_tokens, call.key_tokens.grid
    raster = keys.video if keys.order is None else keys.video_last[-grid.tokens :].to(by_key.device)
    return by_key[..., raster].unflatten(-1, (grid.t, grid.h, grid.w))


def _around_queries(
    maps: Float[Tensor, "heads queries t h w"],
    is_own_frame: Bool[Tensor, "queries t"],
    positions: Int[Tensor, "queries 3"],
    radii: Sequence[int],
    *,
    has_others: bool,
) -> Float[Tensor, "heads queries panels y x"]:
    """Return the weights near each query, in its frame and averaged over any others; NaN beyond the border."""
    queries, total = torch.arange(len(positions), device=maps.device), maps.sum(dim=2)
    has_own = is_own_frame.any(dim=1)[:, None, None]
    own = maps[:, queries, is_own_frame.int().argmax(dim=1)] * has_own
    panels = [own, (total - own) / (maps.shape[2] - has_own.int())] if has_others else [total]
    down, across = radii
    padded = F.pad(torch.stack(panels, dim=2), (across, across, down, down), value=torch.nan)
    windows = padded.unfold(3, 2 * down + 1, 1).unfold(4, 2 * across + 1, 1).movedim(2, 4)
    return windows[:, queries, positions[:, 1], positions[:, 2]]


def _add_outlines(
    outlines: list[list[list[list[int]]]],
    masks: Bool[Tensor, "patterns qt qy qx t h w"],
    found: Sequence[Tensor],
    window: _Window,
) -> None:
    """Note the keys inside each pattern, by axis and lattice position. Every pattern is a product of its axes."""
    for outline, mask in zip_strict(outlines, masks):
        by_axis = mask[:, 0, 0].amax(dim=(2, 3)), mask[0, :, 0].amax(dim=(1, 3)), mask[0, 0].amax(dim=(1, 2))
        for stored, pairs, allowed, keys in zip_strict(outline, found, by_axis, window.keys):
            for position, inside in zip_strict(pairs[:, 0].tolist(), allowed):
                stored[position] = stored[position] or sorted(keys[inside].tolist())


def encode_head(weights: Float[Tensor, "queries cells"], masses: Float[Tensor, "queries sums"]) -> str:
    """Compress the rows of one head.

    Args:
        weights: The mean attention weight of a key in each cell.
        masses: The attention mass on each frame, and then inside each pattern. They are not rounded.

    Returns:
        Base64 of a zlib stream. It holds each query's largest weight and masses as float32, and then each query's
        levels as differences from the previous cell, modulo `LEVELS`.
    """
    weights, masses = torch.as_tensor(weights), torch.as_tensor(masses)
    peaks = weights.amax(dim=1, keepdim=True)
    relative = (weights / peaks.clamp(min=1e-30)).clamp_(min=1e-30)
    levels = relative.log2_().mul_(-LEVELS_PER_OCTAVE).round_().clamp_(max=LEVELS - 1).byte()
    differences = F.pad(levels, (1, 0)).diff(dim=1) & (LEVELS - 1)
    return map_format.compress(raw_bytes(torch.hstack([peaks, masses]).float()) + raw_bytes(differences))


def encode_thumbnail(relative: Float[Tensor, "panels y x"]) -> str:
    """Return attention relative to uniform attention as base64 of one colour index per offset."""
    low, high = map_format.THUMBNAIL_OCTAVES
    octaves = torch.as_tensor(relative).clamp(2.0**low, 2.0**high).log2()
    colours = (255 * (octaves - low) / (high - low)).round().byte()
    return base64.b64encode(raw_bytes(colours)).decode("ascii")
