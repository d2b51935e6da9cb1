"""Give a number to every element of an input, and to every token of the grids that a model makes from it.

A `Source` owns a range of numbers, which count the cells of a box. Operators that only move data keep the numbers.
Those that make another grid, such as a patch embedding or padding, start a new source.
"""

from __future__ import annotations

import bisect
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Literal

import torch
from torch import Tensor

from ...core.versions import zip_strict
from ..tensors import Int

OUTSIDE = -1
"""The number of what does not come from an input, such as a class token."""
LOST = -2
"""The number of what could not be followed."""
BLANK = -3
"""The number of zeros that were made in the shape of tokens, such as the missing first state of a recurrent network."""
ITEM, CHANNEL, FRAME, ROW, COLUMN = AXES = range(5)
"""The axes of a grid, which has one channel. For a source of elements they are just the axes of the input."""


@dataclass(eq=False)
class Clip:
    """An input, such as one chunk of a stream.

    Attributes:
        argument: What received it. Clips of one argument that share a sequence are consecutive in time.
        number: Clips are numbered in the order of their arrival.
        forward: The forward pass in which it arrived.
        start: The number of its first frame in the stream, once that is known.
    """

    argument: object
    number: int
    forward: int
    start: int | None = None


@dataclass(frozen=True, eq=False)
class Source:
    """A box of numbered cells.

    Attributes:
        kind: "elements" of an input whose channel axis is not yet known, tokens of a "grid", or "flat" tokens.
        clip: The input that it derives from.
        size: The size of that input along each axis, without padding, in cells of this source.
        rate: Its frames per frame of the input.
        first: The number of its first cell.
        origin: The coordinates of that cell, which padding can make negative.
        shape: The size of the box.
    """

    kind: Literal["elements", "grid", "flat"]
    clip: Clip
    size: Sequence[float]
    rate: float = 1.0
    first: int = 0
    origin: Sequence[int] = ()
    shape: Sequence[int] = ()

    @property
    def resolution(self) -> tuple[object, ...]:
        """A key that is equal for sources whose coordinates can be compared."""
        return self.clip.argument, self.kind, *(round(value, 3) for value in (self.rate, *self.size[ROW:]))

    def stride(self, axis: int) -> int:
        """Return the difference between the numbers of neighbours along an axis."""
        return math.prod(self.shape[axis + 1 :])

    def coordinate(self, numbers: Tensor, axis: int) -> Tensor:
        """Return the coordinates of some cells along an axis."""
        return (numbers - self.first) // self.stride(axis) % self.shape[axis] + self.origin[axis]


