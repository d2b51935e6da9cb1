"""The reduced model is chosen by measured time, verified as it is handed over, and runs outside OASIS."""

import gc
import json
import os
import shutil
import subprocess
import sys
import weakref
from pathlib import Path

import numpy as np
import onnx
import pandas as pd
import planted
import pytest
import torch
import torch.nn.functional as F
from torch import nn

import oasis
from oasis.cli import main
from oasis.data import builtin
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor, to_network
from oasis.errors import UserError
from oasis.networks import loader
from oasis.networks.deploy import runtime
from oasis.networks.deploy.dispatch import GraphCall
from oasis.networks.deploy.runtime import Session
from oasis.networks.inference import forward_clip
from oasis.redundancy.executing import execution, timing
from oasis.redundancy.executing.timing import Timer
from oasis.redundancy.quality import psnr_between
from oasis.redundancy.reducing import fresh_process, search

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("clips_made_once", "counted_time", "undrawn", "warm_module")]
SMALL = {"calibration": planted.clips(2, side=48, seed=1), "crop": (16, 16), "frames": 3, "device": "cpu"}
SMALL |= {"value_range": "0..1", "stateful": False}
LQ = planted.clips(3, frames=4, side=24)
WITHOUT_OASIS = """
import sys

import numpy as np

sys.modules["oasis"] = sys.modules["torch"] = None
import onnxruntime, openvino

path, image = sys.argv[1], np.load(sys.argv[2])
compiled = openvino.Core().compile_model(path, "CPU", {"INFERENCE_PRECISION_HINT": "f32"})
(other,) = onnxruntime.InferenceSession(path).run(None, {"input": image})
np.savez(sys.argv[3], openvino=compiled(image)[0], onnxruntime=other)
"""


def analyze(model, **options):
    return oasis.analyze(model, LQ, **SMALL | options)


def count_int8_layers(graph):
    return sum(node.op_type == "QuantizeLinear" for node in onnx.load_from_string(graph).graph.node)


@pytest.fixture(scope="module")
def int8_is_faster(counted_time):
    """Let every int8 layer save a tenth of the counted time."""
    counted = timing.seconds_of

    def seconds_of(function, device):
        modules = [
            module
            for value in (function.func, *function.args)
            if isinstance(value, nn.Module)
            for module in value.modules()
        ]
        graphs = [
            value.session.model for module in modules for value in vars(module).values() if isinstance(value, GraphCall)
        ]
        return counted(function, device) * 0.9 ** sum(map(count_int8_layers, graphs))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(timing, "seconds_of", seconds_of)
        yield


@pytest.fixture(scope="module")
def windowed(int8_is_faster, tmp_path_factory):
    folder = tmp_path_factory.mktemp("window")
    convention = {"layout": "btchw", "window": 3, "size_multiple": 2, "channels": "bgr", "value_range": "-1..1"}
    model = f"{shutil.copy(planted.__file__, folder / 'net.py')}:Window(frames=3)"
    return (
        analyze(model, axes="precision", out=folder / "out", **convention),
        loader.load(model, **convention).model,
        folder / "out",
    )


def test_a_window_network_becomes_one_int8_file_with_its_frames_as_channels(windowed, onnxruntime, tmp_path):
    report, original, out = windowed
    path, plain = report.export(tmp_path / "fast.onnx"), report.export(tmp_path / "float.onnx", quantized=False)
    assert path.read_bytes() == (out / "reduced" / "model.onnx").read_bytes()
    assert (count_int8_layers(path.read_bytes()), count_int8_layers(plain.read_bytes())) == (6, 0)
    graph = onnx.load(path)
    onnx.checker.check_model(graph)
    shape = [dim.dim_param or dim.dim_value for dim in graph.graph.input[0].type.tensor_type.shape.dim]
    assert ([value.name for value in graph.graph.input], len(graph.graph.output)) == (["input"], 1)
    assert shape == [1, 9, "height", "width"] and 17 <= graph.opset_import[0].version <= 20
    for height, width in ((20, 26), (21, 17)):
        clip = planted.clips(1, seed=7)[0][..., :height, :width]
        expected = (forward_clip(original, clip.transpose(0, 1)[None] * 2 - 1)[:, :, 1] + 1) / 2
        stack = clip.flatten(0, 1)[None]
        torch.testing.assert_close(Session(plain)(stack)[0], expected, atol=1e-5, rtol=0)
        output = Session(path)(stack)[0]
        assert 1e-5 < (output - expected).std() < 2e-3
        np.testing.assert_allclose(
            onnxruntime.InferenceSession(path).run(None, {"input": stack.numpy()})[0], output, atol=2e-3
        )


