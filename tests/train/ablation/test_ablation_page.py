from dataclasses import replace
from pathlib import Path

import pandas as pd
import pytest
from PIL import Image

from oasis.core.files import tables
from oasis.train.ablation.page import differences_to_reference, write_figures

DENSE = tables.Ablation(
    study="routing",
    model="m",
    arm="dense",
    rule="uniform:pattern=global",
    control=0,
    seed=None,
    steps=0,
    attention_flops_ratio=1.0,
    kl_total=0.0,
    seconds_ratio=1.0,
    lq="standard",
    clip="a",
    measure="psnr@y",
    value=30.0,
)


def rows(metric: str = "psnr@y", step: float = 1.0) -> list[tables.Ablation]:
    """Three clips; random is worse than dense by 1, 2 and 3 before training, by 0, 1 and 2 with both seeds after."""
    result = []
    for clip, loss in (("a", 1.0), ("b", 2.0), ("c", 3.0)):
        for seed, steps, gain in ((None, 0, 0.0), (0, 5, 1.0), (1, 5, 1.0)):
            dense = replace(DENSE, clip=clip, seed=seed, steps=steps, measure=metric, value=30.0 + (seed or 0))
            other = {
                "arm": "random-0",
                "control": 1,
                "attention_flops_ratio": 0.4,
                "kl_total": 9.0,
                "seconds_ratio": 0.7,
            }
            result += [dense, replace(dense, **other, value=dense.value - step * (loss - gain))]
    return result


@pytest.mark.parametrize(("metric", "step"), [("psnr@y", 1.0), ("gmsd@pyiqa", -1.0)])
def test_differences_are_paired_by_clip_and_seed_and_positive_where_better(metric: str, step: float) -> None:
    result = differences_to_reference(pd.DataFrame(rows(metric, step))).set_index(["arm", "trained"])
    assert result.loc[("dense", 0), "difference"] == result.loc[("dense", 1), "difference"] == 0
    before, after = result.loc[("random-0", 0)], result.loc[("random-0", 1)]
    assert before["difference"] == -2 and after["difference"] == -1
    assert before["low"] < -3 and before["high"] > -1  # of three clips little is known of others
    assert (after["low"], after["high"]) == pytest.approx((before["low"] + 1, before["high"] + 1))  # seeds add no clips
    assert (before["clips"], before["seeds"], after["seeds"]) == (3, 1, 2)


def test_metrics_that_are_best_at_zero_count_by_their_distance_to_it() -> None:
    table = pd.DataFrame(rows("ewarp_excess@true-flow-x1000"))
    table["value"] = table["arm"].map({"dense": 2.0, "random-0": -3.0})
    result = differences_to_reference(table).set_index(["arm", "trained"])
    assert result.loc[("random-0", 0), "difference"] == result.loc[("random-0", 1), "difference"] == -1


@pytest.mark.slow
def test_rows_round_trip_and_figures_are_deterministic(tmp_path: Path) -> None:
    path = tmp_path / "routing.csv"
    tables.write_rows(path, tables.Ablation, rows(), {"frames": 5})
    result, record = tables.read_rows(path, tables.Ablation)
    assert result == rows() and record["frames"] == 5
    written = list(write_figures(path))
    assert [item.name for item in written] == [
        "routing-differences.csv",
        *(f"routing-{name}.{kind}" for name in ("standard", "kl") for kind in ("png", "svg")),
    ]
    first = {item: item.read_bytes() for item in written}
    assert first == {item: item.read_bytes() for item in write_figures(path)}
    assert min(Image.open(tmp_path / "routing-standard.png").size) > 100


@pytest.mark.slow
def test_arms_scored_while_they_learn_show_how_their_differences_move(tmp_path: Path) -> None:
    early = [replace(row, steps=2, value=row.value - (row.arm != "dense")) for row in rows() if row.steps]
    path = tmp_path / "routing.csv"
    tables.write_rows(path, tables.Ablation, [*rows(), *early], {})
    assert {"routing-by-steps.csv", "routing-by-steps.png"} < {item.name for item in write_figures(path)}
    growth = pd.read_csv(tmp_path / "routing-by-steps.csv").set_index(["arm", "steps"])["difference"]
    assert growth["random-0"].to_dict() == {2: -2, 5: -1} and not growth["dense"].any()
    last = pd.read_csv(tmp_path / "routing-differences.csv").set_index(["arm", "trained"])["difference"]
    assert last["random-0", 1] == -1  # the end of the training alone
