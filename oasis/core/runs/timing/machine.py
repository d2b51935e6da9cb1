"""Record the context of a timing: the hardware, its clock rates and its throttling."""

import contextlib
import os
import platform
import re
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

import psutil
import torch

import oasis
from oasis.core.runs.formatting import counted

_CPU, _CPU_INFO = Path("/sys/devices/system/cpu"), Path("/proc/cpuinfo")
_LOAD_SECONDS = 1.0
"""Seconds for which a CUDA device works before its clocks are read."""
_SLOWDOWNS = ("sw_thermal_slowdown", "hw_thermal_slowdown", "hw_power_brake_slowdown", "sw_power_cap")


@dataclass(frozen=True, kw_only=True)
class MachineState:
    """The clock rate in MHz, and the cumulative count or duration of throttling. None means unknown."""

    clocks_mhz: float | None
    slowdowns: int | None


def machine_state(device: torch.device | str, load: Callable[[], Any]) -> MachineState:
    """Return the machine's state. An idle GPU lowers its clocks, so they are read while it repeats `load`."""
    if torch.device(device).type != "cuda":
        clock = None
        with contextlib.suppress(AttributeError, NotImplementedError, OSError, RuntimeError):  # as on Apple silicon
            clock = psutil.cpu_freq()
        paths = _CPU.glob("cpu[0-9]*/thermal_throttle/*_throttle_count")
        counts = [int(path.read_text(encoding="ascii")) for path in paths]
        clocks_mhz = round(clock.current, 1) if clock else None
        return MachineState(clocks_mhz=clocks_mhz, slowdowns=sum(counts) if counts else None)
    device = torch.empty(0, device=device).device  # with its index, which another thread does not inherit
    start = time.perf_counter()
    _keep_busy(device, load, lambda: time.perf_counter() - start > _LOAD_SECONDS)
    with ThreadPoolExecutor(1) as pool:
        query = pool.submit(query_nvidia_smi, device, "clocks.sm")
        _keep_busy(device, load, query.done)
    clocks = query.result()
    slowdowns = query_nvidia_smi(device, ",".join(f"clocks_event_reasons_counters.{name}" for name in _SLOWDOWNS))
    return MachineState(clocks_mhz=clocks[0] if clocks else None, slowdowns=int(sum(slowdowns)) if slowdowns else None)


def _keep_busy(device: torch.device, load: Callable[[], Any], is_done: Callable[[], bool]) -> None:
    while not is_done():
        load()
        torch.cuda.synchronize(device)


def was_throttled(before: MachineState, after: MachineState) -> bool | None:
    """Return whether the machine was throttled between two states, or None if unknown."""
    if before.slowdowns is None or after.slowdowns is None:
        return None
    return after.slowdowns > before.slowdowns


def processor_name(device: torch.device | str) -> str:
    """Name the hardware behind a device."""
    if torch.device(device).type == "cuda":
        return torch.cuda.get_device_name(device)
    match = re.search(r"model name\s*: (.*)", _CPU_INFO.read_text(encoding="utf-8")) if _CPU_INFO.exists() else None
    return match[1] if match else platform.machine()


def describe_processor(device: torch.device | str) -> str:
    """Name a GPU, or a CPU with the number of torch's threads."""
    threads = f" ({counted(torch.get_num_threads(), 'thread')})" if torch.device(device).type == "cpu" else ""
    return processor_name(device) + threads


def machine_record(
    device: torch.device | str,
    before: MachineState,
    after: MachineState,
    kernels: dict[str, list[str]],
    harness_overhead: float,
) -> dict[str, Any]:
    """Return the fingerprint of a timing file; `harness_overhead` is a share of the shortest time."""
    on_cuda = torch.device(device).type == "cuda"
    memory = torch.cuda.get_device_properties(device).total_memory if on_cuda else psutil.virtual_memory().total
    return {
        "processor": processor_name(device),
        "cores": os.cpu_count(),
        "threads": torch.get_num_threads(),
        "memory_gib": round(memory / 2**30, 1),
        "tf32": False,  # `rounds.measure` turns it off
        "torch": torch.__version__,
        "python": platform.python_version(),
        "oasis": oasis.__version__,
        "clocks_mhz": [before.clocks_mhz, after.clocks_mhz],
        "throttled": was_throttled(before, after),
        "kernels": kernels,
        "harness_overhead": float(f"{harness_overhead:.2g}"),
        "when": datetime.now(timezone.utc).isoformat(timespec="seconds"),
    }


def query_nvidia_smi(device: torch.device | str, fields: str) -> list[float]:
    """Return numbers from nvidia-smi; none if it is missing or does not know one of the fields."""
    uuid = torch.cuda.get_device_properties(device).uuid
    command = ["nvidia-smi", "-i", f"GPU-{uuid}", f"--query-gpu={fields}", "--format=csv,noheader,nounits"]
    try:
        process = subprocess.run(command, capture_output=True, text=True, timeout=30, check=True)
        return [float(text.split()[0]) for text in process.stdout.split(",")]
    except (OSError, subprocess.SubprocessError, ValueError, IndexError):
        return []
