"""Measure the CPU time and the peak memory of questions about a stored trace, and of recording a script.

Each figure is that of a whole command, with its imports and its child processes.

Arguments:
    --trace FILE            the trace (default: that of DOVE's script on 33 frames of 720p)
    --record OPTIONS        options of `oasis flops` that name a script, such as '--model dove --clone DOVE ...'
    --baseline FOLDER       another checkout of OASIS, which takes turns in recording that script
    --rounds N=3            runs of each command
"""

import os
import shlex
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from scripts import run_script

from oasis.errors import UserError

ROOT = Path(__file__).resolve().parents[2]
DOVE = ROOT / "reports" / "traces" / "dove-720p.trace"


def measure(checkout: Path, arguments: Sequence[str]) -> tuple[float, float]:
    """Run a command of `oasis`, and return its CPU seconds and the GB of its largest process."""
    paths = filter(None, [str(checkout.absolute()), os.environ.get("PYTHONPATH")])
    variables = os.environ | {"PYTHONPATH": os.pathsep.join(paths), "OMP_NUM_THREADS": "1"}
    command = [sys.executable, "-P", "-m", "oasis", *arguments]
    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen(command, env=variables, stdout=log, stderr=log)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode:
            log.seek(0)
            raise UserError(f"oasis {shlex.join(arguments)} failed: {log.read()[-500:]}")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e9


def profile_traces(trace: Path | None, record: str | None, baseline: Path | None, rounds: int) -> None:
    if baseline and not record:
        raise UserError(f"--baseline {baseline} needs a script; name one with --record")
    results = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder:
        question = ["--model", str(trace or DOVE), "--gpu", "a100,rtx4090"]
        plot = ["--plot", f"{folder}/costs.png"]
        commands = {
            "costs from the trace": (ROOT, ["flops", *question, *plot]),
            "memory from the trace": (ROOT, ["memory", *question, "--out", f"{folder}/memory"]),
        }
        if record:
            recording = ["flops", "--gpu", "a100", *shlex.split(record), *plot]
            commands["recording"] = (ROOT, recording)
            if baseline:
                commands["recording by the baseline"] = (baseline, recording)
        for _ in range(rounds):
            for name, command in commands.items():
                results[name].append(measure(*command))
    for name, runs in results.items():
        seconds, gigabytes = zip(*runs, strict=True)
        spread = f"{min(seconds):.1f} to {max(seconds):.1f}"
        print(f"{name}: {statistics.median(seconds):.1f} CPU s ({spread}), {max(gigabytes):.2f} GB")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_traces))
