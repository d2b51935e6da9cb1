"""Find and read the runs of each prompt: videos, folders of frames, images, arrays, latents and sketches."""

import json
import zipfile
import zlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from oasis.core import files
from oasis.data.video.entries import visible_entries
from oasis.errors import UserError
from oasis.extras.references import arrays, noise
from oasis.extras.references.sketch import MAX_THUMBNAILS, SCALES, Content, Sketch, sketch_content

SKETCH = ".sketch.npz"
"""Suffix of files that hold a sketch instead of frames."""
ATTENTION = ".attention.npz"
"""Suffix of the files that `oasis.heads.AttentionTrace` writes next to a run."""
_VERSION = 1
_PARTS = ("shape", "latent", "looks", "columns", "rows", "pictures", "numbers", "sha256")
_OPACITY = "opacity_"
"""Key prefix for the arrays of the alpha channel."""


class Prompt(NamedTuple):
    """A prompt with its known-good runs and its new run."""

    name: str
    references: list[Path]
    new: Path


def find_prompts(references: Path, new: Path) -> list[Prompt]:
    """Match new videos with their references, e.g. NEW/PROMPT.mp4 with REFERENCES/PROMPT/RUN.mp4.

    PROMPT may be a nested path. Without prompt folders, a single new video is compared with the runs directly in
    REFERENCES. Raises `UserError` if there are no new videos, or if a prompt has two, or has references but no new
    video.
    """
    if not references.is_dir():
        raise UserError(f"{references}: is a file; pass a folder with one subfolder of runs per prompt")
    if not new.is_dir() or _is_run(new, references):
        name = run_name(new)
        folder = references / name
        return [Prompt(name, runs_in(folder if folder.is_dir() else references), new)]
    new_runs = dict[str, Path]()
    for name, path in _new_runs(new, references, ""):
        if name in new_runs:
            raise UserError(
                f"{new_runs[name]} and {path} both belong to the prompt {name!r}; keep only one new video per prompt"
            )
        new_runs[name] = path
    if not new_runs:
        raise UserError(f"{new}: contains no video; it needs one per prompt, such as PROMPT.mp4")
    if missing := list(_prompts_without(references, new_runs)):
        raise UserError(
            f"{new}: no video for {', '.join(missing)}; it needs one for each prompt in {references} (found: "
            f"{', '.join(new_runs)})"
        )
    return [Prompt(name, runs_in(references / name), path) for name, path in sorted(new_runs.items())]


def hold_out(references: Path) -> list[Prompt]:
    """Return the prompts in a reference folder, holding out each one's last run with frames as the new run.

    Raises `UserError` if there are no prompts, or if a prompt has too few runs or only sketches.
    """
    if not references.is_dir():
        raise UserError(f"{references}: is a file; pass a folder with one subfolder of runs per prompt")
    folders = {name: references / name for name in _prompts_without(references, ())}
    if not folders and runs_in(references):
        folders = {run_name(references): references}  # the runs of a single prompt
    if not folders:
        raise UserError(f"{references}: contains no runs; it needs one subfolder of runs per prompt")
    prompts = []
    for name, folder in folders.items():
        paths = runs_in(folder)
        with_frames = [run for run in paths if not run.name.endswith(SKETCH)]
        if len(paths) <= noise.MIN_REFERENCES or not with_frames:
            raise UserError(
                f"{folder}: has {len(paths)} runs, {len(with_frames)} of them with frames. Holding one out needs "
                f"{noise.MIN_REFERENCES + 1} runs, at least one with frames; record more, or pass known-good videos: "
                "oasis verify --references REFERENCES NEW --faults"
            )
        prompts.append(Prompt(name, [run for run in paths if run != with_frames[-1]], with_frames[-1]))
    return prompts


def runs_in(folder: Path) -> list[Path]:
    """Return the runs in the folder of a prompt; none if there is no such folder."""
    return list(filter(_is_run, visible_entries(folder))) if folder.is_dir() else []


def run_name(path: Path) -> str:
    """Return the name of a run without its suffix."""
    name = path.resolve().name if path.name in ("", "..") else path.name
    if path.is_dir():
        return name
    return name.removesuffix(SKETCH) if name.endswith(SKETCH) else Path(name).stem


def trace_beside(run: Path) -> Path:
    """Return the path of a run's attention trace: RUN.attention.npz next to RUN.mp4."""
    return run.with_name(run_name(run) + ATTENTION)


def _new_runs(folder: Path, references: Path, prefix: str) -> Iterator[tuple[str, Path]]:
    """Yield the new runs in a folder and below, with the names of their prompts."""
    for path in visible_entries(folder):
        name = prefix + run_name(path)
        if _is_run(path, references / name):
            yield name, path
        elif path.is_dir():
            inner = list(_new_runs(path, references, f"{name}/"))
            alone = (references / name).is_dir() and not any(
                (references / inner_name).is_dir() for inner_name, _ in inner
            )
            yield from [(name, run) for _, run in inner] if alone else inner  # PROMPT/any-name.mp4


