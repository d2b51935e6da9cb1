"""Act on a script's imports without importing anything for it."""

from __future__ import annotations

import copy
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any


def after_import(name: str, callback: Callable[[ModuleType], None]) -> Callable[[], None]:
    """Call a function with a module as soon as it has been imported, which may be now. Return what cancels that."""
    if name in sys.modules:
        callback(sys.modules[name])
        return lambda: None
    if _FINDER not in sys.meta_path:
        sys.meta_path.insert(0, _FINDER)
    _FINDER.callbacks.setdefault(name, []).append(callback)
    return lambda: _FINDER.callbacks[name].remove(callback)


def on_failed_import(callback: Callable[[str, Any], None]) -> None:
    """Call a function with the name of each module that is not found, and the folders that were searched."""

    class LastFinder:
        def find_spec(self, name: str, path: Any = None, target: Any = None) -> None:
            callback(name, sys.path if path is None else path)

    sys.meta_path.append(LastFinder())


class _NotifyingFinder:
    """Lets the other finders find a module, and adds the callbacks to its loader."""

    def __init__(self) -> None:
        self.callbacks: dict[str, list[Callable[[ModuleType], None]]] = {}
        self._searching: set[str] = set()

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name not in self.callbacks or name in self._searching:  # another finder may delegate as this one does
            return None
        self._searching.add(name)
        try:
            finders = [finder for finder in sys.meta_path if hasattr(finder, "find_spec")]
            spec: Any = next(filter(None, (finder.find_spec(name, path, target) for finder in finders)), None)
        finally:
            self._searching.discard(name)
        if spec is None or not hasattr(spec.loader, "exec_module"):
            return spec
        execute = spec.loader.exec_module

        def execute_and_notify(module: ModuleType) -> None:
            execute(module)
            for callback in self.callbacks[name]:
                callback(sys.modules.get(name, module))  # a module may put another in its place

        spec.loader = copy.copy(spec.loader)  # it may load other modules too
        spec.loader.exec_module = execute_and_notify
        return spec


_FINDER = _NotifyingFinder()
