"""Mean of each metric over clips, with the number of clips."""

import math
import statistics
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from oasis.core.files import tables
from oasis.core.files.tables import Score
from oasis.score import registry


@dataclass(frozen=True, kw_only=True)
class MetricMean:
    """The mean of one metric over all clips; None if any lacks a value, because hard clips fail first.

    `low`, `high`: its 95 % confidence interval, NaN unless `with_intervals` found one.
    """

    measure: str
    mean: float | None
    n_ok: int
    n_expected: int
    reason: str
    low: float = math.nan
    high: float = math.nan

    def format(self) -> str:
        """Return the mean with the digits of its metric, "-" if there is none."""
        return "-" if self.mean is None else f"{self.mean:.{registry.find(self.measure).digits}f}"


def metric_means(
    scores: Iterable[Score], clip_digits: int | None = None, *, by_frames: bool = False
) -> list[MetricMean]:
    """Return a mean for every metric in the order of the rows.

    `clip_digits` rounds each clip's value first, as some papers do. `by_frames` weights clips by their frame count.
    """
    groups: dict[str, list[Score]] = {}
    for score in scores:
        groups.setdefault(score.measure, []).append(score)
    return [_metric_mean(name, rows, clip_digits, by_frames) for name, rows in groups.items()]


def with_intervals(means: Iterable[MetricMean], scores: Sequence[Score]) -> list[MetricMean]:
    """Add confidence intervals to the means, as on the leaderboard but clamped to each metric's range."""
    import pandas as pd  # these take a second to import

    from oasis.score import intervals

    results = []
    for mean in means:
        by_clip = {row.clip: row.value for row in scores if row.measure == mean.measure and row.value is not None}
        if mean.mean is not None and len(by_clip) >= intervals.MIN_CLIPS:
            _, low, high = intervals.mean_with_interval(pd.Series(by_clip))
            lowest, highest = registry.find(mean.measure).bounds
            mean = replace(mean, low=max(low, lowest), high=min(high, highest))
        results.append(mean)
    return results


def format_means(means: Sequence[MetricMean]) -> list[str]:
    """Format the means as an aligned table."""
    rows = [("metric", "mean", "95 % CI", "clips", "unit", "better", "people agree", "among good methods")]
    for m in means:
        metric = registry.find(m.measure)
        interval = "-" if math.isnan(m.low) else f"{m.low:.{metric.digits}f} to {m.high:.{metric.digits}f}"
        clips = f"{m.n_ok}/{m.n_expected}"
        unit = metric.unit or "-"
        rows.append((m.measure, m.format(), interval, clips, unit, metric.better, *metric.agreement_cells))
    return tables.align_columns(rows) + [f"{m.measure}: {m.reason}" for m in means if m.reason]


def _metric_mean(name: str, rows: list[Score], digits: int | None, by_frames: bool) -> MetricMean:
    values = [row.value if digits is None else round(row.value, digits) for row in rows if row.value is not None]
    weights = [max(row.frames, 1) for row in rows if row.value is not None] if by_frames else None
    reasons = sorted({f"{row.status}, {row.reason}" for row in rows if row.status != "ok"})
    reason = reasons[0] if reasons else ""
    if len(reasons) > 1:
        reason += f" (and {len(reasons) - 1} other reasons)"
    mean = statistics.fmean(values, weights) if len(values) == len(rows) else None
    return MetricMean(measure=name, mean=mean, n_ok=len(values), n_expected=len(rows), reason=reason)
