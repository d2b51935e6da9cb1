"""Published networks with their real weights go through every command that applies to them, on tiny crops."""

import os
from collections.abc import Callable
from pathlib import Path

import pandas as pd
import pytest
import torch
from bench_methods import use_cost_size
from mini_models import moving

from oasis import networks
from oasis.cli import main
from oasis.data import weights
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.routing import RoutingTable

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("undrawn", "quick")]
RECURRENT, TRANSFORMER, CNN = NETWORKS = ("basicvsr-reds4", "dat-light", "rlfn")
LAYERS, HEADS = 18, 3
"""Window attentions of DAT-light, and the heads of each."""
ONE_FRAME = "--crop 32x32 --frames 1 --patterns window-1x1 --workers 1"


@pytest.fixture(autouse=True)
def empty_folder(published: Callable[..., Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OASIS_WEIGHTS", str(published(*NETWORKS)))
    monkeypatch.chdir(tmp_path)


def oasis(line: str) -> int:
    return main(line.split())


def write_clips(folder: str, frames: int, side: int, seeds: tuple[int, ...] = (0,)) -> None:
    os.makedirs(folder)
    for seed in seeds:
        write_clip(f"{folder}/clip{seed}.mkv", moving(frames, side, side, seed=seed), 25)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("name", NETWORKS)
def test_upscale_writes_what_the_network_computes(name: str) -> None:
    write_clips("lq", 3, 16)
    assert oasis(f"upscale lq/clip0.mkv out.mkv --model {name} --lossless --no-cuts") == 0
    with torch.inference_mode():
        lq = read_clip("lq/clip0.mkv").frames.transpose(0, 1)[None] / 127.5 - 1
        expected = (networks.load(name).model(lq)[0].transpose(0, 1).clamp(-1, 1) + 1) * 127.5
    written = read_clip("out.mkv").frames
    assert written.shape == (3, 3, 64, 64) and (written - expected).abs().max() < 0.6


@pytest.mark.exhaustive
@pytest.mark.usefixtures("warm_processes")
def test_bench_scores_all_of_them(monkeypatch: pytest.MonkeyPatch) -> None:
    use_cost_size(monkeypatch, "2x32x32")
    write_clips("clips", 2, 64)
    assert oasis(f"bench --data clips --methods bicubic,{','.join(NETWORKS)} --metrics psnr_y --workers 1") == 0
    scores = pd.read_csv("runs/bench/table.csv").query("measure == 'psnr'").set_index("method")["value"]
    assert set(scores.index) == {"bicubic", *NETWORKS} and scores[list(NETWORKS)].min() > scores["bicubic"] + 0.5
    assert all(name in Path("runs/bench/leaderboard.md").read_text(encoding="utf-8") for name in ("BasicVSR", "RLFN"))


@pytest.mark.exhaustive
def test_profile_routes_the_heads_of_the_transformer() -> None:
    write_clips("lq", 1, 32)
    assert oasis(f"profile --model {TRANSFORMER} --data lq {ONE_FRAME} --out out") == 0
    heads, table = pd.read_csv("out/heads.csv"), RoutingTable.load(Path("out/routing.json"))
    assert len(heads) == LAYERS * HEADS and heads["kl_mean"].gt(0).all()
    assert (len(table.layers), table.heads) == (LAYERS, HEADS) and 0.4 < table.ratio <= 0.5
    assert Path("out/index.html").is_file()


@pytest.mark.exhaustive
def test_harm_and_frontier_change_every_layer_of_the_transformer() -> None:
    # The time of `harm` grows with the square of the depth. Seven of the 18 blocks include shifted windows that run
    # after cached blocks; four of them attend over windows, twice each.
    state = torch.load(weights.find_weights(TRANSFORMER), weights_only=True)["params"]
    later = tuple(f"layers.0.blocks.{block}." for block in range(7, 18))
    torch.save({name: tensor for name, tensor in state.items() if not name.startswith(later)}, "dat.pth")
    write_clips("lq", 1, 32)
    write_clips("held-out", 1, 32, seeds=(1,))
    assert oasis(f"harm --model dat.pth --data lq {ONE_FRAME} --pairs 2 --out harm") == 0
    harms = pd.read_csv("harm/harms.csv").query("kind == 'head'")
    assert len(harms) == 8 * HEADS and harms["pixel_mse"].gt(0).all()
    correlations = pd.read_csv("harm/correlations.csv").query("harm == 'pixel_mse' and control == 'none'")
    assert correlations.set_index("statistic").loc["importance", "spearman"] > 0.7
    options = "--ratios 0.5 --seeds 2 --workers 1"
    assert oasis(f"frontier --model dat.pth --harms harm --data held-out {options} --out frontier") == 0
    routings = pd.read_csv("frontier/frontier.csv").query("ratio == 0.5")
    assert len(routings) > 2 and routings["psnr_to_dense"].between(20, 100).all()
    assert Path("harm/index.html").is_file() and Path("frontier/index.html").is_file()


@pytest.mark.parametrize("command", ["profile", "harm"])
@pytest.mark.parametrize("name", [RECURRENT, CNN])
def test_networks_without_attention_have_no_heads(name: str, command: str, capsys: pytest.CaptureFixture[str]) -> None:
    write_clips("lq", 1, 32)
    assert oasis(f"{command} --model {name} --data lq {ONE_FRAME} --out out") == 2
    error = capsys.readouterr().err.splitlines()[-1]
    assert error.startswith("error:") and name in error and not Path("out/index.html").exists()
