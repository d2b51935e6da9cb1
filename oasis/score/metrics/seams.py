"""No-reference detection of seams between chunks or tiles, from the output and its LQ input.

Between neighbouring frames, rows or columns, the output normally changes in proportion to its input. An excess change
that recurs at regular intervals reveals parts that were processed separately.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import torch
from jaxtyping import Float
from numpy import ndarray
from scipy import ndimage, signal
from torch import Tensor

from oasis.score.metrics.meter import Frame, Result, Setting, known

MIN_CHUNK, MIN_TILE = 5, 64
"""The smallest distances of seams, in frames and in pixels."""
GRIDS = {0: 4, 1: 32, 2: 32}
"""Periods, in frames, rows and columns, of a network's own grid artefacts, which are not seams."""
TEXTS = (
    "a jump every {0.distance} frames, first at frame {0.first}",
    "a seam every {0.distance} rows, first at {0.first}",
    "a seam every {0.distance} columns, first at {0.first}",
)
CLEAR = 6.0
"""Standard errors by which changes at seams must stand out; a search over all distances reaches 5 on noise."""
BLOCK = 32
"""Pixels along a seam over which steps are averaged, so that texture does not count."""
MAX_DISTANCES = 4000
"""Maximum number of distances to search; beyond it, those with the highest autocorrelation are chosen."""
NOISE = 0.05
"""Grey levels added to both changes, so that the ratio is defined for repeated frames, as in cartoons."""


class Seams(NamedTuple):
    """Seams every `distance` frames or pixels from the `first` on, where the output changes `ratio` times as much."""

    distance: int
    first: int
    ratio: float


class SeamMeter:
    """Changes of the output and of its input between neighbouring frames (0), rows (1) and columns (2)."""

    def __init__(self, names: Sequence[str], setting: Setting) -> None:
        self._names = names
        self._index = 0
        self._before: Float[Tensor, "2 h w 3"] | None = None
        sides = setting.frames, setting.height, setting.width
        self._changes = [torch.zeros(2, side - 1, dtype=torch.float64, device=setting.device) for side in sides]

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Add the next frame, and that of the input, enlarged."""
        lq = known(reference).pixels.float()
        now = torch.cat([output.pixels - lq, lq])
        if "seams@chunk" in self._names and self._before is not None:
            self._changes[0][:, self._index - 1] = (now - self._before).abs_().sum(dim=2).double().sum(
                dim=(1, 2)
            ) / lq.numel()
        if "seams@tile" in self._names:
            for axis in (1, 2):
                self._changes[axis] += _steps(now, axis)
        self._before = now
        self._index += 1

    def result(self) -> dict[str, Result]:
        """Return the ratio of the output's change at seams to that elsewhere (1 without seams), and their positions."""
        results = {}
        for name in self._names:
            ratios, texts = [1.0], []
            axes = (0,) if name == "seams@chunk" else (1, 2)
            for axis in axes:
                seams = find_seams(self._changes[axis].numpy(force=True), MIN_TILE if axis else MIN_CHUNK, GRIDS[axis])
                if seams:
                    ratios.append(seams.ratio)
                    texts.append(TEXTS[axis].format(seams))
            results[name] = Result(value=max(ratios), reason=", ".join(texts))
        return results


make = SeamMeter


def _steps(images: Float[Tensor, "2 h w 3"], axis: int) -> Float[Tensor, "2 n"]:
    """Return the mean absolute step between adjacent rows (axis 1) or columns (axis 2), after block averaging."""
    lines = images.movedim(axis, 1)
    whole = max(lines.shape[2] // BLOCK - 1, 0)  # the last block also takes the rest
    blocks = lines[:, :, : whole * BLOCK].unflatten(2, (whole, BLOCK)).sum(dim=3)
    sums = torch.cat([blocks, lines[:, :, whole * BLOCK :].sum(dim=2, keepdim=True)], dim=2)
    return sums.double().diff(dim=1).abs_().mean(dim=(2, 3)) / BLOCK


def find_seams(changes: Float[ndarray, "2 n"], min_distance: int, grid: int) -> Seams | None:
    """Find periodic peaks, at least `min_distance` apart, in the change of the residual (output minus input).

    Returns None if there are none.

    `changes` holds the changes of the residual and of the input, into frame, row or column 1, 2, ... The most
    significant period wins. Three or more seams may start anywhere; two must lie at multiples of their distance, and a
    single one must stand out from all other changes.
    """
    if changes.shape[1] < 2 * min_distance:
        return None
    added, original = np.log(changes + NOISE)
    excess = ndimage.median_filter(added - original, 4 * grid + 1, mode="mirror")
    excess = added - original - excess
    for phase in range(grid):
        excess[phase::grid] -= np.median(excess[phase::grid])
    scores = np.clip(excess / max(1.4826 * float(np.median(np.abs(excess))), 1e-3), -CLEAR, 3 * CLEAR)
    second = np.sort(scores)[-2]
    best, clearest = None, CLEAR
    is_raised = scores > 1
    for distance in _likely_distances(scores, min_distance):
        whole = (0, -len(scores) % distance)
        # For each phase: whether the change is raised at every seam, and by enough in total.
        raised = np.logical_and.reduce(np.pad(is_raised, whole, constant_values=True).reshape(-1, distance))
        raised[max(len(scores) - 2 * distance, 0) : -1] = False  # there are fewer than three
        raised &= np.pad(scores, whole).reshape(-1, distance).sum(axis=0) > clearest * (len(scores) // distance) ** 0.5
        for first in np.flatnonzero(raised).tolist():
            at_seams = scores[first::distance]
            clear = float(at_seams.mean() * len(at_seams) ** 0.5 if len(at_seams) > 1 else at_seams[0] - second)
            if clear > clearest and np.median(at_seams) > CLEAR / 2:
                ratio = float(np.exp(excess[first::distance].mean()))
                best, clearest = Seams(distance, first + 1, ratio), clear
    return best


def _likely_distances(scores: Float[ndarray, " n"], min_distance: int) -> list[int]:
    """Return the distances to search, all if there are few, so that the time does not grow with the square of n."""
    distances = np.arange(min_distance, len(scores) + 1)
    if len(distances) <= MAX_DISTANCES:
        return distances.tolist()
    clear = np.where(scores > CLEAR / 2, scores, 0)
    autocorrelation = signal.correlate(clear, clear, method="fft")[len(scores) - 1 :]
    autocorrelation = np.append(autocorrelation, 0)
    autocorrelation[clear.argmax() + 1] = np.inf  # a single seam has no autocorrelation peak
    return np.sort(distances[np.argsort(-autocorrelation[distances], kind="stable")[:MAX_DISTANCES]]).tolist()
