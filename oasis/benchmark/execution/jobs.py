"""Execute a plan: give each job to an executor once its predecessors have ended, and put its result into its row."""

import atexit
import errno
import gc
import math
import multiprocessing
import os
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from graphlib import TopologicalSorter
from typing import Any

from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.leaderboard.datasets import title
from oasis.benchmark.methods import exclusive_gpus
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.methods.network import release_models
from oasis.benchmark.planning import scores
from oasis.benchmark.planning.forecast import PlanForecast, ready_jobs
from oasis.benchmark.planning.plan import Item, PlannedJob
from oasis.benchmark.planning.rows import BenchRow, Wanted
from oasis.benchmark.progress import logger
from oasis.benchmark.store import output_files
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.core.runs import allocator, limits
from oasis.core.runs.executor import Executor, LostJob, Task
from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.formatting import format_duration
from oasis.errors import UserError, one_line
from oasis.score import workload
from oasis.score.clip import Scoring
from oasis.score.devices import torch_threads

PROGRESS_SECONDS = 60
_DISK_FULL = (os.strerror(errno.ENOSPC), f"ffmpeg failed (status {256 - errno.ENOSPC},")
"""How a full disk shows in an error. ffmpeg leaves only its exit status if its log is on that disk."""


@dataclass(eq=False)
class Execution:
    """One pass through a plan.

    Attributes:
        forecast: Has the plan, and learns from its jobs.
        rows: The rows of its items.
        executor: Runs the jobs.
        kept: The datasets and clips whose outputs are needed after scoring, and so are not deleted.
        deadline: The `time.monotonic` after which no job starts.
        is_round: Whether the plan only enlarges a sample.
    """

    forecast: PlanForecast
    rows: Sequence[BenchRow]
    executor: Executor
    kept: Collection[tuple[str, str]] = ()
    deadline: float = math.inf
    is_round: bool = False

    def __post_init__(self) -> None:
        jobs = self.forecast.jobs
        self._rows = {(row.prepared.dataset, row.method.name): row for row in self.rows}
        self._order = TopologicalSorter({job: job.after for job in jobs})
        self._numbers = {job: number for number, job in enumerate(jobs)}
        items = [job.item for job in jobs if job.kind == "finish"]
        self._first_items = {item.method: item for item in reversed(items)}
        self._open_clips = Counter(map(self._row_of, items))
        self._open_rows = defaultdict[tuple[str, str], list[BenchRow]](list)
        for item in items:
            self._open_rows[item.dataset, item.clip].append(self._row_of(item))
        self._unscored: dict[PlannedJob, list[dict[Item, Wanted]]] = {}  # what is left of each job, call by call
        self._last_report = time.monotonic()

    def run(self) -> list[BenchRow]:
        """Return all `finished_rows`."""
        return list(self.finished_rows())

    def finished_rows(self) -> Iterator[BenchRow]:
        """Run all jobs, and yield each row when it is complete.

        Raises:
            UserError: If a method fails on its first clip.
            OSError: If the disk is full.
        """
        if self.forecast.resources.workers > 1:
            release_models()
            limits.release_memory()
        self.executor.limit_workers(self.forecast.resources.workers)
        self._generate_inputs()
        self._announce_clips()
        self._order.prepare()
        yield from self._submit_ready()
        for task, outcome in self.executor.results():
            job = self.forecast.jobs[task.priority]
            result, seconds = (outcome, None) if isinstance(outcome, LostJob) else outcome
            is_typical = self._record(job, result)
            if self._unscored.get(job):
                self._submit(job, self._scoring_call(job))
            else:
                self._done(job, seconds if is_typical else None)
            finished = list(self._submit_ready())
            if time.monotonic() > self.deadline:
                self.executor.placement.drop_waiting()
            elif (finished and not self.is_round) or time.monotonic() > self._last_report + PROGRESS_SECONDS:
                self._report_progress(self._row_of(job.item))
            yield from finished

    def _generate_inputs(self) -> None:
        for item in (job.item for job in self.forecast.jobs if job.item.needs_input):
            row = self._row_of(item)
            row.prepared.generate(row.clips[item.clip])

    def _announce_clips(self) -> None:
        clips = defaultdict[Method, list[BenchClip]](list)
        for item in (job.item for job in self.forecast.jobs if job.kind == "upscale"):
            row = self._row_of(item)
            clips[row.method].append(row.clips[item.clip])
        for method, expected in clips.items():
            method.expect(expected)

    def _row_of(self, item: Item) -> BenchRow:
        return self._rows[item.dataset, item.method]

    def _done(self, job: PlannedJob, seconds: float | None = None) -> None:
        self.forecast.finish(job, seconds)
        self._order.done(job)

    def _submit_ready(self) -> Iterator[BenchRow]:
        for job in ready_jobs(self._order):
            if (call := self._call_of(job)) is not None:
                self._submit(job, call)
                continue
            self._done(job)
            if job.kind == "finish":
                yield from self._finish(job.item)

    def _submit(self, job: PlannedJob, call: Callable[[], Any]) -> None:
        timed = partial(_timed, call, frees_models=job.kind == "score" and job.needs.gpu)
        self.executor.submit(Task(timed, job.needs, self._numbers[job]))

    def _call_of(self, job: PlannedJob) -> Callable[[], Any] | None:
        """Return what a worker does for a job, or None if there is nothing to do."""
        item = job.item
        row = self._row_of(item)
        clip = row.clips[item.clip]
        if job.kind == "upscale":
            return partial(_upscale, row.method, clip, item.frames, job.needs.cpus)
        if job.kind == "finish":
            return None
        output = row.outputs[item.clip]
        if job.kind == "preview":
            previews = row.previews_of(item.clip, item.previewed_frame)
            return previews.write if previews.are_missing else None
        if job.kind == "align" and output.path:
            return partial(scores.find_output_region, row.clip_job(item.clip), was_run=row.method.gets_input)
        missing = {one: self._row_of(one).missing(one.clip, one.wanted(job.metrics)) for one in (item, *job.others)}
        if wanted := {one: part for one, part in missing.items() if part}:  # a new output may equal a scored one
            self._unscored[job] = [wanted]
            return self._scoring_call(job)
        return None

    def _scoring_call(self, job: PlannedJob) -> Callable[[], list[scores.CheckedScores]]:
        outputs = []
        for item, wanted in self._unscored[job][0].items():
            row = self._row_of(item)
            is_previewed = item.lacks_previews and item.previewed_frame is None
            on_decoded = row.previews_of(item.clip, None).write_decoded if is_previewed else None
            outputs.append(Scoring(row.clip_job(item.clip, wanted), row.method.gets_input, on_decoded))
        device = self.forecast.settings.device if job.needs.gpu else "cpu"
        return partial(exclusive_gpus.call_on, device, f"{job.item.clip} cannot be scored", scores.score, outputs)

    def _record(self, job: PlannedJob, result: Any) -> bool:
        """Put a result into its row, and return whether the job did the work that was planned."""
        if job.kind == "upscale":
            return self._record_output(job.item, result)
        if job.kind == "score":
            return self._record_scores(job, result)
        if job.kind == "align" and not isinstance(result, LostJob):
            self._row_of(job.item).regions[job.item.clip] = result
        return True

    def _record_output(self, item: Item, result: MethodOutput | ValueError | LostJob) -> bool:
        row = self._row_of(item)
        if isinstance(result, LostJob):
            remedy = "--tile" if row.method.protocol else "the script's options for tiles"
            result = MethodOutput(None, error=f"{result}; try {remedy} or --limit")
        elif isinstance(result, ValueError):
            has_worked = self.is_round and any(output.path for output in row.outputs.values())
            if item is self._first_items[item.method] and row.method.gets_input and not has_worked:
                raise result
            result = MethodOutput(None, error=one_line(result))
        earlier = row.outputs.get(item.clip)
        is_copied = earlier and earlier.record.sha256 in result.record.extends and earlier.path != result.path
        if earlier and earlier.path and is_copied and not _shares_files(row, self._rows.values(), item.clip):
            output_files.delete_superseded(earlier.path)
        row.set_output(item.clip, result)
        row.method.link_output(row.clips[item.clip], result)
        return result.path is not None and (row.method.takes_many_clips or not result.cached)

    def _record_scores(self, job: PlannedJob, results: list[scores.CheckedScores] | LostJob) -> bool:
        wanted = self._unscored[job].pop(0)
        if isinstance(results, LostJob) and len(wanted) > 1:  # one output must not fail the others
            self._unscored[job] = [{item: part} for item, part in wanted.items()]
            return False
        if isinstance(results, LostJob):
            results = [scores.CheckedScores(workload.failed_scores(list(part), results)) for part in wanted.values()]
        are_typical = [self._add_scores(*one, result) for one, result in zip(wanted.items(), results, strict=True)]
        return [tuple(part) for part in wanted.values()] == [job.metrics] * (1 + len(job.others)) and all(are_typical)

    def _add_scores(self, item: Item, wanted: Wanted, result: scores.CheckedScores) -> bool:
        """Put scores into their row, and return whether any frames were compared."""
        row = self._row_of(item)
        output = row.outputs[item.clip]
        if not row.method.gets_input and output.path and hash_if_readable(output.path) != output.record.sha256:
            error = UserError(f"{output.path} changed during the run, so it may mix two versions; run it again")
            result = scores.CheckedScores(workload.failed_scores(list(wanted), error))
        row.add_scores(item.clip, wanted, result)
        return bool(result.scores.facts.frames)

    def _finish(self, item: Item) -> Iterator[BenchRow]:
        """Free the disk space of an item, and yield its row if that is now complete."""
        row = self._row_of(item)
        open_rows = self._open_rows[item.dataset, item.clip]
        open_rows.remove(row)
        is_needed = self.is_round or (item.dataset, item.clip) in self.kept or _shares_files(row, open_rows, item.clip)
        if self.forecast.settings.deletes_outputs and not is_needed:
            delete_if_scored(row, item.clip)
        self._open_clips[row] -= 1
        if not self._open_clips[row]:
            yield row

    def _report_progress(self, row: BenchRow) -> None:
        self._last_report = time.monotonic()
        jobs = self.forecast.jobs
        running = {jobs[task.priority]: self._last_report - task.started for task in self.executor.placement.running}
        if seconds := self.forecast.estimate(running).seconds:
            what = ", ".join(filter(None, (title(row.prepared.dataset), row.prepared.part, row.method.title)))
            until = "until the next table" if self.is_round else "left in total"
            logger.info(f"{what}: about {format_duration(seconds)} {until}")


