"""Send entries to the process that started the script."""

from __future__ import annotations

import hashlib
import json
import os
import threading
import time
from pathlib import Path
from typing import Any, Dict

from ....core.observer import reports
from ....core.observer.models import TOPIC
from .. import call_log

Settings = Dict[str, Any]
"""The settings of the probe; `oasis.profiling.scripts.jobs.Job` lists them."""


def report(settings: Settings, kind: str, **fields: Any) -> None:
    """Report one entry, whose fields are JSON values."""
    reports.report(settings, TOPIC, {"kind": kind, **fields})


def read_input(settings: Settings, name: str) -> Any:
    """Return one of `oasis.profiling.scripts.jobs.Job.inputs`, which are too large for an environment variable."""
    return json.loads(Path(settings["out"], f"{name}.json").read_text(encoding="utf-8"))


class CallLog:
    """Logs timed calls straight to a file, so that memory does not grow and a worker that is killed loses nothing.

    Attributes:
        process: The name of this process, which is unique across machines.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._epoch = time.time() - time.perf_counter()
        self._begin()
        os.register_at_fork(after_in_child=self._begin)

    def _begin(self) -> None:
        self.process = os.urandom(6).hex()
        self._entries: dict[bytes, int] = {}
        self._file: int | None = None
        self._lock = threading.Lock()

    def now(self) -> float:
        """Return the time on a clock that all processes share."""
        return self._epoch + time.perf_counter()

    def add(
        self, entry: dict[str, Any], start: float, end: float, untimed: float, peak: int, compiled: bool, before: int
    ) -> None:
        """Log a call; see `oasis.profiling.scripts.call_log.FIELDS`. Equal entries are reported once."""
        digest = hashlib.sha256(repr(entry).encode()).digest()
        with self._lock:
            if digest not in self._entries:
                self._entries[digest] = len(self._entries)
                report(self._settings, "call", process=self.process, **entry)
            if self._file is None:
                path = os.path.join(self._settings["out"], call_log.FILE.format(self.process))
                self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666)
            os.write(self._file, call_log.ROW.pack(self._entries[digest], start, end, untimed, peak, compiled, before))
