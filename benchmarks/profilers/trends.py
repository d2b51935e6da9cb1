"""Derive trends from timing rows: scaling with length, the routing crossover, Amdahl's limit and frames per second."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import takewhile

import numpy as np
from profiler import Profile
from scipy.stats import linregress

from oasis.core.files.tables import Timing
from oasis.core.runs.timing.results import TOTAL

DENSE = "dense"
PROBES = ("probe log-sum-exps", "probe all statistics")
"""Names of candidates: the baseline, and two that measure heads."""
ATTENTION = "dit/self-attention"


@dataclass(frozen=True, kw_only=True)
class Growth:
    """Seconds grow as tokens to the power of `exponent`; `error` is its standard error, None for two points."""

    exponent: float
    error: float | None
    points: int

    def __str__(self) -> str:
        error = "" if self.error is None else f" +- {self.error:.2f}"
        return f"tokens^{self.exponent:.2f}{error} ({self.points} points)"


def fit_growth(tokens: Sequence[int], seconds: Sequence[float]) -> Growth:
    """Fit log seconds = exponent * log tokens + constant by least squares; ValueError below two different lengths."""
    if len(set(tokens)) < 2 or min(*tokens, *seconds) <= 0:
        raise ValueError(
            f"a growth exponent needs two lengths and positive times, got {list(tokens)} and {list(seconds)}"
        )
    fit = linregress(np.log(tokens), np.log(seconds))
    error = float(np.nan_to_num(fit.stderr)) if len(tokens) > 2 else None  # NaN where all times are equal
    return Growth(exponent=float(fit.slope), error=error, points=len(tokens))


@dataclass(frozen=True, kw_only=True)
class Crossover:
    """From how many tokens on routed is faster than dense, up to the `longest` that was measured.

    `tokens` is None where routed is slower at the longest, and the shortest length measured where it is faster at all;
    `between` is then False, because the true crossover lies below it.
    """

    tokens: float | None
    between: bool
    longest: int

    def __str__(self) -> str:
        if self.tokens is None:
            return f"none up to {self.longest} tokens"
        return f"{'at about' if self.between else 'below'} {self.tokens:.0f} tokens (measured up to {self.longest})"


def find_crossover(tokens: Sequence[int], ratios: Sequence[float]) -> Crossover:
    """Return the length from which `ratios` (routed to dense) stay below 1; interpolated in log-log space."""
    points = sorted(zip(tokens, ratios, strict=True))
    if len(points) < 2:
        raise ValueError(f"a crossover needs at least two lengths, got {len(points)}")
    longest = points[-1][0]
    faster = list(takewhile(lambda point: point[1] < 1, reversed(points)))
    if len(faster) in (0, len(points)):
        return Crossover(tokens=faster[-1][0] if faster else None, between=False, longest=longest)
    lengths, shares = np.log([faster[-1], points[-1 - len(faster)]]).T
    return Crossover(tokens=float(np.exp(np.interp(0, shares, lengths))), between=True, longest=longest)


def growth_by_candidate(timings: Profile, cases: Collection[str] | None = None) -> dict[str, Growth]:
    """Return how times grow with tokens over these or all cases, for each candidate that has two lengths at least."""
    return {
        name: fit_growth([timings.tokens[row.case] for row in rows], [row.p50 for row in rows])
        for name, rows in _rows_by_candidate(timings, cases).items()
    }


def crossover_by_routing(timings: Profile) -> dict[str, Crossover]:
    """Return from which length on each routing beats its baseline, where there are two lengths at least."""
    return {
        name: find_crossover([timings.tokens[row.case] for row in rows], [row.ratio for row in rows])
        for name, rows in _rows_by_candidate(timings).items()
        if rows[0].subject not in (rows[0].baseline, *PROBES)
    }


def amdahl_limits(timings: Profile) -> dict[str, float]:
    """Return for each network and case how many times faster it would be if self-attention took no time.

    Amdahl 1967: the whole over what remains of it.
    """
    seconds = {(_candidate_name(row), row.case, row.phase): row.p50 for row in timings.rows}
    return {
        f"{name} on {case}": total / (total - seconds[name, case, ATTENTION])
        for (name, case, phase), total in seconds.items()
        if phase == TOTAL and (name, case, ATTENTION) in seconds
    }


def frame_rates(timings: Profile) -> dict[str, float]:
    """Return the frames per second of each candidate and case."""
    return {f"{_candidate_name(row)} on {row.case}": row.frames / row.p50 for row in timings.rows if row.phase == TOTAL}


def _rows_by_candidate(timings: Profile, cases: Collection[str] | None = None) -> dict[str, list[Timing]]:
    by_name = defaultdict[str, list[Timing]](list)
    for row in timings.rows:
        if row.phase == TOTAL and row.case in (cases or timings.tokens):
            by_name[_candidate_name(row)].append(row)
    return {name: rows for name, rows in by_name.items() if len({timings.tokens[row.case] for row in rows}) > 1}


def _candidate_name(row: Timing) -> str:
    """Return the subject with its backend, or alone for the baseline, whose backend may change with the case."""
    return row.subject if row.subject == row.baseline else f"{row.subject} ({row.backend})"
