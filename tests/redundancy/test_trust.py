"""What "verified" and "faster" rest on: the saved bytes, a cache without failures, and timings that admit noise."""

import contextlib
import inspect
import json
import shutil
import traceback
import warnings
from pathlib import Path

import numpy as np
import planted
import pytest
import torch

import oasis
from oasis.core import files
from oasis.core.runs import failures
from oasis.core.runs.store import Store
from oasis.data import builtin
from oasis.errors import UserError
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.upscaler import load_network
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing import exporting, timing
from oasis.redundancy.inputs import samples
from oasis.redundancy.reducing import fresh_process

pytestmark = pytest.mark.usefixtures("clips_made_once", "undrawn")
SMALL = {"calibration": planted.clips(2, side=48, seed=1), "crop": (16, 16), "frames": 3, "device": "cpu"}
SMALL |= {"value_range": "0..1", "stateful": False, "layout": "btchw", "axes": "blocks"}
LQ = planted.clips(3, frames=4, side=24)


def idle_window():
    torch.manual_seed(0)
    model = planted.Window()
    for weight in model.body[0].conv2.parameters():
        weight.data *= 1e-4
    return model


def test_the_cache_stores_no_failure_and_nothing_that_was_computed_from_one(tmp_path):
    def run(fails):
        cache = Cache(Store(tmp_path))

        def recovers():
            if fails:
                failures.note()
            return {"value": fails}

        inner = cache.record("inner", lambda: {"error": "no memory"} if fails else {})
        outer = cache.record("outer", lambda: {"value": "error" in cache.record("inner", dict)})
        return "error" in inner, outer["value"], cache.record("other", recovers)["value"]

    assert [run(True), run(False), run(True)] == [(True,) * 3, (False,) * 3, (False,) * 3]


def test_the_built_in_clips_that_are_named_are_scored_and_the_others_calibrate():
    cropping = samples.Cropping(frames=1, crop=(16, 16), scale=2, max_clips=2, degradation="bicubic")
    for split in ("train", "test"):
        calibration, scored = samples.load_samples(f"builtin-{split}", None, None, cropping)
        assert {clip.name for clip in scored} <= set(builtin.builtin_clip_names(split))
        assert not {clip.name for clip in calibration} & {clip.name for clip in scored}


def in_this_process(folder, clips, device):
    model = load_network(folder, device).model
    return (fresh_process.upscale(model, lq, device) for lq in clips)


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time")
@pytest.mark.filterwarnings("ignore")
@pytest.mark.exhaustive
@pytest.mark.parametrize("first", range(8))
def test_after_running_out_of_memory_anywhere_the_next_run_gives_the_undisturbed_result(first, tmp_path, monkeypatch):
    """The first call of the model from each place in the analysis fails once. A case takes every eighth place."""
    model = f"{shutil.copy(planted.__file__, tmp_path / 'net.py')}:Net(dead_block=True)"
    monkeypatch.setattr(fresh_process, "upscale_in_new_process", in_this_process)
    forward, stages, failing = CustomNetwork.forward, [], set()

    def forward_or_fail(self, lq):
        codes = (frame.f_code for frame, _ in traceback.walk_stack(inspect.currentframe()))
        callers = [(Path(code.co_filename), code.co_name) for code in codes if "/oasis/redundancy/" in code.co_filename]
        path, function = callers[0]
        stage = path.name, function, any("search" in str(other) for other, _ in callers)
        if function != "analyze" and stage not in stages:
            stages.append(stage)
        if stage in failing:
            failing.remove(stage)
            raise torch.OutOfMemoryError("out of memory")
        return forward(self, lq)

    def analyze(name):
        options = SMALL | {"axes": "blocks,frames", "runtime": "torch", "max_clips": 2}
        report = oasis.analyze(model, LQ, out=tmp_path / name, **options)
        return report.findings, report.variants.to_csv(), files.sha256(tmp_path / name / "reduced/model.safetensors")

    monkeypatch.setattr(CustomNetwork, "forward", forward_or_fail)
    expected = analyze("undisturbed")
    assert "block" in expected[0]["reduced"] and len(stages) >= 12
    for number, stage in enumerate(stages[first::8]):
        failing.add(stage)
        with contextlib.suppress(torch.OutOfMemoryError, UserError, FileNotFoundError):
            analyze(str(number))
        assert not failing and analyze(str(number)) == expected, stage


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("counted_time", "warm_processes")
def test_a_verification_belongs_to_the_files_that_are_handed_over(tmp_path):
    torch.save(idle_window().state_dict(), tmp_path / "net.pth")
    model = f"{shutil.copy(planted.__file__, tmp_path / 'net.py')}:Window"
    options = SMALL | {"weights": tmp_path / "net.pth", "window": 1, "size_multiple": 2, "out": tmp_path / "out"}
    report = oasis.analyze(model, LQ, **options)
    folder = tmp_path / "out" / "reduced"
    verified = json.loads((folder / "reduced.json").read_text())["measured"]["verified_files"]
    assert {"model.onnx", "model-float.onnx", "model.safetensors"} < verified.keys()
    next((tmp_path / "out" / "work").glob("*/model-*/model-float.onnx")).write_bytes(b"damaged")
    with pytest.raises(UserError, match="changed"):
        report.export(tmp_path / "fast.onnx", quantized=False)
    oasis.analyze(model, LQ, **options)
    assert {name: files.sha256(folder / name) for name in verified} == verified


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.usefixtures("counted_time")
@pytest.mark.parametrize("runtime", ["torch", "openvino"])
def test_a_graph_that_computes_something_else_is_never_handed_over(runtime, tmp_path, monkeypatch):
    export_frame = exporting.export_frame

    def wrong_if_pruned(model):
        is_pruned = not list(model.network.body[0].parameters())
        with model.network.register_forward_hook(lambda _, __, output: output + 0.01 * is_pruned):
            return export_frame(model)

    monkeypatch.setattr(exporting, "export_frame", wrong_if_pruned)
    report = oasis.analyze(idle_window(), LQ, **SMALL, window=1, size_multiple=2, runtime=runtime)
    if runtime == "torch":
        assert "block" in report.findings["reduced"] and "another result" in report.findings["export"]
        with pytest.raises(UserError, match="another result"):
            report.export(tmp_path / "fast.onnx")
    else:
        assert (
            report.variants.iloc[-1]["description"] == "unchanged" and "another result" in report.findings["rejected"]
        )


