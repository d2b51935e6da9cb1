"""Find the temporal offset between two clips from their thumbnails."""

import collections
import itertools
import math
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from typing import NamedTuple

import numpy as np
from jaxtyping import Float, Float32, Int, UInt8
from numpy import ndarray
from scipy.ndimage import gaussian_filter

from oasis.score.align.registration import Placement
from oasis.score.align.sketches import Sketch

_BLOCK_FRAMES = 128  # thumbnails that are smoothed at a time, which bounds the temporary arrays
_CACHED_BLOCKS = 4
_MAX_LAG = 8  # largest lag that is tried, in frames; larger if the reference is longer
_ERROR_RATIO = 1.2
_ROUNDING_ERROR = 0.2  # MSE caused by rounding two thumbnails
_MIN_COMMON_CELLS = 256  # minimum overlap of the two clips
_BLUR_SIGMA = 1.5  # in cells of the clip with the larger cells


class Lag(NamedTuple):
    """Output frame i shows reference frame i + lag. `is_certain` is True if this is certain, not just the best guess.

    `error` is the mean squared difference of the thumbnails at this lag.
    """

    lag: int
    error: float
    is_certain: bool


def find_lag(output: Sketch, reference: Sketch, placement: Placement) -> Lag | None:
    """Return the lag between two clips with the output at `placement`, or None if they overlap too little.

    Each lag is scored by the MSE of thumbnails, normalised to equal mean per frame and equal contrast per clip. The
    best lag is certain if its error is 1.2 times smaller than every other. The result is 0 unless another lag beats 0
    by that factor. Only lags with an overlap of at least half of the shorter clip are tried.
    """
    cells = _common_cells(output, reference, placement)
    if cells is None:
        return None
    curve = _errors_by_lag(*cells, range(-_MAX_LAG, max(0, len(cells[1]) - len(cells[0])) + _MAX_LAG + 1))
    best, *others = sorted(curve, key=lambda lag: (curve[lag], abs(lag)))
    bound = _ERROR_RATIO * (curve[best] + _ROUNDING_ERROR)
    if curve.get(0, np.inf) + _ROUNDING_ERROR < bound:
        best = 0
    is_clear = bool(others) and all(curve[lag] + _ROUNDING_ERROR >= bound for lag in others)
    return Lag(best, curve[best], is_clear)


