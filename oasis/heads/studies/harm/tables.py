"""Tables from the files of `oasis harm`: which statistics predict ablation errors, and whether errors add up."""

import itertools
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from einops import rearrange
from jaxtyping import Float
from numpy.typing import NDArray

from oasis.attention.patterns import parse_pattern
from oasis.core.files import tables
from oasis.core.runs.formatting import counted
from oasis.errors import UserError
from oasis.heads.studies import resampling
from oasis.routing.decide import loss_array
from oasis.routing.heads import IMPORTANCE, KEY_COLUMNS, read_heads
from oasis.score import intervals, registry
from oasis.score.equivalence import answers_from_losses

ClipHeadArray = Float[np.ndarray, "clips layers heads patterns"]
Draws = Float[np.ndarray, "draws layers heads patterns"]
KL = "kl_mean"
STATISTICS = {
    "kl_mean": "KL",
    "kl_rel": "relative KL",
    "out_err": "relative output error",
    "mass_outside": "mass outside",
    "entropy": "entropy",
    "dist": "distance",
    "out_change": "output change",
    "write_change": "residual change",
    IMPORTANCE: "gradient importance",
    "depth": "remaining layers (control)",
    "random": "random (control)",
}
"""Predictors of the ablation error and their labels, in the order of correlations.csv."""
CONTROLS = ("depth", "random")
HARMS = ("latent_mse", "pixel_mse", "psnr_y_loss")
GROUPS = ("pair, one layer", "pair, two layers", "layer")
"""Groups of changes to several heads."""
ADDITIVITY_METRICS = ("slope", "r2", "ratio", "spearman")


@dataclass(frozen=True, kw_only=True, eq=False)
class HarmArrays:
    """The results of a run: `statistics` and `harms` by name, and all rows of harms.csv."""

    clips: tuple[str, ...]
    patterns: tuple[str, ...]
    statistics: dict[str, ClipHeadArray]
    harms: dict[str, ClipHeadArray]
    rows: list[tables.Harm]
    record: dict[str, Any]


def read_harm_arrays(folder: Path) -> HarmArrays:
    """Read heads.csv, changes.csv and harms.csv of one run; ValueError if they do not belong together."""
    heads = read_heads(folder / "heads.csv")
    rows, record = tables.read_rows(folder / "harms.csv", tables.Harm)
    change_rows, change_record = tables.read_rows(folder / "changes.csv", tables.OutputChange)
    same_record = {**change_record, "kind": record["kind"]} == record
    if not same_record or record["weights_sha256"] != heads["weights_sha256"].iloc[0]:
        raise UserError(
            f"{folder}: heads.csv, changes.csv and harms.csv come from different runs; run `oasis harm` again"
        )
    axes = ["clip", *KEY_COLUMNS[:3]]
    frame = heads.merge(pd.DataFrame(change_rows), on=axes).sort_values(axes)
    clips, layers, per_layer, patterns = (sorted(set(frame[axis])) for axis in axes)
    frame = frame.assign(
        mass_outside=1 - frame["mass_mean"],
        entropy=frame["entropy_mean"],
        dist=_relative_distances(frame),
        depth=len(layers) - frame["layer"],
    )
    shape = (len(clips), len(layers), len(per_layer), len(patterns))
    measured_harms = [name for name in HARMS if all(getattr(row, name) is not None for row in rows)]
    return HarmArrays(
        clips=tuple(clips),
        patterns=tuple(patterns),
        statistics={name: frame[name].to_numpy(np.float64).reshape(shape) for name in STATISTICS if name in frame},
        harms={name: loss_array(rows, name, clips, shape[1:3], patterns) for name in measured_harms},
        rows=rows,
        record=record,
    )


def describe_clips(record: Mapping[str, Any]) -> str:
    """Return the number and kind of a run's clips: "20 videos", or "4 built-in clips", whose motion is synthetic."""
    return counted(len(record["clips"]), "built-in clip" if record["data"].startswith("builtin") else "video")


def harm_of_worst_head(measured: HarmArrays) -> intervals.Mean:
    """Return the ablation error of the most important head and pattern, averaged over clips, in dB.

    That is the loss of psnr@y or, without a ground truth, the negative PSNR to the dense network's output.
    """
    if "psnr_y_loss" in measured.harms:
        harm = measured.harms["psnr_y_loss"]
    else:
        harm = 10 * np.log10(np.maximum(measured.harms["pixel_mse"], 1e-15))
    by_case = harm.reshape(len(harm), -1)
    worst = by_case[:, by_case.mean(axis=0).argmax()]
    return intervals.mean_with_interval(pd.Series(worst, index=list(measured.clips)))


