"""The share of significant leads under other assumptions, and the replication of leads on other datasets."""

import itertools
from collections.abc import Iterator

import numpy as np
import pandas as pd
from wins import by_clip, printed, spreads

from oasis.score.equivalence import ALPHA

SAME_DEFINITION = ("LPIPS", "DISTS", "NIQE", "MUSIQ")
"""Metrics that have the same name and definition in the rated videos and in the papers."""
DEGRADED_DATASETS = ("UDM10", "SPMCS", "YouHQ40", "REDS30", "OpenVid30")
"""Datasets whose LQ input a paper synthesises from the ground truth."""
Choice = tuple[str, list[pd.DataFrame]]
"""The description of an assumption, and the tested leads for each of its variants."""


def of_spread(leads: pd.DataFrame, pairs: pd.DataFrame, measured: list[by_clip.Scores]) -> Iterator[Choice]:
    """Yield other choices of the spread."""
    usual = spreads.pooled(pairs)
    intervals = spreads.with_intervals(pairs)
    good = pairs[pairs["kind"] == "good"].groupby("metric")["one_input"]
    degraded = [entry for entry in measured if entry.name in (by_clip.VIDEOS, by_clip.DATASETS["vid4-real"])]
    variants = {
        "each source left out in turn": [spreads.pooled(pairs, name) for name in pairs.filter(like="without_")],
        "all spreads at either end of their intervals": [
            {metric: entry.low for metric, entry in intervals.items()},
            {metric: entry.high for metric, entry in intervals.items()},
        ],
        "inputs of any resolution and codec as clips": [spreads.pooled(pairs, "any_input")],
        "the mean of each source over its inputs as a clip": [spreads.pooled(pairs, "mean_input")],
        "the median pair of good upscalers": [_by_metric(good.median())],
        "the most and the least alike pair of good upscalers": [_by_metric(good.min()), _by_metric(good.max())],
        "good against poor upscalers": [spreads.pooled(pairs, kind="mixed")],
        "our own degraded clips for PSNR, SSIM, LPIPS and DISTS": [usual | by_clip.pooled(degraded)],
    }
    for label, entry in variants.items():
        yield f"Spread: {label}", [printed.add_significance(leads, spread) for spread in entry]


def _by_metric(spread: "pd.Series[float]") -> dict[str, float]:
    return {str(metric): value for metric, value in spread.items()}


def of_counting(rows: pd.DataFrame, spread: dict[str, float]) -> Iterator[Choice]:
    """Yield other choices of the test, and of what counts as a lead; `rows`: of `printed.with_clips`."""
    leads = printed.add_significance(printed.find_leads(rows), spread)
    in_table = leads.groupby(["protocol", "dataset"])["lead"].transform("size")
    in_paper = leads.groupby("protocol")["lead"].transform("size")
    yield (
        "Test: as if the clips had this very spread",
        [printed.add_significance(leads, spread, sources=leads["clips"])],
    )
    yield "Test: at 90 % and at 99 %", [printed.add_significance(leads, spread, alpha) for alpha in (0.1, 0.01)]
    yield "Test: Bonferroni over the metrics of a table", [printed.add_significance(leads, spread, ALPHA / in_table)]
    yield "Test: Bonferroni over all leads of a paper", [printed.add_significance(leads, spread, ALPHA / in_paper)]
    yield "Leads: each paper left out in turn", [leads[leads["protocol"] != paper] for paper in printed.PAPERS]
    yield "Leads: only where the paper's own method is first", [leads[leads["own"]]]
    yield (
        "Leads: versions of a method ranked apart",
        [printed.add_significance(printed.find_leads(rows, "method"), spread)],
    )
    yield f"Leads: only {', '.join(SAME_DEFINITION)}", [leads[leads["metric"].isin(SAME_DEFINITION)]]


def order_on_other_datasets(leads: pd.DataFrame, rows: pd.DataFrame) -> pd.DataFrame:
    """Return whether the two methods of each lead keep their order on the paper's other synthetic datasets."""
    degraded = rows[rows["dataset"].isin(DEGRADED_DATASETS)]
    merit = degraded[["protocol", "metric", "method", "dataset", "merit"]].rename(columns={"dataset": "other"})
    both = (
        leads[leads["dataset"].isin(DEGRADED_DATASETS)]
        .merge(merit.rename(columns={"method": "first"}), on=["protocol", "metric", "first"])
        .merge(merit.rename(columns={"method": "second"}), on=["protocol", "metric", "second", "other"])
        .query("other != dataset")
    )
    return both.assign(kept=both["merit_x"] > both["merit_y"])


def spreads_between_datasets(rows: pd.DataFrame) -> dict[str, float]:
    """Return the per-clip spread that would explain how differences vary between a paper's synthetic datasets.

    It uses the three best methods per metric, and is an overestimate because datasets also differ systematically.
    """
    chosen = rows[rows["protocol"].isin(printed.PAPERS) & rows["dataset"].isin(DEGRADED_DATASETS)]
    by_metric: dict[str, list[float]] = {}
    for (_, metric), part in chosen.groupby(["protocol", "metric"]):
        merit = part.pivot_table("merit", "dataset", "family", "max").dropna(axis=1)
        clips = part.groupby("dataset")["clips"].first()
        if len(merit) < 2:
            continue
        for one, two in itertools.combinations(merit.mean().nlargest(3).index, 2):
            differences = merit[one] - merit[two]
            squares = clips * (differences - np.average(differences, weights=clips)) ** 2
            by_metric.setdefault(str(metric), []).append(np.sqrt(squares.sum() / (len(merit) - 1)))
    return {metric: spreads.pool(entry) for metric, entry in by_metric.items() if metric in spreads.RATED}
