"""Decide from interleaved rounds whether one function is faster than another, adding rounds while noise hides it."""

import math
import statistics
from collections.abc import Callable, Mapping, Sequence
from typing import Literal

from oasis.core.runs.precision import exact_float32
from oasis.core.runs.timing.rounds import Seconds, in_rounds, median_bounds

LOOKS = (8, 16, 32, 64)
"""The numbers of rounds after which timing may stop. They share the 5 % of a confidence interval, so that it holds
wherever timing stops."""
MAX_TIME_RATIO = 0.97
"""A function counts as faster only if it takes at most this share of the time."""
PRECISE = 1.06
"""An interval whose bounds are within this factor needs no more rounds."""
Verdict = Literal["faster", "no faster", "unclear"]


def median_with_interval(values: Sequence[float]) -> tuple[float, float, float]:
    """Return the median of some rounds and its 95 % confidence interval; the bounds are NaN for too few rounds."""
    return statistics.median(values) if values else math.nan, *median_bounds(values, 1 - 0.05 / len(LOOKS))


def is_precise(ratios: Sequence[float]) -> bool:
    """Return whether more rounds would hardly change a figure."""
    _, low, high = median_with_interval(ratios)
    return high <= PRECISE * low


def verdict(ratios: Sequence[float]) -> Verdict:
    """Return what the ratios of two times in every round show about the first function."""
    median, low, high = median_with_interval(ratios)
    if high < 1 and median <= MAX_TIME_RATIO:
        return "faster"
    return "no faster" if low > MAX_TIME_RATIO or is_precise(ratios) else "unclear"


@exact_float32()
def time_in_turns(calls: Mapping[str, Callable[[], float]], allowance: Callable[[Seconds], float]) -> Seconds:
    """Call functions in rounds, and return the seconds that each call reported. TF32 is off.

    Args:
        calls: Functions that time one call each. Their order changes from round to round, so that none gains from it.
        allowance: Gets the times so far at each of `LOOKS`, and returns how many seconds all rounds may take. Timing
            stops unless the next look fits.
    """

    def is_done(seconds: Seconds) -> bool:
        number = len(next(iter(seconds.values())))
        return number == LOOKS[-1] or (number in LOOKS and 2 * sum(map(sum, seconds.values())) > allowance(seconds))

    return in_rounds(calls, is_done, rotate=True)
