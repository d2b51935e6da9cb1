"""Cover the changed pixels of a frame with rectangles that are cheap for a network to compute."""

from typing import NamedTuple

import numpy as np
from jaxtyping import Bool, Int
from numpy import ndarray

CELL = 8
"""Side, in pixels, of the cells in which changes are tracked."""
WORTHWHILE = 0.9
"""Cost, as a fraction of a frame, above which the whole frame is computed instead."""


class Box(NamedTuple):
    """A rectangle in a frame; `bottom` and `right` are exclusive."""

    top: int
    bottom: int
    left: int
    right: int

    def grown(self, margin: int, height: int, width: int) -> "Box":
        """Return the box expanded by `margin`, clipped to the frame."""
        top, left = max(self.top - margin, 0), max(self.left - margin, 0)
        return Box(top, min(self.bottom + margin, height), left, min(self.right + margin, width))

    @property
    def area(self) -> int:
        """The number of pixels or cells in the box."""
        return (self.bottom - self.top) * (self.right - self.left)

    def slices(self, scale: int = 1) -> tuple[slice, slice]:
        """Return its rows and columns in an image that is `scale` times as large."""
        return slice(self.top * scale, self.bottom * scale), slice(self.left * scale, self.right * scale)


def boxes_to_compute(changed: Bool[ndarray, "h w"], radius: int) -> list[Box] | None:
    """Cover all changed pixels with boxes that are cheap to recompute for a receptive field of this radius.

    Each box needs a margin of `2 * radius`: outputs within `radius` of a change are affected, and they depend on inputs
    up to `radius` further away. Returns None if the whole frame costs hardly more.
    """
    height, width = changed.shape
    rows, columns = -(-height // CELL), -(-width // CELL)
    padded = np.pad(changed, ((0, rows * CELL - height), (0, columns * CELL - width)))
    cells: ndarray = np.any(padded.reshape(rows, CELL, columns, CELL), axis=(1, 3))
    if cells.mean() > WORTHWHILE / 2:  # spread over the frame, as by a camera that moves
        return None
    margin = -(-2 * radius // CELL)
    boxes = _cheapest_boxes(cells, Box(0, rows, 0, columns), margin)
    if _cost(boxes, cells, margin) > WORTHWHILE * cells.size:
        return None
    in_pixels = [Box(*(CELL * side for side in box)).grown(0, height, width) for box in boxes]
    return [_shrink_to_true(changed, box) for box in in_pixels]


def _cheapest_boxes(cells: Bool[ndarray, "rows columns"], within: Box, margin: int) -> list[Box]:
    """Cover the true cells of `within` with boxes, splitting recursively while that lowers the cost."""
    whole = _shrink_to_true(cells, within)
    points = np.argwhere(cells[whole.slices()]) + np.array([whole.top, whole.left])
    best, least = None, _cost([whole], cells, margin)
    for axis in (0, 1):
        ordered = points[points[:, axis].argsort(kind="stable")]
        costs = _prefix_costs(ordered, cells, margin)[:-1] + _prefix_costs(ordered[::-1], cells, margin)[-2::-1]
        splits = np.flatnonzero(np.diff(ordered[:, axis]))
        if len(splits) and costs[split := splits[costs[splits].argmin()]] < least:
            best, least = (axis, int(ordered[split, axis]) + 1), costs[split]
    if best is None:
        return [whole]
    names = ("bottom", "top") if best[0] == 0 else ("right", "left")
    return [box for name in names for box in _cheapest_boxes(cells, whole._replace(**{name: best[1]}), margin)]


def _prefix_costs(points: Int[ndarray, "n 2"], cells: Bool[ndarray, "rows columns"], margin: int) -> Int[ndarray, "n"]:
    """Return the cost of one box around the first point, the first two, and so on."""
    low, high = np.minimum.accumulate(points) - margin, np.maximum.accumulate(points) + 1 + margin
    return (np.minimum(high, cells.shape) - np.maximum(low, 0)).prod(axis=1)


def _shrink_to_true(cells: Bool[ndarray, "rows columns"], within: Box) -> Box:
    """Return the smallest box around the true cells of a box, of which there must be one."""
    part = cells[within.slices()]
    rows, columns = (np.flatnonzero(part.any(axis=axis)) for axis in (1, 0))
    rows, columns = rows + within.top, columns + within.left
    return Box(int(rows[0]), int(rows[-1]) + 1, int(columns[0]), int(columns[-1]) + 1)


def _cost(boxes: list[Box], cells: Bool[ndarray, "rows columns"], margin: int) -> int:
    """Return the number of cells in the boxes, including their margins."""
    return sum(box.grown(margin, *cells.shape).area for box in boxes)