def test_the_folder_and_its_file_give_the_same_output_and_one_figure_is_reported(windowed):
    report, original, out = windowed
    lq = planted.clips(1, frames=5, side=22, seed=8)[0].transpose(0, 1)[None] * 2 - 1
    from_folder, from_file = (
        forward_clip(loader.load(out / name).model, lq) for name in ("reduced", "reduced/model.onnx")
    )
    torch.testing.assert_close(from_folder, from_file)
    assert not torch.allclose(from_folder, forward_clip(original, lq), atol=1e-5)
    rows = report.variants.query("description == '6 of 6 layers in int8'")
    assert list(rows["axis"]) == ["precision", "combined"]
    assert list(rows["time_ratio_lossless"]) == pytest.approx([0.9**6] * 2)
    verified = json.loads((out / "reduced" / "reduced.json").read_text())["measured"]["verified"]
    assert (
        list(verified["held-out"]["clips"].values()) == [[4, 24, 24]] * 3
    )  # not the 3 frames of 16x16 that were analysed
    assert set(verified) == {"held-out", "smooth", "drawn"}


@pytest.mark.exhaustive
def test_a_noise_filter_is_part_of_the_int8_files_only(int8_is_faster, monkeypatch, tmp_path):
    monkeypatch.setattr(search, "CHEAP_FILTER", 1.0)
    monkeypatch.setattr(search, "FILTER_FLOPS", 1)
    model = f"{shutil.copy(planted.__file__, tmp_path / 'net.py')}:Window(frames=3)"
    report = analyze(model, axes="precision", out=tmp_path / "out", layout="btchw", window=3, size_multiple=2)
    folder, clip = tmp_path / "out" / "reduced", report.export(tmp_path / "clip.onnx", clip_size=(2, 20, 26))
    paths = folder / "model.onnx", clip, folder / "model-float.onnx"
    gates = [sum(node.op_type == "Reciprocal" for node in onnx.load(path).graph.node) for path in paths]
    assert gates == [3, 3, 0] and count_int8_layers(paths[0].read_bytes()) == 6
    lq = planted.clips(1, frames=3, side=22, seed=8)[0].transpose(0, 1)[None] * 2 - 1
    torch.testing.assert_close(*(forward_clip(loader.load(path).model, lq) for path in (folder, paths[0])))


def test_export_never_overwrites_another_file(windowed, tmp_path):
    (tmp_path / "theirs.onnx").write_bytes(b"theirs")
    for name in ("theirs.onnx", "model.pth"):
        with pytest.raises(UserError, match=name):
            windowed[0].export(tmp_path / name)
    assert windowed[0].export(windowed[0].export(tmp_path / "ours.onnx")).is_file()
    assert (tmp_path / "theirs.onnx").read_bytes() == b"theirs"


def test_a_folder_says_so_if_its_graph_is_damaged_or_cannot_run(windowed, tmp_path, monkeypatch):
    _, original, out = windowed
    folder, lq = shutil.copytree(out / "reduced", tmp_path / "fast"), torch.rand(1, 3, 2, 16, 16)
    (folder / "model.onnx").write_bytes(b"damaged")
    with pytest.raises(UserError, match=r"model\.onnx"):
        loader.load(folder)
    monkeypatch.setattr(runtime, "unavailable_reason", lambda: "it is missing")
    with pytest.warns(UserWarning, match="PyTorch"):
        torch.testing.assert_close(forward_clip(loader.load(folder).model, lq), forward_clip(original, lq))


