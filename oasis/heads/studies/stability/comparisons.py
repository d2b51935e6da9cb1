"""Compare head statistics, and the resulting routings, across tables, clips and token grids."""

import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import numpy as np
import pandas as pd
from jaxtyping import Float, Int

from oasis.heads.studies.stability.tables import FEW_RESAMPLES, GRID_STATISTICS, HeadStatistics
from oasis.score import intervals

BASELINE_SUFFIX = "-chance"
"""Suffix of the resampling baselines: metrics between two bootstrap samples of one table's clips."""
MAX_SUBSETS = 100
"""Maximum number of clip subsets drawn per subset size."""
MAX_SIZES = 11
"""Maximum number of subset sizes, spaced evenly from one clip to all."""
ALL = "all"
"""Label for all clips, and for all patterns pooled."""
HeadValues = Float[np.ndarray, "*resamples heads"]
HeadPatterns = Int[np.ndarray, "*resamples heads"]
ClipNumbers = tuple[int, ...]


def means_of_heads(tables: Sequence[HeadStatistics]) -> pd.DataFrame:
    """Return each head's mean over clips with its interval, one row per (table, pattern, layer, head)."""
    parts = []
    for table in tables:
        low, high = intervals.percentile_interval(table.mean, table.resampled.swapaxes(0, 1), len(table.clips))
        for number, pattern in enumerate(table.local):
            numbers = {"mean": table.mean[number], "low": low[number].clip(min=0), "high": high[number]}
            parts.append(table.head_rows().assign(pattern=pattern, **numbers, clips=len(table.clips)))
    return pd.concat(parts, ignore_index=True)[["table", "pattern", "layer", "head", "mean", "low", "high", "clips"]]


def patterns_of_heads(tables: Sequence[HeadStatistics], reference: HeadStatistics) -> pd.DataFrame:
    """Return the routed pattern of every head, one row per (table, layer, head).

    `same` is 1 if the reference assigns the same pattern. `kept` is the share of bootstrap samples that assign it.
    """
    parts = []
    for table in tables:
        chosen, resampled = table.routing.chosen, table.resampled_patterns
        names = [table.choices.patterns[number].name for number in chosen]
        same = (chosen == reference.routing.chosen).astype(int)
        share = (resampled == chosen).mean(axis=0) if len(table.clips) >= intervals.MIN_CLIPS else math.nan
        parts.append(table.head_rows().assign(pattern=names, same=same, kept=share))
    return pd.concat(parts, ignore_index=True)


class PairMetric(NamedTuple):
    """One metric between two tables, with its confidence interval; `pattern` is empty for routing metrics."""

    pattern: str
    measure: str
    value: float
    low: float
    high: float


def compare_pairs(tables: Sequence[HeadStatistics]) -> pd.DataFrame:
    """Return all metrics, with confidence intervals, for every pair of tables `a` and `b`.

    The metrics per pattern are `spearman`, `kendall` and `difference` (the mean absolute difference of the heads'
    means). Those of the routing are `changed` (the share of heads with another pattern), Cohen's `kappa`, and, in both
    directions, `regret` and `regret_share` of the routing of `a` on the statistics of `b`. A metric with the suffix
    `-chance` compares two bootstrap samples of the less stable table. Patterns that cover a table's whole token grid
    are excluded.
    """
    baselines = {table.name: list(_baseline_metrics(table)) for table in tables}
    rows: list[tuple[object, ...]] = []
    for a, b in itertools.combinations(tables, 2):
        worse_baselines = [
            min(pair, key=lambda metric: metric.value if metric.measure.startswith("spearman") else -metric.value)
            for pair in zip(baselines[a.name], baselines[b.name], strict=True)
        ]
        unlimited = a.unlimited_patterns | b.unlimited_patterns
        shared = len({*a.clips} & {*b.clips})
        for one, other, metrics in (
            (a, b, (*_pair_metrics(a, b), *worse_baselines, *_regret_metrics(a, b))),
            (b, a, _regret_metrics(b, a)),
        ):
            clips = len(one.clips), len(other.clips), shared
            rows += [(one.name, other.name, *metric, *clips) for metric in metrics if metric.pattern not in unlimited]
    return pd.DataFrame(rows, columns=["a", "b", *PairMetric._fields, "clips_a", "clips_b", "clips_shared"])


