"""Tables of `oasis frontier`: means, paired differences at equal cost, and how well summed losses predict errors."""

from collections.abc import Mapping

import numpy as np
import pandas as pd
from jaxtyping import Float

from oasis.core.files.tables import TOTALS
from oasis.heads.studies.harm.tables import verdicts_against_dense
from oasis.heads.studies.resampling import SUFFIXES, bootstrap_indices, bootstrap_weights, interval_columns
from oasis.routing import rules
from oasis.score.intervals import interval_of_resamples, spearman, spearman_within

BUDGETS = {
    "budget KL": "kl_mean",
    "budget relative KL": "kl_rel",
    "budget output error": "out_err",
    "budget written change": "write_change",
    "budget importance": "importance",
    "budget harm": "latent_mse",
}
"""The loss that each budget routing minimises, by its name in the column `arm`."""
RANDOM, RANDOM_AT_COST = "random, same numbers", "random, same cost"
INVERSE = {"inverse KL": "kl_mean", "inverse harm": "latent_mse"}
"""Controls."""

MAX_PSNR = 150.0
"""PSNR in dB beyond which float32 resolves no difference; identical outputs count as this."""
METRICS = ("psnr_to_dense", "psnr_y")
ARM_PAIRS = tuple(
    (first, second)
    for first, others in {
        "budget KL": (RANDOM, RANDOM_AT_COST, *INVERSE, *BUDGETS, "greedy KL", "threshold KL", "quota KL"),
        "budget output error": (RANDOM,),
        "budget written change": (RANDOM, "budget KL"),
        "budget importance": (RANDOM, "budget KL", "budget harm"),
        "budget harm": (RANDOM, "budget written change", "budget KL", "inverse harm"),
    }.items()
    for second in others
    if second != first
)
"""The selections that are compared. A difference is the first minus the second, so positive favours the first."""


def means_by_arm(rows: pd.DataFrame) -> pd.DataFrame:
    """Return one row per arm and step: means over clips and draws with 95 % bootstrap intervals over both.

    `harm`: geometric mean of latent_mse_rel, as clips differ by orders of magnitude. `psnr_to_dense` in dB.
    `over_random`: the same minus the mean of the random arm of this step on the same clip. `gain`: psnr@y minus that of
    dense on the same clip; `verdict`: whether the routing is as good as dense by it, as `oasis verify` says.
    """
    psnr = rows["psnr_to_dense"].clip(upper=MAX_PSNR)
    random_psnr = psnr[rows["arm"] == RANDOM].groupby([rows["ratio"], rows["clip"]]).mean()
    measured = {
        "harm": np.log10(np.maximum(rows["latent_mse_rel"], 10 ** (-MAX_PSNR / 10))),
        "psnr_to_dense": psnr,
        "over_random": psnr - random_psnr.reindex(pd.MultiIndex.from_frame(rows[["ratio", "clip"]])).to_numpy(),
        "gain": (rows["psnr_y"] - rows["psnr_y_dense"]).astype(float),
    }
    mean_rows = []
    for (arm, ratio), part in rows.groupby(["arm", "ratio"], sort=False, dropna=False):
        draws = {name: _array_of_draws(part, values[part.index]) for name, values in measured.items()}
        resampled = {name: _bootstrap_means(values)[:, 0] for name, values in draws.items()}
        losses = -measured["gain"][part.index].groupby(part["clip"]).mean()
        row: dict[str, object] = {"arm": arm, "control": part["control"].iloc[0], "ratio": ratio}
        row["attention_flops_ratio"] = part["attention_flops_ratio"].mean()
        row |= interval_columns(resampled, part["clip"].nunique())
        row["verdict"] = None if losses.isna().any() else verdicts_against_dense(losses.to_numpy()[None])[0]
        mean_rows.append(row)
    means = pd.DataFrame(mean_rows)
    return means.assign(**{f"harm{suffix}": 10 ** means[f"harm{suffix}"] for suffix in SUFFIXES})