def delete_if_scored(row: BenchRow, clip: str) -> None:
    """Delete an output that the benchmark made, unless a later run will need it to repeat a failed metric."""
    if all(other.is_cached(clip) for other in (row, *row.peers)):
        row.delete_output(clip)


def _shares_files(row: BenchRow, rows: Iterable[BenchRow], clip: str) -> bool:
    """Return whether another row may read a row's output, as when one method has two names."""
    others = [other for other in rows if other is not row and other.prepared is row.prepared]
    paths = {other.outputs[clip].path for other in others if clip in other.outputs}
    return row.outputs[clip].path in paths or any(other.method.identity == row.method.identity for other in others)


def warm_up() -> None:
    """Prepare a worker, which imports this module and torch to receive the call."""
    allocator.keep_freed_memory()


def _timed(call: Callable[[], Any], *, frees_models: bool) -> tuple[Any, float]:
    start = time.perf_counter()
    if frees_models:
        release_models()
    allocator.keep_freed_memory()
    if multiprocessing.parent_process() and not gc.get_freeze_count():
        gc.freeze()  # or each collection below would walk through all imported modules
        atexit.register(gc.unfreeze)  # or extensions report their objects as leaks
    result = call()
    if multiprocessing.parent_process():  # an idle worker should leave its memory to the others
        limits.release_memory()
    return result, time.perf_counter() - start


def _upscale(method: Method, clip: BenchClip, frames: Sequence[int], threads: int) -> MethodOutput | ValueError:
    """Return the output of a clip, or the method's error. A lack of memory or disk space is not the method's."""
    try:
        with torch_threads(threads):
            return method.output(clip, frames)
    except ValueError as error:
        if is_out_of_memory(error) or "MemoryError" in str(error):
            raise MemoryError(one_line(error)) from error
        if any(sign in str(error) for sign in _DISK_FULL):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(clip.work)) from error
        return error if type(error) in (UserError, ValueError) else UserError(one_line(error))
