"""Count and time the model of a command in the benchmark, by the same rule and code as `oasis flops`.

It is counted on one clip of each input size, and again at the frame size of the tables. Its time comes from the run
that makes the outputs, unless that run traces tokens for a routing, or does not show the counted work. One clip of each
size is then timed in a run of its own.
"""

import math
import warnings
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods.script_costs import ClipTime, SizeCount, hash_of_counter, with_count, with_time
from oasis.benchmark.methods.script_files import ScriptFiles
from oasis.benchmark.methods.script_process import Script
from oasis.benchmark.methods.script_shapes import flops_at_table_size
from oasis.benchmark.store.records import OutputRecord
from oasis.benchmark.store.store import ResultStore
from oasis.core import files, runs
from oasis.core.progress import logger
from oasis.errors import UserError, one_line
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.rounds import NotTimed, time_rounds
from oasis.profiling.scripts.times import ScriptTimes, TimingPlan

TIMING_VERSION = 3
"""Raise it when stored times of scripts are wrong, so that they are measured again."""


class ScriptFailed(Exception):
    """A run that only measures a script has failed. The message is the end of its log."""


@dataclass(kw_only=True)
class ScriptProfiler:
    """Measures one command.

    Attributes:
        job: Has its device, its routing and the user's choice of parts.
        definition: The hash of the command and its options.
        used_files: The files that it has used. A stored count holds for as long as they are unchanged.
        run: Runs it on a clip, and discards the output. Raises ScriptFailed.
    """

    title: str
    script: Script
    job: Job
    definition: str
    results: ResultStore
    used_files: ScriptFiles
    uses_cache: bool
    run: Callable[[BenchClip, Job], Reports]
    _counts: dict[str, SizeCount] = field(default_factory=dict)
    _times: dict[str, ClipTime] = field(default_factory=dict)

    @property
    def counter(self) -> str:
        """A hash of all that a count depends on, besides the command and its input."""
        formulas = self.job.formulas and files.sha256(self.job.formulas)
        return runs.hash_of_values(code=hash_of_counter(), parts=self.job.parts, formulas=formulas)

    def _timer(self, count: SizeCount) -> str:
        """Return a hash of what a time covers, and how it is taken."""
        sites = sorted(site for site, part in count.plan.get("parts", {}).items() if part)
        return runs.hash_of_values(version=TIMING_VERSION, sites=sites)

    def _key(self, clip: BenchClip) -> str:
        padded = self.script.padded(clip.size, self.script.padding)
        return runs.hash_of_values(of=self.definition, inputs=[padded, self.script.values(padded)], by=self.counter)

    def stored_count(self, clip: BenchClip) -> SizeCount | None:
        """Return the count for the size of a clip, if it is known."""
        key = self._key(clip)
        stored = self.results.recall(key) if self.uses_cache and key not in self._counts else None
        if stored and self.used_files.are_unchanged(stored["files"], is_observed=stored["is_observed"]):
            self._counts[key] = SizeCount(**stored["count"])
        return self._counts.get(key)

    def count(self, clip: BenchClip) -> SizeCount:
        """Return the count for the size of a clip. Raises UserError if a routing or a part does not fit the script."""
        if count := self.stored_count(clip):
            return count
        size = "x".join(map(str, clip.size[:3]))
        logger.info(f"counting {self.title} on {clip.name}, for all clips of {size}")
        count = self._with_table_flops(clip, self._count_once(clip))
        self._counts[self._key(clip)] = count
        if count.parameters is not None and not self.used_files.edited:
            used = {"files": self.used_files.of_last_call, "is_observed": self.used_files.is_observed}
            self.results.note(self._key(clip), {"count": vars(count), **used})
        return count

    def _count_once(self, clip: BenchClip) -> SizeCount:
        try:
            return SizeCount.of(self.run(clip, replace(self.job, name="count")), self.job.parts)
        except ScriptFailed as failure:
            warnings.warn(f"{self.title} failed while it was counted. It printed: {failure}", stacklevel=2)
            return SizeCount.failed("it failed while it was counted")

    def _with_table_flops(self, clip: BenchClip, count: SizeCount) -> SizeCount:
        flops, reason = None, "it fails on frames of 320x180; pad its input with --size-multiple"
        try:
            flops = flops_at_table_size(self.script, self.job, clip, count, self._count_once)
        except UserError as error:  # its routing may not apply at that size
            reason = f"at 320x180, {one_line(error, 300)}"
        if flops is None and count.flops is not None:
            return replace(count, remarks=[*count.remarks, f"has no FLOPs, because {reason}"])
        return replace(count, table_flops=flops)

    def times_in(self, reports: Reports, batch: Sequence[BenchClip], *, warmed_up: bool) -> dict[str, ClipTime]:
        """Return the time of each clip in the run that made their outputs, if that run tells it.

        The clips share it in proportion to their pixels. With `warmed_up`, the run also had a copy of the first clip.
        """
        counts = [self.count(clip) for clip in batch]
        first, *others = (TimingPlan(**count.plan) for count in counts)
        plan = first.with_callers_of(others)
        if self.job.routing or any(count.parameters is None for count in counts) or plan.obstacle(reports):
            return {}
        times = ScriptTimes.of(reports, plan, warmed_up=warmed_up)
        pixels = sum(math.prod(clip.size) for clip in batch)
        return {clip.name: ClipTime.of(times, reports, math.prod(clip.size) / pixels) for clip in batch}

    def with_costs(self, record: OutputRecord, clip: BenchClip, time: ClipTime | None = None) -> OutputRecord:
        """Return a record with current costs. Without a `time`, it keeps its own if that covers the same work."""
        count = self.count(clip)
        if time is None and record.timer != self._timer(count):
            time = ClipTime() if count.parameters is None else self._time_apart(clip, count)
        record = with_count(record if time is None else with_time(record, time), count)
        return replace(record, counter=self.counter, timer=self._timer(count))

    def _time_apart(self, clip: BenchClip, count: SizeCount) -> ClipTime:
        key = self._key(clip)
        if key not in self._times:
            try:
                self._times[key] = self._time(clip, count, compare=bool(self.job.routing) and not self._times)
            except ScriptFailed as failure:
                warnings.warn(f"{self.title} failed while it was timed. It printed: {failure}", stacklevel=2)
                self._times[key] = ClipTime.withheld("it failed in that run")
            except NotTimed as reason:
                self._times[key] = ClipTime.withheld(reason)
        return self._times[key]

    def _time(self, clip: BenchClip, count: SizeCount, *, compare: bool) -> ClipTime:
        def run(job: Job, purpose: str) -> Reports:
            logger.info(f"running {self.title} on {clip.name} {purpose}")
            return self.run(clip, job)

        job = replace(self.job, positions=count.positions, warm_up=self.script.takes_many_clips)
        rounds = time_rounds(run, job, TimingPlan(**count.plan), compare=compare)
        time = ClipTime.of(rounds.median, rounds.reports)
        if not compare:
            return time
        return replace(time, time_remark=f"was timed on clip {clip.name}: {'; '.join(rounds.describe_routing())}")
