"""Without ground truth, variants are judged in units of the network's distance to itself."""

import itertools
import math
import runpy
from pathlib import Path

import pandas as pd
import planted
import pytest
import torch
import torch.nn.functional as F

import oasis
from oasis.data import builtin
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.networks.keyframes.settings import SELF_FITTING, KeyFrameSettings
from oasis.redundancy import quality, self_distance
from oasis.redundancy.executing.aggregation import mean_scores
from oasis.redundancy.inputs.samples import Sample
from oasis.redundancy.options import Tolerance
from oasis.redundancy.reducing import fresh_process
from oasis.score.metrics import of_tensors

ROOT, SOME = Path(__file__).parents[2], [1, 2]
NO_GT = dict.fromkeys(("psnr_original", "psnr_change", "lpips_change"), math.nan) | {"psnr_to_original": 36.0}


def stand_in(one, other):
    """Has the size of LPIPS, and needs no weights."""
    return 20 * (one - other).square().mean()


def noisy(frames, levels, seed):
    noise = levels * torch.randn(frames.shape, generator=torch.Generator().manual_seed(seed))
    return (frames + noise).round().clamp(0, 255).byte()


def used(variant, original, flipped, distance=stand_in):
    unit = self_distance.measure(original[SOME], flipped[SOME], distance)
    return self_distance.shares(self_distance.compare(variant, original, unit, SOME, distance))


@pytest.fixture(scope="module")
def photo():
    return frames_to_tensor(builtin.render_clip("flower-turn", frames=3, height=192, width=256, degraded=False).hr)


@pytest.fixture(scope="module")
def experiment():
    return runpy.run_path(str(ROOT / "benchmarks" / "experiments" / "self_distance.py"))


@pytest.mark.parametrize(
    ("self_levels", "levels", "passes"),
    [(6, 6, True), (2, 6, False), (0, 0.4, True), (0, 3, False), (100, 25, False)],
    ids=["one unit", "nine units", "symmetric, invisible", "symmetric, visible", "lopsided"],
)
def test_the_same_change_passes_only_where_the_network_differs_as_much_from_itself(self_levels, levels, passes, photo):
    shares = used(noisy(photo, levels, 0), photo, noisy(photo, self_levels, 1))
    assert (max(shares.values()) <= 1) == passes


def test_a_ruined_smooth_tile_of_a_frame_that_was_not_flipped_fails_beside_detail():
    original = torch.full((20, 3, 128, 256), 128, dtype=torch.uint8)
    original[..., 128:] = noisy(original[..., 128:], 50, 0)
    flipped, variant = original.clone(), original.clone()
    flipped[..., 128:] = noisy(original[..., 128:], 15, 1)
    variant[17, :, 32:64, 32:64] += 15
    assert [name for name, share in used(variant, original, flipped).items() if share > 1] == ["tile"]


def test_one_bad_clip_is_not_hidden_by_good_ones():
    good = dict.fromkeys(self_distance.COLUMNS, 0.0) | {"self_lpips": 1.0}
    shares = self_distance.shares(self_distance.pool([good] * 5 + [good | {"self_lpips": 4.0}]))
    assert shares["lpips"] == 0.75 and shares["clip"] > 1


@pytest.mark.parametrize(
    ("tolerance", "units", "passes"),
    [
        (Tolerance(), 1.5, True),
        (Tolerance(), 2.5, False),
        (Tolerance(max_distance=3), 2.5, True),
        (Tolerance(), math.nan, False),
        (Tolerance(min_psnr=45), 0.1, False),
        (Tolerance(min_psnr=35), 9.0, True),
    ],
)
def test_min_psnr_replaces_the_rule_if_it_is_given_or_lpips_is_missing(tolerance, units, passes):
    means = NO_GT | dict.fromkeys(self_distance.COLUMNS, 0.0) | {"self_lpips": units}
    assert quality.is_within(means, tolerance) == passes


@pytest.mark.slow
def test_every_planted_fault_in_the_output_of_real_esrgan_is_rejected(photo, experiment, published, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("realesr-general-x4v3", "alexnet")))
    from oasis.score.metrics.perceptual import lpips_network

    model, lpips = oasis.load_model("realesr-general-x4v3", device="cpu").model, lpips_network("alex")
    lq = noisy(F.interpolate(photo.float(), scale_factor=0.25, mode="bicubic", antialias=True), 3, 0)

    def upscale(frames):
        return fresh_process.upscale(model, frames, "cpu").frames

    original, flipped = upscale(lq), self_distance.flipped_output(upscale, lq)
    assert (
        quality.psnr_between(flipped / 255, original / 255) < 45
        and used(flipped, original, flipped, lpips)["lpips"] < 0.5
    )
    for name, fault in experiment["planted_faults"](original).items():
        assert max(used(fault, original, flipped, lpips).values()) > 1, name


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time", "undrawn")
@pytest.mark.parametrize("has_lpips", [True, False])
def test_one_video_is_reduced_and_verified_on_its_own_scenes(has_lpips, tmp_path, monkeypatch, recwarn):
    monkeypatch.setattr(of_tensors, "lpips_function", lambda device: stand_in if has_lpips else None)
    write_clip(tmp_path / "long.mkv", torch.cat(planted.clips(8, frames=10, side=32)).mul(255).byte(), 25)
    options = {"layout": "btchw", "value_range": "0..1", "stateful": False, "runtime": "torch", "device": "cpu"}
    model = planted.Net(dead_block=True)
    report = oasis.analyze(model, tmp_path / "long.mkv", axes="blocks", frames=3, budget=1e12, **options)
    assert report.variants["self_lpips"].notna().all() == has_lpips and report.variants.iloc[-1]["flops_ratio"] < 0.9
    assert any("oasis fetch alexnet" in str(warning.message) for warning in recwarn) != has_lpips
    verified = report.loss_by_frame.groupby("group")["clip"].unique()
    assert list(verified["held-out"]) == ["long@20", "long@60"] and verified["smooth"][0].startswith("long@")
    assert "self-distances" in report.summary["Loss"] if has_lpips else report.summary["Loss"] == "none"


