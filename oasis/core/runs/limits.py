"""CPUs, memory and disk space available to this process, respecting the limits of containers and batch jobs."""

import contextlib
import gc
import importlib
import math
import os
import re
import resource
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil

from oasis.core.runs import allocator

GROUPS = Path("/sys/fs/cgroup")
OWN_GROUPS = Path("/proc/self/cgroup")


def available_cpus() -> int:
    """Return the number of usable CPUs, given the process's affinity and the quotas of its cgroup and Slurm job.

    `joblib.cpu_count` reads only the root cgroup, whereas systemd and batch systems set the quota of a nested one.
    """
    limits = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1]
    for group in _control_groups():
        for names in (["cpu.max"], ["cpu.cfs_quota_us", "cpu.cfs_period_us"]):  # cgroup v2 and v1
            quota, period = _read_two_numbers(group, *names)
            if quota > 0:
                limits.append(math.ceil(quota / period))
    return min(*limits, _slurm_cpus() or limits[0])


def available_memory() -> int:
    """Return how many bytes are free to this process, without swapping."""
    limits = [psutil.virtual_memory().available]
    for group in _control_groups():
        for names in (["memory.max", "memory.current"], ["memory.limit_in_bytes", "memory.usage_in_bytes"]):
            limit, used = _read_two_numbers(group, *names)
            if limit > 0:
                limits.append(limit - max(0, used - _page_cache(group)))
    return max(0, min([*limits, *_slurm_memory()]))


def visible_gpus() -> dict[str, int]:
    """Return the bytes of memory of each GPU, by the value of `CUDA_VISIBLE_DEVICES` that selects it."""
    cuda = importlib.import_module("torch").cuda  # by name: the other functions are used without torch
    listed = os.environ.get("CUDA_VISIBLE_DEVICES", "").replace(",", " ").split()
    return {
        listed[index] if listed else str(index): cuda.get_device_properties(index).total_memory
        for index in range(cuda.device_count())
    }


def peak_memory() -> int:
    """Return the most bytes that this process has had in memory."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def free_disk(folder: Path) -> int:
    """Return the free bytes on the disk of a folder, which need not exist yet."""
    absolute = folder.absolute()
    return shutil.disk_usage(next(path for path in (absolute, *absolute.parents) if path.exists())).free


def release_memory() -> None:
    """Return freed memory to the system, so that other processes can use it; glibc would keep it for this one."""
    gc.collect()
    allocator.release_freed_memory()


@contextlib.contextmanager
def frozen_objects() -> Iterator[None]:
    """Hide all existing objects from the garbage collector, so that `release_memory` does not walk through torch."""
    gc.freeze()
    try:
        yield
    finally:
        gc.unfreeze()


def _page_cache(group: Path) -> int:
    """Return the bytes of cached files, which count as used but can be reclaimed. Shared memory is not among them."""
    stat = group / "memory.stat"  # some sandboxes omit it
    counters: dict[str, str] = dict(
        re.findall(r"^(\w+) (\d+)", stat.read_text() if stat.exists() else "", re.MULTILINE)
    )
    # In cgroup v1, only the totals include the groups below this one.
    return sum(int(counters.get(f"total_{name}", counters.get(name, "0"))) for name in ("active_file", "inactive_file"))


def _slurm_memory() -> Iterator[int]:
    """Yield what is left of a Slurm job's memory, if it has a limit. Not every cluster enforces that by cgroups."""
    if megabytes := _slurm_number("MEM_PER_NODE") or _slurm_number("MEM_PER_CPU") * _slurm_cpus():
        yield megabytes * 2**20 - psutil.Process().memory_info().rss


def _slurm_cpus() -> int:
    return _slurm_number("CPUS_PER_TASK") or _slurm_number("CPUS_ON_NODE")


def _slurm_number(name: str) -> int:
    value = os.environ.get(f"SLURM_{name}", "")
    return int(value) if value.isdecimal() else 0


def _control_groups() -> Iterator[Path]:
    """Yield the folders of this process's cgroups and of their ancestors, whose limits also apply."""
    for line in OWN_GROUPS.read_text().splitlines() if OWN_GROUPS.exists() else ():
        _, controllers, path = line.split(":", 2)
        root = GROUPS / controllers
        group = root / path.strip("/")
        yield from (folder for folder in (group, *group.parents) if folder.is_relative_to(root) and folder.is_dir())


def _read_two_numbers(group: Path, *names: str) -> tuple[int, int]:
    """Return the two numbers that files hold, zeros where there are none or no limit is set."""
    try:
        first, second = (int(word) for name in names for word in (group / name).read_text().split())
        return first, second
    except (OSError, ValueError):
        return 0, 0
