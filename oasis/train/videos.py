"""Check the user's training videos, and read their first frames."""

import functools
import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
from jaxtyping import UInt8
from tqdm import tqdm

from oasis.data import clips
from oasis.data.video import folders
from oasis.data.video.source import clip_info, frame_arrays
from oasis.errors import UserError
from oasis.train.selection import REAL_FRAMES, fingerprints_of, training_videos
from oasis.train.stages import CropSize

Frames = UInt8[np.ndarray, "_t _h _w 3"]
_Result = TypeVar("_Result")
MEMORY_BYTES = 4 * 2**30
"""Bytes of videos that memory holds; further videos are decoded again whenever crops are cut out of them."""
FPS = (8, 240)
"""Accepted frame rates of training videos; others suggest a slide show, slow motion or wrong timestamps."""
_LARGE_SIDE = 1000  # pixels on the short side, above which a clip is reduced by 2: such clips are rarely sharp


class LazyVideo:
    """The first frames of a video, decoded whenever crops are cut out of them."""

    def __init__(self, path: Path, shape: tuple[int, ...], sizes: Sequence[CropSize] = ()) -> None:
        self.path = path
        self.shape = shape
        self.sizes = tuple(sizes)

    def __getitem__(self, where: Any) -> Frames:
        return first_frames(self.path, self.sizes)[where]


def read_videos(folder: Path, sizes: Sequence[CropSize] = ()) -> dict[str, Frames | LazyVideo]:
    """Return the first frames of every clip in `folder`, by path; memory holds `MEMORY_BYTES` of them.

    Raises:
        UserError: Names all videos that are damaged, too small for crops of `sizes`, or outside the range of `FPS`.
            What their headers show is reported before any is read in full.
    """
    paths = training_videos(folder)
    list(map_videos(functools.partial(_check_header, sizes=sizes), paths, "checking videos"))
    first_frames.cache_clear()  # the file may have been replaced
    videos: dict[str, Frames | LazyVideo] = {}
    bytes_held = 0
    for path, frames in map_videos(lambda path: first_frames(path, tuple(sizes)), paths, "reading videos"):
        bytes_held += frames.nbytes
        videos[str(path)] = frames if bytes_held <= MEMORY_BYTES else LazyVideo(path, frames.shape, sizes)
    return videos


def map_videos(
    function: Callable[[Path], _Result], paths: Iterable[Path], title: str
) -> Iterator[tuple[Path, _Result]]:
    """Yield each video with a function's result. At the end, raise one UserError for all on which it failed."""
    problems = []
    for path in tqdm(paths, desc=title, unit="video", disable=None, leave=False):
        try:
            yield path, function(path)
        except ValueError as error:
            problems.append(str(error))
    if problems:
        raise UserError("; ".join(problems))


def _check_header(path: Path, sizes: Sequence[CropSize]) -> None:
    info = clip_info(path, frames=_frames_to_read(sizes))
    if not FPS[0] <= info.fps <= FPS[1]:
        raise UserError(
            f"{path}: has {float(info.fps):.3g} frames per second, but training needs {FPS[0]} to {FPS[1]}; "
            "convert or remove this video"
        )
    check_crop_sizes(str(path), (info.frames, info.height, info.width), sizes)


def _frames_to_read(sizes: Sequence[CropSize]) -> int:
    return max([REAL_FRAMES, *(size.frames for size in sizes)])


def holds_crops(shape: Sequence[int], sizes: Sequence[CropSize]) -> bool:
    """Return whether a clip of this shape (frames, rows, columns) is large enough for crops of all sizes."""
    return all(shape[0] >= size.frames and shape[1] >= size.height and shape[2] >= size.width for size in sizes)


def check_crop_sizes(name: str, shape: Sequence[int], sizes: Sequence[CropSize]) -> None:
    """Raise UserError unless `holds_crops`."""
    for size in sizes:
        if not holds_crops(shape, [size]):
            raise UserError(
                f"training clip {name} has {shape[0]} frames of {shape[2]}x{shape[1]} pixels, but a crop needs "
                f"{size.frames} frames of {size.width}x{size.height}; remove it, or set smaller crops with --stages"
            )


@functools.lru_cache(maxsize=1)
def first_frames(path: Path, sizes: tuple[CropSize, ...] = ()) -> Frames:
    """Return the first frames of a video. The last call is cached.

    Frames whose short side exceeds 1000 pixels are halved, unless crops of `sizes` would no longer fit.
    """
    count = _frames_to_read(sizes)
    frames = []
    for frame in itertools.islice(frame_arrays(path), count):
        height, width, _ = frame.shape
        is_halved = min(height, width) > _LARGE_SIDE and holds_crops((count, height // 2, width // 2), sizes)
        frames.append(reduce_by_2(frame[None]) if is_halved else frame[None])
    return np.concatenate(frames)


def reduce_by_2(frames: Frames) -> Frames:
    """Average 2x2 pixels, rounded; an odd last row or column is dropped."""
    rows = frames[:, :-1:2].astype(np.uint16) + frames[:, 1::2]
    sums = rows[:, :, :-1:2] + rows[:, :, 1::2]
    return ((sums + 2) // 4).astype(np.uint8)


def hashes_of_videos(folder: Path, *, with_test_clips: bool = False) -> dict[str, str]:
    """Return the SHA-256 of each training clip in `folder` by relative path; `with_test_clips` adds test clips."""
    paths = clips.find_clips(folder).values() if with_test_clips else training_videos(folder)
    return {str(path.relative_to(folder)): folders.hash_clip_files(path) for path in paths}


def fingerprints_of_videos(folder: Path) -> list[str]:
    """Return the fingerprints of the frames in `folder` that training reads."""
    return [fingerprint for path in training_videos(folder) for fingerprint in fingerprints_of(path, REAL_FRAMES)]
