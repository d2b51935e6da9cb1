"""Time one call in total and per section (`oasis.core.runs.sections`)."""

import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from itertools import chain, count
from statistics import median
from typing import Any

import torch

from oasis.core.runs.sections import report_sections_to, section
from oasis.core.runs.timing.results import TOTAL
from oasis.core.runs.timing.rounds import Measurement, StoppingRule, measure

PhaseClock = Callable[[Callable[[], Any]], dict[str, float]]
"""Calls a function and returns its seconds: `TOTAL`, and those of its phases."""


def measure_phases(
    functions: Mapping[str, Callable[[], Any]],
    rounds: int | StoppingRule,
    clock: PhaseClock,
) -> dict[str, dict[str, Measurement]]:
    """Return what `measure` does for each phase, `TOTAL` first."""
    calls: list[dict[str, float]] = []

    def total_seconds(function: Callable[[], Any]) -> float:
        calls.append(clock(function))
        return calls[-1][TOTAL]

    totals = measure(functions, rounds, warm_up=1, clock=total_seconds)
    timed = calls[len(functions) :]

    def seconds(number: int, phase: str) -> list[float]:
        return [call.get(phase, 0.0) for call in timed[number :: len(functions)]]

    measurements = {}
    for number, (name, total) in enumerate(totals.items()):
        phases = dict.fromkeys(chain(*timed[number :: len(functions)]))
        measurements[name] = {
            phase: Measurement.of(seconds(number, phase), seconds(0, phase), total.stopped) for phase in phases
        }
    return measurements


def section_clock(
    now: Callable[[], Any], seconds_between: Callable[[Any, Any], float], names: Collection[str] | None
) -> PhaseClock:
    """Return a clock that names sections by path, such as `dit/mlp`.

    `now` makes a mark, `seconds_between` turns two marks into seconds. Only sections in `names` are timed, by default
    all. Code that torch compiles is one piece, without sections.
    """
    path, marks = list[str](), defaultdict[str, list[tuple[Any, Any]]](list)

    @contextmanager
    def mark_both_ends(name: str) -> Iterator[None]:
        path.append(name)
        marks_of_path, start = marks["/".join(path)], now()
        try:
            yield
        finally:
            marks_of_path.append((start, now()))
            path.pop()

    def listen(name: str) -> AbstractContextManager[None]:
        left_out = torch.compiler.is_compiling() or (names is not None and name not in names)
        return nullcontext() if left_out else mark_both_ends(name)

    def clock(function: Callable[[], Any]) -> dict[str, float]:
        marks.clear()
        with report_sections_to(listen):
            start = now()
            function()
            total = seconds_between(start, now())
        return {TOTAL: total, **{name: sum(seconds_between(*pair) for pair in pairs) for name, pairs in marks.items()}}

    return clock


def cpu_section_clock(
    *, names: Collection[str] | None = None, now: Callable[[], float] = time.perf_counter
) -> PhaseClock:
    """Return a clock for work on the CPU."""
    return section_clock(now, lambda start, stop: stop - start, names)


def device_section_clock(device: torch.device | str, *, names: Collection[str] | None = None) -> PhaseClock:
    """Return the clock of a device: the CPU's, or that of events on the current CUDA stream, gaps included."""
    if torch.device(device).type != "cuda":
        return cpu_section_clock(names=names)

    def record_event() -> torch.cuda.Event:
        event = torch.cuda.Event(enable_timing=True)
        event.record()
        return event

    def seconds_between(start: torch.cuda.Event, stop: torch.cuda.Event) -> float:
        stop.synchronize()
        return start.elapsed_time(stop) / 1000  # milliseconds

    return section_clock(record_event, seconds_between, names)


def exclusive_seconds(seconds: Mapping[str, float]) -> dict[str, float]:
    """Return the seconds of each section without those of its direct subsections; all of them add up to `total`."""
    exclusive = {}
    for path, duration in seconds.items():
        inside = "" if path == TOTAL else f"{path}/"
        children = [other for other in seconds if other not in (path, TOTAL) and other.startswith(inside)]
        exclusive[path] = duration - sum(seconds[child] for child in children if "/" not in child.removeprefix(inside))
    return exclusive


def section_overhead(clock: PhaseClock, function: Callable[[], Any]) -> float:
    """Return the seconds that `clock` reports for as many empty sections as a function passes through."""
    marks = count()
    section_clock(lambda: next(marks), lambda start, stop: 0.0, None)(function)
    sections = next(marks) // 2 - 1  # two marks each, and two for the whole

    def pass_through_sections() -> None:
        for _ in range(sections):
            with section("empty"):
                pass

    return median(clock(pass_through_sections)[TOTAL] for _ in range(200))
