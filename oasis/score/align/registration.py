"""Register one clip in another: estimate shift, drift and scatter, in pixels of the reference."""

import itertools
import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from jaxtyping import Float, Float32, UInt8
from numpy import ndarray

from oasis.data.video import pixels

MIN_SIDE_FOR_DRIFT = 192
"""Minimum side length for measuring in three regions; a shorter side has a single region, and no drift."""
LARGEST_SCATTER = 0.5
"""Scatter, in pixels, at which an image counts as distorted and cannot be registered."""
_MIN_SIDE = 32  # the smallest side that can be registered
_COARSE_SIDE = 320  # the longer side of the reduced frames in which the first search takes place
_MAX_REGION = 256  # the longest side of a region, so that cost does not grow with resolution
_TRACKED_REGION = 128  # the same limit when every frame is inspected
_TRACKED_MARGIN = 8  # pixels around such a region
_SIGMAS = (4.0, 1.5)  # sigmas of the Gaussian filter, in pixels: wide to find a region, narrow to measure its shift
_MIN_TEXTURE = 0.05  # least mean squared slope of a region along its flattest direction, in grey levels per pixel
_MIN_CORRELATION = 0.5  # minimum correlation coefficient for a region to match
_MAX_STEPS = 10


@dataclass(frozen=True, kw_only=True)
class Placement:
    """Output pixel (i, j) shows reference pixel (i + x + drift_x * u, j + y + drift_y * v).

    u and v go from -1 at the left and upper border of the output to 1 at the right and lower one. `scatter`: robust
    standard deviation of single measurements (one region in one frame) from this model. `matched` of `regions` textured
    regions were found in the reference.
    """

    x: float
    y: float
    drift_x: float = 0.0
    drift_y: float = 0.0
    scatter: float = 0.0
    regions: int = 0
    matched: int = 0

    @property
    def mostly_matched(self) -> bool:
        """Whether at least half of the textured regions were found in the reference."""
        return 2 * self.matched >= self.regions

    @property
    def registered(self) -> bool:
        """Whether most regions were found and agree on the position."""
        return self.mostly_matched and self.scatter < LARGEST_SCATTER


def register(outputs: Sequence[UInt8[ndarray, "h w"]], references: Sequence[UInt8[ndarray, "y x"]]) -> Placement | None:
    """Return where the output lies in the reference, from lumas of simultaneous frames; None if they are too flat.

    Normalised cross-correlation at low resolution (Lewis 1995) finds the offset; least squares on gradients (Lucas and
    Kanade 1981) then measures the shift of a 3x3 grid of regions in every frame. A region's shift is its median over
    frames; shift and drift are a Theil-Sen fit through the regions.
    """
    height, width = outputs[0].shape
    if min(height, width, *references[0].shape) < _MIN_SIDE:
        return None
    start = _coarse_shift(outputs, references)
    spans = list(itertools.product(_region_spans(height), _region_spans(width)))
    pairs = zip(outputs, references, strict=True)
    measurements = np.stack([_locate_regions(output, reference, spans, start) for output, reference in pairs])
    textured = measurements[:, 2 * np.isnan(measurements[..., 0]).sum(axis=0) <= len(measurements)]
    if not textured.size:
        return None
    middle = np.nanmedian(textured, axis=0)
    is_matched = middle[:, 4] >= _MIN_CORRELATION
    x, y = start
    if not is_matched.any():
        return Placement(x=x, y=y, scatter=np.inf, regions=len(middle))
    centres, shifts = middle[is_matched, :2], middle[is_matched, 2:4]
    x, drift_x = _fit_line(centres[:, 0], shifts[:, 0], width >= MIN_SIDE_FOR_DRIFT)
    y, drift_y = _fit_line(centres[:, 1], shifts[:, 1], height >= MIN_SIDE_FOR_DRIFT)
    errors = textured[:, is_matched, 2:4] - ([x, y] + [drift_x, drift_y] * centres)
    scatter = float(1.4826 * np.nanmedian(np.abs(errors)))
    return Placement(
        x=x, y=y, drift_x=drift_x, drift_y=drift_y, scatter=scatter, regions=len(middle), matched=len(centres)
    )


def track_placement(
    outputs: Sequence[UInt8[ndarray, "h w"]], references: Sequence[UInt8[ndarray, "y x"]], placement: Placement
) -> Float[ndarray, "frames 2"]:
    """Return each output frame's offset (x, y) from `placement`, or NaN where it cannot be measured.

    Much cheaper than `register`: it searches only for the centres of up to five regions, near their expected positions.
    """
    height, width = outputs[0].shape
    down, across = _region_spans(height, _TRACKED_REGION), _region_spans(width, _TRACKED_REGION)
    spans = [(rows, columns) for i, rows in enumerate(down) for j, columns in enumerate(across) if (i + j) % 2 == 0]
    pairs = zip(outputs, references, strict=True)
    shifts = np.array(
        [[_deviation(output, reference, span, placement) for span in spans] for output, reference in pairs]
    )
    is_valid = np.isfinite(shifts[..., 0]).any(axis=1)
    moved = np.full((len(outputs), 2), np.nan)
    moved[is_valid] = np.nanmedian(shifts[is_valid], axis=1)
    return moved


