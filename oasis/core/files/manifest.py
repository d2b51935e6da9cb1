"""The manifest of a result folder: which command owns it, and which of its files the user has edited since.

A command may write into a folder that has no visible files, or that it owns.
"""

import contextlib
import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path

from oasis.core import files
from oasis.core.files import legacy
from oasis.core.files.backups import keeping_replaced
from oasis.errors import UserError

MANIFEST = ".oasis-files.json"
_OWNER = "."
"""The entry that names the command. All others are the hashes of its files."""
TABLES = ("*.tex", "*.md", "*.csv", "*.yaml", "tables", "figures")
"""The tables and figures of a benchmark, whose folder also holds many frames."""
ALL = ("*",)
_EDITABLE = (".html", ".css", ".js", ".json", ".yaml", ".csv", ".md", ".txt", ".tex", ".png", ".svg", ".pdf")


def command_of(folder: Path) -> str | None:
    """Return the command whose results are in a folder, or None if there are none."""
    return next(iter(_owners(folder)), None)


def _owners(folder: Path) -> list[str]:
    owner = _read_manifest(folder).get(_OWNER)
    return [owner] if owner and files.visible_names(folder) else legacy.commands_in(folder)


def check_owner(folder: Path, command: str) -> None:
    """Raise UserError if a folder contains the results of a command other than `command`."""
    if other := next((owner for owner in _owners(folder) if owner != command), None):
        advice = f"Pass another --out for `oasis {command}`."
        raise UserError(f"{folder} already contains results of `oasis {other}`. {advice}")


def is_owned(folder: Path, command: str, *records: str) -> bool:
    """Return whether a command wrote a folder. `records` are files that identify a folder without a manifest."""
    return _read_manifest(folder).get(_OWNER) == command or legacy.holds_results(folder, command, records)


def check_result_folder(folder: Path, command: str, *records: str) -> Path:
    """Return a folder, or raise UserError if it holds anything but the command's results; see `is_owned`."""
    check_owner(folder, command)
    files.check_overwrite([folder], may_replace=lambda _: is_owned(folder, command, *records))
    return folder


@contextlib.contextmanager
def keeping_edits(folder: Path, patterns: Collection[str] = TABLES, *, owner: str = "") -> Iterator[None]:
    """Let a block write the tables and figures of a folder again. Those that were edited go to `folder`/replaced-N.

    A file counts as edited unless the manifest has its hash.

    Args:
        folder: The result folder.
        patterns: Glob patterns of the files and subfolders that the block may write.
        owner: The command that owns the folder from now on.
    """
    manifest = _read_manifest(folder)
    before = _identify_files(folder, patterns)
    edited = [folder / name for name in before if manifest.get(name) != files.sha256(folder / name)]
    try:
        with keeping_replaced(folder, edited):
            yield
    finally:
        written = (name for name, state in _identify_files(folder, patterns).items() if before.get(name) != state)
        hashes = {name: files.sha256(folder / name) for name in written}
        entries = manifest | hashes | ({_OWNER: owner} if owner and hashes else {})
        if entries != manifest:
            files.write_text(folder / MANIFEST, json.dumps(entries, indent=1, sort_keys=True) + "\n")


def _read_manifest(folder: Path) -> dict[str, str]:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, ValueError):
        return dict(json.loads((folder / MANIFEST).read_text(encoding="utf-8")))
    return {}


def _identify_files(folder: Path, patterns: Iterable[str]) -> Mapping[str, tuple[int, int]]:
    states = {path: path.stat() for pattern in patterns for path in _editable_files(folder.glob(pattern))}
    return {path.relative_to(folder).as_posix(): (state.st_ino, state.st_mtime_ns) for path, state in states.items()}


def _editable_files(entries: Iterable[Path]) -> Iterator[Path]:
    for path in sorted(entries):
        if path.name == "work" or path.name.startswith((".", files.REPLACED)):
            continue
        if path.is_file() and path.suffix in _EDITABLE:
            yield path
        elif not path.is_symlink():
            yield from _editable_files(path.glob("*"))
