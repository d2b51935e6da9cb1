"""Find the files that a method may depend on. When in doubt a file counts, so that the method runs again."""

import contextlib
import os
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

from oasis.results.file_hashes import identify_file
from oasis.runs.user_code import is_library_file

SCRIPTS = (".py", ".sh", ".yaml", ".yml", ".toml")
"""Suffixes of files that may refer to other files."""
CODE = (*SCRIPTS, ".vpy", ".pyx", ".so", ".c", ".cc", ".cpp", ".h", ".cu", ".cuh", ".m", ".lua", ".cfg", ".ini")
OTHER_FILES = (".pth", ".pt", ".ckpt", ".safetensors", ".bin", ".onnx", ".npz", ".npy", ".json", ".param", ".engine")
SOURCES = (*CODE, *OTHER_FILES, ".pkl", ".gguf", ".h5", ".mat")
"""Suffixes of code, settings and weights."""
_SYSTEM = ("/proc/", "/sys/", "/dev/", "/etc/")
_FOREIGN = {"pyvenv.cfg", "conda-meta", ".oasis-bench-out", ".oasis-bench-work"}
"""Entries that mark a Python environment, or a folder of the benchmark."""


def files_below(path: Path, suffixes: Collection[str] | None = None) -> Iterator[Path]:
    """Yield a file, or the files in a folder, without hidden folders, caches, environments and benchmark results."""
    if os.path.isfile(path):
        yield path
    seen = set()
    for folder, subfolders, names in os.walk(path, followlinks=True):
        is_foreign = folder != str(path) and not _FOREIGN.isdisjoint([*subfolders, *names])
        if is_foreign or os.path.realpath(folder) in seen:
            subfolders.clear()
            continue
        seen.add(os.path.realpath(folder))
        subfolders[:] = sorted(name for name in subfolders if not name.startswith((".", "__pycache__", "node_modules")))
        visible = (name for name in names if not name.startswith("."))
        yield from (Path(folder, name) for name in visible if not suffixes or os.path.splitext(name)[1] in suffixes)


def files_of_command(arguments: Sequence[str], *, is_clone: bool) -> set[Path]:
    """Return the files of a command that runs in the working directory.

    They are the code there and beside its scripts, all files under the paths that it is given, and the files and
    folders that its scripts name. In a clone, settings and weights count like code.
    """
    given = [Path(os.path.expanduser(text)) for argument in arguments if (text := argument.rpartition("=")[2])]
    named = named_files([*arguments, *re.findall(r"[\w./~-]+", " ".join(arguments))], None)
    scripts = [path for path in named if path.suffix in SCRIPTS]
    found = named | {path for root in given for path in files_below(root)}
    found |= {path for script in scripts for folder in _named_folders(script) for path in files_below(folder, SOURCES)}
    search_path = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    roots = {Path(entry) for entry in search_path if not Path(entry, "oasis").is_dir()}
    roots |= {Path.cwd(), *(path.parent for path in scripts)}
    code = {path for root in roots for path in files_below(root, SOURCES if is_clone else CODE)}
    found |= code | _mentioned(code) if is_clone else _without_unrelated(code, named)
    paths = map(os.path.abspath, found)
    return {Path(path) for path in paths if os.path.isfile(path) and not path.startswith(_SYSTEM)}


def _mentioned(code: set[Path]) -> set[Path]:
    """Return the files of any kind in the working directory whose names occur in some code."""
    names = {name for path in code for name in re.findall(r"[\w.-]+", _text_of_script(path))}
    return {path for path in files_below(Path.cwd()) if path.name in names}


def _without_unrelated(code: set[Path], named: set[Path]) -> set[Path]:
    """Leave out the scripts directly in the working directory that no code mentions, such as those of other methods."""
    loose = {path for path in code - named if path.parent == Path.cwd() and path.suffix in (".py", ".sh")}
    added = (code | named) - loose
    while added and loose:
        words = {word for path in added for word in re.findall(r"\w+", _text_of_script(path))}
        is_dynamic = not words.isdisjoint(("importlib", "__import__", "runpy"))
        added = {path for path in loose if is_dynamic or path.stem in words}
        loose -= added
    return code - loose


def _named_folders(script: Path) -> Iterator[Path]:
    """Yield the folders with which the strings in a script start, unless they are as general as / or /tmp."""
    for name in set(re.findall(r"""["']([./~]*\w[\w./-]*)""", _text_of_script(script))):
        for base in (Path.cwd(), script.parent):
            folder = base / os.path.expanduser(name)
            folder = folder.parent if "/" in name and not os.path.exists(folder) else folder
            if os.path.isdir(folder) and len(folder.parts) > 2 and not base.is_relative_to(folder.resolve()):
                yield folder


def named_files(tokens: Iterable[str], suffixes: Collection[str] | None = SCRIPTS + OTHER_FILES) -> set[Path]:
    """Return the files that `tokens` name as paths or modules, and those that such scripts name in turn."""
    found: set[Path] = set()
    todo = [(token.rpartition("=")[2], Path()) for token in tokens]
    while todo:
        token, script_folder = todo.pop()
        names = map(os.path.expanduser, (token, f"{token.replace('.', '/')}.py"))
        for path in {Path(os.path.abspath(folder / name)) for name in names for folder in (Path(), script_folder)}:
            if path not in found and (not suffixes or path.suffix in suffixes) and os.path.isfile(path):
                found.add(path)
                todo += [(word, path.parent) for word in set(re.findall(r"[\w./~-]+", _text_of_script(path)))]
    return found


def _text_of_script(path: Path) -> str:
    return path.read_text(errors="replace") if path.suffix in SCRIPTS and os.access(path, os.R_OK) else ""


def identify_files(paths: Iterable[Path]) -> dict[str, str]:
    """Return `identify_file` by absolute path."""
    return {os.path.abspath(path): identify_file(path) for path in sorted(paths)}


def hashes_of_named_files(tokens: Iterable[str]) -> list[str]:
    """Return sorted hashes of the `named_files`."""
    return sorted(identify_files(named_files(tokens)).values())


def hashes_of_files(paths: Iterable[Path]) -> list[str]:
    """Return sorted hashes of those of the files that exist."""
    return sorted({identify_file(path) for path in paths if path.is_file()})


@contextlib.contextmanager
def files_read() -> Iterator[set[Path]]:
    """Collect the user's files that Python reads in a block, and the folders that it lists. The hook stays for ever."""
    read: set[Path] = set()
    is_recording = True

    def record(event: str, arguments: tuple[Any, ...]) -> None:
        if event not in ("open", "os.listdir", "os.scandir") or not is_recording:
            return
        if isinstance(arguments[0], str | bytes | os.PathLike):
            path = os.path.abspath(os.fsdecode(arguments[0]))
            is_written = event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR)
            if not (is_written or is_library_file(path) or path.startswith(_SYSTEM) or path.endswith(".pyc")):
                read.add(Path(path))

    sys.addaudithook(record)
    try:
        yield read
    finally:
        is_recording = False


@contextlib.contextmanager
def variables_read() -> Iterator[set[str]]:
    """Collect the environment variables that Python code looks up by name in a block."""
    names: set[str] = set()
    get = type(os.environ).__getitem__

    def recording(environment: Any, name: str) -> Any:
        if sys._getframe(1).f_code.co_name not in ("copy", "__iter__"):
            names.add(os.fsdecode(name))
        return get(environment, name)

    with mock.patch.object(type(os.environ), "__getitem__", recording):
        yield names
