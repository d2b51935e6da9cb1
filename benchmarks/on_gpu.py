"""Run the GPU tests and all GPU benchmarks, the most informative first.

Finished steps are skipped, so the same command resumes, and the work can be split into runs of ten minutes. It needs
neither the internet nor tox. `--dry-run` shows the plan on any machine.

Arguments:
    --out OUT=reports/results/timings  folder for results and logs
    --minutes N=10  time limit; run the same command again to resume
    --dry-run       show the plan without running it
"""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from oasis.cli.programs import run_script

HERE = Path(__file__).resolve().parent
ROUNDS = 10
GPU_MARK = re.compile(r'(?<!")pytest\.mark\.gpu')


class Step(NamedTuple):
    """A command that writes `file`, and the seconds after which it is stopped; other names are of profilers/.

    Training and the redundancy analysis resume where they were stopped. Their files are large, so they lie in the
    checkout, not beside the timings.
    """

    file: str
    limit: int
    command: tuple[str, ...]

    def path(self, out: Path) -> Path:
        """Return where the file is."""
        return (HERE.parent if self.command[0] in ("train", "redundancy", "flops") else out) / self.file

    def arguments(self, out: Path) -> list[str]:
        """Return the whole command."""
        name, *options = self.command
        path = self.path(out)
        if name == "pytest":
            # Without the options of pyproject.toml, which refuse to run where pytest-timeout is missing.
            return [sys.executable, "-m", *self.command, "-o", "addopts=", f"--junit-xml={path}"]
        if name == "train":
            return [sys.executable, "-m", "oasis", name, "--out", str(path.parents[1]), "--device", "cuda", *options]
        if name == "redundancy":
            return [sys.executable, "-m", "oasis", name, "--out", str(path.parent), "--device", "cuda", *options]
        if name == "flops":
            outputs = ["--csv", str(path), "--plot", str(path.with_suffix(".png"))]
            return [sys.executable, "-m", "oasis", name, "--device", "cuda", *outputs, *options, *this_gpu()]
        common = ["--device", "cuda", "--rounds", str(ROUNDS), "--csv", str(path)]
        return [sys.executable, str(HERE / "profilers" / f"profile_{name}.py"), *common, *options]


def this_gpu() -> list[str]:
    """Return the option that puts an estimate for this machine's GPU beside a measurement, if it has a data sheet."""
    import torch

    name = torch.cuda.get_device_name().lower().replace(" ", "") if torch.cuda.is_available() else ""
    cards = (path.stem for path in (HERE.parent / "oasis" / "profiling" / "gpu" / "cards").glob("*.yaml"))
    return next((["--gpu", card] for card in cards if card in name), [])


def files_with_gpu_tests() -> list[str]:
    """Return the test files that use the marker `gpu`, those of the model first.

    Collecting all of tests/ instead would import packages that only other tests need.
    """
    tests = HERE.parent / "tests"
    marked = [path for path in tests.rglob("test_*.py") if GPU_MARK.search(path.read_text(encoding="utf-8"))]
    marked.sort(key=lambda path: (not path.is_relative_to(tests / "model"), path))
    return [str(path.relative_to(HERE.parent)) for path in marked]


