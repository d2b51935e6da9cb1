"""Time functions in interleaved rounds, because the speed of a shared machine changes from minute to minute."""

import contextlib
import itertools
import math
import statistics
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, TypeVar

import numpy as np
import torch
from tqdm import tqdm

from oasis.core.runs.precision import exact_float32
from oasis.errors import UserError

MIN_ROUNDS = 6
"""The fewest values whose range is a 95 % confidence interval of the median."""
Clock = Callable[[Callable[[], Any]], float]
"""Calls a function and returns its seconds."""
Seconds = dict[str, list[float]]
"""The time of every round, by name."""
Stopped = Literal["rounds", "spread", "seconds"]
T = TypeVar("T")


def seconds_of(function: Callable[[], Any], device: torch.device | str) -> float:
    """Return the wall time of one call that works on both CPU and `device`, which is synchronised before and after."""

    def now() -> float:
        if torch.device(device).type == "cuda":
            torch.cuda.synchronize(device)
        return time.perf_counter()

    start = now()
    function()
    return now() - start


def wall_clock(device: torch.device | str) -> Clock:
    """Return a clock that reads `seconds_of`."""
    return partial(seconds_of, device=device)


def device_clock(device: torch.device | str) -> Clock:
    """Return the wall clock on a CPU, or a clock of events on the current CUDA stream, which includes idle gaps."""
    if torch.device(device).type != "cuda":
        return wall_clock(device)

    def clock(function: Callable[[], Any]) -> float:
        start, stop = torch.cuda.Event(enable_timing=True), torch.cuda.Event(enable_timing=True)
        start.record()
        function()
        stop.record()
        stop.synchronize()
        return start.elapsed_time(stop) / 1000  # milliseconds

    return clock


def thread_clock(function: Callable[[], Any]) -> float:
    """Return this thread's CPU time. It takes part in all of torch's work, and other processes do not count."""
    start = time.thread_time()
    function()
    return time.thread_time() - start


@dataclass(frozen=True, kw_only=True)
class StoppingRule:
    """Repeat until every median is known to `spread` (see `median_spread`), or `seconds` of measured time are used up.

    At least `min_rounds` rounds are run. Warm-up is not measured time.
    """

    spread: float = 0.02
    seconds: float = 60.0
    min_rounds: int = MIN_ROUNDS

    def __post_init__(self) -> None:
        if self.spread <= 0 or self.seconds <= 0 or self.min_rounds < 1:
            raise UserError(f"spread and seconds must be positive and min_rounds must be at least 1, got {self}")


@dataclass(frozen=True, kw_only=True)
class Measurement:
    """Timing statistics of one candidate over all rounds.

    `p20` to `p80` are quantiles in seconds. `ratio` is the median over rounds of its time divided by the first
    candidate's in the same round, which cancels slow drift; it is None if the first candidate took no time.
    `spread` is the `median_spread`, and `stopped` the reason for stopping.
    """

    p20: float
    p50: float
    p80: float
    ratio: float | None
    spread: float
    rounds: int
    stopped: Stopped

    @classmethod
    def of(cls, seconds: list[float], first: list[float], stopped: Stopped) -> "Measurement":
        """Summarise the seconds of some rounds; `first` are those of the first candidate."""
        p20, p50, p80 = np.quantile(seconds, (0.2, 0.5, 0.8)).tolist()
        ratio = statistics.median(ratios_of(seconds, first)) if all(first) else None
        spread = median_spread(seconds)
        return cls(p20=p20, p50=p50, p80=p80, ratio=ratio, spread=spread, rounds=len(seconds), stopped=stopped)


def in_rounds(
    calls: Mapping[str, Callable[[], T]], until: int | Callable[[dict[str, list[T]]], object], *, rotate: bool = False
) -> dict[str, list[T]]:
    """Call functions in turns, and return the result of every call by name. All timings use this loop.

    Args:
        calls: Functions that time one call each.
        until: The number of rounds, or a rule that gets the results after each round and says whether to stop.
        rotate: Start each round one call later, so that none gains from the order.
    """
    results: dict[str, list[T]] = {name: [] for name in calls}
    names = deque(calls)
    for _ in itertools.count() if callable(until) else range(until):
        for name in names:
            results[name].append(calls[name]())
        if callable(until) and until(results):
            break
        names.rotate(-1 if rotate else 0)
    return results


def measure(
    functions: Mapping[str, Callable[[], Any]],
    rounds: int | StoppingRule,
    *,
    device: torch.device | str = "cpu",
    warm_up: int = 1,
    clock: Clock | None = None,
    is_exact: bool = True,
) -> dict[str, Measurement]:
    """Call every function once per round, and return the measurements by name.

    `ratio` refers to the first function. `warm_up` rounds are run first and not counted. `clock`: by default the
    CPU's or, on CUDA, that of events on the current stream. TF32 is off if it `is_exact`, and otherwise as it is.
    """
    calls = {name: partial(clock or device_clock(device), function) for name, function in functions.items()}
    total = rounds if isinstance(rounds, int) else None
    precision = exact_float32() if is_exact else contextlib.nullcontext()
    with precision, tqdm(total=total, desc="timing", unit="round", disable=None, leave=False) as bar:

        def after_round(seconds: Seconds) -> Stopped | None:
            bar.update()
            return _stop_reason(rounds, seconds)

        in_rounds(calls, warm_up)
        seconds = in_rounds(calls, after_round)
    first, stopped = next(iter(seconds.values())), _stop_reason(rounds, seconds)
    assert stopped is not None
    return {name: Measurement.of(values, first, stopped) for name, values in seconds.items()}


def ratios_of(seconds: Iterable[float], reference: Iterable[float]) -> list[float]:
    """Return the ratio of two times in every round, which cancels the slow drift of a machine."""
    return [time / other for time, other in zip(seconds, reference, strict=True)]


def median_bounds(values: Sequence[float], confidence: float = 0.95) -> tuple[float, float]:
    """Return the median's confidence interval: the narrowest pair of order statistics with at least that coverage.

    No distribution is assumed. Both bounds are NaN if even the whole range covers less, as it does for five values.
    """
    ordered, n = sorted(values), len(values)
    below = np.arange(1, n // 2)
    log_counts = np.log(np.concatenate([[1], (n + 1 - below) / below])).cumsum()  # of the binomial coefficients
    rank = int((2 * np.exp(log_counts - n * math.log(2)).cumsum() <= 1 - confidence).sum())
    return (ordered[rank - 1], ordered[-rank]) if rank else (math.nan, math.nan)


def median_spread(values: list[float]) -> float:
    """Return half the width of `median_bounds`, as a share of the median. It is infinite for too few values."""
    (low, high), middle = median_bounds(values), statistics.median(values)
    return (high - low) / 2 / middle if middle and not math.isnan(low) else math.inf


def _stop_reason(rounds: int | StoppingRule, seconds: Seconds) -> Stopped | None:
    rounds_done = len(next(iter(seconds.values())))
    if isinstance(rounds, int):
        return "rounds" if rounds_done == rounds else None
    if rounds_done < rounds.min_rounds:
        return None
    if all(median_spread(values) <= rounds.spread for values in seconds.values()):
        return "spread"
    return "seconds" if sum(map(sum, seconds.values())) >= rounds.seconds else None
