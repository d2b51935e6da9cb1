"""Report which files, packages and variables a script uses, and how it found each file when it first did.

An entry of the report has a `kind`, a `time` in nanoseconds, and usually an absolute `path` with its `state`:

    start     a Python process began
    read      a file was opened for reading
    check     the script's own code asked whether a path exists, or how old it is
    list      a folder was listed; the state is its names
    write     a path is about to be written, created, replaced or removed
    program   another program began, whose files cannot be observed
    argument  a file among the arguments of that program

These kinds have a `name` instead:

    package   a module in site-packages was imported or looked for; the name is the path of its package
    variable  an environment variable was looked up; the name is "" if any variable may have been read
    command   the script's own code started a program that PATH finds
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
import re
import stat
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from . import native_files, variables
from .imports import on_failed_import
from .reports import report

TOPIC = "files"
FOLDER = "folder"
WEIGHTS = (".pth", ".pt", ".ckpt", ".safetensors", ".bin", ".onnx", ".npz", ".npy", ".param", ".engine", ".gguf", ".h5")
"""Suffixes of the files that count even within installed packages."""
SYSTEM = ("/proc/", "/sys/", "/dev/", "/etc/", "/usr/lib/", "/usr/lib64/", "/usr/share/", "/lib/", "/lib64/")
REDIRECTION = re.compile(r"""(?:>+|\btee +(?:-a +)?) *["']?([^\s"';|&)]+)""")
"""Finds the files to which a shell command writes."""
_PROBE = os.path.dirname(os.path.abspath(__file__)) + os.sep
_OASIS = os.path.normpath(os.path.join(_PROBE, os.pardir, os.pardir)) + os.sep
_LIBRARY = os.path.dirname(os.__file__)
_ZIPPED_LIBRARY = os.path.join(os.path.dirname(_LIBRARY), "python{}{}.zip".format(*sys.version_info))
_STANDARD = (_LIBRARY + os.sep, _ZIPPED_LIBRARY, "<frozen ")
_LOOKUP = re.compile(r"[ /](os|_collections_abc|posixpath)(\.py|>)$")
"""The modules through which `os.environ.get`, `os.getenv` and `expandvars` look a variable up."""
_MODULE_SEARCHES = ("importlib", "pkg_resources", "pkgutil")
_WRITTEN_ARGUMENTS = {
    "os.link": (1,),
    "os.mkdir": (0,),
    "os.remove": (0,),
    "os.rename": (0, 1),
    "os.rmdir": (0,),
    "os.symlink": (1,),
    "shutil.rmtree": (0,),
}
_COMMAND_ARGUMENT = {"os.exec": 1, "os.posix_spawn": 1, "os.system": 0, "subprocess.Popen": 1}
_OBSERVED_OR_KNOWN = re.compile(r"python[\d.]*|torchrun|accelerate|ff(mpeg|probe).*|.*\.py")
_PACKAGE = re.compile(r".*/(?:site|dist)-packages/(?!__pycache__|_virtualenv|_distutils)\w+(?=/|$|\.(?!pth$|libs/))")
_TEXTS = (str, bytes, os.PathLike)
_stat = os.stat
_thread = threading.local()


@contextlib.contextmanager
def unobserved() -> Iterator[None]:
    """Leave the files that a block of the probe's own code uses out of the report."""
    was_busy = getattr(_thread, "is_busy", False)
    _thread.is_busy = True
    try:
        yield
    finally:
        _thread.is_busy = was_busy


def state_of(path: str) -> str:
    """Return a text that changes whenever a file is written or replaced; `FOLDER` for a folder, "" for neither."""
    try:
        status = _stat(path)
    except (OSError, ValueError):
        return ""
    return FOLDER if stat.S_ISDIR(status.st_mode) else f"{status.st_ino} {status.st_size} {status.st_mtime_ns}"


def names_in(path: str) -> list[str]:
    """Return the names in a folder, or none if it cannot be listed."""
    try:
        return sorted(os.listdir(path))
    except (OSError, ValueError):
        return []


def package_of(path: str) -> str:
    """Return the path of the installed package or module that a file belongs to, without a suffix; "" for others."""
    match = _PACKAGE.match(path)
    return match[0] if match else ""


def may_hide_variables(caller: str) -> bool:
    """Return whether code in a file that lists all variables may take settings from them. tqdm, for one, does not."""
    return bool(caller) and (not _is_in_package(caller) or "/pydantic" in caller)


def is_read_by_own_code(callers: Iterable[str]) -> bool:
    """Return whether the user's code names the variable that is read, given the calling files from the innermost."""
    reader = next((name for name in callers if not (name.startswith(_STANDARD) and _LOOKUP.search(name))), None)
    return reader is not None and not _is_installed(reader)


def is_transparent(program: str) -> bool:
    """Return whether a program is Python, whose reading is observed, or takes its settings only from arguments."""
    return _OBSERVED_OR_KNOWN.fullmatch(os.path.basename(program)) is not None


def install(settings: dict[str, Any]) -> None:
    """Observe this process from now on. The paths below those in `settings["ignored"]` are not reported."""
    observer = _Observer(settings)
    observer.add("start")
    sys.addaudithook(observer.audit)
    native_files.watch(native_files.READERS, observer.guarded(observer.read_natively))
    native_files.watch(native_files.WRITERS, observer.guarded(observer.write_natively))
    on_failed_import(observer.guarded(observer.miss_module))
    hooks = observer.guarded(observer.read_variable), observer.guarded(observer.list_variables)
    for name, method in variables.observing_methods(*hooks).items():
        setattr(type(os.environ), name, method)
    os.stat = _ObservedStat(observer.guarded(observer.check))
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if _stat in functions:
            functions.add(os.stat)


class _ObservedStat:
    """`os.stat`, which raises no audit event. A function would become a method in the classes of older pathlib."""

    __name__ = "stat"

    def __init__(self, notify: Callable[[Any], None]) -> None:
        self._notify = notify

    def __call__(self, path: Any, **options: Any) -> os.stat_result:
        self._notify(path)
        return _stat(path, **options)


class _Observer:
    """Turns events into entries of the report, one for each kind and path."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = settings
        folders = [settings["out"], *settings.get("ignored", ())]
        self._ignored = (*SYSTEM, *(os.path.join(folder, "") for folder in folders))
        self._seen: set[tuple[str, str]] = set()
        handlers = dict.fromkeys(_WRITTEN_ARGUMENTS, self._change)
        handlers.update(dict.fromkeys(_COMMAND_ARGUMENT, self._start_program))
        handlers.update(dict.fromkeys(("os.listdir", "os.scandir"), self._list))
        handlers.update(dict.fromkeys(("ctypes.dlopen", "cpython.run_file", "import"), self._load))
        handlers["open"] = self._open
        self._handlers = {event: self.guarded(handler) for event, handler in handlers.items()}

    def guarded(self, function: Callable[..., None]) -> Callable[..., None]:
        """Return a function whose own use of files is not observed, and which leaves errors to the script's call."""

        def call(*arguments: Any) -> None:
            if not getattr(_thread, "is_busy", False):
                with unobserved(), contextlib.suppress(OSError, ValueError):
                    function(*arguments)

        return call

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in self._handlers:
            self._handlers[event](event, arguments)

    def add(self, kind: str, **fields: Any) -> None:
        report(self._settings, TOPIC, {"kind": kind, "time": time.time_ns(), **fields})

    def check(self, path: Any) -> None:
        if _is_called_by_script():
            self._note("check", path)

    def read_variable(self, name: str) -> None:
        self._note_name("own variable" if is_read_by_own_code(_calling_files()) else "variable", name)

    def list_variables(self) -> None:
        if may_hide_variables(_caller()):
            self._note_name("variable", "")

    def miss_module(self, name: str, folders: Iterable[Any]) -> None:
        importer = next((file for file in _calling_files() if "importlib" not in file), None)
        for folder in filter(_is_path, folders):
            stem = os.path.join(os.fsdecode(folder), name.rpartition(".")[2])
            if package_of(stem) or (importer and not _is_installed(importer)):
                self._note("check", stem)
                self._note("check", f"{stem}.py")

    def read_natively(self, arguments: list[Any]) -> None:
        for path in filter(_is_path, arguments):
            if os.path.isfile(path):
                self._note("read", path)

    def write_natively(self, arguments: list[Any]) -> None:
        self._note("write", next(filter(_is_path, arguments), None))

    def _open(self, event: str, arguments: tuple[Any, ...]) -> None:
        path, _, flags = arguments
        if not flags & (os.O_WRONLY | os.O_TRUNC):
            self._note("read", path)
        if flags & (os.O_WRONLY | os.O_RDWR):
            self._note("write", path)

    def _load(self, event: str, arguments: tuple[Any, ...]) -> None:
        self.read_natively([arguments[1 if event == "import" else 0]])  # an import names only extension modules

    def _change(self, event: str, arguments: tuple[Any, ...]) -> None:
        for index in _WRITTEN_ARGUMENTS[event]:
            self._note("write", arguments[index])

    def _list(self, event: str, arguments: tuple[Any, ...]) -> None:
        if not _is_module_search():
            self._note("list", "." if arguments[0] is None else arguments[0])

    def _start_program(self, event: str, arguments: tuple[Any, ...]) -> None:
        self.add("program")
        command = arguments[_COMMAND_ARGUMENT[event]]
        given = [command] if isinstance(command, _TEXTS) else command
        texts = [os.fsdecode(text) for text in given if isinstance(text, _TEXTS)]
        line = " ".join(texts)
        if line.split() and _is_called_by_script():
            self._note_program(line.split()[0])
        for path in REDIRECTION.findall(line):
            self._note("write", path)
        for word in {*texts, *line.split()}:
            path = word.rpartition("=")[2].strip("'\"")
            if os.path.isfile(path):
                self._note("argument", path)

    def _note_program(self, program: str) -> None:
        if os.sep not in program:
            self._note_name("command", program)
        if not is_transparent(program):
            self._note_name("variable", "")

    def _note_name(self, kind: str, name: str) -> None:
        if (kind, name) not in self._seen:
            self._seen.add((kind, name))
            self.add(kind, name=name)

    def _note(self, kind: str, given: Any) -> None:
        if not _is_path(given):
            return
        path = _absolute(os.fsdecode(given))
        prefix = getattr(sys, "pycache_prefix", None)  # from Python 3.8 on
        if "__pycache__" in path or (prefix and ".pyc" in path and path.startswith(prefix)):
            if kind != "read":
                return
            path = importlib.util.source_from_cache(path)
        if kind in ("read", "check") and package_of(path) and not path.startswith(_OASIS):
            self._note_name("package", package_of(path))
        if (kind, path) in self._seen or (path + os.sep).startswith(self._ignored):
            return
        self._seen.add((kind, path))
        if not _is_installed(path) or path.endswith(WEIGHTS):
            self.add(kind, path=path, state=names_in(path) if kind == "list" else state_of(path))


def _is_path(value: Any) -> bool:
    return isinstance(value, _TEXTS) and len(os.fspath(value)) < 4096  # longer ones are contents


def _absolute(path: str) -> str:
    """Return an absolute path. Links stay in it, because one may later point elsewhere; only ".." resolves them."""
    head, parent, tail = os.path.join(path, "").rpartition(os.pardir + os.sep)
    return os.path.abspath(os.path.join(os.path.realpath(head + parent), tail) if parent else path)


def _is_in_package(path: str) -> bool:
    return "/site-packages/" in path or "/dist-packages/" in path


def _is_installed(path: str) -> bool:
    return path.startswith((*_STANDARD, _PROBE)) or _is_in_package(path + os.sep)


def _calling_files() -> Iterable[str]:
    frame: Any = sys._getframe(1)
    while frame:
        if not frame.f_code.co_filename.startswith(_PROBE):
            yield frame.f_code.co_filename
        frame = frame.f_back


def _caller() -> str:
    """Return the file of the innermost frame outside the standard library, or ""."""
    return next((name for name in _calling_files() if _is_in_package(name) or not name.startswith(_STANDARD)), "")


def _is_called_by_script() -> bool:
    """Return whether the script's own code is running, directly or through the standard library."""
    caller = _caller()
    return bool(caller) and not _is_in_package(caller)


def _is_module_search() -> bool:
    """Return whether a folder is listed to find modules or packages, and not for the script's own code."""
    for name in _calling_files():
        if not _is_installed(name):
            return False
        if any(word in name for word in _MODULE_SEARCHES):
            return True
    return False
