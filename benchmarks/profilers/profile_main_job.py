"""Time the main job, `analysis/profile_heads.py`, on a machine at rest and next to a busy program.

Arguments:
    --beside [NAME...]  the background load: nothing, 'a busy loop' (default: both)
    --csv OUT.csv       also append the rows to this file
"""

import contextlib
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pandas as pd
from scripts import append_rows, run_script, software_and_cores

from oasis.core.runs.timing.machine import processor_name

JOB = Path(__file__).parents[2] / "analysis" / "profile_heads.py"
NEIGHBOURS = {"nothing": None, "a busy loop": "while True: pass"}
"""What runs beside the job: Python code."""


def run_and_time(job: list[str]) -> tuple[float, float]:
    """Return the seconds until a program ends and until it says something."""
    start = time.monotonic()
    with subprocess.Popen(job, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as running:
        assert running.stdout
        output = running.stdout.read(1)
        first = time.monotonic() - start
        output += running.stdout.read()
    if running.returncode:
        last_line = output.decode(errors="replace").strip().rpartition("\n")[-1]
        raise ValueError(f"{' '.join(job)} ended with status {running.returncode}: {last_line}")
    return time.monotonic() - start, first


def profile_main_job(beside: list[str] | None, csv: Path | None) -> None:
    if unknown := set(beside or ()) - NEIGHBOURS.keys():
        raise ValueError(f"--beside is {unknown.pop()!r}; choose from {', '.join(NEIGHBOURS)}")
    rows = []
    for name in beside or NEIGHBOURS:
        with contextlib.ExitStack() as stack:
            scratch = stack.enter_context(tempfile.TemporaryDirectory())
            if code := NEIGHBOURS[name]:
                stack.callback(stack.enter_context(subprocess.Popen([sys.executable, "-c", code])).kill)
            seconds, first = run_and_time([sys.executable, str(JOB), "--out", f"{scratch}/run"])
        print(f"beside {name}: {seconds:.1f} s, first output after {first:.2f} s", flush=True)
        rows.append({"beside": name, "seconds": round(seconds, 1), "first_words_s": round(first, 2)})
    machine = {"processor": processor_name("cpu"), **software_and_cores("torch")}
    append_rows(csv, pd.DataFrame(rows).assign(**machine))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_main_job, ("beside", "seconds", "first_words_s")))
