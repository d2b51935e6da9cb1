"""Rank correlations and additivity against SciPy and hand-made cases."""

import numpy as np
import pandas as pd
import pytest
from scipy import stats

from oasis.attention.patterns import parse_pattern
from oasis.core.files.tables import Harm
from oasis.heads.studies import resampling
from oasis.heads.studies.harm import tables as harm_tables
from oasis.heads.studies.harm.measure import plan_head_changes

PATTERNS = [parse_pattern(name) for name in ("frame", "window-2x2")]


def cube(seed, shape=(3, 4, 5, 2)):
    return np.random.default_rng(seed).random(shape)


def test_the_first_resample_is_the_sample_and_agrees_with_scipy():
    x, y = cube(0), cube(1)
    rows = harm_tables.rank_correlations({"kl_mean": x, "other": y}, y, ("a", "b"))
    by = {(row["pattern"], row["control"], row["statistic"]): row for row in rows}
    means = x.mean(axis=0), y.mean(axis=0)
    for pattern, numbers in (("a", [0]), ("b", [1]), ("all", [0, 1])):
        one, other = (mean[..., numbers].ravel() for mean in means)
        row = by[pattern, "none", "kl_mean"]
        assert row["spearman"] == pytest.approx(stats.spearmanr(one, other).statistic)
        assert row["kendall"] == pytest.approx(stats.kendalltau(one, other).statistic)
        assert row["low"] <= row["spearman"] <= row["high"] and row["more"] == row["more_low"] == row["more_high"] == 0
        mine = by[pattern, "none", "other"]
        assert mine["spearman"] == pytest.approx(1) and mine["more"] == pytest.approx(1 - row["spearman"])
        cells = [stats.spearmanr(*(m[layer, :, n] for m in means)).statistic for layer in range(4) for n in numbers]
        assert by[pattern, "within", "kl_mean"]["spearman"] == pytest.approx(
            np.mean(cells)
        )  # no ties, so the mean of them


def test_depth_explains_nothing_within_layers_and_random_numbers_nothing_at_all():
    depth = np.broadcast_to(np.arange(4, 0, -1.0)[None, :, None, None], (3, 4, 5, 2))
    harm = depth + 0.01 * cube(2)
    rows = harm_tables.rank_correlations({"kl_mean": cube(3), "depth": depth}, harm, ("a", "b"))
    by = {(row["pattern"], row["control"], row["statistic"]): row for row in rows}
    assert by["all", "none", "depth"]["spearman"] > 0.9 and by["all", "within", "depth"]["spearman"] == 0
    random = by["all", "none", "random"]
    assert abs(random["spearman"]) < 0.05 and random["low"] < -0.2 and random["high"] > 0.2


def test_resamples_repeat_themselves_and_begin_with_the_sample():
    one, other = (resampling.bootstrap_indices(np.random.default_rng(7), 4, 5) for _ in range(2))
    assert np.array_equal(one, other) and np.array_equal(one[0], np.broadcast_to(np.arange(5), (4, 5)))
    weights = resampling.bootstrap_weights(one[:, 0])
    assert weights.sum(axis=1) == pytest.approx(np.ones(len(one))) and len(np.unique(weights, axis=0)) > 5


def rows_of(harm, clips=("a", "b"), together=1.0):
    """Rows of all variants of 2 layers of 3 heads where a joint harm is `together` times the sum of single ones."""
    result = []
    for clip in clips:
        for variant in plan_head_changes((2, 3), PATTERNS, pairs=12, seed=3):
            single = sum(
                harm(clip, *head, item.name) for head, item in zip(variant.heads, variant.patterns, strict=True)
            )
            value = float(single if variant.kind == "head" else together * single)
            result.append(
                Harm(
                    clip=clip,
                    kind=variant.kind,
                    **variant.columns,
                    **dict.fromkeys(("latent_mse", "latent_mse_rel", "pixel_mse"), value),
                    psnr_to_dense=30.0,
                    psnr_y_loss=None,
                )
            )
    return result


def harm_of(clip, layer, head, name):
    return (1 + layer + 3 * head) * (2 if name == "frame" else 5) * (1 if clip == "a" else 10)


@pytest.mark.parametrize("together", [1.0, 1.5])
def test_additivity_finds_the_factor(together):
    rows = rows_of(harm_of, together=together)
    table = harm_tables.additivity_table(harm_tables.joint_and_summed_harm(rows, "latent_mse")).set_index("group")
    assert table["points"].to_dict() == dict(zip(harm_tables.GROUPS, (6, 6, 4), strict=True))
    for name in ("ratio", "slope"):
        assert table[[name, f"{name}_low", f"{name}_high"]].to_numpy() == pytest.approx(np.full((3, 3), together))
    assert table["spearman"].to_numpy() == pytest.approx(np.ones(3))
    assert (table["r2"] == 1).all() if together == 1 else (table["r2"] < 1).all()


def test_additivity_keeps_its_columns_and_numbers():
    harms = np.random.default_rng(0).random((4, 5, 2))
    rows = [("layer", str(case), clip, *harms[clip, case]) for clip in range(4) for case in range(5)]
    table = harm_tables.additivity_table(pd.DataFrame(rows, columns=["group", "what", "clip", "together", "apart"]))
    assert table.iloc[0].to_dict() == pytest.approx(
        {
            **{"group": "layer", "points": 5, "clips": 4},
            **{"slope": 1.1286157, "slope_low": 0.4528701, "slope_high": 2.8600288},
            **{"r2": -2.0774559, "r2_low": -302.8168544, "r2_high": 1.0},
            **{"ratio": 1.2010921, "ratio_low": 0.2143148, "ratio_high": 7.0781426},
            **{"spearman": 0.8, "spearman_low": -1.0, "spearman_high": 1.0},
        }
    )


def test_pairs_are_drawn_from_both_strata_each_once_and_as_the_seed_says():
    def pairs(**changed):
        options = {"shape": (3, 4), "pairs": 20, "seed": 0} | changed
        return [v for v in plan_head_changes(options.pop("shape"), PATTERNS, **options) if v.kind == "pair"]

    sampled = pairs()
    assert len(sampled) == len(set(sampled)) == 20 and sum(v.heads[0][0] == v.heads[1][0] for v in sampled) == 10
    assert sampled == pairs() and sampled != pairs(seed=1)
    assert len(pairs(shape=(1, 3), pairs=1000)) == 3 * 4  # all that there are: three couples, two patterns each
    assert len(pairs(shape=(1, 1))) == 0
    planned = plan_head_changes((3, 4), PATTERNS[:1], pairs=0, seed=0)
    assert [(v.kind, v.first_layer) for v in planned[::4]] == [("head", 0), ("head", 1), ("head", 2), ("layer", 0)]
    assert len(planned) == 12 + 3
