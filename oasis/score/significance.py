"""Test whether the best method is significantly better than the others (paired t-test over clips).

The 95 % confidence interval of the mean paired difference must exclude 0 against every other method. Choosing the best
method after seeing the data needs no further correction, because the test is two-sided. reports/studies/wins.md
gives the error rate of this rule on real scores.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from numpy.typing import ArrayLike, NDArray
from scipy import stats

from oasis.core.files import records
from oasis.errors import UserError
from oasis.score import comparability, registry
from oasis.score.equivalence import ALPHA, MAX_CLIPS, POWER, with_unit
from oasis.score.intervals import MIN_CLIPS
from oasis.score.verdict import Comparison

ValuesByMethod = Mapping[str, Sequence[float] | NDArray[np.float64]]
SPREADS_FILE = Path(__file__).with_name("spreads.yaml")
"""Standard deviation of per-clip differences between good upscalers, with its confidence interval, by metric."""


def min_significant_lead(spread: ArrayLike, clips: ArrayLike, alpha: ArrayLike = ALPHA) -> NDArray[np.float64]:
    """Return the smallest significant lead for this many clips. `spread` is the standard deviation of differences."""
    count = np.asarray(clips)
    return np.asarray(stats.t.isf(np.asarray(alpha) / 2, count - 1) * np.asarray(spread) / np.sqrt(count))


def p_values(differences: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the two-sided p of Student's paired test of each row (pairs, clips).

    It is 1 if the test does not apply: for fewer than `MIN_CLIPS` clips, or infinite or all-zero differences.
    """
    clips = differences.shape[-1]
    if clips < MIN_CLIPS:
        return np.ones(differences.shape[:-1])
    with np.errstate(divide="ignore", invalid="ignore"):
        t = np.abs(differences.mean(axis=-1)) / differences.std(axis=-1, ddof=1) * math.sqrt(clips)
    return np.asarray(np.nan_to_num(2 * stats.t.sf(t, clips - 1), nan=1.0))


def clips_for_lead(lead: float, spread: float) -> int | None:
    """Return the number of clips that detects a true lead with 80 % power, or None if it exceeds `MAX_CLIPS`."""
    if not 0 < lead < math.inf:
        return None
    if lead > 10 * spread:  # also for no spread at all
        return MIN_CLIPS
    normal = ((stats.norm.isf(ALPHA / 2) + stats.norm.ppf(POWER)) * spread / lead) ** 2
    if not normal < MAX_CLIPS:
        return None
    counts = max(int(normal), MIN_CLIPS) + np.arange(5)  # the t-test needs 2 or 3 more than the z-test
    power = stats.nct.sf(stats.t.isf(ALPHA / 2, counts - 1), counts - 1, lead / spread * np.sqrt(counts))
    return int(counts[power >= POWER][0])


@dataclass(frozen=True, kw_only=True)
class Lead:
    """The significance test of the method with the best mean.

    Attributes:
        first: The best method.
        second: The best of `rivals` or, if there are none, of all other methods.
        rivals: The methods that are not significantly worse than `first`, best first.
        lead: The mean difference between `first` and `second`.
        low: The lower bound of its 95 % confidence interval. NaN for fewer than 3 clips or infinite values.
        high: The upper bound.
        needed: The estimated number of clips needed to detect this lead, or None if unknown or too large.
    """

    measure: str
    first: str
    second: str
    rivals: tuple[str, ...]
    lead: float
    low: float
    high: float
    clips: int
    needed: int | None

    @property
    def carried(self) -> bool:
        """Whether the best method is significantly better than every other method."""
        return not self.rivals

    def __str__(self) -> str:
        if not math.isfinite(self.lead):
            return f"{self.measure}: {self.first} and {self.second} cannot be compared because a value is infinite"
        if self.lead <= 0:
            return f"{self.measure}: {self.first} and {self.second} have the same mean"
        form = f".{max(2 - math.floor(math.log10(self.lead)), 0)}f"  # three significant digits
        size = f"{self.lead:{form}} {registry.find(self.measure).unit}".rstrip()
        sentence = f"{self.measure}: {self.first} leads {self.second} by {size}"
        if self.clips < MIN_CLIPS:
            return f"{sentence}; a significance test needs at least {MIN_CLIPS} clips"
        sentence += f" ({self.low:{form}} to {self.high:{form}})"
        test = f"significant over {self.clips} clips (paired t-test)"
        if self.carried:
            return f"{sentence}; {test}"
        return f"{sentence}; not {test}; {_format_count(self.needed)} clips would be needed"


