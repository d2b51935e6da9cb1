"""Import models and metrics that users name as ``file.py:Name`` or ``package.module:Name``.

Research repositories reuse module names (``model``, ``utils``) and parse ``sys.argv`` on import. Each source is
therefore imported, and later called, inside its own `ImportScope`.
"""

import ast
import contextlib
import functools
import importlib
import os
import pkgutil
import re
import sys
import sysconfig
import threading
import traceback
from collections.abc import Callable, Collection, Iterator, Sequence
from importlib.machinery import PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any, ClassVar

from oasis.core.runs.deferred_packages import DeferredPackages, StandIns, failing_packages, missing_registry
from oasis.core.runs.registries import RegistryConflicts
from oasis.errors import UserError, one_line

_REFERENCE = re.compile(r"(.+?\.py|[A-Za-z_][\w.]*):([A-Za-z_][\w.]*(?:\(.*\)[\w.]*)?)", re.DOTALL)
_NEVER_SHADOWED = sys.stdlib_module_names | {"__main__", "oasis", "torch", "numpy"}
_REPOSITORY_MARKERS = (".git", "setup.py", "pyproject.toml", "requirements.txt")
_BUGS = (ArithmeticError, AssertionError, AttributeError, LookupError, NameError, TypeError)
_PACKAGE = str(Path(__file__).parents[2]) + os.sep
_LIBRARIES = (*(sysconfig.get_path(name) + os.sep for name in ("stdlib", "purelib", "platlib")), _PACKAGE)
SHARED_STATE = threading.RLock()
"""Held while user code runs with state that other threads would see."""


def split_reference(text: str) -> tuple[str, str] | None:
    """Split ``file.py:Name(arguments)`` or ``package.module:Name`` at the colon; return None for other text."""
    match = _REFERENCE.fullmatch(text)
    return (match[1], match[2]) if match and match[1] != "diffusers" else None


def is_library_file(path: str) -> bool:
    """Return whether a file belongs to Python, to an installed package or to OASIS."""
    return path.startswith(_LIBRARIES) or f"{os.sep}site-packages{os.sep}" in path


