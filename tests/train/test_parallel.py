import csv
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import torch

from oasis.model.configs import TINY
from oasis.model.oasis import Oasis
from oasis.train import state
from oasis.train.losses import Objective
from oasis.train.parallel import Processes
from oasis.train.stages import PRESETS

SCRIPT = """
import dataclasses, sys
from pathlib import Path
import numpy as np, torch
from oasis.model.configs import TINY
from oasis.model.oasis import Oasis
from oasis.train import loop, state
from oasis.train.dataset import ClipCrops, CropSize
from oasis.train.parallel import join_processes
from oasis.train.stages import SCHEDULES, Stage

folder, parallel, kill = Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])
config = dataclasses.replace(
    TINY,
    dit=dataclasses.replace(TINY.dit, dim=24, heads=2, layers=2, ffn_dim=32),
    vae=dataclasses.replace(TINY.vae, width=8, blocks=1),
)
size = (CropSize(batch=4, frames=5, height=32, width=32),)
about = dict(steps=3, learning_rate=1e-3, sizes=size, warmup=1)
stages = [
    Stage(name="latent", trains="transformer", losses={"latent": 1.0}, accumulate=2, **about),
    Stage(name="pixel", trains="transformer", losses={"pixel": 1.0, "frames": 0.25}, **about),
]
if parallel == "ddp":
    stages.insert(0, Stage(name="decoder", trains="decoder", losses={"pixel": 1.0}, **about))
clips = ClipCrops({"noise": np.random.default_rng(0).integers(0, 256, (6, 40, 40, 3), dtype=np.uint8)}, "moderate")
torch.manual_seed(0)
model = Oasis(config)
model.vae.basis.normal_(std=0.05)
state.LOG_EVERY = 1
if kill:
    loop.SAVE_SECONDS = 0.0
    original, steps = loop.Trainer.train_step, []
    def step(self, *args):
        steps.append(1)
        if len(steps) == kill:
            raise SystemExit("stopped")
        return original(self, *args)
    loop.Trainer.train_step = step
with join_processes("cpu", parallel) as processes:
    run = loop.TrainingRun(
        source=clips, schedule=SCHEDULES["constant"], stages=tuple(stages), folder=folder, seed=1, processes=processes
    )
    loop.train(model, run)
"""


def launch(tmp_path: Path, name: str, processes: int, parallel: str, kill: int = 0) -> Path:
    script, folder = tmp_path / "script.py", tmp_path / name
    script.write_text(SCRIPT)
    command = [sys.executable]
    if processes > 1:
        command += [
            "-m",
            "torch.distributed.run",
            "--standalone",
            "--local-addr=127.0.0.1",
            f"--nproc-per-node={processes}",
        ]
    done = subprocess.run(
        [*command, str(script), str(folder), parallel, str(kill)],
        capture_output=True,
        text=True,
        env=os.environ | {"OMP_NUM_THREADS": "1"},
        timeout=300,
    )
    assert (done.returncode == 0) == (kill == 0), done.stderr[-2000:]
    return folder


def curve(folder: Path) -> list[tuple[float, float]]:
    with open(folder / "log.csv", newline="") as file:
        return [(float(row["loss"]), float(row["norm"])) for row in csv.DictReader(file)]


def test_a_network_is_sharded_where_it_computes_whatever_else_there_is(monkeypatch: pytest.MonkeyPatch) -> None:
    from torch.testing._internal.distributed.fake_pg import FakeStore

    monkeypatch.setattr(torch._C, "_get_accelerator", lambda *_: torch.device("cuda"))  # what a machine with a GPU says
    torch.distributed.init_process_group("fake", store=FakeStore(), rank=0, world_size=2)
    try:
        stage = replace(PRESETS["tiny"].stages[0], trains="transformer")
        objective = Objective(Oasis(TINY), stage)
        Processes(world=2, parallel="fsdp").wrap_for_training(objective)
        assert {parameter.device_mesh.device_type for parameter in objective.model.dit.blocks.parameters()} == {"cpu"}
    finally:
        torch.distributed.destroy_process_group()


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.usefixtures("warm_processes")
@pytest.mark.parametrize("parallel", ["ddp", "fsdp"])
def test_two_processes_train_as_one_with_the_same_global_batch_and_resume_to_the_bit(
    tmp_path: Path, parallel: str
) -> None:
    one, two = (launch(tmp_path, f"{count}", count, parallel) for count in (1, 2))
    assert len(curve(one)) == (9 if parallel == "ddp" else 6)
    for alone, shared in zip(curve(one), curve(two), strict=True):  # not the weights: Adam turns rounding into steps
        assert shared == pytest.approx(alone, rel=1e-3)
    if parallel == "fsdp":  # whose states are gathered from shards
        launch(tmp_path, "stopped", 2, parallel, kill=6)
        assert state.load(tmp_path / "stopped").step == 2
        ours, reference = (state.load(folder).model for folder in (two, launch(tmp_path, "stopped", 2, parallel)))
        assert all(torch.equal(tensor, reference[name]) for name, tensor in ours.items())


@pytest.mark.parametrize(("device", "expected"), [("cpu", None), ("cuda:1", [1])])
def test_a_barrier_names_its_gpu(device: str, expected: list[int] | None, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    monkeypatch.setattr(torch.distributed, "barrier", lambda device_ids: calls.append(device_ids))
    Processes(world=2, device=device).wait_for_all()
    assert calls == [expected]
