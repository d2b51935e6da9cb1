"""Let a file register its architectures again, in the registry of a framework that stays imported.

The registries of BasicSR and mmengine reject a name that they know. They know it if the file was imported before, or
if it is a modified copy of one of the framework's own files.
"""

import re
import sys
import traceback
from typing import Any


class RegistryConflicts:
    """Removes the entries that stand in the way of the next attempt to import a file."""

    def __init__(self) -> None:
        self._tables: list[dict[Any, Any]] = []
        self._removed: set[tuple[int, str]] = set()

    def resolve(self, error: BaseException) -> bool:
        """Return whether an error is a new conflict of names in a registry; if so, another attempt may succeed."""
        if "already registered" not in str(error):
            return False
        *_, (frame, _) = traceback.walk_tb(error.__traceback__)
        attributes = getattr(frame.f_locals.get("self"), "__dict__", {}).values()
        tokens = set(re.findall(r"\w+", str(error).splitlines()[0]))
        seen_before = len(self._removed)
        for table in (value for value in attributes if isinstance(value, dict)):
            for name in [name for name in tokens & table.keys() if callable(table[name])]:
                del table[name]
                self._tables.append(table)
                self._removed.add((id(table), name))
        for table in self._tables:
            for name in [name for name, value in table.items() if _is_orphan(value)]:
                del table[name]
        return len(self._removed) > seen_before


def _is_orphan(value: Any) -> bool:
    """Return whether a class or function comes from a module that is no longer imported."""
    return callable(value) and getattr(value, "__module__", "builtins") not in sys.modules