class ImportScope:
    """The ``sys.path``, ``sys.argv`` and imported modules of one piece of user code.

    Its modules stay in ``sys.modules`` until another scope is entered, so that their classes can be pickled. The
    packages in `deferred` are imported without running their ``__init__.py``.

    Attributes:
        entry: The name of the module that `import_source` returned.
        sources: The file of each module that is not installed, and its content when it was imported.
    """

    _latest: ClassVar["ImportScope | None"] = None

    def __init__(
        self, folders: Sequence[str] = (), program: str = "", deferred: DeferredPackages | None = None
    ) -> None:
        self.deferred = deferred or DeferredPackages()
        self.folders, self.program = list(folders), program
        self.modules: dict[str, ModuleType] = {}
        self.entry = ""
        self.sources: dict[str, tuple[Path, bytes]] = {}
        self._names = {module.name for module in pkgutil.iter_modules(self.folders)} - _NEVER_SHADOWED
        self._is_entered = False

    def __deepcopy__(self, memo: dict[int, Any]) -> "ImportScope":
        """Copies of a model share its modules."""
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        """Modules cannot be pickled; they are imported again on demand."""
        return ImportScope, (self.folders, self.program, self.deferred)

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Run a block as if the user's file had been started as a script without arguments. Threads take turns."""
        with SHARED_STATE if self.folders else contextlib.nullcontext(), self._installed():
            yield

    @contextlib.contextmanager
    def _installed(self) -> Iterator[None]:
        if self._is_entered or not self.folders:
            yield
            return
        from oasis.core.runs import removed_apis  # imports torch

        if ImportScope._latest not in (None, self):
            ImportScope._latest.withdraw()
        ImportScope._latest, self._is_entered = self, True
        hidden = self._hide_namesakes()
        sys.modules.update(self.modules)
        path, argv, bytecode, known = sys.path[:], sys.argv, sys.dont_write_bytecode, list(sys.modules)
        sys.path[:0], sys.argv = self.folders, [self.program]
        sys.dont_write_bytecode = True  # cached bytecode misses an edit within the same second
        try:
            with self.deferred.installed(), removed_apis.provided():
                yield
        finally:
            self.folders = list(
                dict.fromkeys(entry for entry in sys.path if entry in self.folders or entry not in path)
            )
            for name in filter(self._owns, _imported_since(known)):
                self._adopt(name)
            sys.path[:], sys.argv, sys.dont_write_bytecode, self._is_entered = path, argv, bytecode, False
            self.withdraw(only_shadowing=True)
            sys.modules.update(hidden)

    def withdraw(self, *, only_shadowing: bool = False) -> None:
        """Remove this scope's modules from ``sys.modules``, or only those that would hide an installed package."""
        incomplete = self.deferred.top_level_names.difference(self._names)
        for name, module in self.modules.items():
            package = name.partition(".")[0]
            if sys.modules.get(name) is module and (
                not only_shadowing or package in incomplete or _is_installed(package)
            ):
                del sys.modules[name]

    def source_files(self) -> list[Path]:
        """Return the files of all modules that were imported from the user's folders."""
        paths = (vars(module).get("__file__") for module in self.modules.values())
        return sorted({Path(path) for path in paths if path and self._contains(path)})

    def _adopt(self, name: str) -> None:
        self.modules[name] = sys.modules[name]
        path = getattr(sys.modules[name], "__dict__", {}).get("__file__")
        if isinstance(path, str) and os.path.isfile(path) and not is_library_file(path):
            self.sources[name] = Path(path), Path(path).read_bytes()

    def _hide_namesakes(self) -> dict[str, ModuleType]:
        taken = {name for name in self._names if sys.modules.get(name) not in (None, self.modules.get(name))}
        if not taken:
            return {}
        return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] in taken}

    def _owns(self, name: str) -> bool:
        if name.partition(".")[0] in self.deferred.top_level_names:
            return True  # other code must not find an incomplete package
        attributes = getattr(sys.modules[name], "__dict__", {})
        path = attributes.get("__file__")
        if not path:
            with contextlib.suppress(KeyError, TypeError):
                path = next(iter(attributes.get("__path__", ())), None)
        return isinstance(path, str) and self._contains(path)

    def _contains(self, path: str) -> bool:
        if is_library_file(path):
            return False
        return os.path.abspath(path).startswith(tuple(os.path.join(os.path.abspath(f), "") for f in self.folders))


def _imported_since(known: list[str]) -> set[str]:
    """Return the names that ``sys.modules`` has gained. Lists are quick to compare, and most calls import nothing."""
    names = list(sys.modules)
    return set() if names == known else set(names).difference(known)


@functools.cache
def _is_installed(name: str) -> bool:
    spec = PathFinder.find_spec(name, [folder for folder in sys.path if is_library_file(os.path.join(folder, ""))])
    return spec is not None and spec.origin is not None


def import_source(
    source: str, root: Path | None = None, deferred: Collection[str] = (), stand_ins: StandIns | None = None
) -> tuple[ModuleType, ImportScope]:
    """Import a file or a module in a new scope.

    A file can import its neighbours, its package, and modules in its repository or in the working directory.

    Args:
        source: The path of a ``.py`` file, or the dotted name of a module.
        root: The folder in which a dotted name is looked up, instead of the working directory.
        deferred: Packages of a dotted name whose ``__init__.py`` is known to fail.
        stand_ins: Replaces packages that are not installed.

    Returns:
        The module, and the scope in which its code should be called.
    """
    importlib.invalidate_caches()
    if not source.endswith(".py"):
        run = functools.partial(importlib.import_module, source)
        return _import_deferring([str(root or os.getcwd())], source, run, _parents(source), stand_ins, deferred)
    path = Path(source).expanduser().resolve(strict=True)
    packages = _packages_around(path)
    folders = _search_path(path, packages)
    if not packages:
        return _import_deferring(folders, str(path), lambda: _run_file(path), [], stand_ins)
    name = ".".join([*(folder.name for folder in packages), path.stem]).removesuffix(".__init__")
    return _import_deferring(folders, str(path), lambda: importlib.import_module(name), _parents(name), stand_ins)


