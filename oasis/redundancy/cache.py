"""The one cache of an analysis. A failure is never stored, and a key holds everything that a result depends on."""

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from oasis.core import runs
from oasis.core.runs import failures
from oasis.core.runs.store import Store

Record = dict[str, Any]


@dataclass(frozen=True)
class Cache:
    """Results by stage and key.

    A result has failed if it has an `error`, or if a failure was noted while it was computed (`runs.failures`).
    It is remembered for this run only.

    Attributes:
        store: The folder.
        context: What all results depend on: the model, the code, the libraries and the device. It is part of every key.
    """

    store: Store
    context: Mapping[str, Any] = field(default_factory=dict)
    _failed: dict[str, Record] = field(default_factory=dict, repr=False)

    def record(self, stage: str, compute: Callable[[], Mapping[str, Any]], **key: Any) -> Record:
        """Return the result of a stage for a key of JSON values, and compute it if it is not cached."""
        name = self._name(stage, key)
        if name in self._failed:
            failures.note()  # what is computed from a failure has failed too
            return self._failed[name]
        if (record := self.store.get(name)) is None:
            before = failures.count()
            record = json.loads(json.dumps(compute()))  # as a later run would read it
            if "error" in record or failures.count() > before:
                failures.note()
                self._failed[name] = record
            else:
                self.store.put(name, record)
        return record

    def get(self, stage: str, **key: Any) -> Record | None:
        """Return a stored result, or None."""
        return self.store.get(self._name(stage, key))

    def file(self, stage: str, write: Callable[[Path], object], **key: Any) -> Path:
        """Return the path of a cached file; `write` makes it if it is missing or damaged."""
        return self.store.file(self._name(stage, key) + ".bin", write)

    def path(self, stage: str, **key: Any) -> Path:
        """Return where a stage may keep a folder."""
        return self.store.folder / self._name(stage, key)

    def _name(self, stage: str, key: Mapping[str, Any]) -> str:
        return f"{stage}-{runs.hash_of_values(context=self.context, key=key)[:16]}"
