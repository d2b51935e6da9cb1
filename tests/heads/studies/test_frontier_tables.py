"""Tables of a frontier on rows whose differences and orders are known."""

import itertools

import numpy as np
import pandas as pd
import pytest
from scipy import stats

from oasis.attention.patterns.grid import Grid
from oasis.core.files.tables import TOTALS
from oasis.heads.studies.frontier import measure as frontier
from oasis.heads.studies.frontier import tables as fronts
from oasis.routing import FRAME
from oasis.routing.rules import Choices

RANDOM = fronts.RANDOM
STEPS, CLIPS = (0.3, 0.6), ("a", "b", "c")
ARMS = [name for pair in fronts.ARM_PAIRS for name in pair if name != "budget importance"]  # as in older runs
WORTH = dict.fromkeys(ARMS, 30.0) | {"budget KL": 33.0, RANDOM: 31.0}
CLIP = dict(zip(CLIPS, (0.0, 20.0, -10.0), strict=True))
"""dB that a clip is easier than another: more than any difference between arms."""

STRETCH = stats.t.ppf(0.975, 2) / stats.norm.ppf(0.975) * (3 / 2) ** 0.5
"""Of intervals over three clips."""


def rows(**changed):
    result = []
    for (number, arm), ratio, clip in itertools.product(enumerate(WORTH), STEPS, CLIPS):
        for seed in (0, 1) if arm == RANDOM else (None,):
            psnr = WORTH[arm] + CLIP[clip] + 10 * ratio + (seed or 0)
            mse = 10 ** (-psnr / 10)
            row = {
                **{"arm": arm, "control": int(arm == RANDOM), "seed": seed, "clip": clip},
                **dict.fromkeys(("ratio", "attention_flops_ratio"), ratio),
                **dict.fromkeys((f"{name}_total" for name in TOTALS), number + 100 * ratio),
                **dict.fromkeys(("latent_mse", "latent_mse_rel"), mse),
                **{"latent_mse_total": -psnr, "psnr_to_dense": psnr, "psnr_y": psnr - 1, "psnr_y_dense": psnr},
            }
            result.append(row | changed)
    return pd.DataFrame(result)


def test_differences_are_paired_by_clip_and_step():
    table = fronts.paired_differences(rows())
    one = table[(table["first"] == "budget KL") & (table["second"] == RANDOM) & (table["measure"] == "psnr_to_dense")]
    assert [None if pd.isna(ratio) else ratio for ratio in one["ratio"]] == [0.3, 0.6, None]
    assert one["difference"].to_numpy() == pytest.approx(np.full(3, 33 - 31.5))  # two draws, 1 dB apart
    # The resamples of two draws reach half a dB to either side; arms are stretched as three clips ask for.
    assert one["low"].to_numpy() == pytest.approx(np.full(3, 1.5 - 0.5 * STRETCH))
    assert one["high"].to_numpy() == pytest.approx(np.full(3, 1.5 + 0.5 * STRETCH))
    other = table[(table["first"] == "budget KL") & (table["second"] == "budget harm")]
    assert other[["difference", "low", "high"]].to_numpy() == pytest.approx(
        np.full((6, 3), 3.0)
    )  # clips differ by 30 dB


@pytest.mark.slow
def test_means_over_random_are_paired_and_harm_is_a_geometric_mean():
    table = fronts.means_by_arm(rows()).set_index(["arm", "ratio"])
    kl = table.loc[("budget KL", 0.6)]
    assert [kl["over_random"], kl["over_random_low"], kl["over_random_high"]] == pytest.approx([1.5] * 3)
    assert kl["harm"] == pytest.approx(10 ** (-(33 + 10 / 3 + 6) / 10)) and kl["gain"] == pytest.approx(-1)
    assert set(table["verdict"]) == {"worse"} and set(
        fronts.means_by_arm(rows(psnr_y=30.0, psnr_y_dense=30.05))["verdict"]
    ) == {"same"}
    random = table.loc[(RANDOM, 0.3)]
    assert [random["over_random"], random["over_random_low"], random["over_random_high"]] == pytest.approx(
        [0, -0.5 * STRETCH, 0.5 * STRETCH]
    )


@pytest.mark.slow
def test_equal_outputs_are_no_infinite_gain():
    same = rows(psnr_to_dense=np.inf)
    assert set(fronts.paired_differences(same).query("measure == 'psnr_to_dense'")["difference"]) == {0.0}
    assert set(fronts.means_by_arm(same)["psnr_to_dense"]) == {fronts.MAX_PSNR}


def test_without_ground_truth_there_is_no_quality():
    table = fronts.paired_differences(rows(psnr_y=None, psnr_y_dense=None))
    assert set(table["measure"]) == {"psnr_to_dense"} and fronts.means_by_arm(rows(psnr_y=None))[
        ["gain", "verdict"]
    ].isna().all(axis=None)


def test_sums_that_order_the_harm_are_found():
    table = fronts.prediction_quality(rows()).set_index("statistic")
    right = table.loc["latent_mse"]
    assert [right["spearman"], right["within"], right["within_low"]] == pytest.approx([1, 1, 1])
    # KL is more at higher steps, where harm is less; programs read these columns and numbers.
    assert table.loc["kl_mean"].to_dict() == pytest.approx(
        {
            **{"routings": 2 * (len(WORTH) + 1), "clips": 3},
            **{"spearman": -0.5857356, "spearman_low": -1, "spearman_high": -0.1377589},
            **{"within": 0.7366910, "within_low": 0.0118323, "within_high": 1},
        },
        abs=1e-6,
    )


def test_the_inverse_control_restricts_the_heads_that_lose_most():
    choices = Choices.of_patterns([FRAME], Grid(2, 2, 2), np.array([[[1.0], [2.0], [3.0], [4.0]]]))
    by = dict.fromkeys([*fronts.BUDGETS.values(), *fronts.INVERSE.values()], choices)
    chosen = {columns["arm"]: table.layers for table, columns in frontier._routings_of_step(by, ratio=0.75, seeds=0)}
    assert {chosen[name] for name in fronts.BUDGETS} == {("FFGG",)}
    assert {chosen[name] for name in fronts.INVERSE} == {("GGFF",)}
