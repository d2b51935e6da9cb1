"""Turn the traced numbers of an attention call's queries and keys into their positions, or say why they have none.

The tokens of each sequence must be distinct and fill a box. All sequences of a call, such as its windows, must have
them in one order.
"""

from __future__ import annotations

import math
import zlib
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import torch
from torch import Tensor

from ...core.versions import zip_strict
from ..patterns.grid import Grid
from ..tensors import Bool, Int, raw_bytes
from .sources import BLANK, COLUMN, FRAME, ITEM, LOST, ROW, Clip, Source, Sources
from .tokens import Axes, Positions, Tokens

CROSS = "cross-attention"
PROMPT = "attention within a prompt"
CHANNELS = "attention between channels"
NO_GRID = "no known token grid; pass tokens="
LINE = "tokens along one axis; name temporal attention with layers="
UNTRACED = "tokens that went through an operator that cannot be traced; pass tokens="
IRREGULAR = "tokens that are not distinct, fill no box, or differ in their order between heads or items; pass tokens="
OTHER_KEYS = "keys on another grid than the queries; if they include a cache, pass tokens="
_FAR = 2**40


class Location(NamedTuple):
    """What tracing knows of an attention call.

    Attributes:
        tokens: The layout of the queries, or None.
        positions: Where they and the keys lie in the clip.
        reason: Why there is no layout, or `LINE` if the tokens are only a line of their grid.
        follows: Whether the queries depend on the output of the previous layer.
        start: If the queries are a slice of the keys, the index of the first.
        whole: The location that all of those keys then have as queries.
        heads: How many of the sequences have the same tokens, as the heads in a batch axis do; 0 if that is unknown.
        heads_first: Whether those sequences are ordered by head, and not by batch item.
        digest: A checksum of which tokens the queries and the keys are; 0 if that is unknown.
        has_constant_values: Whether its values come from no input, as the identity matrix that returns the weights.
    """

    tokens: Tokens | None = None
    positions: Positions | None = None
    reason: str = ""
    follows: bool = False
    start: int = 0
    whole: Location | None = None
    heads: int = 0
    heads_first: bool = False
    digest: int = 0
    has_constant_values: bool = False

    @property
    def is_rearranged(self) -> bool:
        """Whether the tokens are cut into windows, are out of raster order, or attend to other tokens."""
        if self.whole is not None and self.tokens is None:
            return self.whole.is_rearranged
        if self.tokens is None or self.positions is None:
            return False
        sides = zip(vars(self.tokens.grid).values(), self.positions.extent or ())
        has_windows = any(1 < side < int(whole) for side, whole in sides)
        return has_windows or self.tokens.order is not None or self.positions.key_tokens is not None


class _NoLayoutError(Exception):
    """The tokens of a call have no layout; the argument is the reason."""


class _Points(NamedTuple):
    """The item, frame, row and column of tokens, the number of their clip, and which of them are on the grid."""

    coordinates: Int[Tensor, "b n 4"]
    clips: Int[Tensor, "b n"]
    on_grid: Bool[Tensor, "b n"]


def locate(sources: Sources, queries: Int[Tensor, "b n"], keys: Int[Tensor, "b m"], first: object) -> Location:
    """Return the location of a call.

    Args:
        sources: The sources of the numbers.
        queries: The numbers of the queries of each sequence, on the CPU.
        keys: Those of the keys.
        first: The argument that holds the video for certain, if any. Sequences of others are prompts.
    """
    location = _locate(sources, queries, keys, first)
    if (start := _start_of_slice(queries, keys)) is not None:
        whole = locate(sources, keys, keys, first)
        video = whole.tokens.video if whole.tokens and not whole.reason else None
        if video and not (start <= video.start and video.stop <= start + queries.shape[1]):
            location = location._replace(start=start, whole=whole)
    if queries.max() < 0 or len(queries) != len(keys):
        return location
    numbers = torch.cat([queries, keys], dim=1)
    heads, heads_first = _equal_sequences(numbers)
    return location._replace(heads=heads, heads_first=heads_first, digest=1 + zlib.crc32(raw_bytes(numbers)))


def _start_of_slice(queries: Int[Tensor, "b n"], keys: Int[Tensor, "b m"]) -> int | None:
    """Return where the queries begin among the keys, if they are a contiguous part of them in every sequence."""
    count = queries.shape[1]
    if len(queries) != len(keys) or count >= keys.shape[1] or queries[0].max() < 0:
        return None
    index = int(queries[0].argmax())
    starts = ((keys[0] == queries[0, index]).nonzero()[:, 0] - index).tolist()
    matches = (start for start in starts if start >= 0 and torch.equal(keys[:, start : start + count], queries))
    return next(matches, None)


def _equal_sequences(numbers: Int[Tensor, "b n"]) -> tuple[int, bool]:
    """Return the size of the groups of equal sequences, and whether their members are spread out, not adjacent."""
    count = len(numbers)
    adjacent = math.gcd(count, *((numbers[1:] != numbers[:-1]).any(dim=1).nonzero()[:, 0] + 1).tolist())
    if adjacent > 1:
        return adjacent, False
    repeats = (numbers == numbers[0]).all(dim=1).nonzero()[1:, 0].tolist()
    period = next((n for n in repeats if not count % n and torch.equal(numbers[n:], numbers[:-n])), count)
    return count // period, period < count