def _parents(name: str) -> list[str]:
    return [name[:index] for index, letter in enumerate(name) if letter == "."]


def _import_deferring(
    folders: Sequence[str],
    program: str,
    run: Callable[[], ModuleType],
    parents: Sequence[str],
    stand_ins: StandIns | None,
    known: Collection[str] = (),
) -> tuple[ModuleType, ImportScope]:
    """Import code, and try again without the ``__init__.py`` of its packages and of each package that fails."""
    from oasis.core.runs import removed_apis

    deferred = set(known)
    causes: dict[str, str] = {}
    conflicts = RegistryConflicts()
    while True:
        scope = ImportScope(folders, program, DeferredPackages(deferred, stand_ins))
        try:
            with scope.entered(), removed_apis.without_script_modules():
                module = run()
            scope.entry = module.__name__
            return module, scope
        except (AssertionError, KeyError) as error:
            scope.withdraw()
            if not conflicts.resolve(error):
                raise
        except (ImportError, OSError, AttributeError) as error:
            scope.withdraw()
            if not _defer_more(error, deferred, parents, causes, stand_ins):
                raise _import_failure(error, causes) from error


def _defer_more(
    error: Exception, deferred: set[str], parents: Sequence[str], causes: dict[str, str], stand_ins: StandIns | None
) -> bool:
    """Add what an import failed on to `deferred`, with its cause; return whether another attempt may succeed."""
    failing = [name for name in failing_packages(error) if name.partition(".")[0] not in _NEVER_SHADOWED]
    missing = error.name if isinstance(error, ModuleNotFoundError) else None
    if missing and missing not in deferred and stand_ins and stand_ins([missing]):
        deferred.add(missing)
    elif failing and failing[0] not in deferred:
        causes[failing[0]] = describe_error(error)
        deferred |= {failing[0], *parents}
    elif (registry := missing_registry(error)) and registry not in deferred:
        causes[registry.partition(".")[0]] = describe_error(error)
        deferred |= {registry, *_parents(registry)}
    else:
        return False
    return True


def _import_failure(error: Exception, causes: dict[str, str]) -> UserError:
    message = describe_error(error)
    related = [f"{name} could not be initialised: {cause}" for name, cause in causes.items() if name in message]
    if isinstance(error, ModuleNotFoundError):
        return UserError(f"{message}; install the package that provides it, or add its folder to PYTHONPATH")
    return UserError("; ".join([message, *related[-1:]]))


def _packages_around(path: Path) -> list[Path]:
    """Return the packages that contain a file, outermost first."""
    relative = re.findall(r"^\s*from\s+(\.+)", path.read_text(encoding="utf-8", errors="replace"), re.MULTILINE)
    levels = max(map(len, relative), default=0)
    packages: list[Path] = []
    for level, folder in enumerate(path.parents[:-1]):
        is_package = (folder / "__init__.py").is_file() and folder.name.isidentifier()
        if "." in folder.name + path.stem or not (is_package or level < levels):
            break
        packages.insert(0, folder)
    return packages


def _search_path(path: Path, packages: Sequence[Path]) -> list[str]:
    repositories = (path for path in path.parents[:4] if any((path / name).exists() for name in _REPOSITORY_MARKERS))
    roots = [packages[0].parent] if packages else []
    roots += [next(repositories, path.parent), Path.cwd()]
    hides_its_folder = packages and (path.parent / f"{packages[0].name}.py").exists()  # as in model/model.py
    return list(dict.fromkeys(map(str, [*roots, path.parent] if hides_its_folder else [path.parent, *roots])))


