"""Locate and describe a change: its first frame, its region, and what looks different."""

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np
from jaxtyping import Bool, Float
from numpy import ndarray

from oasis.extras.references.distances import find_seams, in_cells, usual_differences
from oasis.extras.references.sketch import Sketch

TIMES = 2.0
"""A frame or region is changed if it deviates this many times as much as in any reference."""
USUAL_FRAME, USUAL_PIXELS = 12.0, 8.0
"""Assumed reference deviations when there is only one reference."""
FAINT_PIXELS = 1.0
"""Differences up to this many grey levels are always noise."""
WHOLE = 0.6
"""A region that covers at least this fraction is reported as the whole frame."""
NEXT = 4
"""Number of changed frames, from the first, that determine the region."""
_ROWS, _COLUMNS = ("top", "middle", "bottom"), ("left", "middle", "right")


class ChangeLocation(NamedTuple):
    """The location of a change: its first frame, its last frame before the video recovers, and its region.

    `beyond` is a map of the excess over the noise at the start of the change, from 0 to 1.
    """

    first: int
    last: int
    frames: int
    region: str
    beyond: Float[ndarray, "rows columns"]

    def __str__(self) -> str:
        if self.frames == 1:
            return f"in {self.region}"
        if self.first == 0 and self.last == self.frames - 1:
            when = "from the first frame on"
        elif self.last == self.frames - 1 and self.last > self.first:
            when = f"from frame {self.first} on"
        else:
            when = f"only frame {self.first}" if self.first == self.last else f"frames {self.first} to {self.last}"
        return f"{when}, in {self.region}"


def locate_change(references: Sequence[Sketch], new: Sketch) -> ChangeLocation:
    """Return where a new video begins to differ from references of the same height and width."""
    count = min(len(new.looks), *(len(run.looks) for run in references))
    scale = usual_differences(new.shape[3])

    def deviating(looks: slice) -> Float[ndarray, "t"]:
        curves = [run.looks[:count, looks].astype(np.float64) / scale[looks] for run in (*references, new)]
        return _beyond_references(curves, lambda difference: np.abs(difference).max(axis=1), USUAL_FRAME)

    numbers = [number for number in new.numbers if all(number in run.numbers for run in references)]
    thumbnails = [
        np.stack([run.pictures[run.numbers.index(number)] for number in numbers]).astype(np.float32)
        for run in (*references, new)
    ]
    times = deviating(slice(None, -1))  # omit the temporal difference, which also reacts to the previous frame
    deviation = _beyond_references(
        thumbnails, lambda difference: np.sqrt(np.square(difference).mean((1, 2, 3))), USUAL_PIXELS
    )
    times[numbers] = np.maximum(times[numbers], deviation)
    if times.max() < 1:
        times = np.maximum(times, deviating(slice(-1, None)))
    differs = times >= min(1.0, times.max())
    first = int(differs.argmax())
    after = ~differs[first:]
    lasts_to_end = differs[first:].mean() > 0.5 or not after.any()  # possibly with gaps, since some frames are noisier
    last = count - 1 if lasts_to_end else first + int(after.argmax()) - 1
    chosen = [index for index, number in enumerate(numbers) if first <= number <= last][:NEXT]
    chosen = chosen or [int(np.abs(np.array(numbers) - first).argmin())]
    beyond = _beyond_in_cells([frames[chosen] for frames in thumbnails])
    return ChangeLocation(first, last, new.shape[0], _name_region(beyond > 0.25), beyond)


def _beyond_references(
    runs: Sequence[Float[ndarray, "t ..."]], size: Callable[[ndarray], Float[ndarray, "t"]], usual: float
) -> Float[ndarray, "t"]:
    """Return the last run's deviation per frame, scaled so that 1 is `TIMES` the largest reference deviation."""
    difference, noise = _difference_and_noise(runs, size, usual)
    near = np.pad(noise, 2, mode="edge")
    noise = np.maximum(np.lib.stride_tricks.sliding_window_view(near, 5).max(axis=1), noise.mean())
    return difference / (TIMES * np.maximum(noise, usual / 12))