def _pair_metrics(a: HeadStatistics, b: HeadStatistics) -> Iterator[PairMetric]:
    clips = min(len(a.clips), len(b.clips))
    for number, pattern in enumerate(a.local):
        means = (a.mean[number], b.mean[number])
        resampled = (a.resampled[number], b.resampled[number])
        for metric, value, draws in (
            ("spearman", intervals.spearman(*means), intervals.spearman(*resampled)),
            ("kendall", intervals.kendall(*means), intervals.kendall(*(draws[:FEW_RESAMPLES] for draws in resampled))),
        ):
            low, high = intervals.basic_interval(value, draws, clips, minimum=-1, maximum=1)
            yield PairMetric(pattern, metric, float(value), float(low), float(high))
        value, draws = (np.abs(one - other).mean(axis=-1) for one, other in (means, resampled))
        low, high = intervals.distance_interval(value, draws, clips)
        yield PairMetric(pattern, "difference", float(value), float(low), float(high))
    yield PairMetric("", "changed", *_distance_of_routings(a, b, changed_share, 1))
    disagreement = _distance_of_routings(a, b, lambda one, other: 1 - kappa(one, other), 2)
    yield PairMetric("", "kappa", 1 - disagreement.value, 1 - disagreement.high, 1 - disagreement.low)


def _distance_of_routings(
    a: HeadStatistics, b: HeadStatistics, distance: Callable[[HeadPatterns, HeadPatterns], HeadValues], maximum: float
) -> intervals.Mean:
    value = distance(a.routing.chosen, b.routing.chosen)
    draws = distance(a.resampled_patterns, b.resampled_patterns)
    basic = intervals.distance_interval(value, draws, min(len(a.clips), len(b.clips)), maximum=maximum)
    return intervals.Mean(float(value), *map(float, intervals.widen_to_resamples(basic, draws)))


def _regret_metrics(a: HeadStatistics, b: HeadStatistics) -> Iterator[PairMetric]:
    values = a.routing.regret(b.routing)
    draws = np.array([one.regret(other) for one, other in zip(a.resampled_routings, b.resampled_routings, strict=True)])
    basic = intervals.basic_interval(np.array(values), draws, min(len(a.clips), len(b.clips)), minimum=0)
    bounds = intervals.widen_to_resamples(basic, draws)
    for metric, value, low, high in zip(("regret", "regret_share"), values, *bounds, strict=True):
        yield PairMetric("", metric, value, float(low), float(high))


def _baseline_metrics(table: HeadStatistics) -> Iterator[PairMetric]:
    """Yield the resampling baselines of a table, by comparing each bootstrap sample with the next."""
    draws = {
        (pattern, "spearman"): intervals.spearman(means[:-1], means[1:])
        for pattern, means in zip(table.local, table.resampled, strict=True)
    }
    draws["", "changed"] = changed_share(table.resampled_patterns[:-1], table.resampled_patterns[1:])
    regrets = [one.regret(other)[1] for one, other in itertools.pairwise(table.resampled_routings)]
    draws["", "regret_share"] = np.array(regrets)
    for (pattern, metric), values in draws.items():
        numbers = [values.mean(), *np.quantile(values, [0.025, 0.975])]
        numbers = numbers if len(table.clips) >= intervals.MIN_CLIPS else [math.nan] * 3
        yield PairMetric(pattern, metric + BASELINE_SUFFIX, *map(float, numbers))


def changed_share(one: HeadPatterns, other: HeadPatterns) -> Float[np.ndarray, "*resamples"]:
    """Return the share of heads whose pattern differs."""
    return (one != other).mean(axis=-1)


