"""The regions of the qualitative figures: how they are written, and where one is placed by default."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple, Self

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from oasis.benchmark.leaderboard import datasets
from oasis.errors import UserError

_CELL = 8
"""The pixels between the boxes that are tried."""
_MIN_WIDTH = 96
"""The width in pixels from which one can recognise something in a crop."""


class CropBox(NamedTuple):
    """A region in pixels of the output."""

    x: int
    y: int
    width: int
    height: int


class Region(NamedTuple):
    """A place in a dataset. A clip that is "", and a frame or a box that is None, are yet to be chosen."""

    dataset: str
    clip: str = ""
    frame: int | None = None
    box: CropBox | None = None

    def __str__(self) -> str:
        box = self.box and "{},{},{}x{}".format(*self.box)
        return ":".join(str(part) for part in (self.clip, self.frame, box) if part is not None)

    @classmethod
    def of_json(cls, dataset: str, clip: str, frame: int, box: Sequence[int]) -> Self:
        """Return a region from its stored fields."""
        return cls(dataset, clip, frame, CropBox(*box))


Sizes = Mapping[str, Mapping[str, Sequence[int]]]
"""The frames, height, width and scale of each input, by dataset and clip."""


def parse_regions(texts: Sequence[str], sizes: Sizes) -> list[Region]:
    """Return the regions that texts of the form CLIP[:FRAME[:X,Y,WxH]] name. CLIP may begin with its dataset.

    Raises:
        UserError: If a clip is unknown, or a frame or a box lies outside it.
    """
    regions = []
    for text in texts:
        match = re.fullmatch(r"(.+?):(\d+)(?::(\d+),(\d+),(\d+)x(\d+))?", text)
        name, frame = (match[1], int(match[2])) if match else (text, None)
        box = CropBox(*map(int, match.groups()[2:])) if match and match[3] else None
        found = [Region(dataset, clip, frame, box) for dataset in sizes for clip in sizes[dataset]]
        if not (found := [region for region in found if name in _names_of(region)]):
            clips = ", ".join([clip for clips in sizes.values() for clip in clips][:8])
            raise UserError(f"--figure {text}: expected CLIP[:FRAME[:X,Y,WxH]] with a clip such as {clips}")
        for region in found:
            _check(region, *sizes[region.dataset][region.clip])
        regions += found
    return regions


def _names_of(region: Region) -> list[str]:
    prefixes = region.dataset, datasets.dataset_name(region.dataset), datasets.title(region.dataset).partition(" (")[0]
    return [region.clip, *(f"{prefix}/{region.clip}" for prefix in prefixes)]


def _check(region: Region, frames: int, height: int, width: int, scale: int) -> None:
    height, width, box = height * scale, width * scale, region.box
    if region.frame is not None and region.frame >= frames:
        raise UserError(f"--figure {region}: the clip has frames 0 to {frames - 1}; choose one of them")
    if box and not (0 < box.width <= width - box.x and 0 < box.height <= height - box.y):
        raise UserError(f"--figure {region}: the box must lie inside the output frame of {width}x{height} pixels")


def best_box(versions: Sequence[np.ndarray]) -> tuple[float, CropBox]:
    """Return how telling the best box of a frame is, and that box, which is a fifth as wide as the frame.

    It is where some versions of the frame differ most, weighted by the contours that remain at an eighth of the size.
    Without that weight, it would be in fine texture such as leaves, in which one recognises nothing.
    """
    stack = np.stack([version[..., 1] for version in versions]).astype(np.float32)
    height, width = stack.shape[1:]
    step = min(_CELL, height, width)
    difference, coarse = (_cell_means(values, step) for values in (stack.std(axis=0), stack.mean(axis=0)))
    contours = sum(np.abs(np.diff(coarse, axis=axis, append=coarse.take([-1], axis))) for axis in (0, 1))
    across = min(max(_MIN_WIDTH, width // 5) // step, coarse.shape[1])
    down = min(max(1, round(across * 2 / 3)), coarse.shape[0])
    margin = int(coarse.shape[0] >= down + 2 and coarse.shape[1] >= across + 2)  # methods differ in their padding
    rows, columns = (slice(margin, side - margin) for side in coarse.shape)
    windows = sliding_window_view(np.stack([difference, contours])[:, rows, columns], (down, across), axis=(1, 2))
    scores = (windows.mean(axis=(3, 4)) + 1e-3).prod(axis=0)
    top, left = (int(index) + margin for index in np.unravel_index(scores.argmax(), scores.shape))
    return float(scores.max()), CropBox(left * step, top * step, across * step, down * step)


def _cell_means(values: np.ndarray, step: int) -> np.ndarray:
    down, across = (side // step for side in values.shape)
    return values[: down * step, : across * step].reshape(down, step, across, step).mean(axis=(1, 3))