def _beyond_in_cells(runs: Sequence[Float[ndarray, "t h w c"]]) -> Float[ndarray, "rows columns"]:
    """Return the last run's excess deviation over the references per cell, normalized to a maximum of 1."""
    difference, noise = _difference_and_noise(runs, lambda pixels: in_cells(np.square(pixels)), USUAL_PIXELS**2)
    left = np.sqrt(np.maximum(difference - TIMES**2 * noise - FAINT_PIXELS**2, 0).mean(axis=0))
    return left / left.max() if left.max() > 0 else left


def _difference_and_noise(
    runs: Sequence[ndarray], size: Callable[[ndarray], ndarray], usual: float
) -> tuple[ndarray, ndarray]:
    """Return the last run's deviation from the reference mean, and the largest leave-one-out reference deviation.

    With a single reference, `usual` replaces the latter.
    """
    *references, new = runs
    difference = size(new - np.mean(references, axis=0))
    if len(references) == 1:
        return difference, np.full(1, usual)
    others = [np.mean([*references[:index], *references[index + 1 :]], axis=0) for index in range(len(references))]
    return difference, np.max([size(one - mean) for one, mean in zip(references, others, strict=True)], axis=0)


def _name_region(differs: Bool[ndarray, "rows columns"]) -> str:
    """Name the region of the marked cells, dividing the frame into thirds."""
    if not differs.any() or differs.mean() >= WHOLE:
        return "the whole frame"
    names = []
    for axis, labels in ((1, _ROWS), (0, _COLUMNS)):
        share = np.asarray(differs.any(axis=axis))
        low, high = int(share.argmax()), len(share) - 1 - int(share[::-1].argmax())
        wide = (high - low + 1) / len(share) > WHOLE
        names.append("" if wide else labels[int(3 * (low + high + 1) / 2 / len(share))])
    row, column = names
    if not row and not column:
        return "several parts of the frame"
    if row == column == "middle":
        return "the middle"
    return "the " + " ".join(dict.fromkeys(filter(None, names)))


def describe_change(references: Sequence[Sketch], new: Sketch, kind: str, location: ChangeLocation) -> str:
    """Describe what looks different; return "" if only the image content differs."""
    if kind == "seams":
        sides = {"columns": "between columns", "rows": "between rows"}
        lines = {side: find_seams(references, new, side) for side in sides}
        return " and ".join(f"lines {sides[side]} {_list(seams)}" for side, seams in lines.items() if seams)
    if kind not in ("look", "colour", "frame"):
        return ""
    frames = slice(location.first, location.first + 1) if kind == "frame" else slice(None)
    looks = [run.looks[frames].mean(axis=0, dtype=np.float64) for run in (*references, new)]
    change = looks[-1] - np.mean(looks[:-1], axis=0)
    compared = slice(new.shape[3] if kind == "colour" else None)
    largest = int(np.abs(change / usual_differences(new.shape[3]))[compared].argmax())
    return _name_look(largest, float(change[largest]), float(looks[-1][largest] - change[largest]), new)


def _name_look(number: int, change: float, before: float, new: Sketch) -> str:
    channels = new.shape[3]
    if number < channels:
        if new.latent:
            return f"channel {number} has a different mean"
        colour = ("red", "green", "blue")[number] if channels == 3 else "light"
        return f"{abs(change):.{1 if abs(change) < 10 else 0}f} levels {'more' if change > 0 else 'less'} {colour}"
    if number == channels:
        share = change / max(before, 1e-9)
        return f"{abs(share):.1%} {'more' if change > 0 else 'less'} contrast"
    share = math.expm1(change)
    name = "motion" if number == len(new.looks[0]) - 1 else "detail"
    return f"{abs(share):.0%} {'more' if share > 0 else 'less'} {name}"


def _list(numbers: Sequence[int]) -> str:
    listed = ", ".join(map(str, numbers[:4]))
    return f"{listed}, ..." if len(numbers) > 4 else listed
