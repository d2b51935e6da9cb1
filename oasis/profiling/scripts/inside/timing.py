"""Time the spans of a script. Which of them are its model is decided afterwards, from the counting run."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from typing import Any

import torch

from ...compiling import compilations
from ...tf32 import tf32_operators
from .peaks import PeakMemory
from .reporting import CallLog, Settings, report
from .spans import Call, Meter, Span


class _ThreadState(threading.local):
    untimed = 0.0
    """The seconds of all untimed blocks so far."""


class PartTimer(Meter):
    """Logs the start and the end of every span, once all GPUs that the script uses have finished their work."""

    is_active = True

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._log = CallLog(settings)
        self._thread = _ThreadState()
        self._gpus: list[int] = []
        self._peaks = PeakMemory(self._usable_gpus if settings.get("memory") else list)
        if settings.get("memory"):
            self._peaks.install()

    def __call__(self, span: Span, call: Call) -> Any:
        """Time one span. While a CUDA graph is captured, nothing runs, and waiting for the GPU is an error."""
        if self._is_capturing() or (span.is_nested and span.kind == "graph"):
            return call()
        with self.untimed() if span.is_nested else contextlib.nullcontext(), self._peaks.span() as peak_before:
            return self._time(span, call, peak_before)

    def _time(self, span: Span, call: Call, peak_before: int) -> Any:
        compiled = compilations() + self.captures
        untimed = self._thread.untimed
        self._find_gpus()
        start = self._now()
        result = call()
        end = self._now()
        if self._find_gpus():
            end = self._now()
        entry = {**span.description(), "uses_gpu": bool(self._gpus), "tf32": tf32_operators() if self._gpus else ""}
        has_compiled = compilations() + self.captures != compiled
        self._log.add(entry, start, end, self._thread.untimed - untimed, self._peaks.take(), has_compiled, peak_before)
        return result

    @contextlib.contextmanager
    def untimed(self) -> Iterator[None]:
        """Take a block out of the time of the running span."""
        start = self._now()
        try:
            yield
        finally:
            self._thread.untimed += self._now() - start

    def _is_capturing(self) -> bool:
        return self.graph is not None or (torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing())

    def _usable_gpus(self) -> list[int]:
        """Return the GPUs in use, but none in a forked worker, which must not touch those of its parent."""
        return self._gpus if torch.cuda.is_initialized() and not self._is_capturing() else []

    def _now(self) -> float:
        for gpu in self._usable_gpus():
            torch.cuda.synchronize(gpu)
        return self._log.now()

    def _find_gpus(self) -> bool:
        """Return whether the script has begun to use another GPU. Waiting for an unused one would take its memory."""
        if not torch.cuda.is_initialized():
            return False
        unused = (gpu for gpu in range(torch.cuda.device_count()) if gpu not in self._gpus)
        new = list(filter(torch.cuda.max_memory_allocated, unused))
        for gpu in new:
            self._gpus.append(gpu)
            report(self._settings, "gpu", name=torch.cuda.get_device_name(gpu))
        return bool(new)
