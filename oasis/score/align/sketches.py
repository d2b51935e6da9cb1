"""Thumbnails and sample frames of a clip, from which its alignment is checked."""

import collections
import itertools
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace

import numpy as np
from jaxtyping import UInt8
from numpy import ndarray

from oasis.data.video import pixels
from oasis.errors import UserError
from oasis.score.align.policy import ClipSize

_THUMBNAIL_COLUMNS = 64
_COLOUR_CELLS = 4  # along each side of a thumbnail's cell
_SAMPLED_FRAMES = 8
_GREEN = 1  # it carries most of the luma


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
        # One buffer, because small arrays between FFmpeg's freed frames keep glibc from reusing those.
        self._thumbnails = bytearray()
        self._count = 0
        self._samples: dict[int, SampledFrame] = {}
        self._stride = 1
        self._sides = (0, 0)

    def __iter__(self) -> Iterator[UInt8[ndarray, "h w 3"]]:
        """Yield the frames."""
        for frame in self._frames:
            number = self._count
            self._sides = frame.shape[0], frame.shape[1]
            rounded = pixels.round_to_8_bits(frame)
            self._thumbnails += _thumbnail(rounded, _shrink_factor(*self._sides), _GREEN).data
            self._count += 1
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
        if not self._count:
            raise UserError("a clip without frames cannot be aligned")
        width, height = self.grid()
        rows, columns = self._sides
        factor = _shrink_factor(rows, columns)
        colour_factor = _colour_factor(rows, columns)
        return Sketch(
            size=ClipSize(frames=self._count, height=height, width=width),
            thumbnails=np.array(self._thumbnails).reshape(self._count, rows // factor, columns // factor),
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


def _thumbnail(
    frame: UInt8[ndarray, "h w 3"], factor: int, channels: int | slice = slice(None)
) -> UInt8[ndarray, "v u *c"]:
    rows, columns = frame.shape[0] // factor, frame.shape[1] // factor
    cells = frame[: rows * factor, : columns * factor].reshape(rows, factor, -1)
    sums = cells.sum(axis=1, dtype=np.min_scalar_type(255 * factor))  # faster than in floats, or than of one channel
    lines = sums.reshape(rows, -1, 3)[..., channels].astype(np.float32)
    by_channel = np.tile(np.eye(lines[0, 0].size, dtype=np.float32), (factor, 1))  # a sum over a short axis is slow
    means = lines.reshape(-1, len(by_channel)) @ by_channel / factor**2
    return np.rint(means).astype(np.uint8).reshape(rows, columns, *lines.shape[2:])


def _shrink_factor(rows: int, columns: int) -> int:
    return max(1, min(rows, columns // _THUMBNAIL_COLUMNS))


def _colour_factor(rows: int, columns: int) -> int:
    return max(1, _shrink_factor(rows, columns) // _COLOUR_CELLS)
