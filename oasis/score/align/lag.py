"""Thumbnails and sample frames for the alignment check, and the temporal offset between two clips."""

import collections
import itertools
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import numpy as np
from jaxtyping import Float, Float32, Int, UInt8
from numpy import ndarray
from scipy.ndimage import gaussian_filter

from oasis.data.video import pixels
from oasis.errors import UserError
from oasis.score.align.policy import ClipSize
from oasis.score.align.registration import Placement

_THUMBNAIL_COLUMNS = 64
_COLOUR_CELLS = 4  # along each side of a thumbnail's cell
_SAMPLED_FRAMES = 8
_BLOCK_FRAMES = 128  # thumbnails that are smoothed at a time, which bounds the temporary arrays
_MAX_LAG = 8  # largest lag that is tried, in frames; larger if the reference is longer
_ERROR_RATIO = 1.2
_ROUNDING_ERROR = 0.2  # MSE caused by rounding two thumbnails
_MIN_COMMON_CELLS = 256  # minimum overlap of the two clips
_BLUR_SIGMA = 1.5  # in cells of the clip with the larger cells


@dataclass(frozen=True, kw_only=True)
class SampledFrame:
    """A frame's luma on the comparison grid, and its colour thumbnail."""

    luma: UInt8[ndarray, "h w"]
    colour: UInt8[ndarray, "v u 3"]