class Sources:
    """All sources of a traced model, in the order of their numbers."""

    def __init__(self) -> None:
        self.forward = 0
        self._sources: list[Source] = []
        self._firsts: list[int] = []
        self._count = self._clips = 0

    @property
    def dtype(self) -> torch.dtype:
        """The type of the numbers: 32 bits, unless a long stream has used them up."""
        return torch.int32 if self._count < 2**31 else torch.int64

    def new_clip(self, argument: object) -> Clip:
        """Return the next clip."""
        self._clips += 1
        return Clip(argument, self._clips, self.forward)

    def add(self, like: Source) -> Source:
        """Start a source with the box of another, and with the next free numbers."""
        self._sources.append(replace(like, first=self._count))
        self._firsts.append(self._count)
        self._count += math.prod(like.shape)
        return self._sources[-1]

    def number(self, like: Source, coordinates: Sequence[Tensor | int], margin: Sequence[int] = (0,) * 5) -> Tensor:
        """Start a source whose box holds some coordinates, one per axis, and a margin. Return their numbers."""
        ends = [(int(x.min()), int(x.max())) if isinstance(x, Tensor) else (x, x) for x in coordinates]
        origin = [low - extra for (low, _), extra in zip_strict(ends, margin)]
        shape = [high - low + 1 + 2 * extra for (low, high), extra in zip_strict(ends, margin)]
        source = self.add(replace(like, origin=origin, shape=shape))
        offsets = (
            (x - origin[axis]).to(self.dtype) * source.stride(axis)
            for axis, x in enumerate(coordinates)
            if isinstance(x, Tensor)
        )
        constant = sum(margin[axis] * source.stride(axis) for axis in AXES if isinstance(coordinates[axis], int))
        return torch.as_tensor(sum(offsets, source.first + constant))

    def number_box(self, like: Source, shape: Sequence[int], device: torch.device) -> Tensor:
        """Start a source of a shape with five axes, and return the numbers of all its cells."""
        axes = [torch.arange(length, device=device).view(-1, *[1] * (COLUMN - n)) for n, length in enumerate(shape)]
        return self.number(like, axes)

    def of(self, number: int) -> Source | None:
        """Return the source of a number."""
        return self._sources[bisect.bisect_right(self._firsts, number) - 1] if number >= 0 else None

    def among(self, numbers: Tensor) -> Iterator[tuple[Source, Tensor]]:
        """Yield the sources of some numbers, newest first, each with the mask of its own."""
        rest = numbers
        while (source := self.of(int(rest.max()))) is not None:
            mask = rest >= source.first
            rest = rest.masked_fill(mask, OUTSIDE)
            yield source, mask

    def rank(self, source: Source) -> tuple[bool, bool, int, int]:
        """Where tokens are mixed, the lowest rank gives the position: it is the closest to the current input."""
        return source.kind == "flat", source.clip.forward < self.forward, source.clip.number, source.first

    def tokens(self, rows: Int[Tensor, "*tokens channels"]) -> Int[Tensor, "*tokens"]:
        """Return one number for each row. A row of several cells is a patch, and thus a token of a coarser grid."""
        lowest, result = rows.aminmax(dim=-1)
        newest = self.of(int(result.max()))
        if newest is None:
            return lowest
        if newest.kind != "elements" and torch.equal(lowest, result):
            return result
        result, is_open = lowest.long(), torch.ones_like(lowest, dtype=torch.bool)
        for source, mask in sorted(self.among(rows), key=lambda pair: self.rank(pair[0])):
            if (chosen := mask.any(dim=-1) & is_open).any():
                cells = rows[chosen].masked_fill(~mask[chosen], OUTSIDE)
                cells = torch.where(cells >= 0, cells, cells.amax(dim=-1, keepdim=True))
                result[chosen] = self._patches(source, cells).long()
                is_open &= ~chosen
        return result.to(self.dtype)

    def _patches(self, source: Source, cells: Int[Tensor, "rows cells"]) -> Int[Tensor, "rows"]:
        """Return the tokens that rows of cells of one source make."""
        is_single = (cells == cells[:, :1]).all(dim=-1)
        if source.kind == "flat" or (source.kind == "grid" and is_single.all()):
            return cells[:, 0].masked_fill(~is_single, LOST)
        coordinates, scales, sides = zip_strict(*(_coarser(source.coordinate(cells, axis)) for axis in AXES))
        axes = list(AXES)
        if source.kind == "elements" and (channels := _channel_axis(source, coordinates, sides)) is not None:
            axes.remove(channels)
            axes.insert(CHANNEL, channels)
            if channels == ITEM:  # (channels, frames, rows, columns) has no batch axis
                axes[ITEM] = CHANNEL
        size = [source.size[axis] * scales[axis] for axis in axes]
        like = replace(source, kind="grid", size=size, rate=source.rate * scales[axes[FRAME]])
        return self.number(like, [0 if n == CHANNEL else coordinates[axis] for n, axis in enumerate(axes)])

    def _only_source(self, numbers: Tensor) -> Source | None:
        source = self.of(int(numbers.max()))
        return source if source is not None and numbers.min() >= source.first else None

    def refined(self, numbers: Tensor, shape: Sequence[int]) -> Tensor | None:
        """Number the finer grid of a tensor "... [frames p] rows q columns q ..."; None for other tensors.

        `numbers` has the length 1 along the dimensions p and q, which were split off the channels.
        """
        source = self._only_source(numbers)
        split = [dim for dim in range(1, len(shape)) if numbers.shape[dim] == 1 < shape[dim]]
        if source is None or source.kind != "grid":
            return None
        dims = {_axis_along(source, numbers, dim - 1): dim for dim in split}
        if ROW not in dims or dims.get(COLUMN) != dims[ROW] + 2 or shape[dims[ROW]] != shape[dims[COLUMN]]:
            return None
        coordinates, size = [source.coordinate(numbers, axis) for axis in AXES], list(source.size)
        for axis in (FRAME, ROW, COLUMN) if dims.get(FRAME) == dims[ROW] - 2 else (ROW, COLUMN):
            factor, later = shape[dims[axis]], len(shape) - 1 - dims[axis]
            offsets = torch.arange(factor, device=numbers.device).view(-1, *[1] * later)
            coordinates[axis], size[axis] = coordinates[axis] * factor + offsets, size[axis] * factor
        return self.number(replace(source, size=size, rate=source.rate * size[FRAME] / source.size[FRAME]), coordinates)

    def padded(self, numbers: Tensor, padding: dict[int, tuple[int, int]]) -> Tensor | None:
        """Continue a grid into the padding before and after some dimensions; None if one is no whole axis of it."""
        if (source := self._only_source(numbers)) is None or source.kind == "flat":
            return None
        axes = {dim: _axis_along(source, numbers, dim) for dim in padding}
        if None in axes.values():
            return None
        margin = [max((max(0, *padding[dim]) for dim in axes if axes[dim] == axis), default=0) for axis in AXES]
        numbers = self.number(source, [source.coordinate(numbers, axis) for axis in AXES], margin)
        for dim, (before, after) in padding.items():
            steps = torch.arange(-before, numbers.shape[dim] + after, device=numbers.device, dtype=numbers.dtype)
            line = self._sources[-1].stride(axes[dim] or 0) * steps
            numbers = (numbers.narrow(dim, 0, 1).movedim(dim, -1) + line).movedim(-1, dim)
        return numbers

    def resampled(
        self, tokens: Int[Tensor, "n t h w"], shape: Sequence[int], scales: Sequence[float], argument: object
    ) -> Int[Tensor, "n t2 h2 w2"]:
        """Return the grid that a convolution, pooling or interpolation makes. Items and frames keep their numbers.

        Args:
            tokens: The numbers of the input.
            shape: The frames, rows and columns of the output.
            scales: The output's cells per input cell along those axes.
            argument: What to call the clip if the input comes from none.
        """
        source = self.of(int(tokens.max()))
        if source is None or source.kind != "grid":
            clip = self.new_clip(source.clip.argument if source else argument)
            like = Source(kind="grid", clip=clip, size=(len(tokens), 1, *shape))
            return self.number_box(like, (len(tokens), 1, *shape), tokens.device)[:, 0]
        size = [*source.size[:FRAME], *(side * scale for side, scale in zip_strict(source.size[FRAME:], scales))]
        like = replace(source, size=size, rate=source.rate * scales[0])
        corners = self._corners(source, tokens, shape[0], scales)
        if corners is None:
            like = replace(like, clip=self.new_clip(source.clip.argument))
            return self.number_box(like, (len(tokens), 1, *shape), tokens.device)[:, 0]
        item, frame, top, left = corners[..., None, None]
        rows, columns = (torch.arange(side, device=tokens.device) for side in shape[1:])
        return self.number(like, [item, 0, frame, top + rows[:, None], left + columns])

    def _corners(self, source: Source, tokens: Tensor, frames: int, scales: Sequence[float]) -> Tensor | None:
        """Return item, frame, top and left of each output image, "4 n t"; None unless they are known and distinct."""
        first = tokens.masked_fill(tokens < 0, tokens.max()).flatten(2).amin(dim=-1)
        corners = first.new_zeros(4, *first.shape)
        for other, mask in self.among(first):
            if other.clip is not source.clip or other.resolution != source.resolution:
                return None
            found = torch.stack([other.coordinate(first, axis) for axis in (ITEM, FRAME, ROW, COLUMN)])
            corners = torch.where(mask, found, corners)
        is_exact = math.isclose(tokens.shape[1] * scales[0], frames)
        if not is_exact or (tokens.flatten(2).amax(dim=-1) < 0).any():
            return None
        for axis, scale in ((2, scales[1]), (3, scales[2])):
            corners[axis] = corners[axis].clamp(min=0) * scale
        if frames != tokens.shape[1]:
            corners = corners[:, :, :1].repeat(1, 1, frames)
            corners[1] = (corners[1] * scales[0]).floor() + torch.arange(frames, device=tokens.device)
        return corners if corners.flatten(1).unique(dim=1).shape[1] == corners[0].numel() else None


