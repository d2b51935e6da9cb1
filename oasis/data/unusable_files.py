"""Recognise files that are mistaken for clips: Git LFS pointers, databases, archives and unpacking debris."""

from collections.abc import Iterable
from pathlib import Path

from oasis.data.video import folders
from oasis.data.video.entries import visible_entries
from oasis.errors import UserError

_POINTER = b"version https://git-lfs.github.com/spec/"
_LARGEST_POINTER = 1024
"""Bytes, by the specification of Git LFS."""
_ARCHIVES = (".zip", ".tar", ".tgz", ".gz", ".7z", ".rar", ".bz2", ".xz", ".zst")


def is_pointer(path: Path) -> bool:
    """Return whether a file is a Git LFS pointer instead of the real content."""
    try:
        if not 0 < path.stat().st_size < _LARGEST_POINTER or not path.is_file():
            return False
        with path.open("rb") as file:
            return file.read(len(_POINTER)) == _POINTER
    except OSError:
        return False  # reported when the file is read


def check_usable(clips: Iterable[Path]) -> None:
    r"""Raise ValueError if a video or an image of these clips is a pointer of Git LFS, or is called FOLDER\NAME."""
    for clip in clips:
        try:
            files = [path for path in visible_entries(clip) if folders.is_image(path)]
        except NotADirectoryError:
            files = [clip]
        except OSError:  # reported when the clip is read
            continue
        if files != [clip] and (problem := _describe_backslashes(files)):  # a single video may be called anything
            raise UserError(f"{clip}: {problem}")
        if pointer := next(filter(is_pointer, files), None):
            raise UserError(
                f"{pointer} is a Git LFS pointer, not the file itself; run `git lfs pull` in its repository"
            )


def _describe_backslashes(paths: Iterable[Path]) -> str:
    name = next((path.name for path in paths if "\\" in path.name.strip("\\")), "")
    return name and (
        f"names such as {name} contain backslashes instead of folders, because the archive was made on Windows; "
        "extract it again with unzip or 7z"
    )


def describe(folder: Path) -> str:
    """Describe a known kind of unusable content in a folder, such as an archive, or return ""."""
    try:
        present = visible_entries(folder)
    except OSError:
        return ""
    if databases := [path for path in (folder, *present) if (path / "data.mdb").is_file()]:
        return (
            f"{databases[0]} is an LMDB database, which is not supported; pass the folder of images that it was built "
            "from"
        )
    if problem := _describe_backslashes(present):
        return problem
    archives = [path for path in present if path.suffix.lower() in _ARCHIVES]
    return f"{archives[0]} is an archive; unpack it first" if archives else ""
