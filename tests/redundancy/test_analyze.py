"""`oasis.analyze` finds planted redundancy, claims none where there is none, and survives awkward models."""

import copy
import io
import math

import pandas as pd
import planted
import pytest
import torch
from torch import nn

import oasis
from oasis.errors import UserError
from oasis.networks.reduced.wrappers import Autocast
from oasis.redundancy.executing import timing
from oasis.redundancy.executing.aggregation import mean_scores
from oasis.redundancy.inputs.samples import Cropping, Sample, load_samples
from oasis.redundancy.options import Tolerance
from oasis.redundancy.quality import compare, flicker, is_within, scores
from oasis.redundancy.ranking import planning
from oasis.redundancy.ranking.axes import precision
from oasis.redundancy.reporting.axis_findings import strongest_within_tolerance

pytestmark = pytest.mark.usefixtures("clips_made_once", "counted_time")
CONVENTION = {
    "layout": "btchw",
    "value_range": "0..1",
    "scale": 2,
    "size_multiple": 1,
    "min_size": 1,
    "stateful": False,
}
SMALL = {"calibration": planted.clips(2, side=48, seed=1), "crop": (16, 16), "frames": 3, "seeds": 1, "device": "cpu"}
SMALL |= {"runtime": "torch"}
LQ = planted.clips(3, side=16)


def analyze(model, **options):
    return oasis.analyze(model, LQ, **SMALL | CONVENTION | options)


@pytest.fixture(scope="module")
def redundant(counted_time):
    model = planted.Net(dead_block=True, duplicates=True, temporal=False).train()
    return model, copy.deepcopy(model.state_dict()), analyze(model)


@pytest.mark.slow
def test_planted_redundancy_is_found(redundant):
    report = redundant[2]
    best = strongest_within_tolerance(report.variants).set_index("variant")
    assert best.loc["blocks", "level"] == pytest.approx(1 / 3, abs=1e-3)
    assert best.loc["frames", "level"] == 1
    assert best.loc["channels", "level"] >= 0.25
    blocks = report.importance.query("axis == 'blocks'").set_index("module")["importance"]
    assert blocks.idxmin() == "body.1" and blocks.min() < 1e-6 * blocks.max()
    hidden = report.importance.query("axis == 'channels' and module == 'body.0.conv1'").set_index("unit")["importance"]
    assert {unit % 4 for unit in hidden.nsmallest(4).index} == {0, 1, 2, 3}  # one of each pair
    assert hidden.nsmallest(4).max() < 1e-3 * hidden.nlargest(4).min()


@pytest.mark.slow
def test_a_notebook_shows_the_figure_and_the_axes(redundant):
    page = redundant[2]._repr_html_()
    assert "data:image/png;base64,iVBOR" in page
    assert all(axis in page.lower() for axis in ("channels", "blocks", "frames"))


@pytest.mark.slow
def test_ranking_beats_the_controls(redundant):
    rows = redundant[2].variants.query("axis == 'channels' and level == 0.25").set_index("selection")
    assert set(rows.index) == {"importance", "random", "magnitude"}
    assert rows["psnr_to_original"].idxmax() == "importance"


@pytest.mark.slow
def test_nothing_is_claimed_for_a_network_without_redundancy():
    report = analyze(planted.Net(gain=0.4), axes="channels,blocks,frames,regions")
    assert set(report.variants["axis"]) >= {"channels", "blocks", "frames", "regions"}
    assert not report.variants.query("variant != 'key frames' or flops_ratio < 1")["within_tolerance"].any()
    with pytest.warns(UserWarning, match="copy of the original"):
        assert report.reduce().state_dict().keys() == planted.Net().state_dict().keys()


@pytest.mark.slow
def test_the_reduced_model_is_a_plain_module_with_the_users_call(redundant):
    model, _, report = redundant
    fast, clip = report.reduce(), planted.clips(1, frames=2, side=24, seed=5)[0][None]
    assert type(fast) is planted.Net and all(weight.requires_grad for weight in fast.parameters())
    assert sum(item.numel() for item in fast.parameters()) < 0.7 * sum(item.numel() for item in model.parameters())
    buffer = io.BytesIO()
    torch.save(fast, buffer)
    with torch.no_grad():
        assert (fast(clip) - model(clip)).square().mean().sqrt() < 0.015
        assert torch.equal(torch.compile(fast, fullgraph=True, backend="eager")(clip), fast(clip))
        assert torch.equal(torch.load(io.BytesIO(buffer.getvalue()), weights_only=False)(clip), fast(clip))


@pytest.mark.slow
def test_the_users_module_is_unchanged(redundant):
    model, before, _ = redundant
    assert model.training and all(item.requires_grad and item.grad is None for item in model.parameters())
    assert all(torch.equal(before[name], item) for name, item in model.state_dict().items())
    assert not any(item._forward_hooks or item._forward_pre_hooks for item in model.modules())


