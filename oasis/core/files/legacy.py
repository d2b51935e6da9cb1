"""Recognise the tables of earlier releases, and result folders without a manifest: theirs, and plain copies."""

import csv
from collections.abc import Iterable
from pathlib import Path

from oasis.core.files import cells, first_lines, visible_names

_MARKS = {
    "profile": ("profiles.csv",),
    "harm": ("harms.csv", "changes.csv"),
    "frontier": ("frontier.csv",),
    "stability": ("intervals.csv", "needs.csv"),
    "redundancy": ("similarity", "redundancy.json", "memory.csv"),
    "recall": ("recall.csv",),
    "study": ("study.json",),
}
"""The names that tell each command's folder from that of another command."""
_WEAK_MARKS = {
    **dict.fromkeys(("harm", "frontier", "redundancy"), ("work",)),
    "stability": ("chapter.json",),
    "study": ("work", "*/chapter.json"),
    "memory --vary": ("settings.csv",),
}
"""Glob patterns that tell it only from a user's folder."""
_RECORDS = ("run.json", "chapter.json")
_OWN_COLUMNS = {"settings.csv": "host_bytes_without_weights", "memory.csv": "peak_after_bytes"}
"""A column that identifies each table that may have no fingerprint."""


def commands_in(folder: Path) -> list[str]:
    """Return the commands whose results a folder seems to hold."""
    return [command for command, marks in _MARKS.items() if any((folder / mark).exists() for mark in marks)]


def holds_results(folder: Path, command: str, records: Iterable[str] = ()) -> bool:
    """Return whether a command wrote a folder, and not a user whose files happen to have the same names."""
    if command == "bench":
        scores = folder.glob("results/measured/*.csv")
        # The fingerprint is JSON inside a CSV field, so its quotes are doubled.
        return (folder / ".oasis-bench-out").exists() or any('""made_by""' in first_lines(path, 2) for path in scores)
    patterns = (*_MARKS.get(command, ()), *_WEAK_MARKS.get(command, ()), *records)
    return any(_is_marker(path) for pattern in patterns for path in folder.glob(pattern))


def _is_marker(path: Path) -> bool:
    has_record = any(path.with_name(name).is_file() for name in _RECORDS)
    if path.name == "work":  # of a run that was stopped, so it does not vouch for other files beside it
        return visible_names(path.parent) == {"work"} or path.with_name("chapter.json").is_file()
    if path.is_dir():
        return (path / "chapter.json").is_file() or _has_fingerprint(path / f"{path.name}.csv")
    return path.suffix != ".csv" or has_record or _has_fingerprint(path)


def _has_fingerprint(table: Path) -> bool:
    header = first_lines(table).rstrip()
    has_own_column = _OWN_COLUMNS.get(table.name) in header.split(",")
    return has_own_column or header.startswith("# {") or header.endswith(f",{cells.FINGERPRINT}")


def fingerprint_above(lines: Iterable[str], separator: str = ",") -> str:
    """Return the fingerprint in a comment above a header, or "". The cells of a table that has one are not escaped."""
    comment = next((line for line in lines if line.startswith(("#", '"#'))), "")
    if comment.startswith('"'):  # a spreadsheet took it for cells
        comment = ",".join(next(csv.reader([comment], delimiter=separator)))
    return comment.removeprefix("# ")
