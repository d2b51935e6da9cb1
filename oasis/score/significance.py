"""Test whether the best method is significantly better than the others (paired t-test over clips).

There is one rule: the 95 % interval of the mean difference over clips (Student's, paired) must exclude 0, against every
other method. That the best was picked after looking needs no further correction, as the test is two-sided. How often
the rule errs on real scores is in reports/wins.md.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from numpy.typing import ArrayLike, NDArray
from scipy import stats

from oasis.errors import UserError
from oasis.files import records
from oasis.score import comparability, measures
from oasis.score.equivalence import ALPHA, MOST_CLIPS, POWER, with_unit
from oasis.score.intervals import LEAST_CLIPS
from oasis.score.verdict import Comparison

ValuesByMethod = Mapping[str, Sequence[float] | NDArray[np.float64]]
SPREADS_FILE = Path(__file__).with_name("spreads.yaml")
"""By measure or family: how much differences between good upscalers vary between clips, and its 95 % interval."""


def least_lead(spread: ArrayLike, clips: ArrayLike, alpha: ArrayLike = ALPHA) -> NDArray[np.float64]:
    """Return the smallest lead that so many clips carry; `spread`: standard deviation of differences between clips."""
    count = np.asarray(clips)
    return np.asarray(stats.t.isf(np.asarray(alpha) / 2, count - 1) * np.asarray(spread) / np.sqrt(count))


def p_values(differences: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the two-sided p of Student's paired test of each row (pairs, clips).

    It is 1 where the rule shows nothing: for fewer than LEAST_CLIPS clips, infinite differences, or none at all.
    """
    clips = differences.shape[-1]
    if clips < LEAST_CLIPS:
        return np.ones(differences.shape[:-1])
    with np.errstate(divide="ignore", invalid="ignore"):
        t = np.abs(differences.mean(axis=-1)) / differences.std(axis=-1, ddof=1) * math.sqrt(clips)
    return np.asarray(np.nan_to_num(2 * stats.t.sf(t, clips - 1), nan=1.0))


def clips_for_lead(lead: float, spread: float) -> int | None:
    """Return how many clips carry a true lead of this size in 80 % of cases; None for more than `MOST_CLIPS`."""
    if not 0 < lead < math.inf:
        return None
    if lead > 10 * spread:  # also for no spread at all
        return LEAST_CLIPS
    normal = ((stats.norm.isf(ALPHA / 2) + stats.norm.ppf(POWER)) * spread / lead) ** 2
    if not normal < MOST_CLIPS:
        return None
    counts = max(int(normal), LEAST_CLIPS) + np.arange(5)  # Student's t takes two or three more than the normal one
    power = stats.nct.sf(stats.t.isf(ALPHA / 2, counts - 1), counts - 1, lead / spread * np.sqrt(counts))
    return int(counts[power >= POWER][0])


@dataclass(frozen=True, kw_only=True)
class Lead:
    """What the clips say of the method with the best mean.

    `rivals`: the methods that they cannot tell from the `first`, best first. `second`: the best of these or, if there
    is none, of all others. `lead`: by how much the first is better than that one in the mean; `low`, `high`: its 95 %
    interval, NaN for fewer than 3 clips and infinite values. `needed`: about how many clips such a lead takes, None
    where that is not known or beyond reason.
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
        """Whether the clips tell the first from every other method."""
        return not self.rivals

    def __str__(self) -> str:
        if not math.isfinite(self.lead):
            return f"{self.measure}: {self.first} and {self.second} cannot be compared because a value is infinite"
        if self.lead <= 0:
            return f"{self.measure}: {self.first} and {self.second} have the same mean"
        form = f".{max(2 - math.floor(math.log10(self.lead)), 0)}f"  # three significant digits
        size = f"{self.lead:{form}} {measures.find(self.measure).unit}".rstrip()
        leads = f"{self.measure}: {self.first} leads {self.second} by {size}"
        if self.clips < LEAST_CLIPS:
            return f"{leads}; a significance test needs at least {LEAST_CLIPS} clips"
        leads += f" ({self.low:{form}} to {self.high:{form}})"
        if self.carried:
            return f"{leads}; significant over {self.clips} clips (paired t-test)"
        return (
            f"{leads}; not significant over {self.clips} clips (paired t-test); {_about(self.needed)} clips would be "
            "needed"
        )


def _about(clips: int | None) -> str:
    return f"about {clips:,}" if clips else f"more than {MOST_CLIPS:,}"


def judge_lead(measure: str, values: ValuesByMethod) -> Lead:
    """Return whether the clips carry the lead of the best of two or more methods.

    `values`: by method, what the measure gives for each clip, in one order of clips. Of equal means the earlier is
    first. ValueError for a single method, or if one lacks a clip.
    """
    if len(values) < 2 or not _have_all_clips(values):
        raise UserError(
            f"{measure} of {', '.join(values)}: a significance test needs two or more methods with the same clips"
        )
    badness = measures.find(measure).badness(np.array(list(values.values()), dtype=np.float64))
    order = np.argsort(badness.mean(axis=1), kind="stable")
    first, *others = np.array(list(values))[order].tolist()
    best, rest = badness[order[0]], badness[order[1:]]
    with np.errstate(invalid="ignore"):  # of infinite values
        differences = np.where(rest == best, 0.0, rest - best)
        untold = np.flatnonzero(p_values(differences) >= ALPHA)
        place = untold[0] if len(untold) else 0
        lead = float(differences[place].mean())
        spread = float(differences[place].std(ddof=1)) if len(best) >= LEAST_CLIPS else math.nan
    reach = float(least_lead(spread, len(best)))
    return Lead(
        measure=measure,
        first=first,
        second=others[place],
        rivals=tuple(others[index] for index in untold),
        lead=lead,
        low=lead - reach,
        high=lead + reach,
        clips=len(best),
        needed=clips_for_lead(lead, spread),
    )


def describe_leads(score_files: Mapping[str, Path]) -> list[str]:
    """Return a sentence on the best method for each measure that all have for every clip; `score_files` by method.

    Nothing for a single method, and one sentence that says why for scores that are not comparable.
    """
    (base, base_file), *others = score_files.items()
    table_by_method: dict[str, comparability.ScoreTable] = {}
    for method, path in others:
        tables = comparability.match_clips(base_file, path)
        for reason in comparability.find_differences(*tables):
            if reason.kind == "different":
                return [f"no significance test, because {base} and {method} are not comparable: {reason.text}"]
        table_by_method |= {base: tables[0], method: tables[1]}
    values = _values_by_measure(table_by_method)
    complete = {name: each for name, each in values.items() if len(each) == len(score_files) and _have_all_clips(each)}
    return [str(judge_lead(name, each)) for name, each in complete.items()]


def _values_by_measure(tables: Mapping[str, comparability.ScoreTable]) -> dict[str, dict[str, list[float]]]:
    """Return values by measure and method, in the order of the clips' names; NaN where a row has none."""
    values: dict[str, dict[str, list[float]]] = {}
    for method, table in tables.items():
        for row in sorted(table.rows, key=lambda row: row.clip):
            value = math.nan if row.value is None else row.value
            values.setdefault(row.measure, {}).setdefault(method, []).append(value)
    return values


