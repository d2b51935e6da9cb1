"""Tell whether other programs disturb a timing."""

import os
import time

import psutil
import torch

from oasis.core.runs.timing.machine import query_nvidia_smi

BUSY_SHARE = 0.2
"""Other programs disturb a timing if they take more than this share of its GPU, or of the cores that it needs."""
_TICKS = 0.03
"""The tolerance of the system's CPU counters, in seconds."""
_GPU_QUERIES, _GPU_PAUSE = 4, 0.5
"""nvidia-smi averages over up to a second, so our own work shows for that long."""


class LoadWatch:
    """Watches the load from its creation on. Child processes count as this one once they have exited."""

    def __init__(self, device: torch.device | str) -> None:
        self._device = torch.device(device)
        self._was_gpu_busy = self._is_gpu_busy()
        self._cores = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else None
        self._start, self._others = time.perf_counter(), self._seconds_of_others()

    def was_busy(self) -> bool:
        """Return whether others left too few of this process's cores free, or used its GPU before or after."""
        seconds, others = time.perf_counter() - self._start, self._seconds_of_others() - self._others
        cores = len(self._cores or range(psutil.cpu_count() or 1))
        needed = min(cores, torch.get_num_threads()) if self._device.type == "cpu" else 1
        lacks_cores = others - _TICKS > (cores - (1 - BUSY_SHARE) * needed) * seconds
        return lacks_cores or self._was_gpu_busy or self._is_gpu_busy()

    def _seconds_of_others(self) -> float:
        times, own = psutil.cpu_times(percpu=True), psutil.Process().cpu_times()
        ours = (core for number, core in enumerate(times) if self._cores is None or number in self._cores)
        working = sum(core.user + core.nice + core.system + getattr(core, "steal", 0.0) for core in ours)
        return working - (own.user + own.system + own.children_user + own.children_system)

    def _is_gpu_busy(self) -> bool:
        if self._device.type != "cuda":
            return False
        for _ in range(_GPU_QUERIES):
            if max(query_nvidia_smi(self._device, "utilization.gpu"), default=0) <= 100 * BUSY_SHARE:
                return False
            time.sleep(_GPU_PAUSE)
        return True


def is_idle(device: torch.device | str) -> bool:
    """Sample the load briefly, and return whether a timing would be undisturbed now."""
    watch = LoadWatch(device)
    time.sleep(0.25)
    return not watch.was_busy()
