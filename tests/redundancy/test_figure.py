"""The results by part equal counted FLOPs, and the figure has a panel for every kind of result."""

import pandas as pd
import planted
import pytest

import oasis
from oasis.networks.reduced.steps import Step
from oasis.redundancy.executing import breakdown
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking.axes import apply_steps
from oasis.redundancy.ranking.axis import merge_units
from oasis.redundancy.ranking.planning import plan_axes


@pytest.mark.slow
def test_the_removed_share_of_each_part_equals_a_count_of_the_reduced_model():
    network = planted.network(planted.Branched())
    plans = plan_axes(network, ["channels", "blocks"])
    steps = [
        Step("channels", merge_units(plans["channels"].removals[::3]), plans["channels"].settings),
        Step("blocks", {"flow": [], "gate.attention": []}, plans["blocks"].settings),
    ]
    names = ["flow.fine", "trunk", "gate", "fusion", "tail"]
    reduced = OriginalModel(apply_steps(network.copy(), steps, network), network.calibration, network.options)
    before, after = ([model.flops.get(name, 0) for name in names] for model in (network, reduced))
    before.append(network.count.total - sum(before))
    after.append(reduced.count.total - sum(after))
    parts = pd.DataFrame({"part": [*names, "other"], "flops_share": [flops / sum(before) for flops in before]})
    importance = pd.DataFrame(plans["channels"].units)
    table = breakdown.with_removable(network, parts, importance, {breakdown.REDUCED_MODEL: [steps], "blocks": []})
    expected = [1 - remaining / flops for remaining, flops in zip(after, before, strict=True)]
    assert list(table["removed"]) == pytest.approx(expected, abs=1e-4)
    assert (table["removable_blocks"] == 0).all() and table["removable_heads"].isna().all()


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time")
def test_a_video_network_gets_its_profile_branches_and_named_layers(tmp_path):
    options = {"layout": "btchw", "value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 1}
    options |= {"stateful": False, "crop": (16, 16), "frames": 3, "device": "cpu", "runtime": "torch"}
    calibration, clips = planted.clips(1, side=48, seed=1), planted.clips(2, side=16)
    report = oasis.analyze(planted.Branched(), clips, calibration=calibration, axes="blocks,frames", **options)
    figure = report.figure()
    labels = {label.get_text().split("\n")[0] for axes in figure.axes for label in axes.get_yticklabels()}
    assert {"flow.fine", "gate.attention", "past only", "without t\N{MINUS SIGN}1"} <= labels
    assert "parameters" in figure.get_suptitle() and "FLOPs" in figure.get_suptitle()
    assert "flow.fine" in report.findings["branches"].split("needed")[0]
    report.save(tmp_path)
    shares = pd.read_csv(tmp_path / "temporal.csv").groupby("offset")["share"].mean()
    assert shares[-1] > 0 and shares[1] == 0
    assert pd.read_csv(tmp_path / "costs.csv")["removable_branches"].max() > 0.5