def paired_differences(rows: pd.DataFrame) -> pd.DataFrame:
    """Return the paired differences of ARM_PAIRS at every step, and their mean over steps (ratio None), with intervals.

    Pairs are of one clip and step; 95 % bootstrap over clips and, independently, over the draws of a random arm.
    """
    difference_rows = []
    stepped = rows[rows["ratio"].notna()]
    for metric in METRICS:
        if stepped[metric].isna().any():
            continue
        values = {arm: _array_of_draws(part, part[metric].clip(upper=MAX_PSNR)) for arm, part in stepped.groupby("arm")}
        for first, second in (pair for pair in ARM_PAIRS if set(pair) <= set(values)):
            draws = _bootstrap_means(values[first] - values[second])
            steps = sorted(stepped["ratio"].unique())
            for ratio, column in [*zip(steps, draws.T, strict=True), (None, draws.mean(axis=1))]:
                difference = interval_of_resamples(column, values[first].shape[2])
                difference_rows.append((metric, first, second, ratio, *difference))
    return pd.DataFrame(difference_rows, columns=["measure", "first", "second", "ratio", "difference", "low", "high"])


def prediction_quality(rows: pd.DataFrame) -> pd.DataFrame:
    """Return how well the sum of each statistic over heads orders the executed routings by their latent MSE.

    A point is a routing, by the geometric mean over clips; `within` orders only routings of one step, which cost alike.
    Intervals: bootstrap over clips and, independently, over the routings of every step. Uniform routings are in no
    step.
    """
    stepped = rows[rows["ratio"].notna()].sort_values(["ratio", "arm", "seed", "clip"])
    shape = stepped["ratio"].nunique(), -1, stepped["clip"].nunique()
    harm = np.log10(np.maximum(stepped["latent_mse"].to_numpy(), 1e-15)).reshape(shape)
    generator = np.random.default_rng(0)
    clips, routings = (bootstrap_indices(generator, *size) for size in (harm.shape[2:], harm.shape[:2]))
    means = np.stack([harm[..., sample].mean(axis=2) for sample in clips])
    quality_rows = []
    for name in TOTALS:
        totals = stepped[f"{name}_total"].to_numpy().reshape(shape)[None, ..., 0]
        draws = [np.take_along_axis(values, routings, axis=2) for values in (totals, means)]
        flat = [values.reshape(len(values), -1) for values in draws]
        correlations = {"spearman": spearman(*flat), "within": spearman_within(*draws)}
        columns = interval_columns(correlations, harm.shape[2], minimum=-1.0, maximum=1.0)
        quality_rows.append({"statistic": name, "routings": totals.size, "clips": harm.shape[2], **columns})
    return pd.DataFrame(quality_rows)


def pareto_fronts(choices_by_statistic: Mapping[str, rules.Choices]) -> pd.DataFrame:
    """Return every undominated (attention_flops_ratio, total) that a table can have, by statistic, cheapest first."""
    front_rows = [
        (name, cost / (int(choices.cost[0]) * choices.loss[..., 0].size), total)
        for name, choices in choices_by_statistic.items()
        for cost, total in rules.pareto_front(choices)
    ]
    return pd.DataFrame(front_rows, columns=["statistic", "attention_flops_ratio", "total"])


def _array_of_draws(part: pd.DataFrame, values: pd.Series) -> Float[np.ndarray, "seeds steps clips"]:
    # Only random controls have a seed, and uniform routings have no ratio.
    keys = (part["seed"].astype(float), part["ratio"].astype(float), part["clip"])
    axes = [np.unique(key.to_numpy(), return_inverse=True) for key in keys]
    array = np.full([len(labels) for labels, _ in axes], np.nan)
    array[tuple(indices for _, indices in axes)] = values.to_numpy(float)
    return array


def _bootstrap_means(values: Float[np.ndarray, "seeds steps clips"]) -> Float[np.ndarray, "draws steps"]:
    """Return means over drawn clips and draws of random arms, the plain mean first."""
    generator = np.random.default_rng(0)
    clips, seeds = (bootstrap_weights(bootstrap_indices(generator, values.shape[axis])) for axis in (2, 0))
    return np.einsum("rs,stc,rc->rt", seeds, values, clips, optimize=True)