@pytest.mark.slow
def test_a_report_saves_figures_and_folders_but_not_over_other_files(redundant, tmp_path):
    report = redundant[2]
    assert report.save(tmp_path / "out") == tmp_path / "out" / "index.html"
    assert (tmp_path / "out" / "redundancy.pdf").read_bytes().startswith(b"%PDF")
    assert len(pd.read_csv(tmp_path / "out" / "clips.csv")) == 3 * len(report.variants)
    assert len(pd.read_csv(report.save(tmp_path / "rows.csv"))) == len(report.variants)
    with pytest.raises(UserError, match="new or empty"):
        report.save(tmp_path)


@pytest.mark.slow
def test_distillation_lets_more_go():
    report = analyze(planted.Net(), axes="channels", min_psnr=30)
    reducer = report._analysis.reducer
    variant = reducer.plans["channels"].batches[-1][0]
    results = (reducer.held_out.score(reducer.network, variant, reducer.build(variant, steps)) for steps in (0, 60))
    before, after = (mean_scores(result["clips"])["psnr_to_original"] for result in results)
    assert after > before + 0.2


@pytest.mark.slow
def test_bfloat16_is_executed_where_it_has_kernels(monkeypatch):
    monkeypatch.setattr(precision, "has_kernels", lambda dtype, _: dtype == "bfloat16")
    report = analyze(planted.Net(), axes="precision")
    rows = report.variants.set_index("variant")
    assert (rows.loc["bfloat16", "execution"], rows.loc["float16", "execution"]) == ("real", "simulated")
    assert math.isnan(rows.loc["float16", "time_ratio"]) and rows.loc["bfloat16", "time_ratio"] > 0
    assert 45 < rows.loc["bfloat16", "psnr_to_original"] < rows.loc["float16", "psnr_to_original"] < 100


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("bfloat16_time", [1.0, 0.5])
def test_a_lower_precision_joins_pruning_only_if_it_saves_time(bfloat16_time, monkeypatch):
    counted = timing.seconds_of

    def seconds_of(function, device):
        models = [value for value in (function.func, *function.args) if isinstance(value, nn.Module)]
        is_lower = any(isinstance(module, Autocast) for model in models for module in model.modules())
        return counted(function, device) * (bfloat16_time if is_lower else 1)

    monkeypatch.setattr(timing, "seconds_of", seconds_of)
    monkeypatch.setattr(precision, "has_kernels", lambda dtype, _: dtype == "bfloat16")
    report = analyze(planted.Net(dead_block=True), axes="precision,blocks")
    chosen = report.variants.query("axis == 'combined'").iloc[-1]
    assert chosen["flops_ratio"] < 0.8
    assert ("bfloat16" in chosen["description"]) == (bfloat16_time < 1)


@pytest.mark.exhaustive
@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
@pytest.mark.usefixtures("no_reduction")
def test_cuda_finds_what_the_cpu_finds():
    model = planted.Net(dead_block=True)
    on_cuda, on_cpu = (
        analyze(model, device=device, axes="blocks,channels", budget=1).importance for device in ("cuda", "cpu")
    )
    assert list(on_cuda["module"]) == list(on_cpu["module"])
    blocks = [list(item.query("axis == 'blocks'")["importance"]) for item in (on_cuda, on_cpu)]
    assert blocks[0] == pytest.approx(blocks[1], rel=0.1, abs=1e-9)


class WithoutAutograd(planted.Net):
    @torch.no_grad()
    def forward(self, x):
        return super().forward(x)


class WithNanGradient(planted.Net):
    def forward(self, x):
        output = super().forward(x)
        return output + (output - output).sqrt()


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("kind", "word"), [(WithoutAutograd, "no_grad"), (WithNanGradient, "NaN"), (planted.Net, "memory")]
)
def test_without_gradients_blocks_are_ranked_by_ablation_and_channels_say_why_not(kind, word, monkeypatch):
    if word == "memory":
        monkeypatch.setattr(planning, "MAX_SAVED_BYTES", 100)
    report = analyze(kind(dead_block=True), axes="channels,blocks,frames")
    assert word in report.findings["channels"] and word in report.findings["blocks"]
    assert set(report.variants["axis"]) == {"blocks", "frames", "combined"}
    blocks = report.importance.set_index("module")["importance"]
    assert blocks.idxmin() == "body.1" and blocks.min() < 1e-6 * blocks.max()


class LateFusion(planted.Net):
    """Its extra layer runs from the third frame on, and it adds in place, so it cannot be trained."""

    def __init__(self):
        super().__init__(dead_block=True)
        self.fuse = nn.Conv2d(planted.WIDTH, planted.WIDTH, 1, bias=False)
        nn.init.dirac_(self.fuse.weight)  # with random weights, it is sometimes weak enough to be removed

    def forward(self, x):
        features = self.head(x[0] - 0.5)
        if len(features) > 2:
            features += 0.1 * self.fuse(features)
        detail = nn.functional.pixel_shuffle(self.tail(self.body(features)), 2)
        return (nn.functional.interpolate(x[0], scale_factor=2.0) + 0.15 * detail)[None]


