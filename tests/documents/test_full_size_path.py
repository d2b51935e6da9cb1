"""The manual's commands from Wan2.1's files to a table, on the miniature Wan with two ranks."""

import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pandas as pd
import pytest
import torch
from empty_folder import SCRIPTS, Machine
from page_examples import ROOT, read_page
from user_files import copy_of_set

from oasis.data.video.target import write_clip
from oasis.model import tensors
from oasis.model.configs import SMALL_WAN, WAN_SMALL
from oasis.model.loading import trained_routing
from oasis.routing import RoutingTable
from oasis.train import state

pytestmark = pytest.mark.slow

SECTION = (ROOT / "docs/training.md").read_text(encoding="utf-8").partition("# Train the full-size model\n")[2]
BLOCK = "".join(SECTION.partition("\n```\n")[:2])
DRY_RUN, FETCH, *PREPARATION, TRAIN, BENCH = (item.text for item in read_page(BLOCK).examples if not item.in_sentence)
SMALLER = {
    "--preset wan-1.3b": "--preset wan-small",
    "--nproc-per-node 8": "--nproc-per-node 2",
    "--workers 16": "--workers 2",
    "--frames 21 --crop 120x200": "--frames 9 --crop 32x32",
    "torchrun": f"python {SCRIPTS}/torchrun",
}
LOOPBACK = {"PET_LOCAL_ADDR": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo"}


def write_training_videos(folder: Path) -> None:
    """Write large grey patches, which even the miniature's VAE reconstructs in small crops."""
    folder.mkdir()
    for seed in range(2):
        patches = 255 * torch.rand(1, 1, 3, 8, 8, generator=torch.Generator().manual_seed(seed)).round()
        grey = torch.nn.functional.interpolate(patches, (9, 128, 128), mode="trilinear")[0].transpose(0, 1)
        write_clip(folder / f"{seed}.mkv", grey.repeat(1, 3, 1, 1).byte(), 25)


@pytest.fixture(scope="module")
def run(machine: Machine, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., str]]:
    """Work in a folder in which all commands before the training have run, and yield what runs another."""
    from mini_umt5 import write_text_encoder

    def run_command(command: str, status: int = 0) -> str:
        for full, small in SMALLER.items():
            command = command.replace(full, small)
        environment = machine.environment | LOOPBACK | {"OASIS_WEIGHTS": "weights"}
        done = subprocess.run(["bash", "-c", command], env=environment, capture_output=True, text=True)
        assert done.returncode == status, f"{command}\n{done.stderr[-8000:]}"
        return done.stdout + done.stderr

    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("full"))
        write_text_encoder(shutil.copytree(SMALL_WAN, Path("Wan2.1-T2V-1.3B-Diffusers")), width=WAN_SMALL.dit.text_dim)
        write_training_videos(Path("VIDEOS"))
        shutil.copytree("VIDEOS", "TEN")
        copy_of_set("udm10")(Path("SETS/UDM10/GT"))
        assert FETCH == "oasis fetch vgg16"  # which the miniature's preset does not use
        for command in PREPARATION:
            run_command(command)
        yield run_command


def test_the_dry_run_counts_all_ranks_once(run: Callable[..., str]) -> None:
    assert run(DRY_RUN).count("2 processes of a host") == 1
    assert not Path("runs/full").exists()


@pytest.mark.parametrize("parallel", ["ddp", "fsdp"])
@pytest.mark.sampled(2)
def test_a_killed_training_resumes_and_its_model_gets_a_table(parallel: str, run: Callable[..., str]) -> None:
    folder = Path("runs", parallel)
    train = TRAIN.replace("--parallel ddp", f"--parallel {parallel}").replace("runs/full", str(folder))
    output = run(f"KILL_AT_CHECKPOINT=1 {train}", status=1)
    assert "SIGKILL" in output, output
    assert state.load(folder).step == 1
    assert json.loads((folder / "trial.json").read_text())["first_loss"] < 1.5
    (folder / ".state.0123abcd.pt").write_text("of a process that was killed while it saved")

    assert "trial:" not in run(train)
    assert [path.name for path in folder.glob(".*")] == [".lock"]
    assert json.loads((folder / "run.json").read_text())["made_on"]["processes"] == 2
    trained = trained_routing(folder / "model")
    assert trained.layers == RoutingTable.load(Path("runs/wan-heads/routing.json")).layers
    assert any(layer != "".join(sorted(layer)) for layer in trained.layers)  # so training reorders the heads
    before, after = (tensors.read(path) for path in (Path("runs/wan"), folder / "model"))
    changes = [(after[name] - before[name]).abs().max() for name in before if "self_attention.value" in name]
    assert 1e-4 < min(changes) < max(changes) < 5e-3

    run(BENCH.replace("runs/full", str(folder)))
    caption = Path("runs/table/table.tex").read_text()
    assert "routing that it was trained with" in caption
    assert "2.2 times the pixels" in caption  # nine tiles of 8x8 for 16x16
    assert "demonstration" not in caption
    table = pd.read_csv("runs/table/table.csv").query("measure == 'psnr'")
    assert len(table) == 2 and table["value"].min() > 12