MARGIN = registry.find("psnr@y").margin or 0.0


def verdicts_against_dense(losses: Float[np.ndarray, "changes clips"]) -> NDArray[np.str_]:
    """Return the verdict of `oasis verify` for each change against the dense model, from its psnr@y losses."""
    return answers_from_losses(losses, MARGIN)[2]


def _relative_distances(rows: pd.DataFrame) -> Float[np.ndarray, "rows"]:
    """Return the mean attention distance along the axes that a row's pattern limits, relative to uniform attention."""
    t, y, x = (np.abs(np.subtract.outer(np.arange(n), np.arange(n))) for n in rows[["T", "H", "W"]].iloc[0])
    in_time = rows["pattern"].map(lambda name: parse_pattern(name).kind in ("frame", "neighbour"))
    widest = {"dist_t": t.mean(), "dist_xy": np.hypot(y[:, :, None, None], x).mean()}
    return np.where(in_time, *(rows[name] / max(mean, 1e-12) for name, mean in widest.items()))


def correlation_table(measured: HarmArrays) -> pd.DataFrame:
    """Return how well every statistic ranks heads by every kind of harm, see `rank_correlations`."""
    return pd.DataFrame(
        {"harm": name, **row}
        for name, cube in measured.harms.items()
        for row in rank_correlations(measured.statistics, cube, measured.patterns)
    )


def rank_correlations(
    statistics: Mapping[str, ClipHeadArray], harm: ClipHeadArray, names: tuple[str, ...]
) -> list[dict[str, object]]:
    """Return the rank correlation of every statistic with harm: by pattern and over all, overall and within each layer.

    A point is a head under a pattern, averaged over clips. Columns: `spearman` with its interval `low` to `high`;
    `kendall` (overall only); `more`, the Spearman correlation minus that of KL, with its interval. Random numbers serve
    as a control.

    Resamples draw clips and, independently, heads within each layer; layers are not drawn, because a network has no
    others. All statistics share the resamples.
    """
    generator = np.random.default_rng(0)
    weights = resampling.bootstrap_weights(resampling.bootstrap_indices(generator, len(harm)))
    heads = resampling.bootstrap_indices(generator, *harm.shape[1:3])

    def resample(cube: ClipHeadArray) -> Draws:
        means = np.einsum("rc,clhp->rlhp", weights, cube, optimize=True)
        return np.take_along_axis(means, heads[..., None], axis=2)

    statistic_draws = {name: resample(cube) for name, cube in statistics.items()}
    statistic_draws["random"] = np.random.default_rng([0, 1]).random((resampling.RESAMPLES, *harm.shape[1:]))
    harm_draws = resample(harm)
    groups = {name: [number] for number, name in enumerate(names)}
    if len(names) != 1:
        groups["all"] = list(range(len(names)))
    rows: list[dict[str, object]] = []
    for (pattern, numbers), control in itertools.product(groups.items(), ("none", "within")):
        of_patterns = {name: cube[..., numbers] for name, cube in statistic_draws.items()}
        for row in _correlation_rows(of_patterns, harm_draws[..., numbers], control, clips=len(harm)):
            rows.append({"pattern": pattern, "control": control, **row})
    return rows


def _correlation_rows(
    statistics: Mapping[str, Draws], harm: Draws, control: str, *, clips: int
) -> Iterator[dict[str, object]]:
    """Yield a row for every statistic, from its resamples and those of harm; the first of each is the sample itself."""
    grouped_harm = _group_heads(harm, control)
    spearman = {
        name: intervals.spearman_within(_group_heads(cube, control), grouped_harm) for name, cube in statistics.items()
    }
    for name, draws in spearman.items():
        if name == "random":  # new in every resample, and independent of clips
            rho = intervals.interval_of_resamples(draws, 1, draws.mean(), minimum=-1.0, maximum=1.0)
        else:
            rho = intervals.interval_of_resamples(draws, clips, None, minimum=-1.0, maximum=1.0)
        more_than_kl = intervals.interval_of_resamples(draws - spearman[KL], clips, rho.value - spearman[KL][0])
        has_kendall = control == "none" and name != "random"
        yield {
            "statistic": name,
            "spearman": rho.value,
            "low": rho.low,
            "high": rho.high,
            "kendall": float(intervals.kendall(statistics[name][0].ravel(), harm[0].ravel())) if has_kendall else None,
            **{f"more{suffix}": value for suffix, value in zip(resampling.SUFFIXES, more_than_kl, strict=True)},
            "clips": clips,
            "points": harm[0].size,
        }


