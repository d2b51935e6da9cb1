"""The user is not left waiting: scores precede the timing, and a command that hangs is reported and ended."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import mini_models
import psutil
import pytest
import torch.nn.functional as F
from messages import assert_mentions

import oasis
from oasis.benchmark import runner
from oasis.benchmark.costs import timing
from oasis.cli import main
from oasis.core.observer.reports import VARIABLE
from oasis.data.video.target import write_clip
from oasis.profiling.scripts import processes

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("only_tables", "no_alignment_check")]
HANGING = "sleep 600 &\necho $$ $! > pids\nwait\n"


@pytest.fixture(autouse=True)
def clips(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("clips").mkdir()
    write_clip(Path("clips/a"), mini_models.moving(2, 64, 64), 25)
    Path("hang.sh").write_text(HANGING)


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def all_have_ended():
    alive = [psutil.Process(pid) for pid in map(int, Path("pids").read_text().split()) if psutil.pid_exists(pid)]
    return all(process.status() == psutil.STATUS_ZOMBIE for process in alive)


def test_a_silent_command_is_reported_and_ended_at_its_time_limit(monkeypatch, capsys):
    monkeypatch.setattr(processes, "SILENT_SECONDS", 0.3)
    assert main(["bench", "--data", "clips", "--method", "sh hang.sh {input} {output}", "--timeout", "2"]) == 2
    said = capsys.readouterr().err
    assert_mentions(said, "printed nothing .log ended --timeout")
    wait_until(all_have_ended)


def test_a_command_ends_when_oasis_is_killed():
    program = (
        "import os, pathlib; from oasis.profiling.scripts.processes import run_to_end\n"
        f"run_to_end(['sh', 'hang.sh'], '.', os.environ | {{'{VARIABLE}': os.getcwd()}}, pathlib.Path('log'))"
    )
    with subprocess.Popen([sys.executable, "-c", program]) as oasis_process:
        wait_until(lambda: Path("pids").exists() and len(psutil.Process(oasis_process.pid).children()) == 2)
        os.kill(oasis_process.pid, signal.SIGKILL)
    wait_until(all_have_ended)


def test_the_scores_are_in_the_table_before_the_timing_which_is_planned_and_shows_its_progress(monkeypatch, capsys):
    monkeypatch.setattr(timing, "SIZE", (2, 24, 32))
    monkeypatch.setattr(timing, "PROGRESS_SECONDS", 0)
    monkeypatch.setattr(runner, "PUBLISHING_SECONDS", 0)
    monkeypatch.setattr(timing, "frames_per_round", lambda *_: 100)
    tables, time_calls = [], timing.time_calls

    def observed(*arguments):
        tables.append(Path("runs/bench/table.md").read_text())
        return time_calls(*arguments)

    monkeypatch.setattr(timing, "time_calls", observed)
    result = oasis.bench({"near": lambda frames: F.interpolate(frames, scale_factor=4)}, data="clips", metrics="psnr")
    assert f"{result.values['value'][0]:.2f}" in tables[0] and len(result.rows.timings) == 1
    assert_mentions(capsys.readouterr().err, "timing follows 12 min done left")