def _have_all_clips(values: ValuesByMethod) -> bool:
    """Return whether there are clips, and all methods have a value for each."""
    counts = {len(each) for each in values.values()}
    return len(counts) == 1 and counts != {0} and not any(np.isnan(each).any() for each in values.values())


@dataclass(frozen=True, kw_only=True)
class LeadPlan:
    """How many clips carry a true `lead` in 80 % of cases; counts are None for more than `MOST_CLIPS`.

    `spread`: standard deviation of differences between clips; `among`: whose differences these are. `fewest`, `most`:
    the clips at the bounds of the spread's 95 % interval.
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
        fewest, most = (_about(count).removeprefix("about ") for count in (self.fewest, self.most))
        bounds = "" if fewest == most else f" ({fewest} to {most})"
        return (
            f"{self.measure}: detecting a lead of {lead} needs {_about(self.clips)} clips{bounds}, because per-clip "
            f"differences between {self.among} have a standard deviation of {spread}"
        )


def plan_leads(claimed: Mapping[str, float], pilots: Sequence[Comparison] = ()) -> list[LeadPlan]:
    """Return how many clips leads take, by the spread in pilots or, without them, among good upscalers.

    `claimed`: leads by measure or family, as `verdict.parse_margins` returns them; pilots must have them as margins.
    ValueError for a lead of 0, and where the spread is not known.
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
            plans += [_plan_of_good_upscalers(measure, lead) for measure in measures.parse_names(name)]
    return plans


def _plan_of_good_upscalers(measure: str, lead: float) -> LeadPlan:
    known = records.parse_file(SPREADS_FILE, lambda file: file.value)
    name = next((name for name in sorted(known, key=len, reverse=True) if _is_called(measure, name)), None)
    if name is None:
        raise UserError(
            f"--lead: the variance of {measure} between clips is unknown; use one of {', '.join(known)}, or pass the "
            "outputs or scores of two methods on a few clips"
        )
    return _plan(measure, lead, known[name], "unrelated good upscalers")


def _is_called(measure: str, name: str) -> bool:
    """Return whether a name is that of a measure's family, or of the measure without its suffixes."""
    return measure == name or measure.startswith((f"{name}@", f"{name}-"))


def _plans_of_pilot(name: str, lead: float, pilot: Comparison) -> list[LeadPlan]:
    if pilot.comparable == "different":
        raise UserError(f"--lead: {pilot.base} and {pilot.fast} are {pilot}")
    verdicts = [each for each in pilot.verdicts if name in (each.measure, each.measure.partition("@")[0])]
    if not verdicts or min(each.clips for each in verdicts) < LEAST_CLIPS:
        raise UserError(
            f"--lead: estimating the variance needs {name} for {pilot.base} and {pilot.fast} on at least "
            f"{LEAST_CLIPS} clips"
        )
    plans = []
    for each in verdicts:
        spread = float(np.std(each.losses, ddof=1))
        low, high = spread * np.sqrt((each.clips - 1) / stats.chi2.isf([ALPHA / 2, 1 - ALPHA / 2], each.clips - 1))
        plans.append(_plan(each.measure, lead, (spread, low, high), f"{pilot.base} and {pilot.fast}"))
    return plans


def _plan(measure: str, lead: float, spreads: Sequence[float], among: str) -> LeadPlan:
    """Return a plan from a spread and the bounds of its interval."""
    clips, fewest, most = (clips_for_lead(lead, spread) for spread in spreads)
    return LeadPlan(measure=measure, lead=lead, spread=spreads[0], among=among, clips=clips, fewest=fewest, most=most)
