"""Tell the files that a command has generated from those that the user has edited since."""

import contextlib
import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path

from oasis.core import files
from oasis.core.files.backups import keeping_replaced

MANIFEST = ".oasis-files.json"
TABLES = ("*.tex", "*.md", "*.csv", "*.yaml", "tables", "figures")
"""The tables and figures of a benchmark, whose folder also holds many frames."""
ALL = ("*",)
_EDITABLE = (".html", ".css", ".js", ".json", ".yaml", ".csv", ".md", ".txt", ".tex", ".png", ".svg", ".pdf")


@contextlib.contextmanager
def keeping_edits(folder: Path, patterns: Collection[str] = TABLES) -> Iterator[None]:
    """Let a block write the tables and figures of a folder again. Those that were edited go to `folder`/replaced-N.

    A file counts as edited unless the manifest has its hash, so those of earlier versions are kept once too.

    Args:
        folder: The result folder.
        patterns: Glob patterns of the files and subfolders that the block may write.
    """
    manifest = _read_manifest(folder)
    before = _identify_files(folder, patterns)
    edited = [folder / name for name in before if manifest.get(name) != files.sha256(folder / name)]
    try:
        with keeping_replaced(folder, edited):
            yield
    finally:
        written = (name for name, state in _identify_files(folder, patterns).items() if before.get(name) != state)
        if (hashes := manifest | {name: files.sha256(folder / name) for name in written}) != manifest:
            files.write_text(folder / MANIFEST, json.dumps(hashes, indent=1, sort_keys=True) + "\n")


def _read_manifest(folder: Path) -> dict[str, str]:
    with contextlib.suppress(FileNotFoundError, ValueError):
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
