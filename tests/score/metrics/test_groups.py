import importlib
import io
import math
import pickle
import re

import numpy as np
import pytest
import torch
from messages import assert_mentions, raises_about

from oasis.data import weights
from oasis.score import registry
from oasis.score.metrics import flow, groups, perceptual
from oasis.score.metrics.meter import Frame, Pairwise, Result, Setting, Unavailable, measure_clip
from oasis.score.registry import METRICS

BLACK = np.zeros((99, 176, 176, 3), dtype=np.uint8)
RAMP = np.tile(np.arange(192, dtype=np.uint8)[:, None], (176, 1, 3))


def scored(names, frames):
    """Score a clip against itself, as `oasis.score` does: what raises is dropped with the measures of its group."""
    height, width = frames[0].shape[:2]
    meters, errors = groups.make_meters(names, Setting(clip="clip", frames=len(frames), height=height, width=width))
    assert not errors
    values, reasons = {}, {}
    for group in meters:
        try:
            for rgb in frames:
                group.meter.add(Frame(rgb), Frame(rgb))
            results = group.meter.result()
            values |= {name: result.value for name, result in results.items() if result.status == "ok"}
            reasons |= {name: result.reason for name, result in results.items() if result.status != "ok"}
        except ValueError as error:
            reasons |= dict.fromkeys(group.names, str(error))
    return values, reasons


def test_a_metric_that_fails_takes_no_other_along(monkeypatch):
    metric = perceptual._pyiqa_metric  # whether VIF of a ramp is NaN depends on rounding
    monkeypatch.setattr(
        perceptual,
        "_pyiqa_metric",
        lambda name, device: (lambda *_: math.nan) if name == "vif" else metric(name, device),
    )
    values, reasons = scored(["ms_ssim@pyiqa", "vif@pyiqa", "gmsd@pyiqa"], [RAMP])
    assert values == pytest.approx({"ms_ssim@pyiqa": 1, "gmsd@pyiqa": 0})
    assert list(reasons) == ["vif@pyiqa"] and "is nan" in reasons["vif@pyiqa"]
    flat = [np.full((64, 64, 3), 90, dtype=np.uint8)] * 5
    values, reasons = scored(["psnr@rgb", "psnr@tecogan", "ssim@tecogan", "ssim@y"], flat)
    assert values == {"psnr@rgb": math.inf, "psnr@tecogan": math.inf, "ssim@y": 1}
    assert set(reasons) == {"ssim@tecogan"}
    values, reasons = scored(["tof@farneback", "flicker@static"], [RAMP, np.roll(RAMP, 9, axis=1)])
    assert (set(values), set(reasons)) == ({"tof@farneback"}, {"flicker@static"})


def test_an_error_and_its_excess_share_one_flow(monkeypatch):
    calls = []
    dis = flow.dis_flow
    monkeypatch.setattr(flow, "dis_flow", lambda *pair: calls.append(pair) or dis(*pair))
    scored(["ewarp@dis-full-occ-x1000", "ewarp_excess@dis-full-occ-x1000"], [RAMP] * 3)
    assert len(calls) == 4  # two pairs, forward and backward


IN_TIME = ("seams", "ewarp", "tof", "tlp", "flicker", "boundary", "colour", "dover", "fastervqa", "vmaf")


def test_three_frames_are_taken_of_metrics_that_look_at_single_frames():
    for name in METRICS:
        if name.startswith(IN_TIME) or name.endswith("@tecogan"):
            with pytest.raises(ValueError, match=r"consecutive frames|TecoGAN"):
                registry.find(f"{name}-3f")
        else:
            assert registry.find(f"{name}-3f").what.endswith("; frames 0, 50, 99 only")
            assert registry.find(f"{name}-every10").what.endswith("; 1 frame in 10 only")
    with raises_about("boundary@chunk-5-3f consecutive"):
        registry.find("boundary@chunk-5-3f")