def _format_count(clips: int | None) -> str:
    return f"about {clips:,}" if clips else f"more than {MAX_CLIPS:,}"


def lead_significance(metric: str, values: ValuesByMethod) -> Lead:
    """Test whether the best of two or more methods is significantly better than the others.

    Args:
        metric: The metric.
        values: The per-clip values of each method, in the same clip order. Ties go to the earlier method.

    Raises:
        UserError: If there is only one method, or a method lacks a clip.
    """
    if len(values) < 2 or not _have_all_clips(values):
        raise UserError(
            f"{metric} of {', '.join(values)}: a significance test needs two or more methods with the same clips"
        )
    badness = registry.find(metric).badness(np.array(list(values.values()), dtype=np.float64))
    order = np.argsort(badness.mean(axis=1), kind="stable")
    first, *others = np.array(list(values))[order].tolist()
    best, rest = badness[order[0]], badness[order[1:]]
    with np.errstate(invalid="ignore"):  # of infinite values
        differences = np.where(rest == best, 0.0, rest - best)
        not_significant = np.flatnonzero(p_values(differences) >= ALPHA)
        index = not_significant[0] if len(not_significant) else 0
        difference = float(differences[index].mean())
        spread = float(differences[index].std(ddof=1)) if len(best) >= MIN_CLIPS else math.nan
    reach = float(min_significant_lead(spread, len(best)))
    return Lead(
        measure=metric,
        first=first,
        second=others[index],
        rivals=tuple(others[index] for index in not_significant),
        lead=difference,
        low=difference - reach,
        high=difference + reach,
        clips=len(best),
        needed=clips_for_lead(difference, spread),
    )


def describe_leads(score_files: Mapping[str, Path]) -> list[str]:
    """Describe the best method on each metric that is complete for all methods. `score_files` is keyed by method.

    The result is empty for a single method, and a single explanation if the scores are not comparable.
    """
    (base, base_file), *others = score_files.items()
    table_by_method: dict[str, comparability.ScoreTable] = {}
    for method, path in others:
        tables = comparability.match_clips(base_file, path)
        for reason in comparability.find_differences(*tables):
            if reason.kind == "different":
                return [f"no significance test, because {base} and {method} are not comparable: {reason.text}"]
        table_by_method |= {base: tables[0], method: tables[1]}
    values = _values_by_metric(table_by_method)
    complete = {
        name: scores for name, scores in values.items() if len(scores) == len(score_files) and _have_all_clips(scores)
    }
    return [str(lead_significance(name, scores)) for name, scores in complete.items()]


def _values_by_metric(tables: Mapping[str, comparability.ScoreTable]) -> dict[str, dict[str, list[float]]]:
    """Return values by metric and method, in the order of the clips' names; NaN where a row has none."""
    values: dict[str, dict[str, list[float]]] = {}
    for method, table in tables.items():
        for row in sorted(table.rows, key=lambda row: row.clip):
            value = math.nan if row.value is None else row.value
            values.setdefault(row.measure, {}).setdefault(method, []).append(value)
    return values


def _have_all_clips(values: ValuesByMethod) -> bool:
    """Return whether there are clips, and all methods have a value for each."""
    counts = {len(row) for row in values.values()}
    return len(counts) == 1 and counts != {0} and not any(np.isnan(row).any() for row in values.values())


