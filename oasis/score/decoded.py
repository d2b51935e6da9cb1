"""Clips that threads decode, hash and sketch ahead: once for the alignment check, the metrics and all outputs."""

import collections
import contextlib
import functools
import itertools
import math
import threading
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import CancelledError
from pathlib import Path
from typing import NamedTuple

from oasis.core.runs import limits
from oasis.core.runs.threads import thread_pool
from oasis.data import builtin, opencv
from oasis.data.clips import HashingFrames
from oasis.data.video.source import Info, clip_info, frame_arrays, has_high_bit_depth
from oasis.data.video.upright import Pixels
from oasis.score.align.policy import MATRICES, ClipSize
from oasis.score.align.sketches import Sketch, SketchingFrames

CACHED_BYTES = 100_000_000
"""Bytes at the beginning of a clip that stay in memory: enough for 36 frames of 1280x720."""
AHEAD_SHARE = 0.5
"""The frames after the beginning that may wait for the metrics, as a share of those in the beginning.

The metrics work on the last of them while the alignment of all frames is checked.
"""
Mask = tuple[bool, ...] | None


def decoding_threads(device: str, clips: int = 1) -> int:
    """Return how many frames of each clip are decoded at a time. On a CPU, other jobs and the metrics need the cores.

    The clips share the cores. A thread that loses its core while it holds the GIL stops all others.
    """
    return min(2 if device == "cpu" else 8, math.ceil(limits.available_cpus() / clips))


class Grid(NamedTuple):
    """The grid of a clip's sketch; see `SketchingFrames`."""

    scale: int = 1
    native: tuple[int, int] | None = None


class DecodedClip:
    """A clip that can be iterated repeatedly in bounded memory. Every reader gets the error of a damaged frame.

    Its `beginning` stays in memory, which is the `whole` clip if it fits into `CACHED_BYTES`. After that, `decode`
    stays some frames ahead of the fastest reader. One that falls behind decodes the clip again.

    Args:
        read: Decodes the frames.
        grid: The grid of its sketch.
        path: The file, unless the clip was made in memory.
        length: The number of frames, unless that is the file's.
    """

    def __init__(
        self,
        read: Callable[[], Generator[Pixels, None, None]],
        grid: Grid,
        path: Path | None = None,
        length: int | None = None,
    ) -> None:
        self._read, self._path, self._length = read, path, length
        self._info = functools.cache(clip_info)  # `cached_property` has one lock for all clips in Python 3.11
        self._describing = threading.Lock()
        self._frames = read()
        self._sketching = SketchingFrames(self._frames, scale=grid.scale, native=grid.native)
        self._hashing = HashingFrames(self._sketching)
        self._beginning: list[Pixels] = []
        self._sketch_of_beginning: Sketch | None = None
        self._recent = collections.deque[Pixels]()
        self._ahead = 0
        self._decoded = 0
        self._wanted: float = 0
        self._error: BaseException | None = None
        self._changed = threading.Condition()
        self._ended = threading.Event()  # whoever waits for it is not woken by every frame

    def decode(self) -> None:
        """Decode all frames, as the readers advance. This is the work of the clip's thread."""
        try:
            with contextlib.suppress(Exception):  # whoever needs it gets the error
                _ = self.info  # the metrics wait for it, so it comes before the decoders fill the cores
            with contextlib.closing(self._frames):
                for frame in self._hashing:
                    self._add(frame)
        except BaseException as error:  # the readers raise it
            self._error = error
        with self._changed:
            self._ended.set()
            self._changed.notify_all()

    def _add(self, frame: Pixels) -> None:
        with self._changed:
            (self._recent if self._sketch_of_beginning else self._beginning).append(frame)
            self._decoded += 1
            if not self._sketch_of_beginning and self._decoded * frame.nbytes > CACHED_BYTES:
                self._sketch_of_beginning = self._sketching.sketch_so_far()
                self._ahead = max(2, int(AHEAD_SHARE * self._decoded))
                self._recent = collections.deque(maxlen=self._ahead + 1)
            self._changed.notify_all()
            self._wait_for(lambda: not self._sketch_of_beginning or self._decoded < self._wanted + self._ahead)
            if self._error:
                raise self._error

    def _wait_for(self, condition: Callable[[], object], wanted: float = 0) -> None:
        """Wait until a condition holds or the clip has ended. Raises the error that keeps it from holding."""
        with self._changed:
            if wanted > self._wanted:
                self._wanted = wanted
                self._changed.notify_all()
            self._changed.wait_for(lambda: condition() or self._ended.is_set() or self._error)
            if self._error and not condition():
                raise self._error

    def close(self) -> None:
        """End the decoding, and with an error every wait for it. The frames are freed at once."""
        with self._changed:
            self._error = CancelledError()
            self._beginning = []  # the traceback of an error would keep them until the garbage collector runs
            self._recent.clear()
            self._ended.set()
            self._changed.notify_all()

    def __call__(self) -> Iterator[Pixels]:
        """Yield the frames from the first on."""
        number = 0
        while (frame := self._in_memory(number)) is not None:
            yield frame
            number += 1
        if number < self._decoded:
            for position, frame in enumerate(self._read()):
                if isinstance(self._error, CancelledError):
                    raise self._error
                if position >= number:
                    yield frame

    def _in_memory(self, number: int) -> Pixels | None:
        with self._changed:
            self._wait_for(lambda: number < self._decoded, wanted=number)
            if number < len(self._beginning):
                return self._beginning[number]
            return self._recent[number - self._decoded] if 0 < self._decoded - number <= len(self._recent) else None

    def beginning(self) -> Iterator[Pixels]:
        """Return the frames that stay in memory."""
        self._wait_for(lambda: self._sketch_of_beginning)
        return iter(self._beginning)

    @property
    def whole(self) -> bool:
        """Whether the beginning is all of the clip."""
        self._wait_for(lambda: self._sketch_of_beginning)
        return self._sketch_of_beginning is None

    def wait_for_end(self) -> None:
        """Wait until other readers have let it decode all frames."""
        self._ended.wait()
        self._wait_for(lambda: False)

    def hashed(self) -> HashingFrames:
        """Decode the frames that nobody has read yet, and return the hash of all."""
        self._wait_for(lambda: False, wanted=math.inf)
        return self._hashing

    def sketch(self, *, of_all_frames: bool) -> Sketch:
        """Return the sketch of the whole clip, or of its beginning."""
        if not (of_all_frames or self.whole) and self._sketch_of_beginning:
            return self._sketch_of_beginning
        self.hashed()
        return self._sketching.sketch_so_far()

    @property
    def stated_size(self) -> ClipSize:
        """The grid of its sketch, and the number of frames that the file states. It needs only the first frame."""
        self._in_memory(0)
        width, height = self._sketching.grid()
        return ClipSize(frames=self._length or (self.info.frames if self.info else 0), height=height, width=width)

    @property
    def frames(self) -> int:
        """The number of frames, as the file states it if the clip is larger than `CACHED_BYTES`."""
        return len(self._beginning) if self.whole else self.stated_size.frames

    @property
    def info(self) -> Info | None:
        """The properties of the file; None for a clip that was made in memory."""
        with self._describing:
            return self._info(self._path) if self._path else None

    @functools.cached_property
    def lost_depth(self) -> bool:
        """Whether the decoder returns 8 bits although the file has more."""
        return self._path is not None and next(self()).itemsize == 1 and has_high_bit_depth(self._path)


