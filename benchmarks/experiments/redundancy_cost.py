"""Measure the time and memory that `oasis redundancy` takes with its defaults on two CPU cores.

    python benchmarks/experiments/redundancy_cost.py --models rlfn basicvsr-reds4 --work runs/atlas -- --gt Vid4/GT

Run it on an idle Linux machine. Memory is the peak proportional set size (PSS) of the command and its workers.
"""

import argparse
import contextlib
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pandas as pd
import psutil

from oasis.core import files

STORED = Path(__file__).parents[2] / "reports" / "redundancy" / "cost.csv"
CORES, SAMPLING_SECONDS = 2, 1.0


def memory_of_tree(process: psutil.Process, peak: int) -> int:
    """Return the bytes that a process and its descendants hold, with shared pages counted once, or `peak` if larger.

    Reading the PSS walks the page tables and stalls the process, so it is skipped while the RSS rules out a new peak.
    """
    with contextlib.suppress(psutil.Error):  # one may have ended
        members = [process, *process.children(recursive=True)]
        if sum(member.memory_info().rss for member in members) > peak:
            return max(peak, sum(member.memory_full_info().pss for member in members))
    return peak


def measure(model: str, out: Path, options: list[str]) -> dict[str, object]:
    """Analyse a model in a new folder, and return its row."""
    command = [sys.executable, "-m", "oasis", "redundancy", "--model", model, "--out", str(out), *options]
    started, peak = time.perf_counter(), 0
    with psutil.Popen([*command, "--device", "cpu"]) as process:
        while process.poll() is None:
            peak = memory_of_tree(process, peak)
            time.sleep(SAMPLING_SECONDS)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    seconds = time.perf_counter() - started
    counts = {name: len(pd.read_csv(out / f"{name}.csv")) for name in ("importance", "redundancy")}
    return {
        "network": model,
        "units": counts["importance"],
        "variants": counts["redundancy"],
        "seconds": seconds,
        "peak_gb": peak / 1e9,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--models", nargs="+", default=["rlfn", "basicvsr-reds4"], metavar="MODEL")
    parser.add_argument("--out", type=Path, default=STORED, help="the table to write")
    parser.add_argument("--work", type=Path, help="keep each analysis in a new folder WORK/MODEL")
    parser.add_argument("options", nargs="*", help="after --: further options of `oasis redundancy`")
    args = parser.parse_args()
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:CORES])
    rows = []
    for model in args.models:
        with tempfile.TemporaryDirectory() as folder:
            out = args.work / model if args.work else Path(folder) / "run"
            if out.exists():
                parser.error(f"{out} exists, and its cache would shorten the run; name another --work")
            rows.append(measure(model, out, args.options))
        print(rows[-1], flush=True)
    args.out.parent.mkdir(parents=True, exist_ok=True)
    files.write_csv(args.out, pd.DataFrame(rows), 4)


if __name__ == "__main__":
    main()