@dataclass(frozen=True, kw_only=True)
class LeadPlan:
    """The number of clips that detects a true `lead` with 80 % power. Counts above `MAX_CLIPS` are None.

    `spread` is the standard deviation of per-clip differences between the methods described by `among`. `fewest` and
    `most` are the clip counts at the bounds of the spread's 95 % confidence interval.
    """

    measure: str
    lead: float
    spread: float
    among: str
    clips: int | None
    fewest: int | None
    most: int | None

    def __str__(self) -> str:
        lead, spread = (with_unit(self.measure, number) for number in (self.lead, self.spread))
        fewest, most = (_format_count(count).removeprefix("about ") for count in (self.fewest, self.most))
        bounds = "" if fewest == most else f" ({fewest} to {most})"
        return (
            f"{self.measure}: detecting a lead of {lead} needs {_format_count(self.clips)} clips{bounds}, because "
            f"per-clip differences between {self.among} have a standard deviation of {spread}"
        )


def plan_leads(claimed: Mapping[str, float], pilots: Sequence[Comparison] = ()) -> list[LeadPlan]:
    """Return the number of clips needed to detect leads, from the variance in `pilots` or among good upscalers.

    `claimed` has the leads by metric or family, as `verdict.parse_margins` returns them. Pilots must have been compared
    with these as margins. Raises UserError for a lead of 0, or if the variance is unknown.
    """
    plans = []
    for name, lead in claimed.items():
        if not lead:
            raise UserError(
                f"--lead: {name} is 0, which no number of clips can detect; pass a positive value, such as psnr=0.3"
            )
        if pilots:
            plans += [plan for pilot in pilots for plan in _plans_of_pilot(name, lead, pilot)]
        else:
            plans += [_plan_of_good_upscalers(metric, lead) for metric in registry.parse_names(name)]
    return plans


def _plan_of_good_upscalers(metric: str, lead: float) -> LeadPlan:
    known = records.parse_file(SPREADS_FILE, lambda file: file.value)
    name = next((name for name in sorted(known, key=len, reverse=True) if _matches_name(metric, name)), None)
    if name is None:
        raise UserError(
            f"--lead: the variance of {metric} between clips is unknown; use one of {', '.join(known)}, or pass the "
            "outputs or scores of two methods on a few clips"
        )
    return _plan(metric, lead, known[name], "unrelated good upscalers")


def _matches_name(metric: str, name: str) -> bool:
    """Return whether a name is that of a metric's family, or of the metric without its suffixes."""
    return metric == name or metric.startswith((f"{name}@", f"{name}-"))


def _plans_of_pilot(name: str, lead: float, pilot: Comparison) -> list[LeadPlan]:
    if pilot.comparable == "different":
        raise UserError(f"--lead: {pilot.base} and {pilot.fast} are {pilot}")
    verdicts = [verdict for verdict in pilot.verdicts if name in (verdict.measure, verdict.measure.partition("@")[0])]
    if not verdicts or min(verdict.clips for verdict in verdicts) < MIN_CLIPS:
        raise UserError(
            f"--lead: estimating the variance needs {name} for {pilot.base} and {pilot.fast} on at least "
            f"{MIN_CLIPS} clips"
        )
    plans = []
    for verdict in verdicts:
        spread = float(np.std(verdict.losses, ddof=1))
        dof = verdict.clips - 1
        low, high = spread * np.sqrt(dof / stats.chi2.isf([ALPHA / 2, 1 - ALPHA / 2], dof))
        plans.append(_plan(verdict.measure, lead, (spread, low, high), f"{pilot.base} and {pilot.fast}"))
    return plans


def _plan(metric: str, lead: float, spreads: Sequence[float], among: str) -> LeadPlan:
    """Return a plan from a spread and the bounds of its interval."""
    clips, fewest, most = (clips_for_lead(lead, spread) for spread in spreads)
    return LeadPlan(measure=metric, lead=lead, spread=spreads[0], among=among, clips=clips, fewest=fewest, most=most)
