"""Means over clips, each with the number of clips."""

import statistics
from collections.abc import Iterable
from dataclasses import dataclass

from oasis.files import tables
from oasis.files.tables import Score
from oasis.score import measures


@dataclass(frozen=True, kw_only=True)
class MeasureMean:
    """The mean of one measure over the clips that have a value; None if none has."""

    measure: str
    mean: float | None
    n_ok: int
    n_expected: int
    reason: str


def mean_of_measures(
    scores: Iterable[Score], clip_digits: int | None = None, *, by_frames: bool = False
) -> list[MeasureMean]:
    """Return a mean for every measure in the order of the rows.

    `clip_digits` rounds clips first, as some papers do; `by_frames` lets a clip count as often as it has frames.
    """
    groups: dict[str, list[Score]] = {}
    for score in scores:
        groups.setdefault(score.measure, []).append(score)
    return [_mean_of_measure(name, rows, clip_digits, by_frames) for name, rows in groups.items()]


def format_means(measure_means: Iterable[MeasureMean]) -> list[str]:
    """Return the means as text for people."""
    rows = [("measure", "mean", "clips", "unit", "better", "people agree", "among good methods")]
    for m in measure_means:
        measure = measures.find(m.measure)
        value = "-" if m.mean is None else f"{m.mean:.{measure.digits}f}"
        clips = f"{m.n_ok}/{m.n_expected}"
        rows.append((m.measure, value, clips, measure.unit or "-", measure.better, *measure.agreement_cells))
    return tables.align_columns(rows) + [f"{m.measure}: {m.reason}" for m in measure_means if m.reason]


def _mean_of_measure(name: str, rows: list[Score], digits: int | None, by_frames: bool) -> MeasureMean:
    values = [row.value if digits is None else round(row.value, digits) for row in rows if row.value is not None]
    weights = [max(row.frames, 1) for row in rows if row.value is not None] if by_frames else None
    reasons = sorted({f"{row.status}, {row.reason}" for row in rows if row.status != "ok"})
    return MeasureMean(
        measure=name,
        mean=statistics.fmean(values, weights) if values else None,
        n_ok=len(values),
        n_expected=len(rows),
        reason=reasons[0] + (f" (and {len(reasons) - 1} other reasons)" if len(reasons) > 1 else "") if reasons else "",
    )
