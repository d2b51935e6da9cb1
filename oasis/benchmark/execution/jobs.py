"""Execute a plan: give each job to an executor once its predecessors have ended, and put its result into its row."""

import atexit
import errno
import gc
import math
import multiprocessing
import os
import shutil
import time
import warnings
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any

from oasis import runs
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.folder_checks import FEATURES
from oasis.benchmark.methods.base import Method, MethodOutput, release_models
from oasis.benchmark.planning import previews, scores
from oasis.benchmark.planning.forecast import PlanForecast, ready_jobs
from oasis.benchmark.planning.plan import Item, PlannedJob
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.request import Log
from oasis.errors import UserError, one_line
from oasis.report.board.datasets import title
from oasis.runs import allocator, limits
from oasis.runs.executor import Executor, LostJob, Task
from oasis.runs.failures import is_out_of_memory
from oasis.runs.formatting import format_duration
from oasis.score import workload
from oasis.score.devices import torch_threads

PROGRESS_SECONDS = 60
_DISK_FULL = (os.strerror(errno.ENOSPC), f"ffmpeg failed (status {256 - errno.ENOSPC},")
"""How a full disk shows in an error. ffmpeg leaves only its exit status if its log is on that disk."""


class Execution:
    """One pass through a plan.

    Args:
        forecast: Has the plan, and learns from its jobs.
        rows: The rows of its items.
        executor: Runs the jobs.
        log: Gets messages for the user.
        kept: The datasets and clips whose outputs are needed after scoring, and so are not deleted.
        deadline: The `time.monotonic` after which no job starts.
        is_round: Whether the plan only enlarges a sample.
    """

    def __init__(
        self,
        forecast: PlanForecast,
        rows: Sequence[BenchRow],
        executor: Executor,
        log: Log,
        kept: Collection[tuple[str, str]] = (),
        *,
        deadline: float = math.inf,
        is_round: bool = False,
    ) -> None:
        self.forecast = forecast
        self.executor = executor
        self.log = log
        self.kept = kept
        self.deadline = deadline
        self.is_round = is_round
        self._rows = {(row.prepared.dataset, row.method.name): row for row in rows}
        self._order = TopologicalSorter({job: job.after for job in forecast.jobs})
        self._numbers = {job: number for number, job in enumerate(forecast.jobs)}
        items = [job.item for job in forecast.jobs if job.kind == "finish"]
        self._first_items = {item.method: item for item in reversed(items)}
        self._open_clips = Counter(map(self._row_of, items))
        self._open_methods = Counter((item.dataset, item.clip) for item in items)
        self._missing: dict[Item, tuple[str, ...]] = {}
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
        self._announce_clips()
        self._order.prepare()
        yield from self._submit_ready()
        for task, outcome in self.executor.results():
            job = self.forecast.jobs[task.priority]
            result, seconds = (outcome, None) if isinstance(outcome, LostJob) else outcome
            is_typical = self._record(job, result)
            self._done(job, seconds if is_typical else None)
            finished = list(self._submit_ready())
            if time.monotonic() > self.deadline:
                self.executor.placement.drop_waiting()
            elif (finished and not self.is_round) or time.monotonic() > self._last_report + PROGRESS_SECONDS:
                self._report_progress(self._row_of(job.item))
            yield from finished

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
                timed = partial(_timed, call, frees_models=job.kind == "score" and job.needs.gpu)
                self.executor.submit(Task(timed, job.needs, self._numbers[job]))
                continue
            self._done(job)
            if job.kind == "finish":
                yield from self._finish(job.item)

    def _call_of(self, job: PlannedJob) -> Callable[[], Any] | None:
        """Return what a worker does for a job, or None if there is nothing to do."""
        item = job.item
        row = self._row_of(item)
        clip = row.clips[item.clip]
        if job.kind == "upscale":
            return partial(_upscale, row.method, clip, item.frames, job.needs.cpus)
        if job.kind == "finish":
            return None
        if _is_sampled(job) or (self.is_round and job.kind == "preview"):
            return self._sampled_call(job, row)
        path = row.outputs[item.clip].path
        if job.kind == "preview" and path:
            return partial(previews.write_clip_previews, clip, item.method, path)
        if job.kind == "align" and path:
            return partial(scores.find_output_region, row.clip_job(item.clip), was_run=row.method.gets_input)
        if job.kind == "score" and (metrics := self._missing_metrics(job)):
            clip_job = replace(row.clip_job(item.clip), measures=metrics)
            return partial(scores.score, clip_job, self._shared_features(item), was_run=row.method.gets_input)
        return None

    def _sampled_call(self, job: PlannedJob, row: BenchRow) -> Callable[[], Any]:
        name = job.item.clip
        output = row.readable_output(name)
        assert output is not None
        if job.kind == "preview":
            frame = row.previewed_frames[name]
            folder = previews.frame_folder(row.clips[name], row.method, frame)
            return partial(previews.write_frame_previews, row.clips[name], row.method.name, output, frame, folder)
        clip_job = row.frame_scores.job(name, _sample_of(job), output)
        return partial(scores.score, clip_job, self._shared_features(job.item), was_run=row.method.gets_input)

    def _shared_features(self, item: Item) -> Path | None:
        return self._features(item) if sum(dataset == item.dataset for dataset, _ in self._rows) > 1 else None

    def _missing_metrics(self, job: PlannedJob) -> tuple[str, ...]:
        """Return the metrics of a job that are not cached. A new output may equal one that was scored before."""
        if job.item not in self._missing:
            self._missing[job.item] = self._row_of(job.item).load_scores(job.item.clip)
        return tuple(name for name in job.metrics if name in self._missing[job.item])

    def _features(self, item: Item) -> Path:
        key = runs.hash_of_values(dataset=item.dataset, clip=item.clip)
        return self._row_of(item).prepared.work / FEATURES / key[:16]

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
            result = MethodOutput(None, error=f"{result}; try --tile or --limit")
        elif isinstance(result, ValueError):
            has_worked = self.is_round and any(output.path for output in row.made_outputs().values())
            if item is self._first_items[item.method] and row.method.gets_input and not has_worked:
                raise result
            result = MethodOutput(None, error=one_line(result))
        (row.sampled if result.stored else row.outputs)[item.clip] = result
        return result.path is not None and (row.method.takes_many_clips or not result.cached)

    def _record_scores(self, job: PlannedJob, result: scores.CheckedScores | LostJob) -> bool:
        row = self._row_of(job.item)
        clip = job.item.clip
        metrics = job.metrics if _is_sampled(job) else self._missing_metrics(job)
        if isinstance(result, LostJob):
            result = scores.CheckedScores(workload.failed_scores(metrics, result))
        if _is_sampled(job):
            row.frame_scores.add(clip, _sample_of(job), result)
            return bool(result.scores.facts.frames)
        if result.mismatch and clip not in row.misaligned:
            row.misaligned.add(clip)
            self.log(f"{row.method.title} on {clip}: {result.mismatch}; it is scored without correction")
        row.scores.add(row.clip_job(clip), result.scores)
        row.has_new_scores = True
        return metrics == job.metrics and bool(result.scores.facts.frames)

    def _finish(self, item: Item) -> Iterator[BenchRow]:
        """Free the disk space of an item, and yield its row if that is now complete."""
        row = self._row_of(item)
        if self.forecast.settings.deletes_outputs and not self.is_round and (item.dataset, item.clip) not in self.kept:
            delete_if_scored(row, item.clip)
        self._open_methods[item.dataset, item.clip] -= 1
        if not self._open_methods[item.dataset, item.clip]:
            shutil.rmtree(self._features(item), ignore_errors=True)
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
            self.log(f"{what}: about {format_duration(seconds)} {until}")


def delete_if_scored(row: BenchRow, clip: str) -> None:
    """Delete an output that the benchmark made, unless a later run will need it to repeat a failed metric."""
    if row.method.gets_input and all(other.is_cached(clip) for other in (row, *row.peers)):
        row.method.delete_output(row.clips[clip])


def _is_sampled(job: PlannedJob) -> bool:
    return any(name in job.item.sample for name in job.metrics)


def _sample_of(job: PlannedJob) -> dict[str, Sequence[int]]:
    return {name: job.item.sample[name] for name in job.metrics}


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
            return method.sampled_output(clip, frames, warnings.warn)
    except ValueError as error:
        if is_out_of_memory(error) or "MemoryError" in str(error):
            raise MemoryError(one_line(error)) from error
        if any(sign in str(error) for sign in _DISK_FULL):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(clip.work)) from error
        return error if type(error) in (UserError, ValueError) else UserError(one_line(error))
