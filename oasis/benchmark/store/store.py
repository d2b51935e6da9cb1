"""The store of results. It only appends, and each record is a file, so several machines can share it."""

import contextlib
import secrets
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

from oasis.benchmark.store import legacy
from oasis.benchmark.store.records import NoteRecord, ResultRecord
from oasis.core import runs
from oasis.core.provenance import file_hashes
from oasis.core.runs.store import Store

Record = TypeVar("Record", bound=ResultRecord)
FOLDER = ".oasis-results"


@dataclass
class ResultStore:
    """The results in a work folder. Notes wait in memory until it is `opened`, so that planning writes nothing."""

    work: Path
    _is_open: bool = False
    _waiting: dict[str, Any] = field(default_factory=dict)

    def find(self, kind: type[Record], key: str) -> list[Record]:
        """Return the records under a key, the oldest first. Damaged ones are left out."""
        return list(self._latest_first(kind, key))[::-1]

    def _latest_first(self, kind: type[Record], key: str) -> Iterator[Record]:
        folder = self._folder(kind, key)
        stored = (Store(folder).get(path.stem) for path in sorted(folder.glob("[0-9]*.json"), reverse=True))
        return (kind(**legacy.current_fields(kind, values)) for values in stored if values)

    def add(self, key: str, record: ResultRecord) -> None:
        """Append a record. Records are numbered, because the clocks of machines differ."""
        folder = self._folder(type(record), key)
        number = len(list(folder.glob("[0-9]*.json")))
        Store(folder).put(f"{number:06d}-{secrets.token_hex(4)}", vars(record))

    def _folder(self, kind: type[ResultRecord], key: str) -> Path:
        return self.work / FOLDER / kind.KIND / key[:2] / key[2:32]

    def recall(self, topic: object) -> Any:
        """Return the latest note on a topic, which is any JSON value, or None."""
        key = runs.hash_of_values(topic=topic)
        note = next(self._latest_first(NoteRecord, key), None)
        return self._waiting.get(key, note.value if note else None)

    def note(self, topic: object, value: Any) -> None:
        """Add a note, unless it is the latest."""
        if value != self.recall(topic):
            self._waiting[runs.hash_of_values(topic=topic)] = value
            self._write_notes()

    def cached(self, topic: object, compute: Callable[[], Any]) -> Any:
        """Return the note on a topic, and compute it first if there is none."""
        if (value := self.recall(topic)) is None:
            self.note(topic, value := compute())
        return value

    def _write_notes(self) -> None:
        while self._is_open and self._waiting:
            key, value = self._waiting.popitem()
            self.add(key, NoteRecord(value=value))

    def load_hashes(self) -> None:
        """Take over the hashes of the files that earlier runs have read."""
        file_hashes.remembered = (Store(self.work / FOLDER).get("hashes") or {}) | file_hashes.remembered

    @contextlib.contextmanager
    def opened(self) -> Iterator[None]:
        """Write notes within a block, and the hashes of files after it."""
        self._is_open = True
        self._write_notes()
        try:
            yield
        finally:
            self._is_open = False
            with contextlib.suppress(OSError):  # they only save time
                Store(self.work / FOLDER).put("hashes", file_hashes.remembered)
