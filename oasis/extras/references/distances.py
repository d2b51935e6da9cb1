"""Distances between two runs. Each detects changes that the others miss."""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import numpy as np
from jaxtyping import Float, Shaped
from numpy import ndarray

from oasis.extras.references.sketch import SCALES, Sketch

CELL = 4
"""Cell size in thumbnail pixels; the `place` distance is that of the most different cell."""
_BESIDE = 4
"""A seam is measured against the median of this many columns on either side."""
COLOUR = 0.13
CONTRAST = 0.075
SHARPNESS = 0.0055
STEP = 0.0075
"""Typical differences in `Sketch.looks` between runs of one prompt, measured on Wan2.1; see reports/noise."""


class Way(NamedTuple):
    """One kind of distance between two runs.

    `what` describes it. `least` is a lower bound on distances, so that nearly identical references do not make every
    other run look changed. `usual` and `spread` are the mean log distance between runs of one prompt and its variation
    across prompts. `distance` is the distance function, for kinds that are not in `WAYS`.
    """

    what: str
    least: float
    usual: float
    spread: float
    distance: Callable[[Sketch, Sketch], float] | None = None


WAYS = {
    "look": Way("colours, contrast, sharpness or motion of the whole video", 1.0, 1.0, 1.0),
    "colour": Way("colours of the whole video", 1.0, 0.5, 1.0),
    "frame": Way("colours, contrast, sharpness or motion of single frames", 4.0, 2.8, 1.0),
    "pixels": Way("the content of the frames", 0.5, 1.7, 1.5),
    "place": Way("the content of one region", 2.0, 3.6, 1.5),
    "seams": Way("seams between columns or rows, such as tile borders", 0.1, -2.1, 1.0),
}
"""Each distance is judged relative to the same distance among the references."""
OPACITY_WAYS = {name: WAYS[name] for name in ("pixels", "place")}
"""The distances for alpha channels, whose mean and sharpness drift with the outline of the opaque area."""


def usual_differences(channels: int) -> Float[ndarray, "looks"]:
    """Return the typical difference of each feature in `Sketch.looks`."""
    return np.repeat([COLOUR, CONTRAST, SHARPNESS, STEP], [channels, 1, 3 * SCALES, 1])


def log_distances(one: Sketch, other: Sketch, ways: Mapping[str, Way] = WAYS) -> Float[ndarray, "ways"]:
    """Return the log distances between two runs of the same size. `ways` must start with `WAYS`."""
    scale = usual_differences(one.shape[3])
    looks = np.abs(one.looks.astype(np.float64) - other.looks) / scale
    mean = np.abs(one.looks.mean(axis=0, dtype=np.float64) - other.looks.mean(axis=0, dtype=np.float64)) / scale
    squares = np.square(one.pictures.astype(np.float32) - other.pictures)
    seams = max(
        np.abs(_standing_out(getattr(one, side)) - _standing_out(getattr(other, side))).max(initial=0)
        for side in ("columns", "rows")
    )
    found = [
        mean.max(),
        mean[: one.shape[3]].max(),
        looks.max(),
        math.sqrt(squares.mean()),
        math.sqrt(in_cells(squares).max()),
        seams,
        *(way.distance(one, other) for way in ways.values() if way.distance),
    ]
    return np.log(np.maximum(found, [way.least for way in ways.values()]))


def opacity_distances(one: Sketch, other: Sketch) -> Float[ndarray, "ways"]:
    """Return the logarithms of the distances between two alpha channels, in the `OPACITY_WAYS`."""
    return log_distances(one, other)[[list(WAYS).index(name) for name in OPACITY_WAYS]]


def in_cells(squares: Shaped[ndarray, "t h w c"]) -> Float[ndarray, "t rows columns"]:
    """Average over cells of `CELL` x `CELL` pixels; partial cells at the borders count as full cells."""
    for axis in (1, 2):
        edges = np.arange(0, squares.shape[axis], CELL)
        counts = np.diff([*edges, squares.shape[axis]])
        squares = np.add.reduceat(squares, edges, axis=axis) / counts.reshape((-1, 1, 1) if axis == 1 else (-1, 1))
    return squares.mean(axis=3)


def lines_standing_out(references: Sequence[Sketch], new: Sketch, side: str) -> list[int]:
    """Return the columns or rows that are preceded by a seam in the new video but not in the references."""
    profiles = [_standing_out(getattr(each, side)) for each in (*references, new)]
    more = profiles[-1] - np.max(profiles[:-1], axis=0)
    return [int(number) + 1 for number in np.flatnonzero(more > max(0.5 * more.max(initial=0), WAYS["seams"].least))]


def _standing_out(profile: Float[ndarray, "n"]) -> Float[ndarray, "n"]:
    """Return the log ratio of each profile value to the median of its neighbourhood."""
    if len(profile) <= 2 * _BESIDE:
        return np.zeros(len(profile))
    logs = np.log(profile.astype(np.float64) + 0.5)
    padded = np.pad(logs, _BESIDE, mode="reflect")
    return logs - np.median(np.lib.stride_tricks.sliding_window_view(padded, 2 * _BESIDE + 1), axis=1)