class Decoders(contextlib.ExitStack):
    """Opens the clips of some jobs, from any thread, and ends their threads at the end of its block.

    Args:
        device: Where the metrics run.
        outputs: How many are read at a time, beside their ground truth.

    Attributes:
        threads: How many frames of each clip are decoded at a time.
        checking: Held during an alignment check. Its many small steps make several at a time compete for the GIL.
    """

    def __init__(self, device: str, outputs: int = 1) -> None:
        super().__init__()
        self.threads = decoding_threads(device, outputs + 1)
        self.checking = threading.Semaphore(min(2, self.threads))
        self._shared: dict[object, DecodedClip] = {}
        self._render = functools.cache(functools.partial(builtin.render_clip, degraded=False))
        self._lock = threading.RLock()
        self._is_open = True

    def __exit__(self, *error: object) -> None:
        with self._lock:
            self._is_open = False
            super().__exit__(None, None, None)

    def open(self, path: Path, matrix: int | None, mask: Mask, grid: Grid, *, by_opencv: bool) -> DecodedClip:
        """Return a clip with the frames in `mask`, or all if that is None. `matrix` is that of an untagged video."""
        untagged = None if matrix is None else MATRICES[matrix]
        threads = self.threads  # `self` in the closure would be a reference cycle
        if by_opencv:
            opencv.load_opencv()  # now, because its import changes `sys.path` while the metrics import theirs

        def read() -> Generator[Pixels, None, None]:
            if by_opencv:
                yield from itertools.compress(opencv.read_frames(path), mask or itertools.repeat(True))
            else:
                yield from frame_arrays(path, untagged=untagged, keep_depth=True, mask=mask, threads=threads)

        length = None if mask is None else sum(mask)
        return self._started((path, matrix, mask, grid, by_opencv), lambda: DecodedClip(read, grid, path, length))

    def render(self, name: str) -> tuple[builtin.BuiltinClip, DecodedClip]:
        """Return a built-in clip, and its ground truth."""
        with self._lock:
            rendered = self._render(name)
        clip = DecodedClip(lambda: (frame for frame in rendered.hr), Grid(), length=len(rendered.hr))
        return rendered, self._started(name, lambda: clip)

    def _started(self, key: object, make: Callable[[], DecodedClip]) -> DecodedClip:
        with self._lock:
            if not self._is_open:
                raise CancelledError
            if key not in self._shared:
                clip = self._shared[key] = make()
                self.enter_context(thread_pool(1)).submit(clip.decode)
                self.callback(clip.close)
            return self._shared[key]