def test_three_frames_are_those_and_no_others():
    frames = [np.full((12, 12, 3), number, dtype=np.uint8) for number in range(101)]
    (group,), _ = groups.make_meters(["psnr@rgb-3f"], Setting(clip="clip", frames=101, height=12, width=12))
    for number, rgb in enumerate(frames):
        group.meter.add(Frame(rgb + np.uint8(1 + (number not in (0, 50, 99)))), Frame(rgb))
    result = group.meter.result()["psnr@rgb-3f"]
    assert result.numbers == (0, 50, 99)
    assert result.series == pytest.approx([20 * math.log10(255)] * 3)
    (group,), _ = groups.make_meters(["psnr@rgb-every40"], Setting(clip="clip", frames=101, height=12, width=12))
    for rgb in frames:
        group.meter.add(Frame(rgb), Frame(rgb))
    assert group.meter.result()["psnr@rgb-every40"].numbers == (0, 40, 80)


def test_ends_are_left_out_and_squared_errors_pooled():
    errors = (1, 2, 4, 8, 16, 32)
    names = ["psnr@rgb-skip2", "psnr@rgb-first2", "psnr@rgb-pooled", "psnr@rgb-crop4-pooled-skip1"]
    actual, rejected = groups.make_meters(names, Setting(clip="clip", frames=6, height=12, width=12))
    for error in errors:
        for group in actual:
            group.meter.add(Frame(np.full((12, 12, 3), error, np.uint8)), Frame(np.zeros((12, 12, 3), np.uint8)))
    results = {name: result for group in actual for name, result in group.meter.result().items()}
    assert not rejected and [results[name].numbers for name in names] == [(2, 3), (0, 1), tuple(range(6)), (1, 2, 3, 4)]
    for name, part in (("psnr@rgb-pooled", errors), ("psnr@rgb-crop4-pooled-skip1", errors[1:5])):
        assert results[name].value == pytest.approx(10 * math.log10(255**2 / np.mean(np.square(part))))
    with raises_about("-pooled PSNR"):
        registry.find("ssim@y-pooled")


def measured(name, clip, reference=None, **facts):
    make = importlib.import_module(groups.module_of(name)).make
    return measure_clip(make, [name], clip, reference, **facts)[name]


@pytest.mark.parametrize(
    ("name", "frames", "reason"),
    [
        ("ssim@tecogan", 4, "TecoGAN.* 5.* 4"),
        ("tof@tecogan", 4, "TecoGAN.* 5.* 4"),
        ("tof@tecogan", 5, "consecutive.* 5 frames"),
        ("flicker@vbench", 1, "flicker@vbench.*consecutive.* 1"),
        ("ewarp@dis-full-occ-x1000", 1, "the clip has 1"),
        ("ewarp@true-flow-x1000", 2, "flow.*built-in"),
        ("colour@drift", 15, "colour@drift.* 8 .* 15"),
        ("boundary@chunk-5", 5, "none.* 4 pairs.*cuts: none"),
        ("boundary@cut", 5, "none.* 4 pairs.*cuts: none"),
        ("boundary@chunk-2", 1, "none of its 0 pairs"),
        ("boundary@tile-176x176", 2, "no seam.*176x176"),
        ("psnr@rgb-3f", 99, "0, 50, 99.* 99 frames"),
        ("psnr@rgb-skip3", 6, "6 frames.* 6"),
    ],
)
def test_clips_that_do_not_fit_are_rejected_with_a_message(name, frames, reason):
    with pytest.raises((ValueError, Unavailable), match=reason):
        measured(name, BLACK[:frames], BLACK[:frames])


COMPARING = [name for name, metric in METRICS.items() if metric.needs in ("reference", "input") and not metric.weights]


@pytest.mark.parametrize("name", [name for name in COMPARING if "true-flow" not in name])
def test_a_metric_that_compares_needs_a_reference(name):
    with pytest.raises(ValueError, match="given no reference frame"):
        measured(name, BLACK[:17], cuts=(8,))


WITH_WEIGHTS = {metric.weights[0]: name for name, metric in METRICS.items() if metric.weights}


@pytest.mark.parametrize("weight", WITH_WEIGHTS)
def test_without_weights_a_metric_says_what_brings_them(weight, folder):
    sentence = f"{weights.WEIGHTS[weight].file} {folder} fetch"
    with raises_about(f"{sentence} {weight}", weights.MissingWeights):
        measured(WITH_WEIGHTS[weight], BLACK[:9])


