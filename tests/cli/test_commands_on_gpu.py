"""`oasis redundancy`, `oasis flops --time` and `oasis bench` on CUDA, against the CPU.

`test_on_standin.py` runs them on a stand-in device, which shows neither the speed nor the rounding of a real one.
"""

import csv
import json
import os
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from bench_methods import method_of, use_cost_size
from mini_models import moving

import oasis
from oasis.benchmark.leaderboard.rows import read_costs
from oasis.benchmark.methods.inference import upscale
from oasis.cli import main
from oasis.data.video.target import write_clip
from oasis.networks import loader
from oasis.profiling.record import MEASURED

pytestmark = [pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")]
NET = """
import torch
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.body = nn.Sequential(nn.Conv2d(3, 16, 3, padding=1), nn.ReLU(), nn.Conv2d(16, 48, 3, padding=1))

    def forward(self, x):
        detail = nn.functional.pixel_shuffle(self.body(x), 4)
        return nn.functional.interpolate(x, scale_factor=4, mode="bicubic") + 0.01 * detail
"""


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("net.py").write_text(NET)
    Path("clips").mkdir()
    write_clip(Path("clips/a"), moving(3, 64, 80), 25)


@pytest.mark.parametrize("dtype", [pytest.param("float32", marks=pytest.mark.exhaustive), "bfloat16"])
@pytest.mark.usefixtures("default_tf32")
def test_flops_times_a_model(dtype: str, capsys: pytest.CaptureFixture[str]) -> None:
    options = f"--size 2x16x16 --time --rounds 1 --dtype {dtype} --device cuda --csv cost.csv"
    assert main(["flops", "--model", "net.py:Net", *options.split()]) == 0
    with open("cost.csv", encoding="utf-8") as file:
        total = next(csv.DictReader(file))
    assert int(total["macs"]) == 2 * 16 * 16 * 9 * (3 * 16 + 16 * 48)
    assert total["hardware"] == torch.cuda.get_device_name() and total["dtype"] == dtype
    assert total["tf32"].lower() == "true" and int(total["peak_bytes"]) > 0
    lacks_kernels = "standin_gpu" in sys.modules
    assert (total["convolution_seconds"] == "") == ("CUPTI" in capsys.readouterr().out) == lacks_kernels


def test_bench_gives_the_scores_of_the_cpu(monkeypatch: pytest.MonkeyPatch) -> None:
    use_cost_size(monkeypatch, "2x24x32")
    monkeypatch.setattr("oasis.benchmark.leaderboard.figures.write_plots", lambda *_: [])
    give_children_the_device(monkeypatch)
    methods = {"bicubic": "bicubic", "mine": loader.load("net.py:Net").model.network}
    on_cpu, on_cuda = (
        oasis.bench(methods, data="clips", metrics="psnr", out=device, device=device, timing=device == "cuda")
        for device in ("cpu", "cuda")
    )
    assert list(on_cuda.values["value"]) == pytest.approx(list(on_cpu.values["value"]), abs=0.01)
    mine = read_costs(Path("cuda/results/costs/mine.json"))
    assert mine.time.hardware == torch.cuda.get_device_name() and mine.tf32 == "convolutions"
    assert mine["memory"].protocol == MEASURED and mine["memory"].value > 0


@pytest.mark.parametrize("name", [pytest.param("tiny", marks=pytest.mark.exhaustive), "tiny-routed"])
def test_oasis_has_the_protocol_of_the_cpu_in_bfloat16(name: str) -> None:
    on_cpu, on_cuda = (method_of(name, "", device=device) for device in ("cpu", "cuda"))
    assert on_cuda.protocol == replace(on_cpu.protocol, dtype="bfloat16") and on_cpu.protocol.tiling.width == 80
    frames = moving(1, 16, 16)
    expected, output = (next(upscale(one.loaded, one.protocol, frames)).pixels for one in (on_cpu, on_cuda))
    assert (output.float() - expected).abs().mean() < 2


@pytest.mark.usefixtures("undrawn")
def test_redundancy_ranks_and_hands_over_verified_files(monkeypatch: pytest.MonkeyPatch) -> None:
    give_children_the_device(monkeypatch)
    monkeypatch.setattr("oasis.redundancy.reducing.verification.GENERATED_SIZE", (20, 28))
    monkeypatch.setattr("oasis.redundancy.reducing.verification.FRAMES", 2)
    monkeypatch.setattr("oasis.core.runs.timing.comparison.LOOKS", (2,))
    write_clip(Path("calibration.mkv"), moving(2, 64, 64, seed=1), 25)
    inputs = "--gt clips --calibration calibration.mkv --clips 1 --frames 2 --crop 16x16 --size 16x16"
    options = f"{inputs} --seeds 1 --workers 1 --budget 1 --device cuda --out out"
    assert main(["redundancy", "--model", "net.py:Net", *options.split()]) == 0
    with open("out/importance.csv", encoding="utf-8") as file:
        assert {"precision", "channels"} <= {row[0] for row in csv.reader(file)}
    assert Path("out/index.html").is_file()
    measured = json.loads(Path("out/reduced/reduced.json").read_text())["measured"]
    assert {"model.onnx", "model-float.onnx"} <= measured["verified_files"].keys()
    assert "model-tensorrt-int8.onnx" in json.loads(Path("out/redundancy.json").read_text())["findings"]["export"]


def give_children_the_device(monkeypatch: pytest.MonkeyPatch) -> None:
    """Networks are timed and verified in processes of their own, which need the stand-in too."""
    if "standin_gpu" in sys.modules:
        Path("site").mkdir()
        Path("site/sitecustomize.py").write_text("import standin\n")
        monkeypatch.setenv("PYTHONPATH", str(Path("site").absolute()), prepend=os.pathsep)