@pytest.mark.slow
@pytest.mark.exhaustive
def test_short_clips_and_failed_distillation_cost_only_themselves():
    stills = planted.clips(2, frames=1, side=48, seed=1)
    options = SMALL | CONVENTION | {"calibration": stills, "axes": "channels,blocks", "finetune": 2}
    with pytest.warns(UserWarning) as caught:
        report = oasis.analyze(LateFusion(), [*LQ, LQ[0][:1]], **options)
    output = " ".join(str(item.message) for item in caught)
    assert "clip-3" in output and "--finetune" in output
    assert {"channels", "blocks", "combined"} == set(report.variants["axis"])
    assert report.reduce(finetune=0)(LQ[0][None]).shape == (1, 3, 3, 32, 32)


@pytest.mark.slow
def test_a_function_gets_the_axes_that_need_only_inputs_and_outputs():
    net = planted.Net(temporal=False).requires_grad_(False)
    report = analyze(lambda clip: net(clip), axes="channels,blocks,heads,frames,regions")
    assert set(report.variants["axis"]) == {"frames", "regions"}
    assert report.variants.query("axis == 'regions'")["time_ratio"].isna().all()


@pytest.mark.slow
def test_a_model_that_returns_nan_is_rejected():
    model = planted.Net()
    nn.init.constant_(model.tail.bias, math.nan)
    with pytest.raises(UserError, match="NaN"):
        analyze(model)


@pytest.mark.parametrize(
    ("options", "word"),
    [
        ({"axes": "layers"}, "axes"),
        ({"max_drop": -1}, "max_drop"),
        ({"runtime": "tensorrt"}, "runtime"),
        ({"size": (8, 64)}, "--size"),
        ({"budget": 0}, "budget"),
        ({"modules": "decoder"}, "body"),
        ({"gt": planted.clips(3, side=48)}, "48x48"),
        ({"calibration": [255.0 * LQ[0]]}, r"0\.\.1"),
    ],
)
def test_bad_input_is_named(options, word):
    with pytest.raises(UserError, match=word):
        analyze(planted.Net(), **options)


def test_a_black_frame_does_not_decide_the_psnr():
    gt = (255 * planted.clips(1)[0]).to(torch.uint8).index_fill(0, torch.tensor(0), 0)
    output = 0.9 * gt / 255
    assert scores(output, gt, None)["psnr"] == scores(output[1:], gt[1:], None)["psnr"]
    assert scores(output[:1], gt[:1], None)["psnr"] == 60


@pytest.mark.parametrize("with_gt", [True, False])
@pytest.mark.parametrize("flat_error", [0.0, 0.1])
def test_flat_frames_and_clips_count_only_if_they_make_the_result_worse(with_gt, flat_error):
    textured = (255 * planted.clips(1)[0]).to(torch.uint8)
    clips = {"textured": textured, "fading": textured.index_fill(0, torch.tensor([0, 1]), 0), "black": 0 * textured}
    rows = []
    for name, frames in clips.items():
        sample, original = Sample(name, frames, frames if with_gt else None), 0.95 * frames / 255
        is_flat = (frames == 0).flatten(1).all(1).view(-1, 1, 1, 1)
        output = original + torch.where(is_flat, flat_error, -0.01)
        rows.append(compare(output, original, sample, scores(original, sample.gt, None), None))
    means, alone = mean_scores(rows), mean_scores(rows[:1])
    assert alone["psnr_to_original"] == pytest.approx(41.32, abs=0.01)  # 1 % of the range of luma
    assert means["psnr_to_original"] == pytest.approx(23.8 if flat_error else 41.32, abs=0.1)
    assert means["psnr_change"] == pytest.approx(alone["psnr_change"], abs=0.1, nan_ok=True)


def test_flicker_sees_an_error_that_changes_but_not_one_that_stays():
    gt = (200 * planted.clips(1, frames=4)[0]).to(torch.uint8)
    sample, signs = Sample("clip", gt, gt), torch.tensor([1, -1, 1, -1]).view(4, 1, 1, 1)
    assert flicker((gt + 5) / 255, sample) == pytest.approx(0, abs=1e-3)
    assert flicker((gt + 5 * signs) / 255, sample) == pytest.approx(10 * 219 / 255, abs=1e-2)


def test_no_clip_both_calibrates_and_judges():
    clean = planted.clips(6, side=48)
    cropping = Cropping(frames=2, crop=(16, 16), scale=2, max_clips=6, degradation="bicubic")
    calibration, held_out = load_samples(None, clean, None, cropping)
    assert [item.name[-1] for item in (*calibration, *held_out)] == list("024135")
    assert held_out[0].lq.shape == (2, 3, 16, 16) and held_out[0].gt.shape == (2, 3, 32, 32)
    with pytest.raises(UserError, match="--calibration"):
        load_samples(None, clean[:2], clean[:2], cropping)


@pytest.mark.parametrize(
    ("change", "to_original", "lpips", "expected"),
    [(-0.09, 45, 0.0, True), (-0.11, 45, 0.0, False), (0.5, 30, math.nan, False), (0.0, 45, 0.02, False)],
)
def test_a_blurrier_output_does_not_pass_by_its_higher_psnr(change, to_original, lpips, expected):
    means = {"psnr_change": change, "psnr_to_original": to_original, "psnr_original": 28, "lpips_change": lpips}
    assert is_within(means, Tolerance()) == expected
