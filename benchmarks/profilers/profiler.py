"""Shared code of the benchmarks: common options, interleaved timing, peak memory and printed results."""

import multiprocessing
import os
import re
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, fields
from pathlib import Path
from statistics import median
from typing import Any

import pandas as pd
import torch
from torch.profiler import ProfilerActivity

from oasis.cli.options import DEVICE_OPTION
from oasis.cli.programs import run_script
from oasis.cli.values import DTYPES
from oasis.core.files.tables import Timing
from oasis.core.runs.timing import machine
from oasis.core.runs.timing.results import TOTAL, Timings, TimingSetting
from oasis.core.runs.timing.rounds import Stopped, StoppingRule, device_clock, measure
from oasis.score.devices import choose_device

Build = tuple[Any, ...]
"""A function that returns a call, and its arguments, which can be pickled."""
DENSE = "dense"
"""The name of the baseline."""
TIMING_OPTIONS = f"""
    [timing]
    --rounds N            calls of each candidate (default: as many as --spread needs)
    --spread NUMBER=0.02  repeat until each median has this relative precision
    --seconds NUMBER=30   time each case for at most this many seconds
    {DEVICE_OPTION}
    --dtype {"|".join(DTYPES)}  precision (default: float32 on a CPU, bfloat16 on CUDA)
    --threads N           number of torch threads; 1 is the steadiest on a shared machine
    --no-memory           do not measure peak memory
    --csv OUT.csv         also write the rows to this file
"""


def run_profiler(description: str, run: Callable[..., Sequence[str] | None], **values: object) -> int:
    """Run a profiler as `run_script` does, with arguments that say how it is timed, and return its exit status.

    `run` gets a `Profile`, to which it adds rows, and its own arguments by name; it returns its findings, or None if it
    timed nothing.
    """

    def run_with_setting(
        rounds: int | None,
        spread: float,
        seconds: float,
        device: str | None,
        dtype: str | None,
        threads: int | None,
        no_memory: bool,
        csv: Path | None,
        **extra: Any,
    ) -> None:
        if threads is not None:
            torch.set_num_threads(threads)
        target_device = choose_device(device)
        stopping = rounds or StoppingRule(spread=spread, seconds=seconds)
        number_type = dtype or ("bfloat16" if target_device == "cuda" else "float32")
        setting = TimingSetting(device=target_device, dtype=number_type, rounds=stopping)
        timings = Profile(setting=setting, memory=not no_memory)
        if (findings := run(timings, **extra)) is not None:
            print_timings(timings, findings, csv)

    columns = [column.name for column in fields(Timing)]
    return run_script(description + TIMING_OPTIONS, run_with_setting, columns, **values)


@dataclass(kw_only=True)
class Profile(Timings):
    """Timings of candidates that take turns; `memory`: also measure how much they take.

    `endings`: what ended the rounds, with the widest spread of a median there (see `median_spread`).
    """

    memory: bool = False
    endings: dict[Stopped, float] = field(default_factory=dict)

    def time(
        self,
        calls: Mapping[str, Callable[[], Any]],
        extra_fields: Mapping[str, Mapping[str, Any]],
        builds: Mapping[str, Build],
        **common_fields: Any,
    ) -> None:
        """Time calls in turns, the first of them the baseline, and append a row for each.

        `extra_fields` are those of the rows of a call by its name, `common_fields` those of all rows. Peak memory is
        measured of the calls that `builds` knows how to build. The machine before and after, the kernels that ran and
        the harness's overhead are noted, too.
        """
        device, first = self.setting.device, next(iter(calls.values()))
        self.before = self.before or machine.machine_state(device, first)
        measurements = measure(calls, self.setting.rounds, device=device)
        self.after = machine.machine_state(device, first)
        overhead = median(device_clock(device)(lambda: None) for _ in range(200))
        for name, time in measurements.items():
            self.harness_overhead = max(self.harness_overhead, overhead / time.p50)
            self.endings[time.stopped] = max(time.spread, self.endings.get(time.stopped, 0))
            self.kernels[name] = self.kernels.get(name) or kernel_names(calls[name], device)
            measured = self.memory and name in builds
            peak = peak_memory_mib(*builds[name], device=device, built=calls[name]) if measured else None
            self.add(time, phase=TOTAL, peak_mib=peak, **extra_fields[name], **common_fields)

    def table(self) -> str:
        """Return the rows as text."""
        columns = ["subject", "case", "backend", "p20", "p50", "p80", "ratio", "peak_mib"]
        table = pd.DataFrame(self.rows)[columns].astype({"peak_mib": float})
        table[["p20", "p50", "p80"]] *= 1000
        note = (
            "Times are in ms. The ratio is the median, over rounds, of the time divided by the baseline's in the "
            "same round."
        )
        return f"{table.to_string(index=False, float_format='%.3f', na_rep='')}\n{note}"


