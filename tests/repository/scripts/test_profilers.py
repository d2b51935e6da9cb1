"""The profilers of attention and of networks, small, from request to file and back."""

import sys
from pathlib import Path

import profile_attention as attention
import profile_model as model
import pytest
import torch
from messages import raises_about
from mini_models import checkpoint
from profiler import Profile, kernel_names

from oasis.attention.patterns.grid import Grid
from oasis.core.files import tables
from oasis.core.runs.timing.results import TOTAL, TimingSetting
from oasis.model import fp8
from oasis.routing.shares import THIRDS, patterns_by_shares

ONCE = TimingSetting(rounds=2)
COMPILED = pytest.mark.skipif("standin_gpu" in sys.modules, reason="the stand-in device runs no compiled code")


def test_attention_has_a_baseline_and_its_rows_come_back(tmp_path: Path) -> None:
    grids = [Grid(2, 8, 8), Grid(4, 8, 8)]
    routed = [(patterns_by_shares("frame=1,global=1", 2), "folded")]
    result = attention.time_attention(Profile(setting=ONCE), grids, routed, heads=2, d=16)
    subjects = ["dense", "1 frame + 1 global", *attention.PROBES]
    assert [(row.subject, row.case) for row in result.rows] == [(s, str(grid)) for grid in grids for s in subjects]
    assert {row.baseline for row in result.rows} == {"dense"} and result.rows[0].ratio == 1
    assert any("attention" in name for name in result.kernels["dense (sdpa)"])
    result.write(tmp_path / "rows.csv")
    rows, fingerprint = tables.read_rows(tmp_path / "rows.csv", tables.Timing)
    assert rows == result.rows and fingerprint["kernels"] == result.kernels and fingerprint["harness_overhead"] > 0
    assert all(row.subject in result.table() for row in rows)


def test_ordered_tokens_are_a_backend_of_attention_and_of_networks(tmp_path: Path) -> None:
    routed = [(patterns_by_shares("window-2x2=2,frame=1", 3), backend) for backend in ("folded", "ordered")]
    small = {"heads": 3, "d": 8}
    result = attention.time_attention(Profile(setting=ONCE), [Grid(2, 4, 6)], routed, **small)
    assert [row.backend for row in result.rows][1:3] == ["folded", "ordered"]
    with raises_about("ordered window"):
        attention.time_attention(
            Profile(setting=ONCE), [Grid(2, 4, 6)], [(patterns_by_shares("frame", 3), "ordered")], **small
        )
    network = model.build_network(model.TimedNetwork(model="random-tiny", layers=1, routing=THIRDS, backend="ordered"))
    assert network.dit.backend == "ordered"


def test_a_routed_network_is_timed_against_the_dense_one(tmp_path: Path) -> None:
    folder = checkpoint(tmp_path / "model")
    setting = TimingSetting(rounds=3)
    networks = model.networks_to_time(str(folder), setting, routings=["frame"])
    result = model.time_networks(Profile(setting=setting), networks, [(5, 16, 24)])
    dense, routed = result.rows
    assert dense.subject.endswith("dense") and routed.subject.endswith("frame")
    assert dense.frames == 5 and routed.baseline == dense.subject and dense.ratio == 1
    result.write(tmp_path / "rows.csv")
    assert tables.read_rows(tmp_path / "rows.csv", tables.Timing)[0] == result.rows


def test_a_network_as_graphs_is_timed_beside_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oasis.model.cuda_graphs.capture_graphs", lambda network: network)
    folder = str(checkpoint(tmp_path / "model"))
    networks = model.networks_to_time(folder, ONCE, routings=["frame"], forms=["graph"])
    result = model.time_networks(Profile(setting=ONCE), networks, [(5, 16, 24)])
    totals = [(row.subject, row.baseline) for row in result.rows if row.phase == TOTAL]
    dense = f"{folder} dense"
    assert totals == [(f"{folder} {name}", dense) for name in ("dense", "frame", "dense graph", "frame graph")]


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
@pytest.mark.parametrize("backend", ["folded", "ordered", "varlen", pytest.param("flex", marks=COMPILED)])
def test_every_backend_and_form_of_a_network_is_timed_on_cuda(backend: str) -> None:
    fp8_runs = torch.cuda.get_device_capability() >= fp8.CAPABILITY
    setting = TimingSetting(rounds=2, device="cuda", dtype="bfloat16")
    forms = ["fp8", "graph"] if fp8_runs else ["graph"]
    networks = model.networks_to_time(
        "random-tiny", setting, layers=1, routings=[THIRDS], backends=[backend], forms=forms
    )
    result = model.time_networks(Profile(setting=setting), networks, [(5, 16, 24), (1, 16, 24)])
    totals = [row for row in result.rows if row.phase == TOTAL]
    assert len(totals) == 2 * 2 * 2 * (1 + fp8_runs) and all(row.p50 > 0 for row in totals)


def test_fewer_layers_are_for_random_weights_only() -> None:
    short = model.build_network(model.TimedNetwork(model="random-tiny", layers=1, routing=THIRDS))
    assert len(short.dit.blocks) == 1 and len(set(short.dit.patterns[0])) == 3
    for name, layers in (("tiny", 1), ("random-x", 1)):
        with pytest.raises(ValueError, match="layers is"):
            model.build_network(model.TimedNetwork(model=name, layers=layers))


def test_the_kernels_of_attention_are_named() -> None:
    q, k, v = torch.randn(3, 1, 4, 256, 32)
    assert any(
        "attention" in name for name in kernel_names(lambda: torch.nn.functional.scaled_dot_product_attention(q, k, v))
    )
    assert all("attention" not in name for name in kernel_names(lambda: q @ k.mT))