def _locate(sources: Sources, queries: Tensor, keys: Tensor, first: object) -> Location:
    of_queries, of_keys = list(sources.among(queries)), list(sources.among(keys))
    query_inputs, key_inputs = ({source.clip.argument for source, _ in found} for found in (of_queries, of_keys))
    lacks_queries, lacks_keys = (bool((numbers == LOST).any()) for numbers in (queries, keys))
    if query_inputs and query_inputs.isdisjoint(key_inputs) and (key_inputs or not lacks_keys):
        return Location(reason=CROSS)
    counts = Counter[tuple[object, ...]]()
    for source, mask in sorted(of_queries, key=lambda pair: sources.rank(pair[0])):
        counts[source.resolution] += int(mask.sum()) * (source.kind == "grid")
    if not +counts:
        is_prompt = first is not None and first not in query_inputs and bool(query_inputs)
        return Location(reason=PROMPT if is_prompt else UNTRACED if lacks_queries else NO_GRID)
    if lacks_queries or lacks_keys:
        return Location(reason=UNTRACED)
    ((resolution, _),) = counts.most_common(1)
    on_grid = [[pair for pair in found if pair[0].resolution == resolution] for found in (of_queries, of_keys)]
    try:
        return _locate_on_grid(queries, keys, *on_grid)
    except _NoLayoutError as error:
        return Location(reason=str(error))


def _locate_on_grid(
    queries: Tensor, keys: Tensor, of_queries: Sequence[tuple[Source, Tensor]], of_keys: Sequence[tuple[Source, Tensor]]
) -> Location:
    source, count = of_queries[0][0], queries.shape[1]
    if not any(other.clip.forward == source.clip.forward for other, _ in of_keys):
        raise _NoLayoutError(OTHER_KEYS)  # keys of earlier passes alone may be earlier frames or earlier steps
    points = _Points(*(torch.cat(x, 1) for x in zip_strict(_points(queries, of_queries), _points(keys, of_keys))))
    clips = sorted({other.clip for other, _ in (*of_queries, *of_keys)}, key=lambda clip: clip.number)
    _join_clips(points, clips)
    item, frame = points.coordinates[..., 0], points.coordinates[..., 1]
    if _varies(item, points.on_grid):  # the model takes its batch for frames
        frame += item * (frame.max() + 1)
        item.zero_()
    query_points, key_points = (_Points(*(x[:, part] for x in points)) for part in (slice(count), slice(count, None)))
    reference = _reference(query_points)
    if torch.equal(queries, keys):
        query_points = key_points = _with_repeated_frames(query_points, queries == BLANK, reference)
    tokens, axes = _layout(query_points, reference)
    key_tokens, key_axes = None, axes
    if not torch.equal(query_points.coordinates, key_points.coordinates):
        key_tokens, key_axes = _key_layout(key_points, reference, tokens)
    extent = (
        max(source.size[FRAME] + (source.clip.start or 0), int(max(axes.frames.max(), key_axes.frames.max())) + 1),
        *source.size[ROW:],
    )
    positions = Positions(
        queries=axes, keys=key_axes, key_tokens=key_tokens, items=item.amax(dim=1), reference=reference, extent=extent
    )
    sides = tokens.grid.t, tokens.grid.h, tokens.grid.w
    is_line = sum(side > 1 for side in sides) < 2 and math.prod(sides) < math.prod(extent)
    return Location(tokens, positions, LINE if is_line else "")


def _points(numbers: Tensor, found: Sequence[tuple[Source, Tensor]]) -> _Points:
    coordinates, clips = torch.zeros(*numbers.shape, 4, dtype=torch.long), torch.zeros_like(numbers, dtype=torch.long)
    for source, mask in found:
        axes = [source.coordinate(numbers[mask].long(), axis) for axis in (ITEM, FRAME, ROW, COLUMN)]
        coordinates[mask], clips[mask] = torch.stack(axes, dim=-1), source.clip.number
    return _Points(coordinates, clips, clips > 0)


def _varies(values: Int[Tensor, "b n"], valid: Bool[Tensor, "b n"]) -> bool:
    """Return whether any sequence has two different valid values."""
    return bool((values.masked_fill(~valid, -_FAR).amax(1) > values.masked_fill(~valid, _FAR).amin(1)).any())


def _join_clips(points: _Points, clips: Sequence[Clip]) -> None:
    """Number clips that share a sequence as consecutive frames, and others as consecutive items."""
    is_stream = _varies(points.clips, points.on_grid)
    values, end = points.coordinates[..., 1 if is_stream else 0], None
    for clip in clips:
        mask = points.clips == clip.number
        offset = 0 if end is None else max(end - int(values[mask].min()), 0)
        if is_stream:  # a cache may later drop the chunks in between
            offset = clip.start = offset if clip.start is None else clip.start
        values[mask] += offset
        end = int(values[mask].max()) + 1


