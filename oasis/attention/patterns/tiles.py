"""Cut a pattern into the work of the Triton kernels: boxes of queries that share their keys, and tiles of those."""

from __future__ import annotations

import functools
import itertools
import math
from dataclasses import replace
from typing import NamedTuple

from ...core.versions import zip_strict
from . import GLOBAL, Pattern
from .axes import Axis, pattern_axes
from .grid import Grid

SMALL_TILE, LARGE_TILE = 64, 128
"""The queries of one program. Large tiles read each key half as often, and small ones waste less on padding."""
KEY_STEP = 64
"""The keys that a program multiplies at a time."""


class Box(NamedTuple):
    """Frames, rows and columns of some queries, and of all keys that any of them sees."""

    queries: tuple[slice, ...]
    keys: tuple[slice, ...]


def simplified(pattern: Pattern, grid: Grid) -> Pattern:
    """Return the global pattern in place of one with a summary key for every token, which is exact."""
    return replace(GLOBAL, text=pattern.text) if pattern.summary >= grid.tokens else pattern


@functools.lru_cache(maxsize=256)
def boxes(pattern: Pattern, grid: Grid) -> list[Box]:
    """Return the boxes of a pattern. Only in those of a sliding window do the queries differ in what they see."""
    axes = pattern_axes(pattern, grid)
    sides = _sliding_sides(axes) if pattern.kind == "sliding" else [axis.size for axis in axes]
    return [Box(*zip_strict(*parts)) for parts in itertools.product(*map(_cut_axis, axes, sides))]


def tile_rows(queries: int, *, slides: bool = False) -> int:
    """Return the size of the tiles into which the queries of a box are cut. The last tile is padded."""
    return SMALL_TILE if slides or queries <= SMALL_TILE else LARGE_TILE


def tiled_pairs(pattern: Pattern, grid: Grid) -> int:
    """Return the (query, key) pairs that the attention kernel multiplies for one head, padding included."""
    pattern = simplified(pattern, grid)
    pairs = _padded(pattern.text, tile_rows(pattern.text)) * _padded(pattern.text + grid.tokens)
    for box in boxes(pattern, grid):
        queries, keys = (math.prod(span.stop - span.start for span in spans) for spans in box)
        rows = _padded(queries, tile_rows(queries, slides=pattern.kind == "sliding"))
        pairs += rows * (_padded(pattern.text + keys) + _padded(pattern.summary))
    return pairs


def _padded(count: int, step: int = KEY_STEP) -> int:
    return -(-count // step) * step


def _cut_axis(axis: Axis, side: int) -> list[tuple[slice, slice]]:
    """Return the queries and the keys of each part of an axis."""

    def clipped(start: int, stop: int) -> slice:
        return slice(max(start, 0), min(stop, axis.length))

    starts = range(-axis.shift, axis.length, side)
    return [(clipped(start, start + side), clipped(start - axis.reach, start + side + axis.reach)) for start in starts]


def _sliding_sides(axes: tuple[Axis, ...]) -> tuple[int, ...]:
    """Return the sides of the boxes with which a sliding window takes the fewest steps."""

    def steps(sides: tuple[int, ...]) -> int:
        count = math.prod(-(-axis.length // side) for axis, side in zip_strict(axes, sides))
        keys = math.prod(min(side + 2 * axis.reach, axis.length) for axis, side in zip_strict(axes, sides))
        return count * _padded(math.prod(sides), SMALL_TILE) * _padded(keys)

    choices = [range(1, min(axis.length, SMALL_TILE) + 1) if axis.size == 1 else [axis.size] for axis in axes]
    largest = max(SMALL_TILE, math.prod(axis.size for axis in axes))
    return min((sides for sides in itertools.product(*choices) if math.prod(sides) <= largest), key=steps)