def _group_heads(cube: Draws, control: str) -> Float[np.ndarray, "draws groups points"]:
    return rearrange(cube, "r l h p -> r 1 (l h p)" if control == "none" else "r l h p -> r (l p) h")


def joint_and_summed_harm(rows: Sequence[tables.Harm], statistic: str) -> pd.DataFrame:
    """Return the harm of every pair or layer on every clip (`together`), and that of its heads summed (`apart`)."""
    single = {(r.clip, r.layers, r.heads, r.patterns): getattr(r, statistic) for r in rows if r.kind == "head"}
    heads = sorted({int(row.heads) for row in rows if row.kind == "head"})
    sum_rows = []
    for row in (row for row in rows if row.kind != "head"):
        layers, patterns = row.layers.split(","), row.patterns.split(",")
        parts = zip(layers, row.heads.split(","), patterns, strict=True)
        if row.heads == tables.ALL_HEADS:
            parts = zip(layers * len(heads), map(str, heads), patterns * len(heads), strict=True)
        group = GROUPS[2] if row.kind == "layer" else GROUPS[len(set(layers)) - 1]
        what, apart = f"{row.layers}:{row.heads}:{row.patterns}", sum(single[(row.clip, *part)] for part in parts)
        sum_rows.append((group, what, row.clip, getattr(row, statistic), apart))
    return pd.DataFrame(sum_rows, columns=["group", "what", "clip", "together", "apart"])


def additivity_table(sums: pd.DataFrame) -> pd.DataFrame:
    """Return how far harms add up in each group, with intervals over clips and, independently, over its cases.

    Points are means over clips. `slope`: of the least-squares line through the origin. `r2`: share of the variance of
    joint harms that the sum explains. `ratio`: median of joint over summed harm. `spearman`: rank correlation of the
    two. Groups of one case are left out.
    """
    rows = []
    for group in GROUPS:
        part = sums[sums["group"] == group]
        if part["what"].nunique() < 2:
            continue
        by_clip = [part.pivot(index="clip", columns="what", values=name).to_numpy() for name in ("apart", "together")]
        generator = np.random.default_rng(0)
        clips, points = by_clip[0].shape
        drawn_clips, drawn_points = (resampling.bootstrap_indices(generator, length) for length in (clips, points))
        draws = [np.take_along_axis(harm[drawn_clips].mean(axis=1), drawn_points, axis=1) for harm in by_clip]
        columns = _measure_additivity(draws[0], draws[1], clips)
        rows.append({"group": group, "points": points, "clips": clips, **columns})
    numbers = [name + suffix for name in ADDITIVITY_METRICS for suffix in resampling.SUFFIXES]
    return pd.DataFrame(rows, columns=["group", "points", "clips", *numbers])


def _measure_additivity(
    summed: Float[np.ndarray, "draws points"], joint: Float[np.ndarray, "draws points"], clips: int
) -> dict[str, float]:
    """Return the `ADDITIVITY_METRICS` with their confidence intervals, each within its possible range."""
    variance = np.square(joint - joint.mean(axis=1, keepdims=True)).sum(axis=1)
    slope = _divide_or_zero((summed * joint).sum(axis=1), np.square(summed).sum(axis=1))
    explained = 1 - _divide_or_zero(np.square(joint - summed).sum(axis=1), variance)
    ratio = np.median(_divide_or_zero(joint, summed), axis=1)
    return (
        resampling.interval_columns({"slope": slope, "ratio": ratio}, clips)
        | resampling.interval_columns({"r2": explained}, clips, maximum=1.0)
        | resampling.interval_columns({"spearman": intervals.spearman(summed, joint)}, clips, minimum=-1.0, maximum=1.0)
    )


def _divide_or_zero(dividend: np.ndarray, divisor: np.ndarray) -> np.ndarray:
    """Divide, with 0 where the divisor is 0: for harms of 0, and resamples that repeat one point."""
    return np.divide(dividend, divisor, out=np.zeros_like(dividend), where=divisor > 0)
