"""Gradients estimate what restricting each head does, on planted and on published networks."""

import planted
import pytest
import torch
from scipy.stats import spearmanr

import oasis
from oasis import heads
from oasis.attention.patterns import parse_pattern
from oasis.networks import loader
from oasis.networks.inference import root_of

PIXEL = "window-1x1"


@torch.no_grad()
def ablation(model, run, table):
    dense, errors = run(), []
    for layer, head in zip(table["layer"], table["head"], strict=True):
        with heads.watch(model, heads.change({(layer, head): parse_pattern(PIXEL)})):
            errors.append(float((run() - dense).square().mean()))
    return errors


def test_the_estimate_is_the_error_of_ablation():
    model, image = planted.Attention(), planted.clips(1, frames=1, side=16)[0]
    table = oasis.head_importance(model, lambda: model(image), [PIXEL], passes=32)
    assert table["importance"][0] == 0
    assert list(table["importance"]) == pytest.approx(ablation(model, lambda: model(image), table), rel=0.25, abs=1e-12)
    assert all(item.requires_grad and item.grad is None for item in model.parameters())


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time")
def test_the_heads_axis_restricts_the_head_that_writes_nothing():
    report = heads_axis(planted.Attention())
    rows = report.variants.query("selection == 'importance' and axis == 'heads'").set_index("level")
    assert list(rows["within_tolerance"]) == [True, False, False]
    assert rows.loc[0.25, "psnr_to_original"] == 100 and rows.loc[0.25, "flops_ratio"] < 0.85
    assert set(report.variants["selection"]) == {"importance", "random", "kl"}


def heads_axis(model):
    clips = {"calibration": planted.clips(2, side=48, seed=1), "crop": (16, 16), "frames": 1, "seeds": 1}
    return oasis.analyze(model, planted.clips(2, side=16), axes="heads", layout="bchw", **clips)


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time", "no_reduction")
def test_without_gradients_heads_are_ranked_by_ablation():
    class Frozen(planted.Attention):
        forward = torch.no_grad()(planted.Attention.forward)

    by_ablation, by_gradients = (heads_axis(kind()).importance["importance"] for kind in (Frozen, planted.Attention))
    assert by_ablation[0] == 0 and list(by_ablation) == pytest.approx(list(by_gradients), rel=0.4)


@pytest.mark.slow
@pytest.mark.exhaustive
def test_importance_agrees_with_ablation_on_dat_light(published, monkeypatch):
    from skimage import data

    monkeypatch.setenv("OASIS_WEIGHTS", str(published("dat-light")))
    model = loader.load("dat-light").model
    clip = torch.from_numpy(data.astronaut()[60:188:4, 170:298:4].copy()).permute(2, 0, 1)[None, :, None] / 127.5 - 1
    table = oasis.head_importance(root_of(model), lambda: model(clip), [PIXEL])
    assert len(table) == 54
    some = table.iloc[::7]
    assert spearmanr(some["importance"], ablation(root_of(model), lambda: model(clip), some)).statistic > 0.8
