"""Find the dependencies of user code that runs in this process: its files, variables and packages."""

import builtins
import contextlib
import functools
import os
import re
import sys
import sysconfig
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from types import FrameType
from typing import Any

from oasis.core.observer import file_access, native_files, variables
from oasis.core.observer.patching import patched
from oasis.core.provenance import code_version, dependencies
from oasis.core.runs.threads import is_background_thread

_TRACKED = ("torch", "numpy")
"""Packages whose versions every stored result records, and whose own variables are no settings of the user's code."""
_STANDARD = (sysconfig.get_path("stdlib") + os.sep, "<")
_METADATA = re.compile(r"/(importlib[/_]metadata|pkg_resources)/")
_OURS = f"{code_version.ROOT}{os.sep}"
_PROBE = os.path.dirname(file_access.__file__) + os.sep


@dataclass(eq=False)
class Observation:
    """What user code has used so far. What OASIS itself reads or imports does not count.

    Attributes:
        states: The state of each dependency, as of the end of the block that first used it.
        listed: The folders among them, which the code has listed.
    """

    states: dict[str, str] = field(default_factory=dict)
    listed: set[str] = field(default_factory=set)
    _names: set[str] = field(default_factory=set)
    _written: set[str] = field(default_factory=set)

    @contextlib.contextmanager
    def observing(self) -> Iterator["Observation"]:
        """Add what a block uses."""
        _install_hooks()
        methods = variables.observing_methods(_note_variable, _note_all_variables)
        _active.append(self)
        try:
            with patched(type(os.environ), methods), patched(builtins, {"__import__": _import}):
                yield self
        finally:
            _active.remove(self)
            self.states |= {name: _state_in_use(name) for name in sorted(self._names - self.states.keys())}


_active: list[Observation] = []
_plain_import = builtins.__import__
_imported: dict[str, str] = {}
_in_our_import = ContextVar("in_our_import", default=False)


def _state_in_use(name: str) -> str:
    """Return the state of a dependency. A process keeps running a package as it has imported it."""
    if not name.startswith(dependencies.PACKAGE):
        return dependencies.state_of(name)
    _imported[name] = _imported.get(name) or dependencies.state_of(name)
    return _imported[name]


@functools.cache  # neither kind of hook can be removed
def _install_hooks() -> None:
    sys.addaudithook(_audit)
    native_files.watch(native_files.READERS, _note_native_files)


def _add(*names: str) -> None:
    for observation in _active:
        observation._names.update(name for name in names if name not in observation._written)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if not _active or event not in ("open", "os.listdir", "os.scandir", "subprocess.Popen", "os.system"):
        return
    if event in ("subprocess.Popen", "os.system"):
        _note_all_variables()
    elif isinstance(arguments[0], str | bytes | os.PathLike) and _reader(through_tracked=True):
        path = os.path.abspath(os.fsdecode(arguments[0]))
        if event != "open":
            _note_listing(path)
        elif arguments[2] & (os.O_WRONLY | os.O_RDWR):
            for observation in _active:
                observation._written.add(path)
        else:
            _note_file(path)


def _note_file(path: str) -> None:
    package = file_access.package_of(path)
    if package and not path.endswith(file_access.WEIGHTS):
        _note_package(package)
    elif package or not (path.startswith((*file_access.SYSTEM, *_STANDARD, _OURS)) or path.endswith(".pyc")):
        _add(path)


def _note_native_files(arguments: list[Any]) -> None:
    for path in arguments if _active and _reader(through_tracked=True) else ():
        if isinstance(path, str | os.PathLike) and os.path.isfile(path):
            _note_file(os.path.abspath(path))


def _note_listing(path: str) -> None:
    """Add a folder, unless it is searched for modules or belongs to a library."""
    is_search = any("importlib" in name or "pkgutil" in name for name in _calling_files())
    if not (is_search or file_access.package_of(os.path.join(path, "_")) or path.startswith(file_access.SYSTEM)):
        _add(path)
        for observation in _active:
            observation.listed.add(path)


def _note_package(package: str) -> None:
    if os.path.basename(package) not in (*_TRACKED, "oasis"):
        _add(dependencies.PACKAGE + package)


def _note_variable(name: str) -> None:
    if _reader(through_tracked=False):
        _add(*dependencies.variables([name], by_library=not file_access.is_read_by_own_code(_calling_files())))


def _note_all_variables() -> None:
    if file_access.may_hide_variables(_reader(through_tracked=False)):
        _add(*dependencies.unobserved_variables(os.environ))


def _import(name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0) -> Any:
    """Import a module, and note its package even if it was imported before, or is not installed."""
    is_ours = isinstance(globals, dict) and str(globals.get("__file__")).startswith(_OURS)
    token = _in_our_import.set(is_ours or _in_our_import.get())
    try:
        return _plain_import(name, globals, locals, fromlist, level)
    finally:
        _in_our_import.reset(token)
        top = name.partition(".")[0]
        if not level and top not in sys.stdlib_module_names and _reader(through_tracked=False):
            if top not in sys.modules:
                _note_package(os.path.join(sysconfig.get_path("purelib"), top))
            elif package := file_access.package_of(getattr(sys.modules[top], "__file__", None) or ""):
                _note_package(package)


def _calling_files() -> Iterator[str]:
    """Yield the files of the calling frames, from the innermost to the first that is OASIS's and no hook."""
    frame: FrameType | None = sys._getframe(1)
    while frame:
        name = frame.f_code.co_filename
        if name != __file__ and not name.startswith(_PROBE):
            if name.startswith(_OURS):
                return
            yield name
        frame = frame.f_back


def _reader(*, through_tracked: bool) -> str:
    """Return the file of the user's or third-party code that has led to a hook, or "" if there is none.

    Calls through the standard library count, and with `through_tracked` also those through torch and NumPy.
    A search for plugins does not, because it reads the metadata of every installed package.
    """
    if _in_our_import.get() or is_background_thread():
        return ""
    for name in _calling_files():
        if _METADATA.search(name):
            return ""
        package = file_access.package_of(name)
        if os.path.basename(package) in _TRACKED:
            if not through_tracked:
                return ""
        elif package or not name.startswith(_STANDARD):
            return name
    return ""
