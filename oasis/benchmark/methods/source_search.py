"""Find the files that a method may depend on. When in doubt a file counts, so that the method runs again."""

import contextlib
import itertools
import os
import re
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from oasis.core.observer.file_access import REDIRECTION, SYSTEM
from oasis.core.runs.user_code import is_library_file

SCRIPTS = (".py", ".sh", ".yaml", ".yml", ".toml")
"""Suffixes of files that may refer to other files."""
CODE = (*SCRIPTS, ".vpy", ".pyx", ".so", ".c", ".cc", ".cpp", ".h", ".cu", ".cuh", ".m", ".lua", ".cfg", ".ini")
OTHER_FILES = (".pth", ".pt", ".ckpt", ".safetensors", ".bin", ".onnx", ".npz", ".npy", ".json", ".param", ".engine")
SOURCES = (*CODE, *OTHER_FILES, ".pkl", ".gguf", ".h5", ".mat")
"""Suffixes of code, settings and weights."""
_FOREIGN = {"pyvenv.cfg", "conda-meta", ".oasis-bench-out", ".oasis-bench-work"}
"""Entries that mark a Python environment, or a folder of the benchmark."""


def files_below(path: Path, suffixes: Collection[str] | None = None) -> Iterator[Path]:
    """Yield a file, or the files in a folder, without hidden folders, caches, environments and benchmark results."""
    if os.path.isfile(path):
        yield path
    for folder, names in _walk(path):
        yield from (Path(folder, name) for name in names if not suffixes or os.path.splitext(name)[1] in suffixes)


def _walk(path: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield each folder that `files_below` searches, with the names of its visible files."""
    seen = set()
    for folder, subfolders, names in os.walk(path, followlinks=True):
        if (folder != str(path) and is_foreign(Path(folder))) or os.path.realpath(folder) in seen:
            subfolders.clear()
            continue
        seen.add(os.path.realpath(folder))
        subfolders[:] = sorted(name for name in subfolders if not name.startswith((".", "__pycache__", "node_modules")))
        yield folder, [name for name in names if not name.startswith(".")]


def holds_sources(path: Path) -> bool:
    """Return whether a path is a file of code, settings or weights, or a folder with such a file."""
    if path.name.startswith((".", "__pycache__")) or is_foreign(path):
        return False
    return any(found.suffix in SOURCES for found in files_below(path, SOURCES))


def is_foreign(path: Path) -> bool:
    """Return whether a path is a Python environment, or a folder of the benchmark."""
    return any(os.path.lexists(path / name) for name in _FOREIGN)


def given_files(arguments: Sequence[str]) -> set[Path]:
    """Return all files under the paths in a command line, and those that its shell scripts name."""
    given = [Path(os.path.expanduser(text)) for argument in arguments if (text := argument.rpartition("=")[2])]
    return _user_files(files_named_by_shell(arguments).union(*map(files_below, given)))


def files_named_by_shell(arguments: Sequence[str]) -> set[Path]:
    """Return the files that a command line names, and those that shell scripts among them name in turn."""
    return named_files([*arguments, *_words(" ".join(arguments))], None, is_followed=is_shell_script)


def files_written_by_shell(scripts: Iterable[Path]) -> set[str]:
    """Return the names of the files to which some shell scripts redirect output."""
    targets = (target for path in scripts for target in REDIRECTION.findall(path.read_text(errors="replace")))
    return set(map(os.path.basename, targets))


def files_of_unobserved_command(arguments: Sequence[str], *, is_clone: bool) -> tuple[set[Path], set[Path]]:
    """Return all code in the working directory, beside a command's scripts and on PYTHONPATH, and the files it names.

    In a clone, settings and weights count like code. The second set has the folders in which a new file could count.
    """
    search_path = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    roots = {Path(entry) for entry in search_path if not Path(entry, "oasis").is_dir()}
    roots |= {Path.cwd(), *(path.parent for path in files_named_by_shell(arguments) if path.suffix in SCRIPTS)}
    listings = {Path(folder).absolute(): names for root in roots for folder, names in _walk(root)}
    suffixes = SOURCES if is_clone else CODE
    code = [str(folder / name) for folder, names in listings.items() for name in names if name.endswith(suffixes)]
    found = _user_files(named_files(code, None))
    return found, {*listings, *(path.parent for path in found)}


def files_written_since(started: int, paths: Iterable[Path]) -> set[Path]:
    """Return the files that have changed since a `time.time_ns`, apart from those that native code may have read."""
    candidates = (path for path in paths if path.suffix not in (".safetensors", ".onnx", ".engine") and path.exists())
    return {path for path in candidates if path.stat().st_ctime_ns > started}


def is_shell_script(path: Path) -> bool:
    """Return whether a file is a shell script, by its suffix or its first line."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        return path.suffix == ".sh" or re.match(rb"#!.*\b(ba|da|z)?sh\b", file.readline(200)) is not None
    return False


def _is_script(path: Path) -> bool:
    return path.suffix in SCRIPTS and os.access(path, os.R_OK)


def named_files(
    tokens: Iterable[str],
    suffixes: Collection[str] | None = SCRIPTS + OTHER_FILES,
    *,
    is_followed: Callable[[Path], bool] = _is_script,
) -> set[Path]:
    """Return the files that `tokens` name as paths or modules, and those that the followed ones name in turn."""
    found: set[Path] = set()
    todo = {(token.rpartition("=")[2], "") for token in tokens}
    tried = set(todo)
    while todo:
        for path in _files_of_word(*todo.pop()):
            if path in found or (suffixes and path.suffix not in suffixes):
                continue
            found.add(path)
            words = _words_of_file(path) if is_followed(path) else ()
            new = set(itertools.product(words, ("", str(path.parent)))) - tried
            todo |= new
            tried |= new
    return found


def _files_of_word(word: str, folder: str) -> list[Path]:
    """Return the files in a folder that a word names, as a path or as a module."""
    names = map(os.path.expanduser, (word, f"{word.replace('.', '/')}.py"))
    paths = (os.path.normpath(os.path.join(folder, name)) for name in names)
    return [Path(os.path.abspath(path)) for path in paths if os.path.isfile(path)]


def _words_of_file(path: Path) -> set[str]:
    """Return the words of a script, without the files to which a shell writes."""
    text = path.read_text(errors="replace")
    return _words(REDIRECTION.sub("", text) if is_shell_script(path) else text)


def _words(text: str) -> set[str]:
    return set(re.findall(r"[\w./~-]+", text))


def _user_files(paths: Iterable[Path]) -> set[Path]:
    absolute = map(os.path.abspath, paths)
    return {Path(path) for path in absolute if os.path.isfile(path) and not path.startswith(SYSTEM)}


@contextlib.contextmanager
def files_read() -> Iterator[set[Path]]:
    """Collect the user's files and folders that any code reads in a block, also OASIS. The hook stays for ever."""
    read: set[Path] = set()
    is_recording = True

    def record(event: str, arguments: tuple[Any, ...]) -> None:
        if event not in ("open", "os.listdir", "os.scandir") or not is_recording:
            return
        if isinstance(arguments[0], str | bytes | os.PathLike):
            path = os.path.abspath(os.fsdecode(arguments[0]))
            is_written = event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR)
            if not (is_written or is_library_file(path) or path.startswith(SYSTEM) or path.endswith(".pyc")):
                read.add(Path(path))

    sys.addaudithook(record)
    try:
        yield read
    finally:
        is_recording = False
