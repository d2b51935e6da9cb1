"""Measure the time and the peak memory of an `oasis` command and its workers, on an idle Linux machine.

    python benchmarks/profilers/cost_of_command.py "redundancy --model rlfn --gt Vid4/GT --out runs/new"

Memory is the proportional set size (PSS), in which shared pages count once. A cached result would shorten the run.

Arguments:
    command TEXT  the arguments of `oasis`, in quotes
    --cores N=2   run on only so many cores
"""

import contextlib
import os
import shlex
import sys
import time

import psutil

from oasis.cli.programs import run_script

SAMPLING_SECONDS = 1.0


def memory_of_tree(process: psutil.Process, peak: int) -> int:
    """Return the bytes that a process and its descendants hold, or `peak` if that is larger.

    Reading the PSS walks the page tables and stalls the process, so it is skipped while the RSS rules out a new peak.
    """
    with contextlib.suppress(psutil.Error):  # one may have ended
        members = [process, *process.children(recursive=True)]
        if sum(member.memory_info().rss for member in members) > peak:
            return max(peak, sum(member.memory_full_info().pss for member in members))
    return peak


def measure(command: str, cores: int) -> int:
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:cores])
    started, peak = time.perf_counter(), 0
    with psutil.Popen([sys.executable, "-m", "oasis", *shlex.split(command)]) as process:
        while process.poll() is None:
            peak = memory_of_tree(process, peak)
            time.sleep(SAMPLING_SECONDS)
    print(f"{time.perf_counter() - started:.1f} s, {peak / 1e9:.3f} GB")
    return int(process.returncode)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, measure))
