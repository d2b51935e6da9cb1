"""Shared code of the benchmarks: common options, interleaved timing, peak memory and printed results."""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, fields
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import pandas as pd
import torch
from torch.profiler import ProfilerActivity

from oasis.cli.options import DEVICE_OPTION
from oasis.cli.programs import run_script
from oasis.cli.values import DTYPES
from oasis.core.files.tables import Timing
from oasis.core.runs.timing import machine
from oasis.core.runs.timing.results import Timings, TimingSetting
from oasis.core.runs.timing.rounds import Stopped, StoppingRule, device_clock, measure
from oasis.profiling.latency import peak_allocation
from oasis.score.devices import choose_device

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


def run_profiler(description: str, run: Callable[..., Sequence[str]], **values: object) -> int:
    """Run a profiler as `run_script` does, with arguments that say how it is timed, and return its exit status.

    `run` gets a `Profile`, to which it adds rows, and its own arguments by name; it returns its findings.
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
        print_timings(timings, run(timings, **extra), csv)

    columns = [column.name for column in fields(Timing)]
    return run_script(description + TIMING_OPTIONS, run_with_setting, columns, **values)


class Candidate(NamedTuple):
    """A call, with the columns of its row. Without `allocates`, it has no peak memory to measure."""

    call: Callable[[], Any]
    subject: str
    backend: str
    baseline: str = DENSE
    allocates: bool = True


@dataclass(kw_only=True)
class Profile(Timings):
    """Timings of candidates that take turns; `memory`: also measure how much they take.

    `endings`: what ended the rounds, with the widest spread of a median there (see `median_spread`).
    """

    memory: bool = False
    endings: dict[Stopped, float] = field(default_factory=dict)

    def time(self, candidates: Sequence[Candidate], **columns: Any) -> None:
        """Time candidates in turns against the first, and append a row for each, with these further columns.

        The machine before and after, the kernels that ran and the harness's overhead are noted, too.
        """
        device, first = self.setting.device, candidates[0].call
        named = {f"{candidate.subject} ({candidate.backend})": candidate for candidate in candidates}
        calls = {name: candidate.call for name, candidate in named.items()}
        self.before = self.before or machine.machine_state(device, first)
        times = measure(calls, self.setting.rounds, device=device)
        self.after = machine.machine_state(device, first)
        overhead = median(device_clock(device)(lambda: None) for _ in range(200))
        for name, (call, subject, backend, baseline, allocates) in named.items():
            time = times[name]
            self.harness_overhead = max(self.harness_overhead, overhead / time.p50)
            self.endings[time.stopped] = max(time.spread, self.endings.get(time.stopped, 0))
            self.kernels[name] = self.kernels.get(name) or kernel_names(call, device)
            peak = peak_allocation(call, torch.device(device)) / 2**20 if self.memory and allocates else None
            self.add(time, subject=subject, backend=backend, baseline=baseline, peak_mib=peak, **columns)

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
            else "come from too few rounds to know their precision"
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
