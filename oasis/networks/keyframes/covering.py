"""Cover the cells that need the network with the regions that cost it the least."""

import numpy as np
from jaxtyping import Bool

from oasis.data.video.regions import CELL, Box

OVERHEAD, SLOWDOWN = 6, 1.1
"""A region takes about as long as so many cells of a whole frame, and this many for each cell that the network sees."""
_HEIGHTS = np.array([1, 2, 3, 4, 5, 6, 8, 10, 12, 15, 18, 22, 27, 34, 44, 60])


def cover(cells: Bool[np.ndarray, "rows columns"], height: int, width: int, context: int, call: float = 0) -> list[Box]:
    """Return boxes around all true cells, in pixels. The network sees `context` more pixels on each side.

    Dynamic programming cuts the frame into horizontal bands. A band is cut wherever a gap costs more than a new box.
    Each box costs as much as `call` more cells.
    """
    if not cells.any():
        return []
    above = np.pad(cells.cumsum(0, dtype=np.int16), ((1, 0), (0, 0)))
    bottoms = np.arange(len(above))[:, None]
    tops = np.maximum(bottoms - _HEIGHTS, 0)
    is_used = above[bottoms] > above[tops]  # by bottom, height and column
    columns = np.arange(cells.shape[1], dtype=np.float32)
    last_used = np.maximum.accumulate(np.where(is_used, columns, -np.inf), axis=2)
    gaps = columns - np.pad(last_used[..., :-1], ((0, 0), (0, 0), (1, 0)), constant_values=-np.inf)
    column_cost = SLOWDOWN * (bottoms - tops + 2 * context / CELL)[..., None]
    extending = gaps * column_cost
    starting = OVERHEAD + call + (1 + 2 * context / CELL) * column_cost
    band_costs = (np.minimum(extending, starting) * is_used).sum(2)

    totals = np.zeros(len(above))
    for bottom in range(1, len(above)):
        totals[bottom] = (totals[tops[bottom]] + band_costs[bottom]).min()

    boxes, bottom = [], len(cells)
    while bottom:
        band = bottom, (totals[tops[bottom]] + band_costs[bottom]).argmin()
        top, used = int(tops[band]), np.flatnonzero(is_used[band])
        for run in np.split(used, np.flatnonzero(extending[band][used] > starting[band]))[1:]:
            rows = top + np.flatnonzero(cells[top:bottom, run].any(1))
            sides = rows[0], rows[-1] + 1, run[0], run[-1] + 1
            boxes.append(Box(*(CELL * int(side) for side in sides)).grown(0, height, width))
        bottom = top
    return boxes


def cost(crops: list[Box], height: int, width: int, call: float = 0) -> float:
    """Return the estimated time of the network on some crops, as a share of that of the whole frame."""
    pixels = sum(crop.area for crop in crops)
    return ((OVERHEAD + call) * CELL**2 * len(crops) + SLOWDOWN * pixels) / (height * width)
