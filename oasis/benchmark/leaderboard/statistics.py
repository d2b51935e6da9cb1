"""Means and ranks with confidence intervals, and paired comparisons of methods. There is no composite score.

Means, ranks and tests all use `Metric.folded`, so clips on either side of an ideal value of 0 or 1 do not cancel.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import numpy as np
import pandas as pd
from numpy.typing import NDArray

from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.cells import TEST
from oasis.core.runs import limits
from oasis.score import intervals, registry, significance
from oasis.score.equivalence import ALPHA
from oasis.score.registry import Metric

KEY = ["dataset", "measure", "method", "kind"]
MEANS = ["mean", "low", "high", "n_ok", "n_expected", "complete"]
RANKS = ["rank", "rank_low", "rank_high"]
SUMMARY = [*KEY, *MEANS, *RANKS, "apart", "align", "file"]
PAIR = ["dataset", "measure", "method_a", "kind_a", "method_b", "kind_b"]
COMPARISONS = [*PAIR, "n", "difference", "low", "high", "p", "p_holm", "better", "test"]
Values = NDArray[np.float64]
_NO_MARK = {"apart": "", "align": "none"}


@dataclass(frozen=True, kw_only=True)
class ComparedValues:
    """All values of one metric on one dataset.

    Attributes:
        dataset: The name of the dataset.
        measure: The metric.
        clips: The clips that a method needs in order to be complete: those of the dataset card or, if some of these
            were never scored, all that were.
        entries: One row per method and kind, sorted, with the columns method, kind, apart, align and file.
        values: The folded values, an array of shape (entries, clips), with NaN for missing values.
        complete: Whether each entry has a value for every clip.
        compared: Whether each entry is ranked and compared, which needs it to be complete and of the common protocol.
    """

    dataset: str
    measure: Metric
    clips: tuple[str, ...]
    entries: pd.DataFrame
    values: Values
    complete: NDArray[np.bool_]
    compared: NDArray[np.bool_]

    @property
    def distances(self) -> Values:
        """`Metric.badness` of the values: lower is better."""
        return np.asarray(self.measure.badness(self.values))


def group_by_metric(scores: pd.DataFrame) -> Iterator[ComparedValues]:
    """Yield the values of each dataset and metric, sorted by these; rows may have any order."""
    # With ordered categories and NaN for no mark, the maximum is the last mark that any clip of an entry has.
    marks = {name: scores[name].cat.as_ordered().mask(scores[name] == none) for name, none in _NO_MARK.items()}
    for dataset, part in scores.assign(**marks).groupby("dataset", observed=True):
        present, listed = set(part["clip"].unique()), set(datasets.clip_names(str(dataset)) or ())
        clips = sorted(listed if listed and listed <= present else present)
        entries = part.groupby(KEY[1:], observed=True).agg({"file": "first", "apart": "max", "align": "max"})
        table = part.pivot(index=KEY[1:], columns="clip", values="value").reindex(entries.index, columns=clips)
        values = np.ascontiguousarray(table, np.float64)
        entries = entries.reset_index().astype(object).fillna(_NO_MARK).astype(str)
        for metric, rows in entries.groupby("measure"):
            complete = ~np.isnan(values[rows.index]).any(axis=1)
            measure = registry.find(str(metric))
            yield ComparedValues(
                dataset=str(dataset),
                measure=measure,
                clips=tuple(clips),
                entries=rows.drop(columns="measure").reset_index(drop=True),
                values=measure.folded(values[rows.index]),
                complete=complete,
                compared=complete & (rows["apart"].to_numpy() == ""),
            )


def summary(scores: pd.DataFrame) -> pd.DataFrame:
    """Return one row per dataset, metric, method and kind, sorted by dataset, metric, kind, rank and name.

    `mean` is NaN if a clip is missing. `low` and `high` are the 95 % confidence interval over clips, clipped to the
    metric's range; they are also NaN for fewer than 3 clips or infinite values. `rank`, `rank_low` and `rank_high` rank
    the complete rows of one protocol and kind (1 is best, and ties share a rank); they are <NA> for other rows, and the
    bounds need 3 clips. `apart` says why a complete row is not ranked, and `align` is the alignment policy.
    """
    frame = _map_groups(_summary_of_group, group_by_metric(scores), SUMMARY)
    for name in RANKS:
        frame[name] = frame[name].astype("Int64")
    order = ["dataset", "measure", "kind", "rank", "method"]
    return frame.sort_values(order, kind="stable", ignore_index=True)[SUMMARY]


def _map_groups(
    work: Callable[[ComparedValues], pd.DataFrame], groups: Iterable[ComparedValues], columns: Sequence[str]
) -> pd.DataFrame:
    """Return the rows of all groups, computed in threads; NumPy releases the GIL while it sorts and multiplies."""
    with ThreadPoolExecutor(limits.available_cpus()) as pool:
        parts = list(pool.map(work, groups))
    return pd.concat(parts, ignore_index=True) if parts else pd.DataFrame(columns=columns)


def _summary_of_group(group: ComparedValues) -> pd.DataFrame:
    means = {name: np.full(len(group.values), np.nan) for name in ("mean", "low", "high")}
    means["mean"][group.complete] = _round_steadily(group, group.values[group.complete].mean(axis=1))
    finite = np.isfinite(group.values).all(axis=1)
    if finite.any():
        low, high = intervals.bounds_of_resamples(intervals.resampled_means(group.values[finite], group.clips))
        lowest, highest = group.measure.bounds
        for name, bound in (("low", low), ("high", high)):
            means[name][finite] = np.clip(_round_steadily(group, bound), lowest, highest)
    return pd.DataFrame(
        {
            **{name: column.array for name, column in group.entries.items()},
            "dataset": group.dataset,
            "measure": group.measure.name,
            **means,
            "n_ok": (~np.isnan(group.values)).sum(axis=1),
            "n_expected": group.values.shape[1],
            "complete": group.complete,
            **dict(zip(RANKS, _ranks_of_group(group), strict=True)),
        }
    )


def _round_steadily(group: ComparedValues, values: NDArray[np.floating]) -> Values:
    """Round to two more decimals than tables show, because sums differ slightly between CPUs and BLAS libraries."""
    return np.asarray(np.round(values.astype(np.float64), group.measure.digits + 4) + 0.0)  # + 0.0: no -0


def _ranks_of_group(group: ComparedValues) -> Values:
    """Return the `RANKS` of all entries, shape (3, entries); NaN for those that are not compared."""
    ranks = np.full((len(RANKS), len(group.values)), np.nan)
    kinds = group.entries["kind"].to_numpy()
    for kind in set(kinds):
        rows = group.compared & (kinds == kind)
        if rows.any():
            ranks[:, rows] = intervals.rank_methods(group.distances[rows], group.clips, group.measure.digits + 2)
    return ranks


def comparisons(scores: pd.DataFrame) -> pd.DataFrame:
    """Return one row per dataset, metric and pair of methods, including pairs of different kinds.

    `difference` is the mean of a - b over the `n` common clips, and `low` and `high` are its 95 % confidence interval;
    all are NaN if a value is infinite. `p` is from the paired t-test, which `test` names; both are missing if it could
    not run. `better` is "a" or "b" if `p` is below 0.05, and otherwise "neither"; the marks of all tables follow it.
    `p_holm` is corrected for all pairs of the dataset and metric, for those who search among them. Pairs that are
    incomplete or differ in protocol have only `n`.
    """
    groups = (group for group in group_by_metric(scores) if len(group.entries) > 1)
    return _map_groups(_comparisons_of_group, groups, COMPARISONS)


def _comparisons_of_group(group: ComparedValues) -> pd.DataFrame:
    first, second = np.triu_indices(len(group.entries), 1)
    has_value = (~np.isnan(group.values)).astype(float)
    tests = paired_tests(group.measure, group.values[first], group.values[second])
    is_compared = group.compared[first] & group.compared[second]
    for name in ("difference", "low", "high"):
        tests[name] = np.where(is_compared, _round_steadily(group, tests[name]), np.nan)
    tests["p"] = np.where(is_compared, tests["p"], np.nan)
    names = {name: group.entries[name].to_numpy() for name in ("method", "kind")}
    return pd.DataFrame(
        {
            "dataset": group.dataset,
            "measure": group.measure.name,
            **{f"{name}_{side}": names[name][rows] for side, rows in (("a", first), ("b", second)) for name in names},
            "n": np.rint((has_value @ has_value.T)[first, second]).astype(np.int64),
            **{name: tests[name] for name in ("difference", "low", "high", "p")},
            "p_holm": intervals.correct_by_holm(tests["p"]),
            "better": np.where(is_compared, tests["better"], "neither"),
            "test": np.where(is_compared, tests["test"], ""),
        }
    )


def paired_tests(metric: Metric, first: Values, second: Values) -> dict[str, NDArray[Any]]:
    """Return the columns of `comparisons` from `difference` on, but `p_holm`, for arrays of shape (pairs, clips)."""
    first, second = metric.folded(first), metric.folded(second)
    clips = first.shape[1]
    with np.errstate(invalid="ignore"):  # of infinite values
        differences = first - second
    differences[~np.isfinite(differences)] = np.nan
    mean = differences.mean(axis=1)
    reach = np.full(len(mean), np.nan)
    if clips >= intervals.MIN_CLIPS:
        reach = significance.min_significant_lead(differences.std(axis=1, ddof=1), clips)
    p = np.where(np.isnan(reach), np.nan, significance.p_values(differences))
    test = np.where(np.isnan(p), "", TEST)
    winner = np.where((mean > 0) == (metric.better == "higher"), "a", "b")
    better = np.where(p < ALPHA, winner, "neither")
    return {"difference": mean, "low": mean - reach, "high": mean + reach, "p": p, "better": better, "test": test}


def why_no_winner(difference: float, p: float) -> str:
    """Return what to show for a row of `comparisons` whose `better` is "neither".

    A significant lead is not enough on a sample of frames: it must also exceed the sampling error.
    """
    if np.isnan(p):
        return "not compared" if np.isnan(difference) else "too few clips for a test"
    return "undecided by the sample" if p < ALPHA else "not significant"
