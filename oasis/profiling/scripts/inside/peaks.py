"""Measure the peak GPU memory of each span, without changing the peaks that the script reads.

torch has one set of peaks for each GPU, which the script and all its threads share. So each reset first saves them: for
all running spans, and for the script unless it asked for the reset.
"""

from __future__ import annotations

import contextlib
import functools
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch

_STATISTICS = {
    "_cuda_memoryStats": "_cuda_resetPeakMemoryStats",
    "_accelerator_getDeviceStats": "_accelerator_resetPeakStats",
}
"""The functions of `torch._C` through which all others read the allocator's statistics, and reset their peaks."""


class PeakMemory:
    """The most memory on one GPU, by span. `gpus` returns the GPUs in use."""

    def __init__(self, gpus: Callable[[], Sequence[int]]) -> None:
        self._gpus = gpus
        self._begin()

    def _begin(self) -> None:
        self._lock = threading.RLock()
        self._is_measuring = False
        self._by_thread: dict[int, int] = {}
        """The peak so far of each thread's running span."""
        self._since_our_reset = 0
        self._saved: dict[int, dict[str, Any]] = {}
        """The statistics of each GPU before our last reset, as the script would have read them."""

    def install(self) -> None:
        """Keep our resets and those of the script apart, from now on."""
        os.register_at_fork(after_in_child=self._begin)
        for read_name, reset_name in _STATISTICS.items():
            if hasattr(torch._C, read_name):
                read, reset = getattr(torch._C, read_name), getattr(torch._C, reset_name)
                setattr(torch._C, read_name, functools.partial(self._read, read))
                setattr(torch._C, reset_name, functools.partial(self._reset, read, reset))

    @contextlib.contextmanager
    def span(self) -> Iterator[int]:
        """Treat a block as a span of this thread, and yield the peak since the last span. A span around it pauses."""
        thread = threading.get_ident()
        with self._lock:
            before = self._reset_all()
            outer = self._by_thread.get(thread)
            self._by_thread[thread] = 0
        try:
            yield before
        finally:
            with self._lock:
                self._by_thread.pop(thread, None)
                if outer is not None:
                    self._by_thread[thread] = outer

    def take(self) -> int:
        """Return the peak of this thread's span."""
        with self._lock:
            self._reset_all()
            return self._by_thread.get(threading.get_ident(), 0)

    def _reset_all(self) -> int:
        """Reset the peaks of the GPUs, and return the highest since our last reset."""
        with self._measuring():
            for gpu in self._gpus():
                self._credit_spans(gpu)
                torch.cuda.reset_peak_memory_stats(gpu)
            peak, self._since_our_reset = self._since_our_reset, 0
        return peak

    @contextlib.contextmanager
    def _measuring(self) -> Iterator[None]:
        """Mark the reads and resets of a block as ours."""
        with self._lock:
            self._is_measuring = True
            try:
                yield
            finally:
                self._is_measuring = False

    def _credit_spans(self, gpu: int) -> None:
        peak = torch.cuda.max_memory_allocated(gpu)
        self._since_our_reset = max(self._since_our_reset, peak)
        self._by_thread = {thread: max(earlier, peak) for thread, earlier in self._by_thread.items()}

    def _read(self, read: Callable[[int], dict[str, Any]], gpu: int) -> dict[str, Any]:
        with self._lock:
            return read(gpu) if self._is_measuring else _with_peaks(read(gpu), self._saved.get(gpu, {}))

    def _reset(self, read: Callable[[int], dict[str, Any]], reset: Callable[[int], None], gpu: int) -> None:
        with self._lock:
            if self._is_measuring:
                self._saved[gpu] = _with_peaks(read(gpu), self._saved.get(gpu, {}))
            else:
                self._saved.pop(gpu, None)
                with self._measuring():
                    self._credit_spans(gpu)
            reset(gpu)


def _with_peaks(statistics: dict[str, Any], earlier: dict[str, Any]) -> dict[str, Any]:
    """Return nested statistics in which no peak is below that of earlier ones."""
    merged = dict(statistics)
    for name in statistics.keys() & earlier.keys():
        if name == "peak":
            merged[name] = max(statistics[name], earlier[name])
        elif isinstance(statistics[name], dict):
            merged[name] = _with_peaks(statistics[name], earlier[name])
    return merged
