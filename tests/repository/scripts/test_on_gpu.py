"""The command that measures on a GPU: its plan, what it skips, what it runs last, and how a step ends."""

import subprocess
import sys
import time
from pathlib import Path

import on_gpu
import pytest

from oasis import cli


def test_the_plan_says_what_is_done_and_what_is_estimated(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "model_cuda.csv").touch()
    assert on_gpu.run_or_show_steps(tmp_path, minutes=10, dry_run=True) == 0
    output = capsys.readouterr().out
    assert "3. model_cuda.csv               done" in output and "ESTIMATED" in output
    assert [path.name for path in tmp_path.iterdir()] == ["model_cuda.csv"]


def test_every_step_is_a_command_that_its_program_takes(tmp_path: Path) -> None:
    """As on a machine without pytest-timeout, which the options of pyproject.toml would refuse."""
    (_, tests, *_), train = on_gpu.STEPS, on_gpu.STEPS[-1]
    program, *arguments = tests.arguments(tmp_path)
    files = [str(Path(__file__).parents[2] / "attention" / "kernels" / "test_varlen.py")]
    options = [argument for argument in arguments if not argument.startswith("tests/")]
    done = subprocess.run([program, *options, "-p", "no:timeout", "--collect-only", *files], capture_output=True)
    assert done.returncode == 0, done.stdout.decode()
    assert train.arguments(tmp_path)[3:6] == ["train", "--out", str(on_gpu.HERE.parent / "runs" / "tiny-gpu")]


def test_the_triton_kernels_come_first(tmp_path: Path) -> None:
    first = on_gpu.STEPS[0]
    script = Path(first.arguments(tmp_path)[1])
    assert script.name == "profile_kernels.py" and script.exists() and first.limit <= 300


def test_basicvsr_is_analysed_on_cuda(tmp_path: Path) -> None:
    step = next(step for step in on_gpu.STEPS if step.command[0] == "redundancy")
    args = cli._MainParser().parse_args(step.arguments(tmp_path)[3:])
    assert (args.model, args.device, args.out) == ("basicvsr-reds4", "cuda", step.path(tmp_path).parent)


def test_gpu_tests_of_every_folder_are_run(tmp_path: Path) -> None:
    paths = [argument for argument in on_gpu.STEPS[1].arguments(tmp_path) if argument.startswith("tests/")]
    assert {Path(path).parts[1] for path in paths} >= {"model", "heads", "upscaling", "repository"}
    assert paths[0].startswith("tests/model/") and "tests/cli/test_on_standin.py" not in paths


def test_steps_are_run_once_and_what_failed_comes_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    class Writes(on_gpu.Step):  # type: ignore[name-defined, misc]
        def arguments(self, out: Path) -> list[str]:
            return [sys.executable, "-c", self.command[0], str(out / self.file)]

    touches = "import sys; open(sys.argv[1], 'w'); print('written')"
    steps = [
        Writes("bad.csv", 60, ("raise SystemExit(3)",)),
        Writes("good.csv", 60, (touches,)),
        Writes("new.csv", 60, (touches,)),
    ]
    monkeypatch.setattr(on_gpu, "STEPS", steps[:2])
    assert on_gpu.run_steps(tmp_path, time.monotonic() + 600) == 1
    monkeypatch.setattr(on_gpu, "STEPS", steps)
    assert on_gpu.run_steps(tmp_path, time.monotonic() + 600) == 1
    output = [line.split(" after ")[0] for line in capsys.readouterr().out.splitlines()]
    assert output == ["bad.csv: exit status 3", "good.csv: done", "new.csv: done", "bad.csv: exit status 3"]
    assert on_gpu.run_steps(tmp_path, time.monotonic() + 20) == 1
    (line,) = capsys.readouterr().out.splitlines()
    assert "time" in line and ".csv" not in line


def test_a_step_that_takes_too_long_is_stopped_with_all_that_it_started(tmp_path: Path) -> None:
    program = "import subprocess, sys; subprocess.run([sys.executable, '-c', 'import time; time.sleep(60)'])"
    started = time.monotonic()
    assert on_gpu.run_with_time_limit([sys.executable, "-c", program], tmp_path / "log", 1) == "stopped"
    assert time.monotonic() - started < 30
