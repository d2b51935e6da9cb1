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
from messages import assert_mentions, raises_about

import oasis
from oasis.benchmark.methods.model import ModelMethod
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


@pytest.mark.slow
def test_a_model_that_hangs_is_ended_at_its_time_limit():
    Path("net.py").write_text("import time\ndef up(x):\n    time.sleep(600)\n")
    with raises_about("ours ended --timeout"):
        oasis.bench({"ours": "net.py:up"}, data="clips", metrics="psnr", timeout=2)
    assert not [child for child in psutil.Process().children(recursive=True) if "isolation" in str(child.cmdline())]


def test_a_command_ends_when_oasis_is_killed():
    program = (
        "import os, pathlib; from oasis.profiling.scripts.processes import run_to_end\n"
        f"run_to_end(['sh', 'hang.sh'], '.', os.environ | {{'{VARIABLE}': os.getcwd()}}, pathlib.Path('log'))"
    )
    with subprocess.Popen([sys.executable, "-c", program]) as oasis_process:
        wait_until(lambda: Path("pids").exists() and len(psutil.Process(oasis_process.pid).children()) == 2)
        os.kill(oasis_process.pid, signal.SIGKILL)
    wait_until(all_have_ended)


def test_the_scores_are_in_the_table_before_a_slow_cost_job_which_the_plan_announces(monkeypatch, capsys):
    monkeypatch.setattr(ModelMethod, "cost_seconds", lambda *_, **__: 720)
    tables, measure_costs = [], ModelMethod.measure_costs

    def observed(*arguments, **options):
        tables.append(Path("runs/bench/table.md").read_text())
        return measure_costs(*arguments, **options)

    monkeypatch.setattr(ModelMethod, "measure_costs", observed)
    methods = {"near": lambda frames: F.interpolate(frames, scale_factor=4)}
    values = oasis.bench(methods, data="clips", metrics="psnr", cost_size="2x24x32").values
    assert f"{values['value'][0]:.2f}" in tables[0] and values["model_seconds_per_frame"][0] > 0
    assert_mentions(capsys.readouterr().err, "costs 2x24x32 12 min")