def test_a_clip_network_runs_in_parts_and_exports_at_one_size(int8_is_faster, tmp_path):
    model = planted.Net(dead_block=True)
    report = analyze(model, axes="precision,blocks", layout="btchw", min_psnr=40)
    best = report.variants.iloc[-1]
    assert "block" in best["description"] and "int8" in best["description"] and best["within_tolerance"]
    with pytest.raises(UserError, match="clip_size"):
        report.export(tmp_path / "fast.onnx")
    path, clip = report.export(tmp_path / "fast.onnx", clip_size=(4, 24, 24)), LQ[0][None]
    assert count_int8_layers(path.read_bytes()) == 5
    assert (Session(path)(clip)[0] - model(clip)).std() < 0.01
    fast = report.reduce()
    torch.testing.assert_close(torch.export.export(fast, (clip,)).module()(clip), fast(clip))
    fast.train()(clip).sum().backward()
    assert all(weight.grad is not None for weight in fast.parameters())


@pytest.mark.exhaustive
def test_without_a_measured_saving_the_lossless_baseline_is_handed_over(monkeypatch, tmp_path):
    monkeypatch.setattr(timing, "seconds_of", lambda function, device: 1e6)
    model = planted.Window()
    for weight in model.body[0].conv2.parameters():
        nn.init.zeros_(weight)
    report = analyze(model, axes="precision,blocks", layout="btchw", window=1, size_multiple=2)
    assert report.variants.query("axis == 'blocks'")["within_tolerance"].any()
    assert list(report.variants.iloc[-1][["description", "flops_ratio", "time_ratio_lossless"]]) == ["unchanged", 1, 1]
    assert count_int8_layers(report.export(tmp_path / "same.onnx").read_bytes()) == 0


@pytest.mark.exhaustive
def test_a_lucky_short_timing_does_not_decide(monkeypatch, favour_openvino):
    favour_openvino(monkeypatch)
    reported = {"time_ratio": [1.0] * 8, "time_ratio_lossless": [1.0] * 8}
    monkeypatch.setattr(Timer, "compare", lambda *_, **__: {"time_ratio_lossless": [0.1] * 8})
    monkeypatch.setattr(Timer, "compare_with_both", lambda *_, **__: reported)
    report = analyze(planted.Net(dead_block=True), axes="precision,blocks", layout="btchw", min_psnr=40)
    rows = report.variants.query("axis == 'combined'")
    assert set(rows["time_ratio_lossless"]) == {1} and "no faster" in report.findings["rejected"]
    assert rows.iloc[-1]["description"] == "unchanged"


class NeedsItsBlockLater(planted.Net):
    """Its first block is idle on the short clips of the analysis, and matters from the fourth frame on."""

    def __init__(self):
        super().__init__(dead_block=True, temporal=False)
        self.body[0] = Late()


class Late(planted.Block):
    def forward(self, x):
        weights = 1e-3 + 3.0 * (torch.arange(len(x)) > 2).view(-1, 1, 1, 1)
        return x + weights * self.conv2(F.relu(self.conv1(x)))


def test_a_model_that_fails_on_longer_clips_is_replaced_by_a_milder_one():
    torch.manual_seed(0)
    report = analyze(NeedsItsBlockLater(), axes="blocks", layout="btchw", runtime="torch")
    rows = report.variants.query("axis == 'combined'")
    assert list(rows["within_tolerance"]) == [False, True]
    assert list(rows["flops_ratio"]) == sorted(rows["flops_ratio"])
    assert [bool(list(block.parameters())) for block in report.reduce().body] == [True, False, True]
    assert report.loss_by_frame.query("group == 'held-out'")["frame"].max() == 3


