"""Hashes of the files that a method depends on, so that its cached outputs are discarded when one changes."""

import contextlib
import os
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from oasis import files
from oasis.runs.user_code import is_library_file

SCRIPTS = (".py", ".sh", ".yaml", ".yml", ".toml")
"""Suffixes of files that may refer to other files."""
OTHER_FILES = (".pth", ".pt", ".ckpt", ".safetensors", ".bin", ".onnx", ".npz", ".npy", ".json", ".param", ".engine")
MAX_HASHED_BYTES = 200e6
"""Larger files are identified by their size and modification time."""
_SYSTEM = ("/proc/", "/sys/", "/dev/", "/etc/")


def hashes_of_named_files(tokens: Iterable[str]) -> list[str]:
    """Hash the files that `tokens` refer to (relative to the working directory), following scripts."""
    hashes: dict[str, str] = {}
    todo = [(token.rpartition("=")[2], Path()) for token in tokens]
    while todo:
        name, folder = todo.pop()
        for path in _candidate_files(name, folder):
            if str(path) not in hashes:
                hashes[str(path)] = _identity_of_file(path)
                todo += [(token, path.parent) for token in _tokens_in_script(path)]
    return sorted(hashes.values())


def _identity_of_file(path: Path) -> str:
    status = path.stat()
    return files.sha256(path) if status.st_size < MAX_HASHED_BYTES else f"{status.st_size} {status.st_mtime_ns}"


def _tokens_in_script(path: Path) -> set[str]:
    """Return every token of a script that may be a path or module name, or nothing for other files."""
    if path.suffix not in SCRIPTS:
        return set()
    return set(re.findall(r"[\w./~-]+", path.read_text(errors="replace")))


def _candidate_files(token: str, script_folder: Path) -> Iterator[Path]:
    """Yield the files that a token may stand for, as a path or as the name of a module."""
    if not re.fullmatch(r"[^\0\n]{1,250}", token):
        return
    for name in (token, f"{token.replace('.', '/')}.py"):
        for folder in (Path(), script_folder):
            path = Path(os.path.expanduser(folder / name))
            if path.suffix in SCRIPTS + OTHER_FILES and os.path.isfile(path):
                yield path.resolve()


def hashes_of_files(paths: Iterable[Path]) -> list[str]:
    """Return sorted hashes of those of the files that exist."""
    return sorted({_identity_of_file(path) for path in set(paths) if path.is_file()})


@contextlib.contextmanager
def files_read() -> Iterator[set[Path]]:
    """Collect the user's files that Python opens for reading in a block. Meant for a short-lived process."""
    read: set[Path] = set()
    is_recording = True

    def record(event: str, arguments: tuple[Any, ...]) -> None:
        if is_recording and event == "open" and isinstance(arguments[0], str | bytes | os.PathLike):
            path = os.path.abspath(os.fsdecode(arguments[0]))
            is_written = arguments[2] & (os.O_WRONLY | os.O_RDWR)
            if not (is_written or is_library_file(path) or path.startswith(_SYSTEM) or path.endswith(".pyc")):
                read.add(Path(path))

    sys.addaudithook(record)  # audit hooks cannot be removed
    try:
        yield read
    finally:
        is_recording = False
