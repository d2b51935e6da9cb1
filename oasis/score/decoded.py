"""A clip that is read several times but decoded only once if it fits in memory."""

import functools
import itertools
from collections.abc import Iterator
from pathlib import Path

from oasis.data.video.source import Info, clip_info, has_high_bit_depth
from oasis.data.video.upright import Pixels
from oasis.score.align.inspection import FrameReader

Rgb = Pixels
CACHED_BYTES = 100_000_000
"""Bytes of a clip that stay in memory: enough for 36 frames of 1280x720."""


class DecodedClip:
    """A clip that can be iterated repeatedly in bounded memory.

    Its `beginning` stays in memory, which is the `whole` clip if it fits into `CACHED_BYTES`. The first pass continues
    with the decoder that read the beginning, so inspecting the beginning costs no extra decoding. `length` is needed
    if `read` gives only some frames of `path`.
    """

    def __init__(self, read: FrameReader, path: Path | None = None, length: int | None = None) -> None:
        self._read = read
        self._path = path
        self._length = length
        self._rest: Iterator[Rgb] | None = read()
        self.beginning: list[Rgb] = []
        size = 0
        for frame in self._rest:
            self.beginning.append(frame)
            size += frame.nbytes
            if size > CACHED_BYTES:
                break
        self.whole = size <= CACHED_BYTES

    def __call__(self) -> Iterator[Rgb]:
        """Return the frames from the first on."""
        if self.whole:
            return iter(self.beginning)
        rest, self._rest = self._rest, None
        return itertools.chain(self.beginning, rest) if rest else self._read()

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