def kappa(one: HeadPatterns, other: HeadPatterns) -> Float[np.ndarray, "*resamples"]:
    """Return Cohen's kappa, the agreement beyond that of independent choices; 1 where nothing differs."""
    agreed = (one == other).mean(axis=-1)
    kinds = np.arange(1 + max(one.max(), other.max()))
    expected = np.prod([(chosen[..., None] == kinds).mean(axis=-2) for chosen in (one, other)], axis=0).sum(axis=-1)
    return np.divide(agreed - expected, 1 - expected, out=np.ones(agreed.shape), where=agreed < 1)


def agreement_by_clips(table: HeadStatistics) -> pd.DataFrame:
    """Return the agreement of k clips with all clips, and with k other clips, for at most MAX_SIZES values of k.

    Rows with `against` "all" are an upper bound that reaches 1 by construction. Rows with "others" estimate the
    agreement with unseen clips, for k up to half of the clips. The metrics are `spearman` per pattern, `same` (the
    share of heads with the same pattern) and `regret_share`. `low` and `high` cover 95 % of the subsets; subsets
    overlap, so they are not a confidence interval.
    """
    rows: list[tuple[object, ...]] = []
    clips, seed = len(table.clips), table.comparison.seed
    of_all, of_others = (_spread_evenly(limit) for limit in (clips - 1, clips // 2))
    for count in sorted(of_all | of_others):
        if count in of_all:
            parts = [(part, tuple(range(clips))) for (part,) in draw_disjoint_groups(clips, count, 1, seed)]
            rows += [(ALL, count, *row) for row in _agreement_of_subsets(table, parts)]
        if count in of_others:
            halves = draw_disjoint_groups(clips, count, 2, seed)
            rows += [("others", count, *row) for row in _agreement_of_subsets(table, halves)]
    return pd.DataFrame(rows, columns=["against", "clips", "pattern", "measure", "mean", "low", "high", "draws"])


def _spread_evenly(limit: int) -> set[int]:
    """Return at most MAX_SIZES evenly spaced integers from 1 to `limit`."""
    return {*np.linspace(1, limit, min(limit, MAX_SIZES)).round().astype(int).tolist()}


def _agreement_of_subsets(
    table: HeadStatistics, pairs: Sequence[tuple[ClipNumbers, ...]]
) -> Iterator[tuple[object, ...]]:
    """Yield (pattern, metric, mean, low, high, number of pairs) over pairs of clip subsets."""
    names = [*((pattern, "spearman") for pattern in table.local), ("", "same"), ("", "regret_share")]
    routings = {clips: table.routing_of_clips(clips) for clips in {*itertools.chain.from_iterable(pairs)}}
    metrics = []
    for one, other in ((routings[first], routings[second]) for first, second in pairs):
        correlations = intervals.spearman(one.loss.T[1:], other.loss.T[1:])
        metrics.append([*correlations, 1 - changed_share(one.chosen, other.chosen), one.regret(other)[1]])
    for (pattern, metric), values in zip(names, np.array(metrics, np.float64).T, strict=True):
        if pattern not in table.unlimited_patterns:
            yield pattern, metric, values.mean(), *np.quantile(values, [0.025, 0.975]), len(values)


def clips_needed(agreement: float, clips: int, target: float) -> float:
    """Estimate the clips per set for a correlation of `target`, given the `agreement` of two sets of `clips` clips.

    This is the Spearman-Brown formula. It is exact for Pearson correlations of parallel tests, and approximate for
    ranks.
    """
    return math.inf if agreement <= 0 else clips * target * (1 - agreement) / (agreement * (1 - target))


def draw_disjoint_groups(clips: int, size: int, groups: int, seed: int) -> list[tuple[ClipNumbers, ...]]:
    """Return tuples of disjoint groups of `size` clips: all of them, or MAX_SUBSETS random ones if there are more."""
    if math.prod(math.comb(clips - size * group, size) for group in range(groups)) <= MAX_SUBSETS:
        candidates = itertools.product(itertools.combinations(range(clips), size), repeat=groups)
        return [parts for parts in candidates if len({*itertools.chain(*parts)}) == size * groups]
    generator = np.random.default_rng([seed, size, *range(2, groups + 1)])
    orders = [generator.permutation(clips).tolist() for _ in range(MAX_SUBSETS)]
    return [tuple(tuple(order[size * group :][:size]) for group in range(groups)) for order in orders]


def transfer_to_grids(tables: Sequence[HeadStatistics], reference: HeadStatistics) -> pd.DataFrame:
    """Return how well the statistics of the reference `a` transfer to each table `b` with another token grid.

    `statistic` is `kl_mean`, `kl_rel`, or their paired difference. `measure` is `spearman`, `slope` (1 if values
    transfer unchanged; noise in `a` lowers it) or `error` (the relative mean absolute difference). The `pattern` "all"
    pools all patterns. Patterns that cover a table's whole token grid are excluded.
    """
    rows = [row for table in tables if table.grid != reference.grid for row in _transfer_rows(reference, table)]
    columns = ["a", "b", "pattern", "statistic", "measure", "value", "low", "high", "clips_a", "clips_b"]
    return pd.DataFrame(rows, columns=columns)


def _transfer_rows(a: HeadStatistics, b: HeadStatistics) -> Iterator[tuple[object, ...]]:
    unlimited = a.unlimited_patterns | b.unlimited_patterns
    groups = {name: [number] for number, name in enumerate(b.local) if name not in unlimited}
    if groups:
        groups[ALL] = [*itertools.chain.from_iterable(groups.values())]
    clips = len(a.clips), len(b.clips)
    for pattern, numbers in groups.items():
        for (statistic, metric), values in _transfer_metrics(a, b, numbers).items():
            limit = 1 if metric == "spearman" and statistic in GRID_STATISTICS else math.inf
            bounds = intervals.basic_interval(values[-1], values[:-1], min(clips), minimum=-limit, maximum=limit)
            yield a.name, b.name, pattern, statistic, metric, values[-1], *bounds, *clips


def _transfer_metrics(
    a: HeadStatistics, b: HeadStatistics, patterns: Sequence[int]
) -> dict[tuple[str, str], Float[np.ndarray, "resamples"]]:
    """Return the values by (statistic, metric): one per bootstrap sample, followed by that of the full data."""
    metrics = {}
    for statistic in GRID_STATISTICS:
        means = [np.concatenate(table.means(statistic)[patterns]) for table in (a, b)]
        draws = [np.concatenate(table.resampled_means(statistic)[patterns], axis=-1) for table in (a, b)]
        for name, function in {"spearman": intervals.spearman, "slope": slope, "error": relative_difference}.items():
            metrics[statistic, name] = np.append(function(*draws), function(*means))
    for name in ("spearman", "error"):
        both = [metrics[statistic, name] for statistic in GRID_STATISTICS]
        metrics[" - ".join(GRID_STATISTICS), name] = np.subtract(*both)
    return metrics


def slope(one: HeadValues, other: HeadValues) -> Float[np.ndarray, "*resamples"]:
    """Return the least-squares slope of `other` against `one`; NaN where `one` is constant."""
    centred, other_centred = (values - values.mean(axis=-1, keepdims=True) for values in (one, other))
    with np.errstate(invalid="ignore", divide="ignore"):
        return (centred * other_centred).sum(axis=-1) / (centred**2).sum(axis=-1)


def relative_difference(one: HeadValues, other: HeadValues) -> Float[np.ndarray, "*resamples"]:
    """Return the mean |difference| as a share of the mean of both; NaN where both are 0."""
    with np.errstate(invalid="ignore", divide="ignore"):
        return 2 * np.abs(one - other).mean(axis=-1) / (one.mean(axis=-1) + other.mean(axis=-1))