@dataclass(frozen=True, kw_only=True)
class Sketch:
    """A compact summary of a clip for alignment, on a comparison grid of `size`.

    `thumbnails`: means of the green channel over cells of `pitch` (columns, rows) pixels of that grid, from the top
    left corner on. `samples`: 8 to 16 evenly spaced frames (all of a shorter clip) by number. Their colours are means
    over smaller cells, of `colour_pitch`.
    """

    size: ClipSize
    thumbnails: UInt8[ndarray, "t v u"]
    pitch: tuple[float, float]
    colour_pitch: tuple[float, float]
    samples: dict[int, SampledFrame]

    def resized(self, target: ClipSize) -> "Sketch":
        """Return the sketch of the clip with its frames resized as a whole."""
        size = replace(target, frames=self.size.frames)
        pitch, colour_pitch = (
            (x * size.width / self.size.width, y * size.height / self.size.height)
            for x, y in (self.pitch, self.colour_pitch)
        )
        samples = {
            number: replace(frame, luma=pixels.resize_like_opencv(frame.luma, size.height, size.width))
            for number, frame in self.samples.items()
        }
        return replace(self, size=size, pitch=pitch, colour_pitch=colour_pitch, samples=samples)

    def with_one_sample(self) -> "Sketch":
        """Return the sketch with only its middle sample, which takes a fraction of the time to register."""
        number = sorted(self.samples)[len(self.samples) // 2]
        return replace(self, samples={number: self.samples[number]})


class SketchingFrames:
    """Iterates over the frames of a clip while building its `Sketch`.

    The comparison grid is the frame size times `scale`, or `native` (width, height). Frames are resampled to it with
    OpenCV's bicubic filter.
    """

    def __init__(
        self, frames: Iterable[UInt8[ndarray, "h w 3"]], *, scale: int = 1, native: tuple[int, int] | None = None
    ) -> None:
        self._frames, self._scale, self._native = iter(frames), scale, native
        self._thumbnails: list[UInt8[ndarray, "v u"]] = []
        self._samples: dict[int, SampledFrame] = {}
        self._stride = 1
        self._sides = (0, 0)

    def __iter__(self) -> Iterator[UInt8[ndarray, "h w 3"]]:
        """Yield the frames."""
        for frame in self._frames:
            number = len(self._thumbnails)
            self._sides = frame.shape[0], frame.shape[1]
            rounded = pixels.round_to_8_bits(frame)
            # Green carries most of the luma, and needs no copy if frames are stored in planes.
            self._thumbnails.append(_thumbnail(rounded[..., 1], _shrink_factor(*self._sides)))
            if number % self._stride == 0:
                self._samples[number] = _sampled_frame(rounded, *self.grid())
                if len(self._samples) > 2 * _SAMPLED_FRAMES:
                    self._stride *= 2
                    self._samples = {
                        number: sample for number, sample in self._samples.items() if number % self._stride == 0
                    }
            yield frame

    def sketch(self) -> Sketch:
        """Consume the remaining frames and return the sketch. Raises UserError if the clip is empty."""
        collections.deque(self, maxlen=0)
        return self.sketch_so_far()

    def sketch_so_far(self) -> Sketch:
        """Return the sketch of the frames that were yielded. Raises UserError if there are none."""
        if not self._thumbnails:
            raise UserError("a clip without frames cannot be aligned")
        width, height = self.grid()
        rows, columns = self._sides
        factor = _shrink_factor(rows, columns)
        colour_factor = _colour_factor(rows, columns)
        return Sketch(
            size=ClipSize(frames=len(self._thumbnails), height=height, width=width),
            thumbnails=np.stack(self._thumbnails),
            pitch=(factor * width / columns, factor * height / rows),
            colour_pitch=(colour_factor * width / columns, colour_factor * height / rows),
            samples=dict(self._samples),
        )

    def grid(self) -> tuple[int, int]:
        """Return the width and height of the comparison grid, once a frame was yielded."""
        return self._native or (self._sides[1] * self._scale, self._sides[0] * self._scale)


def sample_frames(
    frames: Iterable[UInt8[ndarray, "h w 3"]], numbers: Collection[int], size: ClipSize
) -> dict[int, SampledFrame]:
    """Return the frames with these numbers as `sketch` keeps them, on a grid of `size`."""
    numbered = enumerate(map(pixels.round_to_8_bits, itertools.islice(frames, max(numbers, default=-1) + 1)))
    return {number: _sampled_frame(frame, size.width, size.height) for number, frame in numbered if number in numbers}


def _sampled_frame(frame: UInt8[ndarray, "h w 3"], width: int, height: int) -> SampledFrame:
    luma = pixels.rgb_to_grey(frame)
    if luma.shape != (height, width):
        luma = pixels.resize_like_opencv(luma, height, width)
    return SampledFrame(luma=luma, colour=_thumbnail(frame, _colour_factor(*frame.shape[:2])))


def _thumbnail(frame: UInt8[ndarray, "h w *c"], factor: int) -> UInt8[ndarray, "v u *c"]:
    rows, columns = frame.shape[0] // factor, frame.shape[1] // factor
    cells = frame[: rows * factor, : columns * factor].reshape(rows, factor, -1)
    lines = cells.sum(axis=1, dtype=np.min_scalar_type(255 * factor)).astype(np.float32)  # twice as fast as in floats
    by_channel = np.tile(np.eye(frame[0, 0].size, dtype=np.float32), (factor, 1))  # a sum over a short axis is slow
    means = lines.reshape(-1, len(by_channel)) @ by_channel / factor**2
    return np.rint(means).astype(np.uint8).reshape(rows, columns, *frame.shape[2:])


def _shrink_factor(rows: int, columns: int) -> int:
    return max(1, min(rows, columns // _THUMBNAIL_COLUMNS))


def _colour_factor(rows: int, columns: int) -> int:
    return max(1, _shrink_factor(rows, columns) // _COLOUR_CELLS)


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
    curve = _errors_by_lag(output, reference, placement)
    if not curve:
        return None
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
    stretched = longer[-(-np.arange(len(shorter)) * len(longer) // len(shorter))]
    starts = range(len(longer) - len(shorter) + 1)
    least = min(np.mean(_squares_at_lag(shorter, longer, start)[1]) for start in starts)
    return rate if _ERROR_RATIO * (np.mean((stretched - shorter) ** 2) + _ROUNDING_ERROR) < least else None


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
    lags = np.arange(min(0, second - first) - _MAX_LAG, max(0, second - first) + _MAX_LAG + 1)
    errors = np.full((first, len(lags)), np.inf)
    for column, lag in enumerate(lags.tolist()):
        frames, squares = _squares_at_lag(*cells, lag)
        errors[frames, column] = np.mean(squares, axis=1) + _ROUNDING_ERROR
    min_errors = errors.min(axis=1)
    if not np.isfinite(min_errors).all():
        return Runs([], np.inf)
    path = _cheapest_path(errors / np.maximum(min_errors, np.median(min_errors))[:, None], _JUMP_COST[degraded])
    return Runs(_runs_along(path, lags, errors), float(errors[np.arange(first), path].mean()))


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


def _errors_by_lag(output: Sketch, reference: Sketch, placement: Placement) -> dict[int, float]:
    cells = _common_cells(output, reference, placement)
    if cells is None:
        return {}
    first, second = map(len, cells)
    lags = range(-_MAX_LAG, max(0, second - first) + _MAX_LAG + 1)
    squares = ((lag, _squares_at_lag(*cells, lag)[1]) for lag in lags)  # one at a time: each is as large as the clip's
    return {lag: float(np.mean(values)) for lag, values in squares if 2 * len(values) >= min(first, second)}


def _squares_at_lag(
    output: Float32[ndarray, "t cells"], reference: Float32[ndarray, "s cells"], lag: int
) -> tuple[slice, Float32[ndarray, "n cells"]]:
    """Return the output frames that have a counterpart at this lag, and their squared differences."""
    start = max(0, -lag)
    stop = max(start, min(len(output), len(reference) - lag))
    return slice(start, stop), (output[start:stop] - reference[start + lag : stop + lag]) ** 2


def _common_cells(
    output: Sketch, reference: Sketch, placement: Placement
) -> tuple[Float32[ndarray, "t cells"], Float32[ndarray, "s cells"]] | None:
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
    output_cells, reference_cells = (
        np.concatenate([block[:, common] - block[:, common].mean(axis=1, keepdims=True) for block in blocks])
        for blocks in (_smooth_blocks(output, blur), map(resample, _smooth_blocks(reference, blur)))
    )
    contrast = float(np.std(output_cells))
    if contrast:
        output_cells *= float(np.std(reference_cells)) / contrast
    return output_cells, reference_cells


def _smooth_blocks(clip: Sketch, blur: list[float]) -> Iterator[Float32[ndarray, "t v u"]]:
    x, y = (sigma / side for sigma, side in zip(blur, clip.pitch, strict=True))
    for start in range(0, len(clip.thumbnails), _BLOCK_FRAMES):
        block = clip.thumbnails[start : start + _BLOCK_FRAMES]
        yield gaussian_filter(block, (0, y, x), output=np.float32, mode="mirror")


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