class FailsOnWideFrames(planted.Net):
    def forward(self, clip):
        return super().forward(clip) * (torch.nan if clip.shape[-2:] == (28, 28) else 1)


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time")
@pytest.mark.parametrize("failing", [1, 2])
def test_a_clip_that_cannot_be_verified_is_named_and_most_clips_must_be(failing):
    wide = planted.clips(failing, frames=4, side=28, seed=3)
    clips = {f"wide-{number}": clip for number, clip in enumerate(wide)} | dict(zip("ab", LQ[failing:], strict=False))
    with warnings.catch_warnings(record=True, action="always") as caught:
        report = oasis.analyze(FailsOnWideFrames(dead_block=True), clips, **SMALL, runtime="torch", size=(24, 24))
    if failing == 1:
        assert "wide-0" in report.findings["warning"] and any("wide-0" in str(item.message) for item in caught)
        assert "warning" in report.summary["Speed"]
        assert set(report.loss_by_frame.query("group == 'held-out'")["clip"]) == {"a", "b"}
    else:
        assert "verified" not in report.findings and "wide-0, wide-1" in report.findings["rejected"]


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time")
def test_a_noisy_machine_gets_a_warning(monkeypatch):
    counted, generator = timing.seconds_of, np.random.default_rng(0)
    monkeypatch.setattr(timing, "seconds_of", lambda *call: 1e-9 * counted(*call) * generator.lognormal(0, 3))
    with pytest.warns(UserWarning, match="noisy"):
        report = oasis.analyze(planted.Net(dead_block=True), LQ, **SMALL, runtime="torch")
    assert report.findings["warning"].count("noisy") == 1 and "64 rounds" in report.findings["warning"]
    assert "noise" in report.summary["Speed"] and "warning" not in report.summary["Speed"]


class MattersOnTheRight(planted.Block):
    """A block that is idle on the analysed crops, of which it sees 8 columns."""

    def forward(self, x):
        weights = 1e-4 + 2.0 * (torch.arange(x.shape[-1]) >= 9)
        return x + weights * self.conv2(self.conv1(x).relu())


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time")
def test_a_stricter_export_leaves_the_model_of_the_report_intact(tmp_path):
    torch.manual_seed(0)
    model = planted.Window()
    model.body = torch.nn.Sequential(MattersOnTheRight())
    gt = [model(clip[:, None]).detach().clamp(0, 1).squeeze(1) for clip in LQ]
    gt = [(clip + 0.05 * torch.randn_like(clip)).clamp(0, 1) for clip in gt]
    report = oasis.analyze(model, LQ, gt=gt, **SMALL, window=1, size_multiple=2, runtime="torch", max_drop=10)
    loose = report.export(tmp_path / "loose.onnx").read_bytes()
    assert len(report.export(tmp_path / "strict.onnx", 0.01).read_bytes()) > len(loose)  # it has the block
    assert report.export(tmp_path / "again.onnx").read_bytes() == loose
    report.save(tmp_path / "out")
    assert (tmp_path / "out" / "reduced" / "model.onnx").read_bytes() == loose