def kernel_names(function: Callable[[], Any], device: torch.device | str = "cpu") -> list[str]:
    """Return the names of the kernels that take at least a hundredth of the time of a call, the longest first.

    On CUDA these are the device's kernels, on the CPU torch's operators by their self time.
    """
    on_cuda = torch.device(device).type == "cuda"
    activities = [ProfilerActivity.CPU, ProfilerActivity.CUDA] if on_cuda else [ProfilerActivity.CPU]
    with torch.profiler.profile(activities=activities) as profiler:
        function()
        if on_cuda:
            torch.cuda.synchronize(device)
    events = profiler.key_averages()
    if on_cuda:
        seconds = {event.key: event.self_device_time_total for event in events if event.device_type.name == "CUDA"}
    else:
        seconds = {event.key: event.self_cpu_time_total for event in events}
    total = sum(seconds.values())
    longest = sorted(seconds, key=lambda name: (-seconds[name], name))
    return [name for name in longest if seconds[name] >= 0.01 * total]


def print_timings(timings: Profile, findings: Sequence[str], csv: Path | None) -> None:
    """Print the table, the findings and how reliable they are; write the rows to `csv` if given."""
    timings.about["findings"] = list(findings)
    print(timings.table(), *findings, sep="\n")
    for reason, spread in timings.endings.items():
        precision = (
            f"are precise to {spread:.1%} or better (95 % confidence intervals)"
            if spread < float("inf")
            else "come from a single call, so their precision is unknown"
        )
        print(f"rounds ended by {reason}: the medians {precision}")
    print(f"the harness overhead is {timings.harness_overhead:.4%} of the shortest time")
    before, after = timings.before, timings.after
    assert before and after  # `measure` notes both
    slowed = {
        True: "was throttled",
        False: "was not throttled",
        None: "does not report throttling",
    }[machine.was_throttled(before, after)]
    print(
        f"{machine.processor_name(timings.setting.device)}: clocks {before.clocks_mhz} MHz before, "
        f"{after.clocks_mhz} after; it {slowed}"
    )
    load, cores = os.getloadavg()[0], os.cpu_count() or 1
    if load > cores + 1:
        print(
            f"THE MACHINE IS BUSY (load {load:.1f} on {cores} cores): only ratios measured with --threads 1 are "
            "reliable"
        )
    if csv is not None:
        timings.write(csv)
        print(csv)


def peak_memory_mib(
    build: Callable[..., Callable[[], Any]],
    *arguments: Any,
    device: torch.device | str = "cpu",
    built: Callable[[], Any] | None = None,
) -> float:
    """Return the MiB that a call of `build(*arguments)` adds at its highest, beyond weights and inputs.

    On CUDA these are MiB of torch's allocator, by the call that is `built` already if there is one. On the CPU it is
    the resident memory of a fresh process (Linux), because a used one keeps memory that it freed; `build` and its
    arguments must be picklable. ValueError if the system does not say it.
    """
    if torch.device(device).type == "cuda":
        return _peak_cuda_mib(built or build(*arguments), device)
    with ProcessPoolExecutor(1, mp_context=multiprocessing.get_context("forkserver")) as fresh:
        return fresh.submit(_peak_resident_mib, build, arguments).result()


def _peak_resident_mib(build: Callable[..., Callable[[], Any]], arguments: tuple[Any, ...]) -> float:
    function = build(*arguments)
    try:
        Path("/proc/self/clear_refs").write_text("5", encoding="ascii")  # forget the highest so far
    except OSError as error:
        raise ValueError(
            f"measuring peak memory needs a Linux kernel that lets a process reset its peak ({error}); pass --no-memory"
        ) from error
    before = _highest_resident_kib()
    function()
    return (_highest_resident_kib() - before) / 1024


def _highest_resident_kib() -> int:
    return int(re.findall(r"VmHWM:\s*(\d+) kB", Path("/proc/self/status").read_text(encoding="ascii"))[0])


def _peak_cuda_mib(function: Callable[[], Any], device: torch.device | str) -> float:
    function()  # libraries take their workspaces on the first call
    torch.cuda.synchronize(device)
    torch.cuda.reset_peak_memory_stats(device)
    before = torch.cuda.memory_allocated(device)
    function()
    torch.cuda.synchronize(device)
    return (torch.cuda.max_memory_allocated(device) - before) / 2**20
