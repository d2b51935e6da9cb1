"""Time functions in interleaved rounds, because the speed of a shared machine changes from minute to minute."""

import itertools
import math
import statistics
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, TypeVar

import numpy as np
import torch
from tqdm import tqdm

from oasis.core.runs.precision import exact_float32
from oasis.errors import UserError

TOTAL = "total"
MIN_ROUNDS = 6
"""The fewest values whose range is a 95 % confidence interval of the median."""
Clock = Callable[[Callable[[], Any]], dict[str, float]]
"""Calls a function and returns its seconds: `total`, and those of its phases if the clock knows any."""
Stopped = Literal["rounds", "spread", "seconds"]
T = TypeVar("T")


def wall_clock(device: torch.device | str) -> Clock:
    """Return a clock for work on both CPU and `device`, which is synchronised before and after."""

    def now() -> float:
        if torch.device(device).type == "cuda":
            torch.cuda.synchronize(device)
        return time.perf_counter()

    def clock(function: Callable[[], Any]) -> dict[str, float]:
        start = now()
        function()
        return {TOTAL: now() - start}

    return clock


def device_clock(device: torch.device | str) -> Clock:
    """Return the wall clock on a CPU, or a clock of events on the current CUDA stream, which includes idle gaps."""
    if torch.device(device).type != "cuda":
        return wall_clock(device)

    def clock(function: Callable[[], Any]) -> dict[str, float]:
        start, stop = torch.cuda.Event(enable_timing=True), torch.cuda.Event(enable_timing=True)
        start.record()
        function()
        stop.record()
        stop.synchronize()
        return {TOTAL: start.elapsed_time(stop) / 1000}  # milliseconds

    return clock


def thread_clock(function: Callable[[], Any]) -> dict[str, float]:
    """Return this thread's CPU time. It takes part in all of torch's work, and other processes do not count."""
    start = time.thread_time()
    function()
    return {TOTAL: time.thread_time() - start}


def clock_overhead(clock: Clock, function: Callable[[], Any] = lambda: None) -> float:
    """Return the median seconds that `clock` reports for a function that does nothing."""
    return statistics.median(clock(function)[TOTAL] for _ in range(200))


@dataclass(frozen=True, kw_only=True)
class StoppingRule:
    """Repeat until every median is known to `spread` (see `median_spread`), or `seconds` of measured time are used up.

    At least `min_rounds` rounds are run. Warm-up and flushes are not measured time.
    """

    spread: float = 0.02
    seconds: float = 60.0
    min_rounds: int = MIN_ROUNDS

    def __post_init__(self) -> None:
        if self.spread <= 0 or self.seconds <= 0 or self.min_rounds < 1:
            raise UserError(f"spread and seconds must be positive and min_rounds must be at least 1, got {self}")


@dataclass(frozen=True, kw_only=True)
class Measurement:
    """Timing statistics of one candidate, or of one of its phases, over all rounds.

    `p20` to `p80` are quantiles in seconds. `ratio` is the median over rounds of its time divided by the first
    candidate's in the same phase and round, which cancels slow drift; it is None if the first candidate lacks the
    phase. `spread` is the `median_spread`, and `stopped` the reason for stopping.
    """

    p20: float
    p50: float
    p80: float
    ratio: float | None
    spread: float
    rounds: int
    stopped: Stopped


def in_rounds(
    calls: Mapping[str, Callable[[], T]], before_call: Callable[[], None] | None = None, *, rotate: bool = False
) -> Iterator[dict[str, T]]:
    """Yield the result of every call by name, round after round. With `rotate`, each round starts one call later."""
    names = deque(calls)
    while True:
        results = {}
        for name in names:
            if before_call:
                before_call()
            results[name] = calls[name]()
        yield results
        names.rotate(-1 if rotate else 0)


@exact_float32()
def measure(
    functions: Mapping[str, Callable[[], Any]],
    rounds: int | StoppingRule,
    *,
    device: torch.device | str = "cpu",
    before_call: Callable[[], None] | None = None,
    warm_up: int = 1,
    clock: Clock | None = None,
) -> dict[str, dict[str, Measurement]]:
    """Call every function once per round; return the measurements by name and phase (`total` first).

    `ratio` refers to the first function. `before_call` runs before each call, outside the clock. `warm_up` rounds are
    run first and not counted. `clock`: by default the CPU's or, on CUDA, that of events on the current stream.
    TF32 is off, so that a timing in float32 is one.
    """
    clock = clock or device_clock(device)
    timed_rounds = in_rounds({name: partial(clock, function) for name, function in functions.items()}, before_call)
    seconds_of_calls: dict[str, list[dict[str, float]]] = {name: [] for name in functions}
    stopped: Stopped | None = None
    total = rounds if isinstance(rounds, int) else None
    with tqdm(total=total, desc="timing", unit="round", disable=None, leave=False) as bar:
        for _ in range(warm_up):
            next(timed_rounds)
        while stopped is None:
            for name, phases in next(timed_rounds).items():
                seconds_of_calls[name].append(phases)
            bar.update()
            totals = {name: [phases[TOTAL] for phases in calls] for name, calls in seconds_of_calls.items()}
            stopped = _stop_reason(rounds, totals)
    first = next(iter(seconds_of_calls.values()))
    measurements = {}
    for name, calls in seconds_of_calls.items():
        names_of_phases = dict.fromkeys(itertools.chain(*calls))
        measurements[name] = {phase: _summarise_phase(phase, calls, first, stopped) for phase in names_of_phases}
    return measurements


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


def _stop_reason(rounds: int | StoppingRule, seconds: Mapping[str, list[float]]) -> Stopped | None:
    rounds_done = len(next(iter(seconds.values())))
    if isinstance(rounds, int):
        return "rounds" if rounds_done == rounds else None
    if rounds_done < rounds.min_rounds:
        return None
    if all(median_spread(values) <= rounds.spread for values in seconds.values()):
        return "spread"
    return "seconds" if sum(map(sum, seconds.values())) >= rounds.seconds else None


def _summarise_phase(
    phase: str, calls: list[dict[str, float]], first: list[dict[str, float]], stopped: Stopped
) -> Measurement:
    seconds, first_seconds = ([call.get(phase, 0.0) for call in series] for series in (calls, first))
    p20, p50, p80 = np.quantile(seconds, (0.2, 0.5, 0.8)).tolist()
    ratio = None
    if all(first_seconds):
        ratio = statistics.median(value / other for value, other in zip(seconds, first_seconds, strict=True))
    spread = median_spread(seconds)
    return Measurement(p20=p20, p50=p50, p80=p80, ratio=ratio, spread=spread, rounds=len(calls), stopped=stopped)
