"""Format durations and ranges of numbers for messages."""

from collections.abc import Iterable

_UNITS = {"days": 86400, "hours": 3600, "min": 60}  # in seconds


def format_duration(seconds: float) -> str:
    """Format a duration in the largest unit in which it is at least 2: "90 s", "4 min", "3 hours"."""
    for unit, length in _UNITS.items():
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"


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