@pytest.mark.slow
@pytest.mark.parametrize("weight", WITH_WEIGHTS)
@pytest.mark.sampled(2)
def test_other_files_are_rejected_as_weights(weight, folder):
    other = io.BytesIO()
    torch.save({"weight": torch.zeros(1)}, other)
    for content in (b"Not Found", pickle.dumps(print, protocol=2), other.getvalue()):
        for item in registry.find(WITH_WEIGHTS[weight]).weights:
            (folder / weights.WEIGHTS[item].file).write_bytes(content)
        with pytest.raises(ValueError, match=f"{folder}/.*contain.*weights") as caught:
            measured(WITH_WEIGHTS[weight], BLACK[:9])
        assert "\n" not in str(caught.value)


def test_a_near_name_is_offered():
    with pytest.raises(ValueError, match=r"'ewarp@true-flow'.*ewarp@true-flow-x1000\?"):
        registry.find("ewarp@true-flow")


@pytest.mark.parametrize(
    ("typed", "name"),
    [
        ("psnry", "psnr@pyiqa-y"),
        ("ssimc", "ssim@pyiqa-rgb"),
        ("lpips-vgg", "lpips@vgg"),
        ("PSNR_Y", "psnr@y"),
        ("psnry-crop4", "psnr@pyiqa-y-crop4"),
        ("ms-ssim", "ms_ssim@pyiqa"),
        *((typed, "psnr@y ssim@y") for typed in ("psnr,ssim", "psnr ssim", "psnr, ssim", "PSNR,SSIM", " psnr;ssim,")),
    ],
)
def test_names_of_pyiqa_and_other_spellings_mean_the_same_metric(typed, name):
    assert " ".join(registry.parse_names(typed)) == name


@pytest.mark.parametrize("typed", ["clipiqa+", "lpips+", "lpips-vgg+", "musiq-ava", "niqe_matlab", "ilniqe"])
def test_another_metric_is_not_taken_for_a_misspelt_one(typed):
    with pytest.raises(ValueError, match=re.escape(typed)) as error:
        registry.parse_names(typed)
    assert "did you mean" not in str(error.value)


def test_frames_that_are_too_small_are_rejected_early(monkeypatch):
    """One pixel below the limit; that the limit itself is measured, the tests of the measures show."""
    monkeypatch.setattr(weights, "weights_state", lambda name: "here")
    for metric in (*METRICS.values(), registry.find("ssim@y-crop3")):
        if metric.smallest > 1:
            small = Setting(clip="clip", frames=101, height=metric.smallest - 1, width=400)
            meters, errors = groups.make_meters([metric.name], small)
            assert not meters
            assert_mentions(str(errors[metric.name]), f"{metric.name} {metric.smallest} small")
    assert registry.find("ssim@y-crop3").smallest == 17


def filled(scores, frames):
    meter = Pairwise(scores, Setting(clip="clip", frames=frames, height=2, width=2))
    for level in range(frames):
        meter.add(Frame(np.full((2, 2, 3), level, dtype=np.uint8)), None)
    return meter


def levels(number, before, now):
    return 10 * float(before.output.rgb.mean()) + float(now.output.rgb.mean())


def test_every_pair_is_scored_once_in_order():
    result = filled({"a@b": levels, "c@d": lambda number, before, now: number if number != 2 else "no"}, 4).result()
    assert result["a@b"] == Result(value=(1 + 12 + 23) / 3, series=(1, 12, 23), numbers=(1, 2, 3))
    assert result["c@d"] == Result(value=2, series=(1, 3), numbers=(1, 3))


def test_what_is_no_number_is_rejected():
    result = filled({"a@b": lambda number, before, now: math.nan}, 2).result()["a@b"]
    assert result.status == "failed" and math.isnan(result.value)
    assert_mentions(result.reason, "a@b frame 1")


def test_clips_without_a_pair_that_counts_are_rejected():
    nothing = {"a@b": lambda number, before, now: "all is dark"}
    with raises_about("a@b pair dark"):
        filled(nothing, 3).result()
    with raises_about("a@b consecutive 1"):
        filled(nothing, 1)
    assert filled({}, 1).result() == {}


def test_a_metric_without_weights_is_skipped_also_on_frames_that_are_too_small(folder):
    _, errors = groups.make_meters(["musiq@pyiqa"], Setting(clip="a", frames=1, height=24, width=24))
    assert isinstance(errors["musiq@pyiqa"], weights.MissingWeights)