def _deviation(
    output: UInt8[ndarray, "h w"], reference: UInt8[ndarray, "y x"], span: tuple[slice, slice], placement: Placement
) -> tuple[float, float]:
    """Return a region's offset from its expected position, or NaN if it is flat or not found."""
    patch = _Patch(_smooth(output[span], _SIGMAS[-1]))
    if patch.flat:
        return np.nan, np.nan
    corners, expected = [], []
    offsets, drifts = (placement.y, placement.x), (placement.drift_y, placement.drift_x)
    for region, side, offset, drift in zip(span, output.shape, offsets, drifts, strict=True):
        start = region.start + offset + drift * ((region.start + region.stop) / side - 1)
        corners.append(max(0, math.floor(start) - _TRACKED_MARGIN))
        expected.append(start - corners[-1])
    near = tuple(
        slice(corner, corner + region.stop - region.start + 2 * _TRACKED_MARGIN + 1)
        for corner, region in zip(corners, span, strict=True)
    )
    if min(reference[near].shape) < _MIN_SIDE // 2:
        return np.nan, np.nan
    shift = np.array(expected[::-1])
    if patch.find(_smooth(reference[near], _SIGMAS[-1]), (0, 0), shift) < _MIN_CORRELATION:
        return np.nan, np.nan
    return float(shift[0] - expected[1]), float(shift[1] - expected[0])


