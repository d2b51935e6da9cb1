"""Format durations, measured figures, ranges of numbers and lists for messages."""

import math
from collections.abc import Iterable, Sequence

_UNITS = {"days": 86400, "hours": 3600, "min": 60}  # in seconds
ROUGH_SPREAD = 0.15
"""The relative error assumed for a time without a confidence interval; single runs differ by that much."""
MAX_LISTED = 4


def format_duration(seconds: float) -> str:
    """Format a duration in the largest unit in which it is at least 2: "90 s", "4 min", "3 hours"."""
    for unit, length in _UNITS.items():
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"


def format_measured(value: float, spread: float | None) -> str:
    """Format a positive measurement with the digits that its uncertainty supports, and with three at most.

    Args:
        value: The measurement.
        spread: Half the width of its confidence interval, as a share of it. None if there were too few rounds for an
            interval; the figure is then marked with "~".

    Returns:
        The figure, whose last digit is in the place of the first digit of the interval's width.
    """
    if not 0 < value < math.inf:
        return f"{value:g}"
    width = 2 * value * (ROUGH_SPREAD if spread is None else spread)
    width = min(max(width, value / 100), value)
    decimals = -math.floor(math.log10(width))
    mark = "~" if spread is None else ""
    return f"{mark}{round(value, decimals):.{max(decimals, 0)}f}"


def describe_rounds(rounds: int, spread: float | None) -> str:
    """Say how many rounds a time is from, and explain the mark of `format_measured` if it has one."""
    text = "one run each" if rounds == 1 else f"median of {rounds} rounds"
    return text if spread is not None else f"{text}; ~ marks a rough figure, as a confidence interval needs 6 rounds"


def list_names(names: Sequence[str], limit: int = MAX_LISTED) -> str:
    """Return the first names, and the number of the others, such as "a, b and 3 more"."""
    listed = ", ".join(names[:limit])
    return f"{listed} and {len(names) - limit} more" if len(names) > limit else listed


def runs_of(numbers: Iterable[int]) -> list[range]:
    """Group sorted integers into ranges of consecutive ones."""
    runs: list[range] = []
    for number in numbers:
        if runs and number == runs[-1].stop:
            runs[-1] = range(runs[-1].start, number + 1)
        else:
            runs.append(range(number, number + 1))
    return runs


def format_ranges(numbers: Iterable[int], *, to: str = "-", comma: str = ",") -> str:
    """Format sorted integers as ranges, such as "0-1,47". `to` and `comma` are the two separators."""
    return comma.join(str(run[0]) if len(run) == 1 else f"{run[0]}{to}{run[-1]}" for run in runs_of(numbers))


def counted(count: int, noun: str) -> str:
    """Return a number with its noun, such as "1 clip" or "3 clips"."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
