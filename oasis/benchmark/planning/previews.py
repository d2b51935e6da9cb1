"""Preview images for the HTML report: the centre crop of a frame, and an x-t slice."""

import contextlib
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import numpy as np
from einops import repeat
from PIL import Image

from oasis import files, runs, video
from oasis.benchmark.datasets.inputs import BenchClip, hash_if_readable
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.report.board.site import GT_NAME, SLICE
from oasis.video.upright import Pixels

MAX_SIZE = (288, 480)
"""Maximum height and width of a preview."""
SLICE_HEIGHT = 4
"""Rows of pixels per frame in an x-t slice."""
MAX_FRAMES = 32
"""Only this many frames at the start of a clip are decoded."""
MAX_SAMPLED_CLIPS = 4
"""The clips of a sample that are shown, each by one frame."""


def write_previews(clip: Path, folder: Path, name: str, checked: runs.Store) -> None:
    """Write FOLDER/NAME.png and FOLDER/NAME-xt.png, unless `checked` records that they are up to date.

    The frame comes from the second half, because some clips have a cut in the middle. In the slice, time runs
    downwards.
    """
    paths = _paths(folder, name)
    if not _is_current(clip, paths, checked):
        _render_previews(clip, paths)
        checked.put(_key(paths), {"of": hash_if_readable(clip)})


def write_clip_previews(clip: BenchClip, method: str, output: Path) -> None:
    """Write the previews of an output and of its ground truth into the work folder, where they outlive the output."""
    for name, source in _sources(clip, method, output):
        with contextlib.suppress(ValueError):  # an unreadable clip is reported in its scores
            write_previews(source, _folder(clip), name, runs.Store(_folder(clip)))


def are_current(clip: BenchClip, method: str, output: Path | None) -> bool:
    """Return whether `write_clip_previews` has nothing to do."""
    folder = _folder(clip)
    sources = _sources(clip, method, output)
    return all(_is_current(source, _paths(folder, name), runs.Store(folder)) for name, source in sources)


def copy_previews(clip: BenchClip, method: str, folder: Path) -> None:
    """Copy the previews of an output and of its ground truth into a folder of the report."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in (method, GT_NAME) if clip.gt else (method,):
        for path in filter(Path.exists, _paths(_folder(clip), name)):
            files.write_bytes(folder / path.name, path.read_bytes())


def write_frame_previews(clip: BenchClip, method: str, output: MethodOutput, frame: int, folder: Path) -> None:
    """Write one frame of an output and of its ground truth into `frame_folder`."""
    for name, source in _sources(clip, method, output.path):
        stored = output.frames if output.frames and source == output.path else range(clip.size.frames)
        with contextlib.suppress(ValueError):
            (pixels,) = video.frame_arrays(source, mask=[number == frame for number in stored])
            _save(folder / f"{name}.png", _centre(pixels))


def frame_folder(clip: BenchClip, method: Method, frame: int) -> Path:
    """Return the folder of a method's previews of a sampled frame."""
    return _folder(clip) / f"{method.name}-{frame}-{method.output_key(clip)[:16]}"


def _sources(clip: BenchClip, method: str, output: Path | None) -> Iterator[tuple[str, Path]]:
    return ((name, path) for name, path in ((GT_NAME, clip.gt), (method, output)) if path and path.exists())


def _folder(clip: BenchClip) -> Path:
    return clip.work / "pictures" / clip.dataset / clip.stem


def _paths(folder: Path, name: str) -> tuple[Path, Path]:
    return folder / f"{name}.png", folder / f"{name}{SLICE}.png"


def _key(paths: tuple[Path, Path]) -> str:
    return runs.hash_of_values(image=paths[0].parts[-3:])


def _is_current(clip: Path, paths: tuple[Path, Path], checked: runs.Store) -> bool:
    return all(map(Path.exists, paths)) and checked.get(_key(paths)) == {"of": hash_if_readable(clip)}


def _render_previews(clip: Path, paths: tuple[Path, Path]) -> None:
    parts = [_centre(frame) for frame in islice(video.frame_arrays(clip), MAX_FRAMES)]
    rows_over_time = np.stack([part[part.shape[0] // 2] for part in parts])
    images = parts[2 * len(parts) // 3], repeat(rows_over_time, "t w c -> (t tall) w c", tall=SLICE_HEIGHT)
    for path, pixels in zip(paths, images, strict=True):
        _save(path, pixels)


def _centre(frame: Pixels) -> Pixels:
    top, left = (max(side - limit, 0) // 2 for side, limit in zip(frame.shape[:2], MAX_SIZE, strict=True))
    return frame[top : top + MAX_SIZE[0], left : left + MAX_SIZE[1]].copy()


def _save(path: Path, pixels: Pixels) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with files.replacing_file(path) as temporary:
        Image.fromarray(np.ascontiguousarray(pixels)).save(temporary, format="PNG", optimize=True)
