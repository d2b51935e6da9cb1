"""On exclusive GPUs, the benchmark itself never runs a network. The CPU stands in for such a GPU."""

import os
from functools import partial
from pathlib import Path

import mini_models
import pytest
import torch

import oasis
from oasis.benchmark.methods import exclusive_gpus
from oasis.benchmark.methods.network_choices import NetworkChoice
from oasis.data.video.target import write_clip
from oasis.errors import UserError

NET = """
import os, torch
def net(x):
    print(os.getpid(), file=open("processes.log", "a"))
    return torch.nn.functional.interpolate(x, scale_factor=4)
"""
METRIC = """
import os
def distance(output, gt):
    print(os.getpid(), file=open("scorers.log", "a"))
    return float((output - gt).abs().mean())
"""
run = partial(oasis.bench, data="clips", metrics="psnr@rgb,metric.py:distance", timing=False)


@pytest.fixture(autouse=True)
def clips(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("clips").mkdir()
    for seed, name in enumerate("ab"):
        write_clip(f"clips/{name}", mini_models.moving(3, 64, 64, seed=seed), 25)
    Path("net.py").write_text(NET)
    Path("metric.py").write_text(METRIC)
    monkeypatch.setattr("oasis.benchmark.steps.publishing.write_leaderboard", lambda *_: [])
    exclusive_gpus._compute_modes.cache_clear()
    yield
    exclusive_gpus._compute_modes.cache_clear()


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        ("echo Default", False),
        ("echo Default; echo Exclusive_Process", True),
        ("echo '[N/A]'", False),
        ("exit 9", False),
    ],
)
def test_the_compute_mode_comes_from_nvidia_smi(answer, expected, tmp_path, monkeypatch):
    Path("nvidia-smi").write_text(f"#!/bin/sh\n{answer}\n")
    Path("nvidia-smi").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    assert exclusive_gpus.is_exclusive("cuda") == expected
    assert not exclusive_gpus.is_exclusive("cpu")


@pytest.mark.slow
def test_every_job_gets_a_fresh_process_and_the_scores_stay(monkeypatch):
    methods = {"bicubic": "bicubic", "mine": oasis.ModelSpec("net.py:net", layout="bchw", stateful=False)}
    expected = run(methods, out="shared").values["value"]
    for log in Path().glob("*.log"):
        log.unlink()
    monkeypatch.setattr(exclusive_gpus, "is_exclusive", lambda device: True)
    monkeypatch.setattr(NetworkChoice, "load", lambda *_: pytest.fail("the caller loads a network"))
    monkeypatch.setattr("oasis.benchmark.planning.scores.workload", None)  # the caller cannot score
    assert run(methods, out="exclusive").values["value"].equals(expected)
    assert len(set(Path("processes.log").read_text().split())) > 2
    assert len(set(Path("scorers.log").read_text().split()) - {str(os.getpid())}) == 4


@pytest.mark.slow
def test_a_caller_that_holds_the_gpu_does_all_the_work(monkeypatch):
    monkeypatch.setattr(exclusive_gpus, "is_exclusive", lambda device: True)
    monkeypatch.setattr(exclusive_gpus, "is_held", lambda: True)
    monkeypatch.setattr("oasis.benchmark.planning.planner.FRAMES_FOR_WORKERS", 0)
    mine = partial(torch.nn.functional.interpolate, scale_factor=4)
    assert len(run({"bicubic": "bicubic", "mine": mine}, workers=2).values) == 4
    assert set(Path("scorers.log").read_text().split()) == {str(os.getpid())}
    for method in ("net.py:net", "cp -r {input} {output}"):
        with pytest.raises(UserError, match=r"EXCLUSIVE_PROCESS; run it with `oasis bench`"):
            run({"other": method})
