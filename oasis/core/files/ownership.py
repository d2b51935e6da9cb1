"""Distinguish OASIS's result folders from a user's folders that happen to contain files with the same names."""

import itertools
from collections.abc import Collection
from pathlib import Path

from oasis.core.files import cells

WORK = "work"
"""The default work folder inside a result folder."""
_RECORDS = ("run.json", "chapter.json")
_OWN_COLUMNS = {"settings.csv": "host_bytes_without_weights", "memory.csv": "peak_after_bytes"}
"""A column that identifies each table that may have no fingerprint."""


def holds_results(folder: Path, markers: Collection[str]) -> bool:
    """Return whether a command may write into an existing folder, because it wrote the folder before.

    Args:
        folder: The result folder.
        markers: Glob patterns of files or folders that only this command writes. `WORK` stands for a run that was
            stopped before it had results, so it does not vouch for other files beside it.
    """
    matches = (path for pattern in markers for path in folder.glob(pattern))
    return folder.is_dir() and any(map(_is_marker, matches))


def _is_marker(path: Path) -> bool:
    has_record = any(path.with_name(name).is_file() for name in _RECORDS)
    if path.name == WORK:
        return visible_names(path.parent) == {WORK} or path.with_name("chapter.json").is_file()
    if path.is_dir():
        return (path / "chapter.json").is_file() or _has_fingerprint(path / f"{path.name}.csv")
    return path.suffix != ".csv" or has_record or _has_fingerprint(path)


def _has_fingerprint(table: Path) -> bool:
    header = first_lines(table).rstrip()
    has_own_column = _OWN_COLUMNS.get(table.name) in header.split(",")
    return has_own_column or header.startswith("# {") or header.endswith(f",{cells.FINGERPRINT}")


def first_lines(path: Path, count: int = 1) -> str:
    """Return the first lines of a text file, or "" if it cannot be read."""
    try:
        with path.open(encoding="utf-8-sig", errors="replace") as file:
            return "".join(itertools.islice(file, count))
    except OSError:
        return ""


def visible_names(folder: Path) -> set[str]:
    """Return the names in a folder, except for hidden ones."""
    return {path.name for path in folder.glob("[!.]*")}
