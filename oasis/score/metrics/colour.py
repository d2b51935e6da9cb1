"""Colour shift between an output and its LQ input, and its drift over a clip."""

import functools
import itertools
from collections.abc import Sequence

import numpy as np
import torch
from skimage.color import rgb2lab

from oasis.data.video import pixels
from oasis.score.metrics.meter import Frame, NoScore, Result, Setting, known

CELLS_PER_SIDE = 8
CHUNK_FRAMES = 8
"""Frames over which differences are averaged before they are compared, so that flicker does not count as drift."""


def make(names: Sequence[str], setting: Setting) -> "ColourMeter":
    """Return the meter of `colour@shift` and `colour@drift`. Raises ValueError if a clip is too short for a drift."""
    if "colour@drift" in names and setting.frames < 2 * CHUNK_FRAMES:
        raise NoScore(
            f"{setting.clip}: colour@drift needs at least two chunks of {CHUNK_FRAMES} frames, but the clip has "
            f"{setting.frames} frames"
        )
    return ColourMeter(names, setting)


class ColourMeter:
    """Differences d(t, c) = Lab(output) - Lab(input) of the mean colours of cell c, of 8x8 over the frame, in frame t.

    Lab is CIE L*a*b* (D65) of a cell's mean sRGB, so that neither size nor sharpness matters. Distances are CIE76's dE;
    2.3 is just noticeable. `colour@shift` is the mean of |d(t, c)| over cells and frames. `colour@drift` averages d
    over all cells and over chunks of 8 frames (the last one may be longer) and is the largest distance between two
    chunks: 0 for a constant shift, the size of the step for a sudden change.
    """

    def __init__(self, names: Sequence[str], setting: Setting) -> None:
        self._names = names
        self._index = 0
        shape = 2, setting.frames, CELLS_PER_SIDE, CELLS_PER_SIDE, 3
        self._cells = torch.zeros(shape, dtype=torch.float64, device=setting.device)

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Add the next frame; `reference` is that of the input."""
        for cells, frame in zip(self._cells, (output, known(reference)), strict=True):
            down, across = (_cell_weights(side, cells.device) for side in frame.rgb.shape[:2])
            cells[self._index] = across @ (down @ frame.pixels[0].flatten(1).double()).unflatten(1, (-1, 3))
        self._index += 1

    def result(self) -> dict[str, Result]:
        """Return shift, with its value for every frame, and drift."""
        differences = np.subtract(*rgb2lab(self._cells.numpy(force=True) / 255))
        results = {}
        if "colour@shift" in self._names:
            shifts = np.linalg.norm(differences, axis=-1).mean(axis=(1, 2))
            numbers = tuple(range(len(shifts)))
            results["colour@shift"] = Result(value=float(shifts.mean()), series=tuple(shifts.tolist()), numbers=numbers)
        if "colour@drift" in self._names:
            starts = range(CHUNK_FRAMES, len(differences) - CHUNK_FRAMES + 1, CHUNK_FRAMES)
            chunks = [chunk.mean(axis=(0, 1, 2)) for chunk in np.split(differences, starts)]
            drift = max(float(np.linalg.norm(one - other)) for one, other in itertools.combinations(chunks, 2))
            results["colour@drift"] = Result(value=drift)
        return results


@functools.cache
def _cell_weights(side: int, device: torch.device) -> torch.Tensor:
    return torch.tensor(pixels.area_weights(side, CELLS_PER_SIDE), device=device)