def _reference(points: _Points) -> int:
    """Return a sequence that has the least padding and, if windows are shifted, does not wrap around a border."""
    coordinates, outside = points.coordinates, ~points.on_grid[..., None]
    spans = coordinates.masked_fill(outside, -_FAR).amax(1) - coordinates.masked_fill(outside, _FAR).amin(1)
    return int((outside.sum(dim=(1, 2)) * _FAR + spans.clamp(min=0).sum(dim=1)).argmin())


def _with_repeated_frames(points: _Points, is_blank: Bool[Tensor, "b n"], reference: int) -> _Points:
    """Number the frames of a sequence in its own order if it fills up missing ones with copies or zeros."""
    own = points.coordinates[reference, points.on_grid[reference], 1:]
    video = (points.on_grid | is_blank)[reference].nonzero()[:, 0]
    frame = len(own[:, 1:].unique(dim=0))
    if len(video) % frame or len(video) == frame * len(own[:, 0].unique()):
        return points
    slots, valid = (x[:, video].unflatten(1, (-1, frame)) for x in (points.coordinates, points.on_grid))
    first = int(valid[reference].all(dim=1).int().argmax())
    is_copy = (slots[..., 2:] == slots[:, first, None, :, 2:]).all(dim=-1) & (slots[..., 1] == slots[:, :, :1, 1])
    if not (is_copy | ~valid).all() or not torch.equal(valid[reference].any(dim=1), valid[reference].all(dim=1)):
        return points
    slots = slots[:, first, None].repeat(1, slots.shape[1], 1, 1)
    slots[..., 1] = own[:, 0].min() + torch.arange(slots.shape[1])[:, None]
    coordinates, on_grid = points.coordinates.clone(), points.on_grid.clone()
    coordinates[:, video], on_grid[:, video] = slots.flatten(1, 2), valid[:, first].repeat(1, slots.shape[1])
    return _Points(coordinates, points.clips, on_grid)


def _key_layout(points: _Points, reference: int, queries: Tokens) -> tuple[Tokens, Axes]:
    """Return the layout of keys that are other tokens than the queries. Only their frames may differ in number."""
    try:
        tokens, axes = _layout(points, reference)
    except _NoLayoutError:
        raise _NoLayoutError(OTHER_KEYS) from None
    has_same_others = tokens.count - tokens.grid.tokens == queries.count - queries.grid.tokens
    if not has_same_others or replace(tokens.grid, t=queries.grid.t) != queries.grid:
        raise _NoLayoutError(OTHER_KEYS)
    return tokens, axes


def _layout(points: _Points, reference: int) -> tuple[Tokens, Axes]:
    """Return the layout of the reference sequence, and the coordinates of that grid's axes in every sequence."""
    indices, count = points.on_grid[reference].nonzero()[:, 0].tolist(), points.on_grid.shape[1]
    if not indices or indices[-1] - indices[0] + 1 != len(indices):
        raise _NoLayoutError(IRREGULAR)
    video = slice(indices[0], indices[-1] + 1)
    values, ranks = zip_strict(*(x.unique(return_inverse=True) for x in points.coordinates[reference, video, 1:].T))
    grid = Grid(*map(len, values))
    order, numbers = (ranks[0] * grid.h + ranks[1]) * grid.w + ranks[2], torch.arange(len(indices))
    has_strays = points.on_grid[:, video].sum() < points.on_grid.sum()
    if has_strays or grid.tokens != len(indices) or not torch.equal(order.sort().values, numbers):
        raise _NoLayoutError(IRREGULAR)
    coordinates, valid = points.coordinates[:, video], points.on_grid[:, video]
    axes = Axes(*(_axis(coordinates[..., 1 + n], valid, ranks[n], values[n]) for n in range(3)))
    others = iter(["other", "other 2"])
    sizes = [("", video.start), ("video", grid.tokens), ("", count - video.stop)]
    parts = {name or next(others): size for name, size in sizes if size}
    return Tokens(parts, "video", grid, None if torch.equal(order, numbers) else tuple(order.tolist())), axes


def _axis(
    coordinates: Int[Tensor, "b n"], valid: Bool[Tensor, "b n"], ranks: Int[Tensor, "n"], reference: Int[Tensor, "side"]
) -> Int[Tensor, "b side"]:
    """Return each sequence's coordinates along one axis of the layout. Its padding continues the reference's steps."""
    ranks = ranks.expand_as(coordinates)
    axis = torch.full((len(coordinates), len(reference)), -_FAR)
    axis.scatter_reduce_(1, ranks, coordinates.masked_fill(~valid, -_FAR), "amax")
    shift = (axis - reference).amax(dim=1, keepdim=True)
    axis = torch.where(axis > -_FAR, axis, reference + shift * (shift > -_FAR // 2))
    if ((axis.gather(1, ranks) != coordinates) & valid).any() or (axis.sort().values.diff() == 0).any():
        raise _NoLayoutError(IRREGULAR)
    return axis
