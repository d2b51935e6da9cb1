"""A stopwatch that also detects CPU load from other processes."""

import time
from typing import NamedTuple

import psutil

BUSY_SHARE = 0.2
"""The machine counts as busy if other processes use more than this fraction of all cores."""
_TICKS = 0.03
"""Tolerance in seconds for the system's CPU counters."""


class Elapsed(NamedTuple):
    """Elapsed wall-clock seconds, and the CPU seconds that other processes used meanwhile."""

    seconds: float
    other_cpu_seconds: float

    def scaled(self, share: float) -> "Elapsed":
        """Return a share of both times."""
        return Elapsed(share * self.seconds, share * self.other_cpu_seconds)

    @property
    def busy(self) -> bool:
        """Whether other processes may have distorted the measurement."""
        return self.other_cpu_seconds - _TICKS > BUSY_SHARE * self.seconds * (psutil.cpu_count() or 1)


class Stopwatch:
    """Starts when it is created. Child processes count as this process once they have exited."""

    def __init__(self) -> None:
        self._start = _clocks()

    def elapsed(self) -> Elapsed:
        """Return the times since the start."""
        now = _clocks()
        other_cpu_seconds = max(0.0, now.other_cpu_seconds - self._start.other_cpu_seconds)
        return Elapsed(now.seconds - self._start.seconds, other_cpu_seconds)


def machine_is_idle() -> bool:
    """Sample the CPU load briefly, and return whether a measurement would be undisturbed now."""
    stopwatch = Stopwatch()
    time.sleep(0.25)
    return not stopwatch.elapsed().busy


def _clocks() -> Elapsed:
    machine, process = psutil.cpu_times(), psutil.Process().cpu_times()
    working = machine.user + machine.nice + machine.system + getattr(machine, "steal", 0.0)
    this_process = process.user + process.system + process.children_user + process.children_system
    return Elapsed(time.perf_counter(), working - this_process)
