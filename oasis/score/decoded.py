"""A clip that is decoded, hashed and sketched once, for the alignment check and for all outputs that it serves."""

import functools
import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from oasis.data.clips import HashingFrames
from oasis.data.video.source import Info, clip_info, has_high_bit_depth
from oasis.data.video.upright import Pixels
from oasis.score.align.inspection import FrameReader
from oasis.score.align.lag import Sketch, SketchingFrames

Rgb = Pixels
CACHED_BYTES = 100_000_000
"""Bytes of a clip that stay in memory: enough for 36 frames of 1280x720."""


class Grid(NamedTuple):
    """The grid of a clip's sketch; see `SketchingFrames`."""

    scale: int = 1
    native: tuple[int, int] | None = None


class DecodedClip:
    """A clip that can be iterated repeatedly in bounded memory.

    Its `beginning` stays in memory, which is the `whole` clip if it fits into `CACHED_BYTES`. Readers that take turns
    frame by frame share the decoder that read the beginning. One that falls behind decodes the clip again.

    Args:
        read: Decodes the frames.
        grid: None for a clip that needs no sketch.
        path: The file, unless the clip was made in memory.
        length: The number of frames, if `read` gives only some of the file's.
    """

    def __init__(
        self, read: FrameReader, grid: Grid | None, path: Path | None = None, length: int | None = None
    ) -> None:
        self._read = read
        self._path = path
        self._length = length
        self._sketching = grid and SketchingFrames(read(), scale=grid.scale, native=grid.native)
        self._hashing = HashingFrames(self._sketching or read())
        self._decoder = iter(self._hashing)
        self._error: Exception | None = None
        self.beginning: list[Rgb] = []
        size = 0
        for frame in self._decoder:
            self.beginning.append(frame)
            size += frame.nbytes
            if size > CACHED_BYTES:
                break
        self.whole = size <= CACHED_BYTES
        self._decoded = len(self.beginning)
        self._latest: Rgb | None = None
        self._sketch_of_beginning = self._sketching and self._sketching.sketch_so_far()

    def __call__(self) -> Iterator[Rgb]:
        """Yield the frames from the first on."""
        yield from self.beginning
        number = len(self.beginning)
        while number < self._decoded or self._decode_next():
            if number < self._decoded - 1:
                yield from itertools.islice(self._read(), number, None)
                return
            assert self._latest is not None
            yield self._latest
            number += 1

    def _decode_next(self) -> bool:
        """Return whether there was another frame. Every reader gets the error of a damaged one."""
        if self._error:
            raise self._error
        try:
            self._latest = next(self._decoder)
        except StopIteration:
            return False
        except Exception as error:
            self._error = error
            raise
        self._decoded += 1
        return True

    def hashed(self) -> HashingFrames:
        """Decode the frames that nobody has read yet, and return the hash of all."""
        while self._decode_next():
            pass
        return self._hashing

    def sketch(self, *, of_all_frames: bool) -> Sketch:
        """Return the sketch of the whole clip, or of its beginning."""
        assert self._sketching and self._sketch_of_beginning
        if not of_all_frames:
            return self._sketch_of_beginning
        self.hashed()
        return self._sketching.sketch_so_far()

    @functools.cached_property
    def info(self) -> Info | None:
        """The properties of the file; None for a clip that was made in memory."""
        return clip_info(self._path) if self._path else None

    @functools.cached_property
    def lost_depth(self) -> bool:
        """Whether the decoder returns 8 bits although the file has more."""
        return self._path is not None and self.beginning[0].itemsize == 1 and has_high_bit_depth(self._path)

    @property
    def frames(self) -> int:
        """The number of frames, as the file states it if the clip is larger than `CACHED_BYTES`."""
        return len(self.beginning) if self.whole or self.info is None else self._length or self.info.frames