def find_rate(output: Sketch, reference: Sketch, placement: Placement) -> float | None:
    """Return the output frames per reference frame, if clips of very different lengths span the same time."""
    rate = output.size.frames / reference.size.frames
    if max(rate, 1 / rate) < _ERROR_RATIO or (cells := _common_cells(output, reference, placement)) is None:
        return None
    shorter, longer = sorted(cells, key=len)
    stretched = longer.of_frames(-(-np.arange(len(shorter)) * len(longer) // len(shorter)))
    error = _errors_by_lag(shorter, stretched, range(1))[0]
    least = min(_errors_by_lag(shorter, longer, range(len(longer) - len(shorter) + 1)).values())
    return rate if _ERROR_RATIO * (error + _ROUNDING_ERROR) < least else None


class Run(NamedTuple):
    """Output frames `first` to `last` show the reference frames `lag` later."""

    first: int
    last: int
    lag: int


class Runs(NamedTuple):
    """The segments of an output with a constant lag, and the mean squared difference along them."""

    runs: list[Run]
    error: float


def find_runs(output: Sketch, reference: Sketch, placement: Placement, *, degraded: bool = False) -> Runs:
    """Return the segments of an output that have a constant lag, in order, or none if they cannot be determined.

    A repeated or dropped frame shifts all later ones and starts a new segment. Frozen or swapped frames do not, because
    the following ones are in sync again. A segment must fit clearly better than its neighbour's lag would.
    """
    cells = _common_cells(output, reference, placement)
    if cells is None:
        return Runs([], np.inf)
    first, second = map(len, cells)
    lags = range(min(0, second - first) - _MAX_LAG, max(0, second - first) + _MAX_LAG + 1)
    errors = np.full((first, len(lags)), np.inf)
    for frames, lag, of_frames in _errors_of_frames(*cells, lags):
        errors[frames, lags.index(lag)] = of_frames + _ROUNDING_ERROR
    min_errors = errors.min(axis=1)
    if not np.isfinite(min_errors).all():
        return Runs([], np.inf)
    path = _cheapest_path(errors / np.maximum(min_errors, np.median(min_errors))[:, None], _JUMP_COST[degraded])
    return Runs(_runs_along(path, np.array(lags), errors), float(errors[np.arange(first), path].mean()))


def _runs_along(path: Int[ndarray, "t"], lags: Int[ndarray, "lags"], errors: Float[ndarray, "t lags"]) -> list[Run]:
    """Split a path through `errors` into runs of constant lag, ignoring single frames and doubtful changes."""
    ends = [*(np.flatnonzero(np.diff(path)) + 1).tolist(), len(path)]
    runs = list[Run]()
    for start, stop in itertools.pairwise([0, *ends]):
        column = int(path[start])
        lag = int(lags[column])
        if runs and lag == runs[-1].lag:
            runs[-1] = runs[-1]._replace(last=stop - 1)
        elif stop - start > 1:
            stretch = errors[start:stop]
            if not runs or _is_clear_jump(stretch[:, lags == runs[-1].lag][:, 0], stretch[:, column]):
                runs.append(Run(start, stop - 1, lag))
    return runs


def _is_clear_jump(before: Float[ndarray, "t"], after: Float[ndarray, "t"]) -> bool:
    """Return whether frames have clearly smaller errors at a new lag than at the one `before`."""
    both = np.isfinite(before)  # frames past the reference's end are no evidence of a jump
    return bool(both.sum() > 1 and before[both].mean() >= _JUMP_RATIO * after[both].mean())


_JUMP_COST = {False: 3.0, True: 8.0}
"""Cost of a change of lag, in multiples of the typical error; the key is whether the reference is an LQ input."""
_JUMP_RATIO = 1.5


def _cheapest_path(costs: Float[ndarray, "t lags"], change: float) -> Int[ndarray, "t"]:
    """Choose one column per row to minimise the total cost, with a penalty of `change` per switch (Viterbi)."""
    total = costs[0]
    origins: list[ndarray] = []
    for row in costs[1:]:
        best = int(np.argmin(total))
        stays = total <= total[best] + change
        origins.append(np.where(stays, np.arange(len(total)), best))
        total = np.where(stays, total, total[best] + change) + row
    path = [int(np.argmin(total))]
    for origin in reversed(origins):
        path.append(int(origin[path[-1]]))
    return np.array(path[::-1])


class _Cells:
    """Some cells of a clip's thumbnails. They are computed in blocks of frames, which bounds the memory."""

    def __init__(self, thumbnails: UInt8[ndarray, "t v u"], convert: Callable[[ndarray], ndarray]) -> None:
        self._thumbnails, self._convert = thumbnails, convert
        self._block = lru_cache(_CACHED_BLOCKS)(lambda start: convert(thumbnails[start : start + _BLOCK_FRAMES]))
        self.gain = 1.0

    def __len__(self) -> int:
        return len(self._thumbnails)

    def blocks(self, start: int = 0, stop: int = sys.maxsize) -> Iterator[tuple[int, Float32[ndarray, "n cells"]]]:
        """Yield the blocks that have some of these frames, each after the number of its first frame."""
        for first in range(max(0, start - start % _BLOCK_FRAMES), min(stop, len(self)), _BLOCK_FRAMES):
            yield first, self.gain * self._block(first)

    def contrast(self) -> float:
        """Return the root mean square of all cells."""
        return math.sqrt(sum(np.square(block).mean(dtype=float) * len(block) for _, block in self.blocks()) / len(self))

    def of_frames(self, numbers: Int[ndarray, "n"]) -> "_Cells":
        """Return the cells of some frames."""
        return _Cells(self._thumbnails[numbers], lambda block: self.gain * self._convert(block))


def _errors_by_lag(output: _Cells, reference: _Cells, lags: range) -> dict[int, float]:
    """Return the mean squared difference at each lag that covers at least half of the shorter clip."""
    sums, counts = collections.defaultdict[int, float](float), collections.Counter[int]()
    for _, lag, errors in _errors_of_frames(output, reference, lags):
        sums[lag] += float(errors.sum(dtype=float))
        counts[lag] += len(errors)
    return {lag: sums[lag] / counts[lag] for lag in lags if 2 * counts[lag] >= min(len(output), len(reference))}


def _errors_of_frames(output: _Cells, reference: _Cells, lags: range) -> Iterator[tuple[slice, int, ndarray]]:
    """Yield runs of output frames with a lag at which they have counterparts, and their mean squared differences."""
    for first, block in output.blocks():
        end = first + len(block)
        for other_first, other in reference.blocks(first + lags[0], end + lags[-1]):
            other_end = other_first + len(other)
            for lag in range(max(lags.start, other_first - end + 1), min(lags.stop, other_end - first)):
                start, stop = max(first, other_first - lag), min(end, other_end - lag)
                differences = block[start - first : stop - first] - other[start + lag - other_first :][: stop - start]
                yield slice(start, stop), lag, np.square(differences).mean(axis=1)


def _common_cells(output: Sketch, reference: Sketch, placement: Placement) -> tuple[_Cells, _Cells] | None:
    """Return the overlapping cells of both clips, normalised in mean and contrast, or None if there are too few."""
    # Cells of different sizes average differently; smoothing both to the same scale removes most of that difference.
    blur = [_BLUR_SIGMA * max(sides) for sides in zip(output.pitch, reference.pitch, strict=True)]
    resample = partial(resample_to_output, output, reference, placement)
    common = np.isfinite(resample(reference.thumbnails[:1].astype(np.float32))[0])
    top, left = (min(4, side // 4) for side in common.shape)  # smoothing reaches across the border
    common[:top] = common[len(common) - top :] = False
    common[:, :left] = common[:, common.shape[1] - left :] = False
    if np.count_nonzero(common) < _MIN_COMMON_CELLS:
        return None

    def centred(block: Float32[ndarray, "t v u"]) -> Float32[ndarray, "t cells"]:
        return block[:, common] - block[:, common].mean(axis=1, keepdims=True)

    output_cells = _Cells(output.thumbnails, lambda block: centred(_smoothed(block, output, blur)))
    reference_cells = _Cells(reference.thumbnails, lambda block: centred(resample(_smoothed(block, reference, blur))))
    if contrast := output_cells.contrast():
        output_cells.gain = reference_cells.contrast() / contrast
    return output_cells, reference_cells


def _smoothed(block: UInt8[ndarray, "t v u"], clip: Sketch, blur: list[float]) -> Float32[ndarray, "t v u"]:
    x, y = (sigma / side for sigma, side in zip(blur, clip.pitch, strict=True))
    return gaussian_filter(block, (0, y, x), output=np.float32, mode="mirror")


def resample_to_output(
    output: Sketch, reference: Sketch, placement: Placement, cells: Float32[ndarray, "t v u"]
) -> Float32[ndarray, "t y x"]:
    """Resample cells of the reference to the positions of the output's cells, linearly; NaN outside the reference."""
    (height, width), (rows, columns) = output.thumbnails.shape[1:], cells.shape[1:3]
    size, (pitch_x, pitch_y) = output.size, output.pitch
    reference_x, reference_y = reference.pitch
    across = _interpolation_weights(columns, width, pitch_x, reference_x, size.width, placement.x, placement.drift_x)
    down = _interpolation_weights(rows, height, pitch_y, reference_y, size.height, placement.y, placement.drift_y)
    return np.einsum("yv,tvu,xu->tyx", down, cells, across, optimize=True)


def _interpolation_weights(
    cells: int, count: int, output: float, reference: float, side: int, shift: float, drift: float
) -> Float32[ndarray, "count cells"]:
    """Return the linear interpolation weights from the reference's `cells` to the output's `count` cells.

    Pitches and sides are in pixels.
    """
    centres = (np.arange(count) + 0.5) * output
    positions = (centres + shift + drift * (2 * centres / side - 1)) / reference - 0.5
    weights = np.clip(1 - np.abs(np.clip(positions, 0, cells - 1)[:, None] - np.arange(cells)), 0, 1)
    weights[(positions <= -0.5) | (positions >= cells - 0.5)] = np.nan
    return weights.astype(np.float32)
