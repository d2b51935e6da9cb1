"""Assign an output path to every input clip, without replacing the user's files unless asked to."""

import json
import os
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from oasis.core import files
from oasis.data import clips, legacy
from oasis.data.video import containers, folders, stills
from oasis.data.video.entries import visible_entries
from oasis.errors import UserError


@dataclass(frozen=True, kw_only=True)
class OutputNaming:
    """How a command names its outputs and recognises those of earlier runs.

    `record` is the file name of the record in a folder of PNG files. `output` is the record's key for the output hash,
    which `sha256` computes. `beside` returns the default output path of a clip. With `photos`, photographs count as
    separate clips.
    """

    record: str
    output: str
    sha256: Callable[[Path], str] = folders.hash_clip_files
    beside: Callable[[Path], Path] | None = None
    photos: bool = False

    def read_record(self, path: Path) -> Mapping[str, Any] | None:
        """Return the record of an output of this command, None for any other file."""
        try:
            record = json.loads(record_path(path, self.record).read_text(encoding="utf-8"))
            return record if self.output in record else None
        except (OSError, ValueError, TypeError):
            return None

    def is_unchanged_output(self, out: Path, source: Path) -> bool:
        """Return whether `out` is the unchanged output of this command for `source`."""
        record = self.read_record(out)
        if record is None:
            return False
        if name := legacy.sole_clip_name(record):
            return name == clips.clip_name(source)
        has_same_path = record.get("source_path") == relative_source_path(out, source)
        if not has_same_path and not self._has_hash(source, record["source_sha256"]):
            return False
        # `oasis degrade` itself checks whether its output has changed.
        return record[self.output] is None or "clip" in record or self._has_hash(out, record[self.output])

    def _has_hash(self, path: Path, sha256: str) -> bool:
        try:
            return self.sha256(path) == sha256
        except (OSError, ValueError):
            return False


def record_path(out: Path, name: str) -> Path:
    """Return the path of an output's record: in the folder of PNG, or beside the file."""
    return Path(f"{out}.json") if out.suffix else out / name


def relative_source_path(out: Path, source: Path) -> str:
    """Return the path of the source relative to the output's folder, so that both can be moved together."""
    return os.path.relpath(source.resolve(), out.resolve().parent)


def assign_output_paths(
    paths: Sequence[Path | str], naming: OutputNaming, *, overwrite: bool = False
) -> dict[Path, Path]:
    """Return the clips at `paths`, each with its output path.

    The last path is the output OUT if it does not exist, is a folder that is not a clip, or is an earlier output; with
    `overwrite`, it always is. OUT is the output of a single clip, or a folder for CLIP.mkv and IMAGE.png. An empty
    folder receives the clip's frames, unless it was typed with a trailing "/". Earlier outputs are not inputs, unless
    there is nothing else.

    Raises ValueError or OSError, before anything is written, if an output cannot be written or would replace a user's
    file.
    """
    listed = _without_records([Path(path) for path in paths], naming)
    inputs, out = _split_inputs_and_output(listed, naming, overwrite)
    clips_by_input = _find_inputs(inputs, naming, into_video=out is not None and _has_file_suffix(out))
    groups = _group_by_output(clips_by_input, out, naming)
    sources = {path.resolve() for _, group in groups for _, path in group}
    into_folder = str(paths[-1]).endswith("/")
    pairs: dict[Path, Path] = {}
    for target, group in groups:
        first = group[0][1]
        is_one_typed_clip = len(group) == 1 and first in clips_by_input
        if is_one_typed_clip and not _is_folder_for_many_clips(target, first, naming, into_folder):
            _check_output_of_one_clip(target)
            pairs[first] = target
        else:
            _check_folder_for_clips(target, len(group), list(clips_by_input))
            pairs |= {path: _path_in_folder(target, name, path, naming, sources) for name, path in group}
    may_advise = naming.beside is not None and (out is not None or len(listed) == 1)
    _check_output_paths(pairs, naming, overwrite, advise=may_advise)
    _make_folders({to.parent for to in pairs.values()})
    return pairs


def _without_records(paths: list[Path], naming: OutputNaming) -> list[Path]:
    """Return paths without the records of earlier outputs, unless there is nothing else."""
    return [path for path in paths if path.suffix != ".json" or not naming.read_record(path.with_suffix(""))] or paths


def _find_inputs(inputs: Sequence[Path], naming: OutputNaming, *, into_video: bool) -> dict[Path, dict[str, Path]]:
    """Return the clips at each path that is an input, by name."""
    for path in inputs:
        files.existing_path(path)
    if into_video and len(inputs) > 1:
        folder = inputs[0].parent
        if {*inputs} == {*filter(folders.is_image, visible_entries(folder))}:
            inputs = [folder]  # the shell expanded frame_*.png to all its frames
    photos = naming.photos and not into_video
    return {
        source: clips.find_clips(
            source, photos=photos, is_oasis_output=lambda path: naming.read_record(path) is not None
        )
        for source in clips.without_camera_previews(_without_earlier_outputs(inputs, naming))
    }


def _group_by_output(
    clips_by_input: Mapping[Path, Mapping[str, Path]], out: Path | None, naming: OutputNaming
) -> list[tuple[Path, list[tuple[str, Path]]]]:
    """Group named clips by destination: `out` for all, or else a default path next to each input."""
    if out is not None:
        return [(out, _names_in_shared_folder(clips_by_input))]
    assert naming.beside is not None
    defaults = {source: naming.beside(source) for source in clips_by_input}
    counts = Counter(defaults.values())
    groups = []
    for source, path in defaults.items():
        if counts[path] > 1:  # the inputs differ only in their suffix, which the outputs then keep
            path = path.with_name(path.name.replace(source.stem, source.name, 1))
        groups.append((path, list(clips_by_input[source].items())))
    return groups


