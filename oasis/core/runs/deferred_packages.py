"""Import modules from packages whose ``__init__.py`` fails.

The ``__init__.py`` of a training framework imports datasets, losses and loggers, with far more dependencies than one
architecture needs. A deferred package starts empty, so its submodules can be imported. Its ``__init__.py`` runs only
when a name is requested that is not a submodule, and statements that fail are then skipped.

A framework that is not installed at all is often needed only for its registry of architectures, which gets a stand-in.
So does a missing package for which the caller has one, such as attention kernels.
"""

import __future__

import ast
import contextlib
import re
import sys
import traceback
from collections.abc import Callable, Collection, Iterator, Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any

StandIns = Callable[[Collection[str]], MetaPathFinder | None]
"""Returns an importer of stand-ins for those of some packages that have one, or None if none has."""


def failing_packages(error: BaseException) -> list[str]:
    """Return the packages whose ``__init__.py`` was running when an error was raised, outermost first."""
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__) if frame.f_code.co_name == "<module>")
    return [frame.f_globals["__name__"] for frame in frames if "__path__" in frame.f_globals]


def missing_registry(error: BaseException) -> str | None:
    """Return the module of a statement such as ``from basicsr.utils.registry import ...``, if it was not found."""
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.name == "<module>"]
    if not frames or not isinstance(error, ModuleNotFoundError):
        return None
    match = re.match(r"from\s+(\w[\w.]*\.registry)\s+import", frames[-1].line or "")
    return match[1] if match and f"{match[1]}.".startswith(f"{error.name}.") else None


class _Registry:
    """Stands in for a registry, or for its class. Its decorators return what they are given."""

    def __call__(self, *_: Any, **__: Any) -> "_Registry":
        return self

    def register(self, target: Any = None, *_: Any, **__: Any) -> Any:
        return target if callable(target) else self.register

    register_module = register

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"the registry's {name!r} needs its framework, which is not installed")


class DeferredPackages(MetaPathFinder, Loader):
    """While it is `installed`, defers the packages in `names`, and stands in for those that do not exist."""

    def __init__(self, names: Collection[str] = (), stand_ins: StandIns | None = None) -> None:
        self.stand_ins = stand_ins
        self.names = frozenset(names)
        self.top_level_names = frozenset(name.partition(".")[0] for name in names)

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Take part in imports for a block."""
        if not self.names:
            yield
            return
        with contextlib.ExitStack() as undo:
            if finder := self.stand_ins and self.stand_ins(self.names):
                sys.meta_path.append(finder)
                undo.callback(sys.meta_path.remove, finder)
            sys.meta_path.insert(0, self)
            undo.callback(sys.meta_path.remove, self)
            yield

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Find a deferred package as Python would, and take over its loading."""
        if name not in self.names or (self.stand_ins and self.stand_ins([name])):
            return None
        finders = (finder for finder in sys.meta_path if not isinstance(finder, DeferredPackages))
        spec = next(filter(None, (finder.find_spec(name, path) for finder in finders)), None)
        if spec is None:
            return ModuleSpec(name, self, is_package=True)
        if str(spec.origin).endswith("__init__.py"):
            spec.loader = self
        return spec

    def exec_module(self, module: ModuleType) -> None:
        """Leave the package empty until one of its names is needed."""

        def find_registry(name: str) -> _Registry:
            if name.startswith("_") or not module.__name__.endswith(".registry"):
                raise AttributeError(f"{module.__name__} is not installed, and {name!r} has no stand-in")
            return _Registry()

        def find_attribute(name: str) -> Any:
            is_special = name.startswith("__") and name not in ("__all__", "__version__")
            is_submodule = PathFinder.find_spec(name, module.__path__) is not None
            if is_special or is_submodule or self not in sys.meta_path:
                raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
            del vars(module)["__getattr__"]
            _run_what_works(module)
            return getattr(module, name)

        vars(module)["__getattr__"] = find_attribute if "__file__" in vars(module) else find_registry


def _run_what_works(module: ModuleType) -> None:
    """Run a package's ``__init__.py`` statement by statement, and skip those that fail."""
    path = str(module.__file__)
    flags = 0
    for statement in ast.parse(Path(path).read_bytes(), path).body:
        code = compile(ast.Module([statement], []), path, "exec", flags)
        flags |= code.co_flags & __future__.annotations.compiler_flag
        with contextlib.suppress(Exception):  # a missing import also breaks the statements that use it
            exec(code, vars(module))