def _is_run(path: Path, references: Path | None = None) -> bool:
    """Return whether a path is a run. A folder of images is not, if `references` has a prompt folder for one."""
    if path.is_dir():
        images = [entry for entry in visible_entries(path) if entry.is_file() and _is_image(entry)]
        return bool(images) and not any(references and (references / image.stem).is_dir() for image in images)
    if path.name.endswith(ATTENTION):
        return False
    if _holds_arrays(path):
        return True
    from oasis.data.video import containers  # imported lazily: arrays and sketches do not need PyAV

    return _is_image(path) or containers.is_video(path)


def _holds_arrays(path: Path) -> bool:
    return path.name.endswith((SKETCH, ATTENTION)) or path.suffix.lower() in arrays.SUFFIXES


def _is_image(path: Path) -> bool:
    if _holds_arrays(path):
        return False
    from oasis.data.video import folders

    return folders.is_image(path)


def _prompts_without(folder: Path, present: Collection[str], name: str = "") -> Iterator[str]:
    """Yield the names of prompts in a folder of references that are not among those found."""
    if name in present:
        return
    is_above = not name or any(other.startswith(f"{name}/") for other in present)
    if not is_above and runs_in(folder):
        yield name
        return
    for path in visible_entries(folder):
        if path.is_dir():
            yield from _prompts_without(path, present, f"{name}/{path.name}".strip("/"))


def sketch_video(video: Any) -> Sketch:
    """Return the sketch of a path, an array, a tensor or a list of images; `UserError` if it cannot be read."""
    if isinstance(video, str | Path):
        video = files.existing_path(video)
        if video.name.endswith(SKETCH):
            return read_sketch(video)
    return sketch_content(read_content(video))


def sketch_together(references: Sequence[Any], new: Any) -> tuple[list[Sketch], Sketch]:
    """Sketch the runs of one prompt so that float arrays with the same range of values are read in the same way.

    Args:
        references: The good runs, each as `sketch_video` takes it.
        new: The run to judge.

    Returns:
        The sketches of the references and of the new run.
    """
    videos = [*references, new]
    sketches = [sketch_video(video) for video in videos]
    is_stored = [isinstance(video, str | Path) and str(video).endswith(SKETCH) for video in videos]
    ranges = [arrays.range_of(sketch) for sketch in sketches]
    known = [number for number in range(len(references)) if ranges[number]]
    if known:
        # Stored sketches cannot be read again; otherwise prefer images to latents, and the range that clips less.
        first = max(known, key=lambda index: (is_stored[index], not sketches[index].latent, ranges[index] == "-1 to 1"))
        for number, video in enumerate(videos):
            if ranges[number] not in (None, ranges[first]) and not is_stored[number]:
                sketches[number] = sketch_content(read_content(video, like=sketches[first]))
    return sketches[:-1], sketches[-1]


def read_content(video: Any, like: Sketch | None = None) -> Content:
    """Read a path, an array, a tensor or a list of images. Raises `UserError` for a sketch file.

    `like`: see `arrays.content_of_array`.
    """
    if not isinstance(video, str | Path):
        return arrays.content_of_object(video, like)
    path = files.existing_path(video)
    if path.name.endswith(SKETCH):
        raise UserError(f"{path}: is a sketch, which has no frames; pass a video, images or an array")
    if path.suffix.lower() in arrays.SUFFIXES and path.is_file():
        return arrays.content_of_file(path, like)
    from oasis.extras.references import videos  # imported lazily: arrays and sketches do not need PyAV

    return videos.content_of_clip(path)


def write_sketch(path: Path, sketch: Sketch) -> None:
    """Write a sketch atomically."""
    parts = {name: getattr(sketch, name) for name in _PARTS}
    if sketch.opacity:
        parts |= {_OPACITY + name: getattr(sketch.opacity, name) for name in _PARTS}
    with files.replacing_file(path) as temporary, temporary.open("wb") as file:
        np.savez_compressed(file, version=_VERSION, form=json.dumps(sketch.form), overshoot=sketch.overshoot, **parts)


def read_sketch(path: Path) -> Sketch:
    """Read a sketch written by `write_sketch`. Raises `UserError` for any other file."""
    try:
        with np.load(path, allow_pickle=False) as stored:
            if int(stored["version"]) != _VERSION:
                raise UserError("the sketch was written by another version of OASIS; record the run again")
            return replace(
                _read_parts(stored, ""),
                form=dict(json.loads(str(stored.get("form", "{}")))),
                overshoot=float(stored.get("overshoot", 0)),
                opacity=_read_parts(stored, _OPACITY) if f"{_OPACITY}shape" in stored else None,
            )
    except (OSError, ValueError, TypeError, KeyError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise UserError(f"{path}: not a sketch written by OASIS, or damaged ({error})") from error


def _read_parts(stored: Mapping[str, Any], prefix: str) -> Sketch:
    parts = {name: stored[prefix + name] for name in _PARTS}
    sketch = Sketch(
        shape=tuple(parts["shape"].tolist()),
        latent=bool(parts["latent"]),
        looks=parts["looks"],
        columns=parts["columns"],
        rows=parts["rows"],
        pictures=parts["pictures"],
        numbers=tuple(parts["numbers"].tolist()),
        sha256=str(parts["sha256"]),
    )
    frames, _, _, channels = sketch.shape
    if sketch.looks.shape != (frames, channels + 2 + 3 * SCALES) or len(sketch.pictures) != min(frames, MAX_THUMBNAILS):
        raise UserError("its arrays are inconsistent")
    return sketch