def _run_file(path: Path) -> ModuleType:
    name = path.stem
    if _is_installed(name):  # a file lpips.py that imports the package lpips
        sys.modules[name] = _import_installed(name)
    if name in sys.modules or name in _NEVER_SHADOWED or not name.isidentifier():
        name = "_user_" + re.sub(r"\W", "_", name)
    module = sys.modules[name] = ModuleType(name)
    module.__file__ = str(path)
    exec(compile(path.read_bytes(), path, "exec"), vars(module))
    return module


def _import_installed(name: str) -> ModuleType:
    path = sys.path[:]
    sys.path.sort(key=lambda folder: not is_library_file(os.path.join(folder, "")))
    try:
        return importlib.import_module(name)
    finally:
        sys.path[:] = path


class Options(dict[Any, Any]):
    """A dictionary whose keys are also attributes. It stands in for an argparse namespace or a configuration object."""

    def __getattr__(self, name: str) -> Any:
        """Return an option."""
        if name not in self:
            raise AttributeError(f"the options have no {name!r}; add it to the dictionary")
        return self[name]

    def __setattr__(self, name: str, value: Any) -> None:
        """Set an option."""
        self[name] = value


def evaluate(module: ModuleType, expression: str, check: Callable[[Any], object] = lambda _: None) -> Any:
    """Look up ``Name``, ``Name(width=32)`` or ``Name().method`` in a module. Arguments must be Python literals.

    Dictionaries among the arguments become `Options`. `check` sees everything before it is called, and may raise.
    """

    def value_of(node: ast.expr) -> Any:
        if isinstance(node, ast.Name):
            return getattr(module, node.id)
        if isinstance(node, ast.Attribute):
            return getattr(value_of(node.value), node.attr)
        if not isinstance(node, ast.Call):
            raise UserError(f"{ast.unparse(node)} is not a name; write Name or Name(key=value)")
        keywords = {str(keyword.arg): _literal(keyword.value) for keyword in node.keywords}
        function = value_of(node.func)
        check(function)
        return function(*map(_literal, node.args), **keywords)

    return value_of(ast.parse(expression, mode="eval").body)


def _literal(node: ast.expr) -> Any:
    try:
        return _with_options(ast.literal_eval(node))
    except ValueError as error:
        raise UserError(
            f"the argument {ast.unparse(node)} must be a literal such as 64, 'text', [1, 2] or {{'scale': 4}}. For "
            "other objects, write a function that builds the model and name it as file.py:build"
        ) from error


def _with_options(value: Any) -> Any:
    if isinstance(value, dict):
        return Options({key: _with_options(item) for key, item in value.items()})
    return type(value)(map(_with_options, value)) if isinstance(value, list | tuple) else value


def describe_error(error: BaseException) -> str:
    """Return an exception as one line, with the last line of user code in its traceback."""
    locations = [
        f" ({Path(frame.filename).name}, line {frame.lineno})"
        for frame in traceback.extract_tb(error.__traceback__)
        if not frame.filename.startswith("<") and not is_library_file(frame.filename)
    ]
    message = one_line(error)
    if isinstance(error, UserError):
        return message
    return f"{type(error).__name__}: {message[:300]}{locations[-1] if locations else ''}"


def describe_bug(error: BaseException) -> str | None:
    """Describe an exception that looks like a bug in OASIS, or return None for any other.

    Such an exception was raised in OASIS's own code, never passed through user code, and is of a type that OASIS does
    not use for invalid input.
    """
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if not frame.filename.startswith("<")]
    if not frames or not isinstance(error, _BUGS) or not frames[-1].filename.startswith(_PACKAGE):
        return None
    if not all(is_library_file(frame.filename) for frame in frames):
        return None
    location = f"{Path(frames[-1].filename).name}:{frames[-1].lineno}"
    return f"{describe_error(error)} (raised at {location})"


@contextlib.contextmanager
def reporting_errors(context: str) -> Iterator[None]:
    """Turn anything that user code raises, including ``SystemExit``, into a `UserError` that starts with `context`."""
    try:
        yield
    except (Exception, SystemExit) as error:
        raise UserError(f"{context}: {describe_error(error)}") from error
