"""Find the crop and frame offset of another program's output relative to the input video."""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np
from jaxtyping import UInt8
from numpy import ndarray
from PIL import Image

from oasis.data.video import pixels
from oasis.data.video.random_access import FRAMES, read_frames
from oasis.data.video.source import Source
from oasis.errors import UserError
from oasis.extras.compare.excerpt import Region
from oasis.score.align.registration import register

MAX_LAG = 8
"""Maximum frame offset of an output, in either direction."""
_CLEARLY_BETTER = 0.8  # a less common placement must reduce the mismatch to this fraction
_MAX_MISMATCH = 0.4  # 1 - correlation; above this, the output is of a different video
_MIN_SHIFT = 0.4  # input pixels; degraded videos cannot be registered more precisely

Luma = UInt8[ndarray, "h w"]


@dataclass(frozen=True, kw_only=True)
class Placement:
    """The position of an output of `size` (width, height) relative to the input video.

    `scale` is the horizontal and vertical scale factor, and `corner` the output's top left corner in input pixels.
    Input frame n corresponds to output frame n + `lag`.
    """

    size: tuple[int, int]
    scale: tuple[float, float]
    corner: tuple[float, float] = (0.0, 0.0)
    lag: int = 0

    def covered(self, source: Source) -> Region:
        """Return the region of the input video that the output covers."""
        axes = zip(self.corner, self.size, self.scale, (source.width, source.height), strict=True)
        columns, rows = (
            slice(max(math.ceil(start), 0), min(math.floor(start + length / scale + 1e-6), side))
            for start, length, scale, side in axes
        )
        return rows, columns

    def crop(self, frame: ndarray, region: Region, factor: int) -> ndarray:
        """Crop an output frame to an input region and resize it to `factor` times the region's size, if needed."""
        rows, columns = region
        left, right = ((side - self.corner[0]) * self.scale[0] for side in (columns.start, columns.stop))
        top, bottom = ((side - self.corner[1]) * self.scale[1] for side in (rows.start, rows.stop))
        box = left, top, min(right, self.size[0]), min(bottom, self.size[1])
        size = factor * (columns.stop - columns.start), factor * (rows.stop - rows.start)
        return np.asarray(Image.fromarray(frame).resize(size, Image.Resampling.BICUBIC, box))


def find_placement(source: Source, output: Source, first: int) -> Placement:
    """Align an output with a video, using frames from `first` on. Raises `UserError` if they do not match."""
    input_lumas = _read_lumas(source, first)
    start = max(first - MAX_LAG, 0)
    output_lumas = _read_lumas(output, start) | _read_lumas(output, start + FRAMES)
    best, lowest = None, math.inf
    for geometry in _usual_geometries(source, output):
        region = geometry.covered(source)
        reduced = {number: geometry.crop(luma, region, 1) for number, luma in output_lumas.items()}
        for lag in sorted(range(-MAX_LAG, MAX_LAG + 1), key=abs):
            pairs = [
                (luma[region], reduced[number + lag]) for number, luma in input_lumas.items() if number + lag in reduced
            ]
            if 2 * len(pairs) >= len(input_lumas) and (mismatch := _mismatch(pairs)) < _CLEARLY_BETTER * lowest:
                best, lowest = replace(geometry, lag=lag), mismatch
    if best is None or lowest > _MAX_MISMATCH:
        raise UserError(
            f"{output.path}: does not match {source.path} around frame {first}; use an output of that video, whole or "
            f"cropped, that is at most {MAX_LAG} frames early or late"
        )
    return _with_measured_shift(best, source, input_lumas, output_lumas)


def _read_lumas(clip: Source, first: int) -> dict[int, Luma]:
    frames = read_frames(clip, first) if first < clip.frames else []
    return {number: pixels.rgb_to_grey(frame) for number, frame in enumerate(frames, first)}


def _usual_geometries(source: Source, output: Source) -> Iterator[Placement]:
    """Yield candidate placements: a plain resize, then uniform scales with a centred or top-left crop or padding."""
    size = output.width, output.height
    ratios = output.width / source.width, output.height / source.height
    yield Placement(size=size, scale=ratios)
    scales = {math.ceil(max(ratios)), max(round(min(ratios)), 1), max(ratios)}
    for scale in sorted(scales, key=lambda scale: (scale % 1 > 0, scale)):
        if (scale, scale) != ratios:
            left, top = ((source.width * scale - size[0]) // 2 / scale, (source.height * scale - size[1]) // 2 / scale)
            yield Placement(size=size, scale=(scale, scale), corner=(left, top))
            yield Placement(size=size, scale=(scale, scale))


def _mismatch(pairs: Sequence[tuple[Luma, Luma]]) -> float:
    """Return 1 - correlation, which is invariant to brightness and contrast; close to 0 for flat frames."""
    one, other = (np.stack(frames).astype(np.float32).ravel() for frames in zip(*pairs, strict=True))
    one, other = one - one.mean(), other - other.mean()
    spread = math.sqrt((np.mean(one**2) + 1) * (np.mean(other**2) + 1))
    return max(1 - (float(np.mean(one * other)) + 1) / spread, 1e-6)


def _with_measured_shift(
    placement: Placement, source: Source, input_lumas: Mapping[int, Luma], output_lumas: Mapping[int, Luma]
) -> Placement:
    """Shift a placement by the measured offset, in whole output pixels, if the offset is reliable and large enough."""
    region = placement.covered(source)
    numbers = [number for number in input_lumas if number + placement.lag in output_lumas][::4]
    reduced = [placement.crop(output_lumas[number + placement.lag], region, 1) for number in numbers]
    offset = register(reduced, [input_lumas[number][region] for number in numbers])
    if offset is None or not offset.registered:
        return placement
    left, top = (
        start + round(shift * scale) / scale if abs(shift) > _MIN_SHIFT else start
        for start, shift, scale in zip(placement.corner, (offset.x, offset.y), placement.scale, strict=True)
    )
    return replace(placement, corner=(left, top))
