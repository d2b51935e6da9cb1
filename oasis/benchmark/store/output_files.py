"""The files of a benchmark's outputs: every stored version, and the current one under the name of its clip.

    outputs/SET/NAME/CLIP.mkv                   the current output, an ordinary file
    outputs/.versions/SET/NAME/CLIP-HASH.mkv    the last versions; the current one is a hard link to one of them
    outputs/SET/NAME/.versions/CLIP-HASH.mkv    adopted versions, which only --delete-outputs deletes

An output is a video or a folder of frames. Its `label` is the first of these paths without a suffix.
"""

import os
import re
import secrets
import shutil
import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.benchmark.store.store import FOLDER
from oasis.core import files, runs
from oasis.core.runs.store import Store

VERSIONS = ".versions"
_DIGITS = 16


def versions_folder(label: Path) -> Path:
    """Return the folder in which new versions of an output are stored."""
    outputs, dataset, name = label.parents[2], label.parents[1].name, label.parent.name
    return outputs / VERSIONS / dataset / name


def delete_superseded(version: Path) -> None:
    """Delete a version that is no longer needed, if it is in a `versions_folder`."""
    if version.parents[2].name == VERSIONS:
        delete_output(version)


def keep_output(path: Path, label: Path, folder: Path | None = None) -> tuple[Path, str]:
    """Move a finished output into a folder, by default its `versions_folder`. Return its new path and its hash."""
    sha256 = hash_if_readable(path)
    name = f"{label.name}-{sha256[:_DIGITS]}{'' if path.is_dir() else path.suffix}"
    target = (folder or versions_folder(label)) / name
    target.parent.mkdir(parents=True, exist_ok=True)
    if hash_if_readable(target) != sha256:
        delete_output(target)
        shutil.move(path, target)
    delete_output(path)
    return target, sha256


def delete_output(path: Path) -> None:
    """Delete a video, a folder of frames or a link to either, if it exists."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    path.unlink(missing_ok=True)


@dataclass(frozen=True)
class OutputVersions:
    """The versions of the output that one name has had for one clip. Only the calling process may change them."""

    work: Path
    label: Path

    def make_current(self, stored: Path | None, shown: Path | None) -> None:
        """Note that the name now stands for a stored version, and replace the file under its label.

        Args:
            stored: The version, or None if the name has no output.
            shown: The file for the label, or None to leave the label empty, as for a sample.
        """
        history = self._histories()
        if stored and history.get(self._name, [])[-1:] != [stored]:
            known = {stored, *(path for paths in history.values() for path in paths)}
            unnoted = [path for path in self._stored_files() if path not in known]  # those of an interrupted run
            earlier = [path for path in history.get(self._name, []) if path != stored]
            self._save(history | {self._name: [*earlier, *sorted(unnoted, key=os.path.getmtime), stored]})
        target = shown and self.label.with_suffix(shown.suffix)
        is_shown = bool(shown and target and not target.is_symlink() and _are_equal(target, shown))
        for path in self._own_labels(other_than=target if is_shown else None):
            delete_output(path)
        if shown and target and not is_shown:
            _move_users_file(target)
            _link(shown, target)

    def delete_older(self, count: int) -> list[str]:
        """Delete all but the last `count` versions, unless another name has them. Return how their hashes start."""
        history = self._histories()
        if not (own := history.get(self._name)):
            return []
        kept = [*filter(Path.exists, own[:-1]), own[-1]][-count:]
        needed = {path for paths in (history | {self._name: kept}).values() for path in paths}
        older = [path for path in own if path not in needed and path.exists()]
        for path in older:
            delete_superseded(path)
        deleted = [path for path in older if not path.exists()]
        if kept != own:
            self._save(history | {self._name: kept})
        return sorted(set(map(_hash_in_name, deleted)) - set(map(_hash_in_name, needed)))

    @property
    def _name(self) -> str:
        return self.label.parent.name

    @property
    def _key(self) -> str:
        return runs.hash_of_values(folder=str(self.label.parents[1].relative_to(self.work)), clip=self.label.name)[:32]

    def _histories(self) -> dict[str, list[Path]]:
        """Return the versions that each name has had for this clip, the current one last."""
        stored = Store(self.work / FOLDER / "files").get(self._key) or {"names": {}}
        return {name: [self.work / path for path in paths] for name, paths in stored["names"].items()}

    def _save(self, histories: dict[str, list[Path]]) -> None:
        names = {name: [str(path.relative_to(self.work)) for path in paths] for name, paths in histories.items()}
        Store(self.work / FOLDER / "files").put(self._key, {"names": names})

    def _stored_files(self, folder: Path | None = None) -> list[Path]:
        paths = (folder or versions_folder(self.label)).glob(f"{self.label.name}-*")
        return [path for path in paths if re.fullmatch(rf"-[0-9a-f]{{{_DIGITS}}}", path.stem[len(self.label.name) :])]

    def _own_labels(self, other_than: Path | None) -> Iterator[Path]:
        """Yield what the benchmark has put under the label, with any suffix, but none of the user's files."""
        for path in (self.label, *self.label.parent.glob(f"{self.label.name}.*")):
            if path == other_than or path.suffix == ".log":
                continue
            if path.exists() and not path.is_symlink() and self._is_version(path):
                yield path

    def _is_version(self, path: Path) -> bool:
        versions = [*self._histories().get(self._name, []), *self._stored_files(self.label.parent / VERSIONS)]
        same_kind = (version for version in versions if version.suffix == path.suffix)
        return hash_if_readable(path)[:_DIGITS] in map(_hash_in_name, same_kind)


def _hash_in_name(version: Path) -> str:
    return version.stem[-_DIGITS:]


def _are_equal(one: Path, other: Path) -> bool:
    return one.exists() and (one.samefile(other) or hash_if_readable(one) == hash_if_readable(other))


def _move_users_file(path: Path) -> None:
    if os.path.lexists(path):
        backup = path.rename(files.first_unused_path(path.parent, f"{path.name}.{files.REPLACED}"))
        warnings.warn(f"{path} was not made by the benchmark; it was renamed to {backup.name}", stacklevel=2)


def _link(source: Path, target: Path) -> None:
    """Give a file or a folder of frames a second name, which appears only when it is complete."""
    target.parent.mkdir(parents=True, exist_ok=True)
    temporary = target.with_name(f".{secrets.token_hex(4)}")
    try:
        if source.is_dir():
            shutil.copytree(source, temporary, copy_function=files.link_or_copy)
        else:
            files.link_or_copy(source, temporary)
        target.unlink(missing_ok=True)
        temporary.rename(target)
    finally:
        delete_output(temporary)
