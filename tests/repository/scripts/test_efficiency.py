"""The rows of the efficiency report, and the hollow weights behind them."""

import runpy

import efficiency
import pytest
import torch
from gpu_scripts import HOLLOW
from pages.efficiency_page import KINDS, OTHER, STAGES, split_seconds
from pages.efficiency_rows import REPEATS, figures_of, row_of
from safetensors.torch import load_file

from oasis.profiling.table import CardRow, CostRow, CostTable
from oasis.profiling.trace.file import load_trace


def test_one_step_of_a_sampler_counts_for_all():
    parts = [
        CostRow(name, flops=10, estimated_kinds={"copies": 2.0}) for name in ("text_encoder", "unet", "vae.decoder")
    ]
    total = CostRow("total", "", 1, 30, estimated_kinds={"copies": 6.0}, estimated_peak_bytes=2**30)
    table = CostTable(rows=parts, total=total, routable_seconds={"": 1, "unet": 1}, cards=[CardRow("", 6, 1, 1, True)])
    row = figures_of(table, 30)
    assert (row["flops"], row["estimated_copies"], row["estimated_gib"], row["estimated_routable"]) == (320, 64, 1, 30)
    assert split_seconds(row, ["denoiser", "decoder"]) == {"denoiser": 60, "decoder": 2, OTHER: 2}


@pytest.mark.slow
def test_the_stored_trace_of_dove_has_its_reported_parameters_and_is_split_completely():
    row = row_of(load_trace(efficiency.path_of_trace(efficiency.TRACES, "DOVE", "720p")))
    assert row["parameters"] == pytest.approx(5787.19e6, rel=1e-3)
    for names in (STAGES, KINDS):
        assert sum(row[f"estimated_{name}"] for name in names) == pytest.approx(row["estimated_seconds"], rel=0.02)


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("method", REPEATS)
def test_the_denoiser_is_found_in_the_stored_trace_of_a_sampler(method):
    row = row_of(load_trace(efficiency.path_of_trace(efficiency.TRACES, method, "720p")))
    assert row["estimated_denoiser"] > 0.8 * row["estimated_seconds"]


@pytest.mark.parametrize(("save", "load"), [("save_safetensors", load_file), ("save_pickle", torch.load)])
def test_hollow_weights_load_as_zeros(save, load, tmp_path):
    layer = torch.nn.Linear(5, 3)
    runpy.run_path(str(HOLLOW / "hollow_files.py"))[save](layer, tmp_path / "weights")
    layer.load_state_dict(load(tmp_path / "weights"))
    assert not layer(torch.ones(5)).any()


@pytest.mark.parametrize("dtype", ["float32", "float16", "float8_e4m3fn"])
def test_hollow_safetensors_have_their_dtype_the_buffers_and_tied_weights_once(dtype, tmp_path):
    layers = torch.nn.Sequential(torch.nn.Linear(5, 3, bias=False), torch.nn.Linear(5, 3, bias=False))
    layers[1].weight = layers[0].weight
    layers.register_buffer("frequencies", torch.ones(7))
    runpy.run_path(str(HOLLOW / "hollow_files.py"))["save_safetensors"](layers, tmp_path / "weights", dtype)
    found = {name: (x.shape, x.dtype) for name, x in load_file(tmp_path / "weights").items()}
    assert found == {"0.weight": ((3, 5), getattr(torch, dtype)), "frequencies": ((7,), getattr(torch, dtype))}