def _check_output_of_one_clip(target: Path) -> None:
    files.check_file_or_folder(target, folder=not target.suffix)
    if not target.parent.is_dir():
        raise FileNotFoundError(f"{target} cannot be written because the folder {target.parent} does not exist")


def _check_folder_for_clips(target: Path, count: int, inputs: Sequence[Path]) -> None:
    if _has_file_suffix(target):
        advice = "; to pass the frames of one clip, pass their folder" if all(map(folders.is_image, inputs)) else ""
        raise UserError(f"{target} must be a folder (a name without a suffix), because there are {count} clips{advice}")
    files.check_file_or_folder(target, folder=True)


def _path_in_folder(folder: Path, name: str, source: Path, naming: OutputNaming, sources: set[Path]) -> Path:
    """Return a clip's output path in a shared folder, using its default name if it would overwrite a source."""
    path = folder / f"{name}{'.png' if stills.is_still_image(source) else '.mkv'}"
    if naming.beside and path.resolve() in sources:
        return path.with_stem(naming.beside(source).stem)
    return path


def _make_folders(targets: set[Path]) -> None:
    for folder in targets:
        folder.mkdir(parents=True, exist_ok=True)
        if not os.access(folder, os.W_OK):
            raise UserError(f"{folder} is not writable; choose another output path")


def _split_inputs_and_output(
    paths: Sequence[Path], naming: OutputNaming, overwrite: bool
) -> tuple[Sequence[Path], Path | None]:
    *inputs, last = paths
    if naming.beside and len(paths) == 2 and last.is_file() and not naming.read_record(last):
        # video-x4.mp4 is an earlier output of video.mp4, even if it is to be replaced.
        *inputs, last = _without_earlier_outputs(paths, naming)
    if not inputs:
        return [last], None
    if (
        naming.beside is None
        or not last.exists()
        or any(source.exists() and source.samefile(last) for source in inputs)
    ):
        return inputs, last
    if last.is_dir():
        is_like_inputs = all(map(Path.is_dir, inputs)) and clips.is_single_clip(last, photos=True)
        last_is_input = is_like_inputs and not overwrite and not naming.read_record(last)
    else:
        last_is_input = len(inputs) > 1 or (_has_file_suffix(last) and not overwrite and not naming.read_record(last))
    return (paths, None) if last_is_input else (inputs, last)


def _without_earlier_outputs(paths: Sequence[Path], naming: OutputNaming) -> Sequence[Path]:
    # Earlier outputs are recognised by their records or their names.
    default_outputs = {naming.beside(path) for path in paths} if naming.beside else set()
    return [path for path in paths if not naming.read_record(path) and path.absolute() not in default_outputs] or paths


def _names_in_shared_folder(clips_by_input: Mapping[Path, Mapping[str, Path]]) -> list[tuple[str, Path]]:
    """Name all clips for one output folder; with several inputs, each name is prefixed with its input's."""
    if len(clips_by_input) == 1:
        return [pair for clips_of_input in clips_by_input.values() for pair in clips_of_input.items()]
    names = _distinct_names(clips_by_input)
    return [
        (names[source] if path == source else f"{names[source]}/{name}", path)
        for source, clips_of_input in clips_by_input.items()
        for name, path in clips_of_input.items()
    ]


def _distinct_names(paths: Iterable[Path]) -> dict[Path, str]:
    """Return a name for each path, with its suffix or parent folder only if needed for uniqueness."""
    candidates = {}
    for path in paths:
        name = clips.clip_name(path)
        candidates[path] = (name, path.name, f"{path.absolute().parent.name}/{name}")
    counts = Counter(name for names in candidates.values() for name in set(names))
    return {path: next((name for name in names if counts[name] == 1), names[-1]) for path, names in candidates.items()}


def _is_folder_for_many_clips(target: Path, clip: Path, naming: OutputNaming, even_empty: bool) -> bool:
    """Return whether the clip goes into the folder `target` as a file, instead of `target` becoming the clip."""
    if stills.is_still_image(clip):
        return not _has_file_suffix(target)
    # A clip's own folder has no suffix, and one that is named like a video was meant to be one.
    has_dotted_name = target.suffix != "" and not containers.is_video(target)
    used = target.is_dir() and (even_empty or has_dotted_name or any(visible_entries(target)))
    return used and not clips.is_single_clip(target, photos=True) and not naming.read_record(target)


def _has_file_suffix(path: Path) -> bool:
    return not path.is_dir() and (folders.is_image(path) or containers.is_video(path))


def _check_output_paths(pairs: Mapping[Path, Path], naming: OutputNaming, overwrite: bool, *, advise: bool) -> None:
    sources = {to: path for path, to in pairs.items()}
    records = {record_path(to, naming.record): to for to in sources}

    def may_replace(path: Path) -> bool:
        if path in records:
            return overwrite or naming.read_record(records[path]) is not None
        return overwrite or naming.is_unchanged_output(path, sources[path])

    # With several clips and no OUT, --overwrite would turn the last clip into OUT.
    advice = "choose another output path, or replace it with --overwrite" if advise else "choose another output path"
    # Paths with an unknown suffix are rejected later, when they are written.
    written = [to for to in pairs.values() if not to.suffix or to.is_dir() or _has_file_suffix(to)]
    written += [record for record, to in records.items() if to.suffix]
    files.check_overwrite(written, list(pairs), may_replace=may_replace, advice=advice)