def _coarser(cells: Int[Tensor, "rows cells"]) -> tuple[Int[Tensor, "rows"], float, int]:
    """Return the coordinates of patches along one axis, their number per cell, and their length."""
    low, high = cells.aminmax(dim=-1)
    length = int((high - low).max()) + 1
    if length == 1:
        return low, 1.0, 1
    centres, ranks = (low + high).unique(return_inverse=True)
    scale = len(centres) / int(high.max() - low.min() + 1)
    return ranks + int(max(int(low.min()), 0) * scale), scale, length


def _channel_axis(source: Source, coordinates: Sequence[Tensor], sides: Sequence[int]) -> int | None:
    """Return the axis of an input that holds its channels, from the patches that a model cuts."""
    mixed = [axis for axis in AXES if sides[axis] > 1]
    if len(mixed) == 1:
        return mixed[0]
    whole = [axis for axis in mixed if coordinates[axis].min() == coordinates[axis].max()]
    if COLUMN in whole and sides[FRAME] == sides[ROW]:  # square patches of (items, frames, rows, columns, channels)
        return COLUMN
    single = [axis for axis in (CHANNEL, FRAME) if source.shape[axis] == 1]
    return next((axis for axis in (*whole, *single) if axis < ROW), None)


def _axis_along(source: Source, numbers: Tensor, dim: int) -> int | None:
    """Return the axis of a source that a dimension of some numbers runs along, from end to end and in order."""
    length = numbers.shape[dim]
    steps = numbers.diff(dim=dim)
    for axis in AXES:
        is_whole = length > 1 and length == source.shape[axis]
        if is_whole and (steps == source.stride(axis)).all():
            return axis
    return None