def _coarse_shift(outputs: Sequence[ndarray], references: Sequence[ndarray]) -> tuple[float, float]:
    """Return the whole-frame shift under which the middle of the output correlates best with the reference."""
    factor = max(1, -(-max(*outputs[0].shape, *references[0].shape) // _COARSE_SIDE))
    total: ndarray | float = 0.0
    for output, reference in zip(outputs, references, strict=True):
        small, field = _shrink(output, factor), _shrink(reference, factor)
        rows, columns = (max(1, min(side // 2, limit)) for side, limit in zip(small.shape, field.shape, strict=True))
        top, left = (small.shape[0] - rows) // 2, (small.shape[1] - columns) // 2
        middle = small[top : top + rows, left : left + columns]
        total = total + _correlation_map(field, middle)
    if not np.ptp(total):
        return 0.0, 0.0
    row, column = np.unravel_index(np.argmax(total), np.shape(total))
    return float(factor * (column - left)), float(factor * (row - top))


def _correlation_map(field: Float32[ndarray, "y x"], patch: Float32[ndarray, "h w"]) -> Float[ndarray, "v u"]:
    """Return the normalised cross-correlation of a patch at every position in a field, 0 where either is flat."""
    field, patch = (values.astype(np.float64) - values.mean() for values in (field, patch))
    valid = tuple(slice(whole - part + 1) for whole, part in zip(field.shape, patch.shape, strict=True))

    def sums(values: ndarray, weights: ndarray) -> ndarray:
        spectrum = np.fft.rfft2(values) * np.fft.rfft2(weights, field.shape).conj()
        return np.fft.irfft2(spectrum, field.shape)[valid]

    window = np.ones_like(patch)
    variance = sums(field**2, window) - sums(field, window) ** 2 / patch.size
    norms = np.sqrt(np.clip(variance, 0, None) * np.sum(patch**2))
    return np.divide(sums(field, patch), norms, out=np.zeros_like(norms), where=norms > patch.size / 100)


def _shrink(luma: UInt8[ndarray, "h w"], factor: int) -> Float32[ndarray, "v u"]:
    """Return the means over squares of `factor` pixels. A side that is shorter has one mean."""
    down, across = (min(factor, side) for side in luma.shape)
    rows, columns = luma.shape[0] // down, luma.shape[1] // across
    lines = luma[: rows * down, : columns * across].reshape(rows, down, -1).sum(axis=1, dtype=np.float32)
    return lines.reshape(rows, columns, across) @ np.full(across, 1 / (down * across), np.float32)


def _smooth(luma: UInt8[ndarray, "h w"], sigma: float) -> Float32[ndarray, "h w"]:
    reach = round(4 * sigma)
    padded = np.pad(luma, reach, mode="reflect").astype(np.float32)
    return pixels.filter_rows_and_columns(padded, pixels.gaussian_weights(sigma, reach))


def _region_spans(side: int, max_length: int = _MAX_REGION) -> list[slice]:
    """Return a span at the centre of each third of a side, avoiding the borders, where networks are weak.

    A short side is one span.
    """
    if side < MIN_SIDE_FOR_DRIFT:
        return [slice(0, side)]
    border = side // 24
    third = (side - 2 * border) // 3
    length = min(third, max_length)
    return [slice(start, start + length) for start in (border + third * i + (third - length) // 2 for i in range(3))]


def _locate_regions(
    output: UInt8[ndarray, "h w"],
    reference: UInt8[ndarray, "y x"],
    spans: list[tuple[slice, slice]],
    start: tuple[float, float],
) -> Float[ndarray, "regions 5"]:
    """Locate every region of a frame, from the coarse scale to the fine.

    Each row holds a region's centre (u and v, as in `Placement`), shift (x, y) and correlation; NaN if it is flat.
    """
    height, width = output.shape
    scales = [(_smooth(output, sigma), _smooth(reference, sigma)) for sigma in _SIGMAS]
    regions = np.full((len(spans), 5), np.nan)
    for region, (rows, columns) in zip(regions, spans, strict=True):
        patches = [(_Patch(smooth[rows, columns]), smooth_reference) for smooth, smooth_reference in scales]
        if any(patch.flat for patch, _ in patches):
            continue
        shift = np.array(start)
        for patch, smooth_reference in patches:
            correlation = patch.find(smooth_reference, (columns.start, rows.start), shift)
        column, row = patch.centre
        u, v = (2 * (columns.start + column) + 1) / width - 1, (2 * (rows.start + row) + 1) / height - 1
        region[:] = (u, v, *shift, correlation)
    return regions


class _Patch:
    """A region of a smoothed output frame, ready to be found in reference frames."""

    def __init__(self, patch: Float32[ndarray, "h w"]) -> None:
        self.slopes = _sobel_slopes(patch)
        self.hessian = np.array([[np.vdot(a, b) for b in self.slopes] for a in self.slopes], dtype=np.float64)
        self.flat = bool(np.linalg.eigvalsh(self.hessian)[0] < _MIN_TEXTURE * patch.size)
        self.pixels = patch - patch.mean()
        self.norm = float(np.linalg.norm(self.pixels))

    @property
    def centre(self) -> tuple[float, float]:
        """The mean column and row, weighted by texture, as the measured shift is."""
        weights = self.slopes[0] ** 2 + self.slopes[1] ** 2
        rows, columns = (np.arange(side) for side in weights.shape)
        return float(weights.sum(0) @ columns / weights.sum()), float(weights.sum(1) @ rows / weights.sum())

    def find(self, reference: Float32[ndarray, "y x"], corner: tuple[int, int], shift: Float[ndarray, "2"]) -> float:
        """Refine `shift` in place to the patch's position in the reference, and return the final correlation."""
        correlation = 0.0
        for _ in range(_MAX_STEPS):
            crop = _interpolated_crop(reference, shift + corner, self.pixels.shape)
            crop -= crop.mean()
            norm = float(np.linalg.norm(crop))
            if norm < 1e-3 * self.norm:
                return 0.0
            correlation = float(np.vdot(self.pixels, crop)) / (self.norm * norm)
            # Differences in contrast do not count: both patches get the same norm.
            error = self.pixels - crop * (self.norm / norm)
            step = np.linalg.solve(self.hessian, [np.vdot(slope, error) for slope in self.slopes])
            shift += np.clip(step, -4, 4)
            if np.abs(step).max() < 0.01:
                break
        return correlation


def _sobel_slopes(image: Float32[ndarray, "h w"]) -> list[Float32[ndarray, "h w"]]:
    """Return the slopes across and down, as `scipy.ndimage.sobel` with mirrored borders, divided by its weights."""
    padded = np.pad(image / 8, 1, mode="reflect")
    across, down = padded[:, 2:] - padded[:, :-2], padded[2:] - padded[:-2]
    return [across[:-2] + across[2:] + 2 * across[1:-1], down[:, :-2] + down[:, 2:] + 2 * down[:, 1:-1]]


def _interpolated_crop(
    image: Float32[ndarray, "y x"], corner: Float[ndarray, "2"], shape: tuple[int, int]
) -> Float32[ndarray, "h w"]:
    """Return the part of `shape` from `corner` (column, row) on, linearly interpolated; borders are repeated."""
    starts = np.floor(corner).astype(int)
    left, top = starts.tolist()
    part = _crop(image, range(top, top + shape[0] + 1), range(left, left + shape[1] + 1))
    x, y = (corner - starts).tolist()
    part = part[:-1] + y * np.diff(part, axis=0)
    return part[:, :-1] + x * np.diff(part, axis=1)


def _crop(image: Float32[ndarray, "y x"], rows: range, columns: range) -> Float32[ndarray, "h w"]:
    """Return rows and columns of an image; beyond its borders these are repeated."""
    height, width = image.shape
    if min(rows.start, columns.start) >= 0 and rows.stop <= height and columns.stop <= width:  # much faster
        return np.ascontiguousarray(image[rows.start : rows.stop, columns.start : columns.stop])
    return image[np.ix_(np.clip(rows, 0, height - 1), np.clip(columns, 0, width - 1))]


def _fit_line(positions: Float[ndarray, "n"], values: Float[ndarray, "n"], sloped: bool) -> tuple[float, float]:
    """Fit a Theil-Sen line and return (intercept, slope), ignoring the noisy slopes of pairs closer than 0.5."""
    pairs = itertools.combinations(range(len(positions)), 2)
    far = [(i, j) for i, j in pairs if sloped and abs(positions[j] - positions[i]) > 0.5]
    slope = float(np.median([(values[j] - values[i]) / (positions[j] - positions[i]) for i, j in far])) if far else 0.0
    return float(np.median(values - slope * positions)), slope