def test_a_folder_that_does_not_run_is_not_handed_over(windowed, tmp_path):
    folder = shutil.copytree(windowed[2] / "reduced", tmp_path / "fast")
    (folder / "model.safetensors").unlink()
    with pytest.raises(RuntimeError, match="safetensors"):
        list(fresh_process.upscale_in_new_process(folder, [(255 * LQ[0]).byte()], "cpu"))


def test_a_network_that_does_not_export_falls_back_to_pytorch():
    class ThroughNumpy(nn.Module):
        def forward(self, image):
            return torch.from_numpy(image.detach().numpy().repeat(2, 2).repeat(2, 3))

    report = analyze(ThroughNumpy(), axes="regions", layout="bchw")
    assert "PyTorch" in report.findings["export"] and report.findings["reduced"].startswith("none")


def test_running_out_of_memory_costs_one_variant(monkeypatch):
    build = execution.build

    def failing_for_controls(network, variant):
        if variant.selection == "random":
            raise torch.OutOfMemoryError
        return build(network, variant)

    monkeypatch.setattr(execution, "build", failing_for_controls)
    report = analyze(planted.Net(dead_block=True), axes="blocks", layout="btchw", runtime="torch")
    assert set(report.variants["selection"]) == {"importance"} and "memory" in report.findings["blocks"]


@pytest.mark.exhaustive
def test_at_most_two_instances_of_the_model_exist_at_once(int8_is_faster):
    alive, counts = weakref.WeakSet(), []

    class Counted(planted.Net):
        def __setstate__(self, state):
            super().__setstate__(state)
            alive.add(self)
            counts.append(len(alive))

    gc.disable()  # a copy must not wait for the garbage collector either
    try:
        analyze(Counted(dead_block=True, duplicates=True), layout="btchw", min_psnr=40)
    finally:
        gc.enable()
    assert max(counts) == 2 and len(counts) > 20


@pytest.mark.exhaustive
def test_a_published_network_runs_without_oasis_in_both_runtimes_and_on_avx2(
    int8_is_faster, published, tmp_path, monkeypatch
):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("span-48")))
    monkeypatch.chdir(tmp_path)
    command = (
        "redundancy --model span-48 --axes precision --crop 32x32 --clips 2 --seeds 1 --workers 1 --budget 1 --out out"
    )
    assert main(command.split()) == 0
    half = pd.read_csv("out/redundancy.csv").query("variant == 'int8' and level < 0.6").set_index("selection")
    assert half.loc["importance", "psnr_to_original"] > half.loc["random", "psnr_to_original"] + 1
    path = Path("out/reduced/model.onnx")
    assert count_int8_layers(path.read_bytes()) >= 12
    frames = frames_to_tensor(builtin.render_clip("flower-turn", frames=1, height=44, width=60, degraded=False).hr)
    np.save("image.npy", (frames / 255).numpy())
    exact = (forward_clip(loader.load("span-48").model, to_network(frames).transpose(0, 1)[None])[:, :, 0] + 1) / 2
    ours = Session(path)(frames / 255)[0]
    assert psnr_between(ours, exact) > 44
    for limit in ({}, {"ONEDNN_MAX_CPU_ISA": "AVX2"}):
        environment = os.environ | {"CI": "true"} | limit  # OpenVINO's own import sends telemetry otherwise
        subprocess.run(
            [sys.executable, "-c", WITHOUT_OASIS, path, "image.npy", "outputs.npz"], env=environment, check=True
        )
        for output in np.load("outputs.npz").values():
            assert psnr_between(torch.from_numpy(output), ours) > 50
    write_clip(Path("in.mkv"), frames, 25)
    assert main(["upscale", "in.mkv", "larger/", "--model", str(path)]) == 0
    assert psnr_between(read_clip(Path("larger")).frames / 255, ours.clamp(0, 1)) > 50
