"""Time a script in rounds. A routing is timed beside the script as it is, and beside a control."""

import math
import statistics
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from oasis.core.runs.timing.machine import processor_name
from oasis.core.runs.timing.rounds import MIN_ROUNDS, in_rounds, median_bounds, ratios_of
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.times import ScriptTimes, TimingPlan
from oasis.routing import RoutingTable

PLAIN, CONTROL, ROUTED = "as it is", "control", "routed"
ABOUT_CONTROL = (
    "the control restricts no head, but like the routed run it has no compilation, no fast path in torch's layers, and "
    "torch's attention kernel in the routed layers"
)
REPLAY_DIFFERS = (
    "the timed run replayed traced token positions and gave another output, so use only its time (the script is not "
    "seeded, or moves its tokens differently in each run)"
)
Runner = Callable[[Job, str], Reports]
"""Runs a script with a job. The text tells the user what the run is for."""


class NotTimed(Exception):
    """A timed run did not show the work that was counted. The message says why."""


@dataclass(frozen=True)
class Rounds:
    """The times of each variant of a script in every round, and the reports of the last run."""

    times: Mapping[str, Sequence[ScriptTimes]]
    reports: Reports
    replay_differs: bool = False
    """Whether the last run, which replayed traced token positions, had another output than the traced run."""

    @property
    def _main(self) -> str:
        return ROUTED if ROUTED in self.times else PLAIN

    @property
    def median(self) -> ScriptTimes:
        """The median round of the routed script, or else of the script. Its parts add up to its total."""
        rounds = sorted(self.times[self._main], key=lambda times: times.modules)
        return rounds[len(rounds) // 2]

    @property
    def hardware(self) -> str:
        """The GPUs that the script used, or else the CPU."""
        return self.reports.gpus or processor_name("cpu")

    def seconds(self, variant: str) -> list[float]:
        """Return the model's time in each round."""
        return [times.modules for times in self.times[variant]]

    def is_warm(self, variant: str) -> bool:
        """Return whether a variant's time is free of warm-up."""
        return all(times.is_warm for times in self.times[variant])

    def describe_time(self) -> str:
        """Return a sentence on the rounds and their spread."""
        seconds = self.seconds(self._main)
        if len(seconds) == 1:
            return f"Times are from one run; --rounds {MIN_ROUNDS} gives a confidence interval."
        return f"Times are from the median of {len(seconds)} runs: {with_interval(seconds, '{:,.3f} s')}."

    def describe_routing(self) -> Iterator[str]:
        """Yield the time of each variant, and then the speed-up that is the routing's own."""
        times = []
        for variant in self.times:
            warmth = "" if self.is_warm(variant) else " with warm-up"
            times.append(f"{variant} {statistics.median_high(self.seconds(variant)):.3g} s{warmth}")
        warning = f"; {REPLAY_DIFFERS}" if self.replay_differs else ""
        yield f"{', '.join(times)} ({ABOUT_CONTROL}){warning}"
        if self.is_warm(CONTROL) != self.is_warm(ROUTED):
            yield "no speed-up is stated, because only one of the control and the routed time is warm"
            return
        warmth = "" if self.is_warm(ROUTED) else ", both with warm-up"
        speed_ups = ratios_of(self.seconds(CONTROL), self.seconds(ROUTED))
        yield f"the routing's own speed-up is {with_interval(speed_ups, '{:.2f}x')} over the control{warmth}"


def time_rounds(
    run: Runner,
    job: Job,
    plan: TimingPlan,
    rounds: int = 1,
    *,
    compare: bool = True,
    others: Mapping[str, RoutingTable] | None = None,
) -> Rounds:
    """Time a script in a new process for each round. With `compare`, the variants of a routed job take turns.

    `others` are further routings of the same layers, by name.

    Raises:
        NotTimed: If a run does not show the counted work.
    """
    job = timed_job(job, plan)
    given = ROUTED if job.routing else PLAIN
    jobs = {given: job}
    if job.routing and compare:
        jobs = {name: replace(job, routing=table) for name, table in (others or {}).items()} | jobs
        jobs = {PLAIN: replace(job, routing=None), CONTROL: replace(job, is_control=True), **jobs}
    times: dict[str, list[ScriptTimes]] = {variant: [] for variant in jobs}

    def time_once(variant: str) -> Reports:
        purpose = f"to time it, {variant}" if len(jobs) > 1 else "to time it"
        if rounds > 1:
            purpose += f", round {len(times[variant]) + 1} of {rounds}"
        reports = run(jobs[variant], purpose)
        if obstacle := plan.obstacle(reports):
            raise NotTimed(obstacle)
        times[variant].append(ScriptTimes.of(reports, plan, warmed_up=job.is_warmed_up))
        return reports

    # Each round starts one variant later. The given job must end the last round, so that its outputs remain.
    order = deque(jobs)
    order.rotate(rounds - 1)
    reports = in_rounds({variant: partial(time_once, variant) for variant in order}, rounds, rotate=True)[given][-1]
    return Rounds(times, reports, reports.differs_from_trace(job.positions))


def timed_job(job: Job, plan: TimingPlan) -> Job:
    """Return a job that sees all the calls of a plan."""
    return replace(job, name="time", options={**job.options, "has_loose_kernels": plan.has_loose_kernels})


def with_interval(values: Sequence[float], form: str) -> str:
    """Format a median with its 95 % confidence interval, or with the range if there are too few values for one."""
    median = form.format(statistics.median_high(values))
    if len(values) == 1:
        return f"{median} (one run)"
    low, high = median_bounds(values)
    if math.isnan(low):
        return f"{median} (range {form.format(min(values))} to {form.format(max(values))})"
    return f"{median} (95 % confidence interval {form.format(low)} to {form.format(high)})"