TRAINING = ("--preset", "tiny-gpu", "--start", "tiny", "--features", "vgg16")
"""It ends by scoring the model, which needs pyiqa; without that the model is there all the same."""
CLIP = "33x180x320"
FULL = ("--model", "random-wan-1.3b", "--clip", CLIP)
KERNELS = ("--backend", "folded", "--backend", "ordered", "--backend", "varlen", "--backend", "triton")
ATTENTION = ("--frames", "", "--sizes", "", "--d", "128", "--backend", "flex")
STEPS = (
    Step("kernels_cuda.csv", 300, ("kernels",)),
    Step("tests_cuda.xml", 420, ("pytest", "-q", "-m", "gpu", *files_with_gpu_tests())),
    Step("model_cuda.csv", 300, ("model", *FULL, *KERNELS)),
    Step("runs/redundancy-basicvsr-cuda/index.html", 600, ("redundancy", "--model", "basicvsr-reds4")),
    Step("runs/forecast_cuda.csv", 180, ("flops", "--model", "wan-1.3b", "--dtype", "bfloat16", "--time")),
    Step("model_fast_cuda.csv", 120, ("model", "--model", "random-wan-1.3b-fast", "--clip", CLIP)),
    Step("model_compiled_cuda.csv", 300, ("model", *FULL, "--fp8", "--compile", "--no-memory")),
    *(
        Step(f"attention_{grid}_cuda.csv", 300, ("attention", "--grid", grid, *ATTENTION, *KERNELS))
        for grid in ("9x45x80", "5x45x80", "9x23x40")
    ),
    Step("runs/tiny-gpu/model/model.safetensors", 1500, ("train", *TRAINING)),
)
"""By how much a result tells: the first checks and times the Triton kernels, which have never run on a GPU."""


def run_or_show_steps(out: Path, minutes: int, dry_run: bool) -> int:
    out = out.resolve()
    if dry_run:
        print(*plan_lines(out), sep="\n")
        return 0
    import torch

    if not torch.cuda.is_available():
        raise ValueError("torch finds no CUDA device, so nothing was run; use a machine with a GPU")
    out.mkdir(parents=True, exist_ok=True)
    return run_steps(out, time.monotonic() + 60 * minutes)


def run_steps(out: Path, deadline: float) -> int:
    """Run what is not done, and last what failed before; return 1 where something failed or is left."""
    steps_left = [step for step in STEPS if not step.path(out).exists()]
    failed = False
    for step in sorted(steps_left, key=lambda step: log_path(out, step).exists()):
        limit = min(step.limit, deadline - time.monotonic())
        if limit < 30:
            print("the time limit is reached; run the same command again to resume")
            return 1
        started, log = time.monotonic(), log_path(out, step)
        ended = run_with_time_limit(step.arguments(out), log, limit)
        if ended != "done" and step.command[0] == "pytest":  # it writes its file for failed tests, too
            step.path(out).unlink(missing_ok=True)
        failed |= ended != "done"
        last = log.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")[-1]
        print(f"{step.file}: {ended} after {time.monotonic() - started:.0f} s; {last}", flush=True)
    return int(failed)


def run_with_time_limit(command: list[str], log: Path, seconds: float) -> str:
    """Run a command and all that it starts for so many seconds at most; return how it ended."""
    path = os.pathsep.join([str(HERE.parent), os.environ.get("PYTHONPATH", "")])  # oasis need not be installed
    limited = ["timeout", "--signal=KILL", str(seconds), *command]
    with log.open("a", encoding="utf-8") as output:
        environment = os.environ | {"PYTHONPATH": path}
        run = subprocess.run(limited, cwd=HERE.parent, env=environment, stdout=output, stderr=output, check=False)
    return {0: "done", -signal.SIGKILL: "stopped"}.get(run.returncode, f"exit status {run.returncode}")


def log_path(out: Path, step: Step) -> Path:
    """Return the file that gets what a step prints."""
    return out / f"{Path(step.file).stem}.log"


def plan_lines(out: Path) -> Iterator[str]:
    """Yield the steps with their limits, and which weights they need."""
    for number, step in enumerate(STEPS, 1):
        state = "done" if step.path(out).exists() else f"at most {step.limit} s"
        arguments = (word or repr(word) for word in step.command if not word.startswith("tests/"))
        yield f"{number:2}. {step.file:28} {state:14} {' '.join(arguments)}"
    yield "\nFor the ESTIMATED time of one call, run `oasis flops --model wan-1.3b --gpu h100`."
    yield "Training and the analysis need the weights of `oasis fetch vgg16 basicvsr-reds4`, in $OASIS_WEIGHTS if set."


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, run_or_show_steps))