def test_removing_an_invisible_texture_from_a_flat_region_is_no_blur():
    flat = torch.full((3, 3, 64, 64), 128, dtype=torch.uint8)
    assert used(flat, noisy(flat, 0.4, 0), noisy(flat, 0.4, 1))["blur"] < 1
    assert used(flat, noisy(flat, 3, 0), noisy(flat, 3, 1))["blur"] > 1


@pytest.mark.parametrize(("units", "passes"), [(3.5, True), (4.5, False)])
def test_the_flattest_region_of_the_footage_gets_twice_the_limit(units, passes):
    row = NO_GT | dict.fromkeys(self_distance.COLUMNS, 0.0) | {"clip": "sky", "flat": False, "self_lpips": units}
    assert quality.is_within(mean_scores([row | {"is_region": True}]), Tolerance()) == passes
    assert not quality.is_within(mean_scores([row | {"is_region": False}]), Tolerance())


@pytest.mark.slow
def test_on_the_stored_rows_the_limits_reject_every_fault_and_accept_few_large_losses(experiment):
    rows = pd.read_csv(ROOT / "reports" / "redundancy" / "self_distance.csv")
    total = experiment["summary"](rows.query("split == 'judging'"), clips=4).loc["all"]
    assert total["faults"] > 0 and total["faults accepted"] == 0
    assert total["accepted"] > 0 and total["beyond twice"] <= 0.05 * total["accepted"]


@pytest.mark.slow
@pytest.mark.exhaustive  # the test above covers the rule that an analysis uses
def test_the_stored_verdicts_of_every_rule_follow_from_the_stored_rows(experiment):
    stored = ROOT / "reports" / "redundancy"
    table = experiment["summaries"](pd.read_csv(stored / "self_distance.csv"))
    assert table.equals(pd.read_csv(stored / "self_distance_verdicts.csv"))
    assert not table.query("rule == 'self'")["faults accepted"].any()


@pytest.mark.parametrize("offset", [0.5, 1.0, -1.5, 3.5])
def test_an_off_centre_network_gets_no_larger_unit(offset, photo, experiment):
    original, flipped = (noisy(experiment["shifted"](photo, sign * offset), 1, sign) for sign in (1, -1))
    centred = self_distance.measure(noisy(photo, 1, 1), noisy(photo, 1, -1), stand_in)["pixels"]
    assert (original.float() - flipped).square().mean() > 2 * centred
    assert self_distance.measure(original, flipped, stand_in)["pixels"] == pytest.approx(centred, rel=0.3)


def test_with_key_frames_lpips_sees_half_of_the_frames(monkeypatch):
    monkeypatch.setattr(of_tensors, "lpips_function", lambda device: stand_in)
    original = noisy(torch.full((20, 3, 64, 64), 128), 20, 0)
    clip, variant = Sample("clip", original, None), original.clone()
    baseline = quality.self_distances(original, clip, lambda lq: lq, "cpu", is_frame_wise=True)
    variant[9] //= 2
    few, half = (quality.compare(variant / 255, original / 255, clip, baseline, "cpu", count) for count in (4, None))
    expected = stand_in(variant[9] / 255, original[9] / 255) / 10 / self_distance.UNITS["lpips"][0]
    assert few["self_lpips"] == 0 and half["self_lpips"] == pytest.approx(float(expected))


@pytest.mark.slow
@pytest.mark.exhaustive  # shorter tests cover the limit on tiles and the local decisions, on synthetic clips
def test_the_worst_tile_rejects_a_torn_occlusion_and_accepts_local_decisions(shared, published, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("realesr-general-x4v3")))
    model = oasis.load_model("realesr-general-x4v3", device="cpu").model
    lq = read_clip(shared("data/testsets/videolq/035.mp4"), 9).frames[..., 152:328, 176:464]

    def upscale(frames, settings=None):
        return fresh_process.upscale(model, frames, "cpu", key_frames=settings).frames

    original, flipped = upscale(lq), self_distance.flipped_output(upscale, lq[:3])
    torn, local = (upscale(lq, settings) for settings in (KeyFrameSettings(adaptive=True), SELF_FITTING))
    assert used(torn, original, flipped)["tile"] > 1
    assert used(local, original, flipped)["tile"] < 0.9


@pytest.mark.slow
@pytest.mark.exhaustive
def test_the_stored_rows_of_key_frames_are_what_the_code_gives(experiment, shared, published, monkeypatch, tmp_path):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("realesr-general-x4v3", "alexnet")))
    clip = experiment["read"](shared("data/testsets/vid4/city.mkv"), "standard", tmp_path)
    outputs = dict(itertools.islice(experiment["outputs_of"]("realesr-general-x4v3", [clip], [clip], tmp_path), 7))
    rows = pd.DataFrame(experiment["rows_of"](clip, outputs, experiment["stored_lpips"]({}))).set_index("variant")
    stored = pd.read_csv(ROOT / "reports" / "redundancy" / "self_distance.csv", index_col="variant")
    stored = stored.query("clip == 'city' and network == 'realesr-general-x4v3, standard'")
    columns = list(self_distance.COLUMNS)
    assert rows.loc["frames 16", "self_pixels"] > 0
    pd.testing.assert_frame_equal(rows[columns], stored.loc[rows.index, columns], rtol=0.03, atol=0.01)
