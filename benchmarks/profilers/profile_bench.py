"""Run `oasis bench` with the given arguments, and measure its time, memory, disk space and CPU load.

    python benchmarks/profilers/profile_bench.py --data FOLDER --methods bicubic,rlfn

Each line of the benchmark gets the time at which it was printed, so that forecasts can be compared with the end. Memory
is the sum of the resident sizes of all its processes, which counts shared libraries several times.
Disk space is what the working directory's disk lost meanwhile.
"""

import argparse
import contextlib
import shutil
import subprocess
import sys
import threading
import time
from dataclasses import dataclass

import psutil

SAMPLE_SECONDS = 0.25


@dataclass
class Peaks:
    """The largest values so far, in bytes."""

    total: int = 0
    process: int = 0
    disk: int = 0


def watch(run: "subprocess.Popen[str]", peaks: Peaks) -> None:
    free = shutil.disk_usage(".").free
    root = psutil.Process(run.pid)
    while run.poll() is None:
        with contextlib.suppress(psutil.Error):  # a worker has just ended
            sizes = [process.memory_info().rss for process in (root, *root.children(recursive=True))]
            peaks.total = max(peaks.total, sum(sizes))
            peaks.process = max(peaks.process, *sizes)
        peaks.disk = max(peaks.disk, free - shutil.disk_usage(".").free)
        time.sleep(SAMPLE_SECONDS)


def main() -> int:
    _, arguments = argparse.ArgumentParser(description=__doc__).parse_known_args()
    start = time.monotonic()
    peaks = Peaks()
    psutil.cpu_percent()
    command = [sys.executable, "-u", "-m", "oasis", "bench", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as run:
        threading.Thread(target=watch, args=(run, peaks), daemon=True).start()
        for line in run.stdout or ():
            print(f"[{time.monotonic() - start:6.0f} s, {peaks.total / 1e9:.1f} GB] {line}", end="", flush=True)
    print(
        f"{time.monotonic() - start:.0f} s; peak memory {peaks.total / 1e9:.2f} GB in all and "
        f"{peaks.process / 1e9:.2f} GB in one process; peak disk space {peaks.disk / 1e9:.1f} GB; "
        f"the machine's cores were {psutil.cpu_percent():.0f} % busy"
    )
    return run.returncode


if __name__ == "__main__":
    sys.exit(main())
