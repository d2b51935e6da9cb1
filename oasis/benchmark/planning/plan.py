"""Turn what a benchmark still lacks into a list of jobs. This is a pure function: it reads and runs nothing."""

import itertools
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Literal

from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.planning import previews
from oasis.core.runs.placement import GPU_WORKER_BYTES, WORKER_BYTES, Needs, Resources
from oasis.score import workload
from oasis.score.decoded import decoding_threads
from oasis.score.speeds import Speeds

FRAME = 720 * 1280
"""The output pixels of the frame to which rates refer."""
FILE_SECONDS = 0.025
"""Seconds on one core to write such a frame, or to read and check it."""
STORED_BYTES = 0.9 * FRAME
JOB_SECONDS = 0.5
"""What a job takes at any size."""
SHARED_THREADS = 8
"""The most threads of a network on a CPU that other jobs share. More gain little."""


@dataclass(frozen=True, kw_only=True)
class Inference:
    """What it takes to make one output.

    Attributes:
        seconds: Estimated seconds per `FRAME`.
        frames: How many frames are computed, if not all.
        overhead: Estimated seconds per job, such as for starting a process.
        memory: Estimated bytes of RAM on a CPU.
        disk: Estimated bytes of temporary files.
        is_copy: The output exists, and only some of its frames are copied.
        in_caller: See `Needs`.
    """

    seconds: float
    frames: int | None = None
    overhead: float = JOB_SECONDS
    memory: int = 0
    disk: int = 0
    is_copy: bool = False
    in_caller: bool = False


@dataclass(frozen=True, kw_only=True, eq=False)
class Item:
    """One method on one clip, and what is not cached of it.

    Attributes:
        dataset: The name of the table.
        method: The name of the method.
        clip: The name of the clip.
        size: The clip as the method gets it.
        frames: The frames that the metrics read.
        has_gt: Whether there is ground truth.
        inference: None if the output is cached.
        metrics: Those of the whole clip without a cached result.
        sample: For each sampled metric, the frames or pairs without one.
        lacks_previews: Whether its images for the report are missing.
        previewed_frame: The frame that they show of a sample.
        needs_input: Whether the files of the whole clip must be generated.
    """

    dataset: str
    method: str
    clip: str
    size: InputSize
    frames: Sequence[int]
    has_gt: bool = False
    inference: Inference | None = None
    metrics: tuple[str, ...] = ()
    sample: Mapping[str, Sequence[int]] = field(default_factory=dict)
    lacks_previews: bool = False
    previewed_frame: int | None = None
    needs_input: bool = True

    def wanted(self, metrics: Sequence[str]) -> dict[str, Sequence[int] | None]:
        """Return the sample of each of these metrics, or None for the whole clip."""
        return {name: self.sample.get(name) for name in metrics}

    @property
    def scored_size(self) -> tuple[int, int, int]:
        """The frames, height and width that are scored."""
        return scored_size(self.size, len(self.frames))

    @property
    def frame_area(self) -> float:
        """The pixels of one output frame, in units of `FRAME`."""
        return frame_area(self.size)

    @property
    def computed_frames(self) -> int:
        """The number of frames that its inference computes."""
        return (self.inference.frames or self.size.frames) if self.inference else 0


def scored_size(size: InputSize, frames: int) -> tuple[int, int, int]:
    """Return the length, height and width of some frames of an output."""
    return frames, size.height * size.scale, size.width * size.scale


def frame_area(size: InputSize) -> float:
    """Return the pixels of one output frame, in units of `FRAME`."""
    return size.height * size.width * size.scale**2 / FRAME


@dataclass(frozen=True, eq=False)
class PlannedJob:
    """One step of an item. "align" finds its region for --align common; "finish" marks the end of its other jobs.

    A "score" job may also score `others`: the outputs of other methods for the same clip.
    """

    kind: Literal["upscale", "align", "score", "preview", "finish"]
    item: Item
    after: tuple["PlannedJob", ...] = field(repr=False)
    needs: Needs = field(default_factory=Needs)
    seconds: float = 0.0
    metrics: tuple[str, ...] = ()
    others: tuple[Item, ...] = ()


@dataclass(frozen=True, kw_only=True)
class Settings:
    """What a plan depends on besides its items.

    Attributes:
        resources: The machine.
        device: Where networks run.
        workers: How many jobs can run at a time.
        threads: The threads of a network that has the CPU to itself.
        common: Whether all methods are scored on their common region.
        deletes_outputs: Whether outputs are deleted after scoring. Inference then stays at most a batch ahead.
        speeds: Those of the metrics.
        skipped: Metrics without weights, which cost nothing.
        is_round: Whether it is a round of a sample. That is one batch, because only its end gives a table.
    """

    resources: Resources
    device: str = "cpu"
    workers: int = 1
    threads: int = 1
    common: bool = False
    deletes_outputs: bool = False
    speeds: Speeds = field(default_factory=Speeds)
    skipped: frozenset[str] = frozenset()
    is_round: bool = False


def make_plan(items: Sequence[Item], settings: Settings) -> list[PlannedJob]:
    """Return the jobs for these items, in the order in which they should start.

    Items are taken in batches: first their inference, method by method so that each loads once, and then their scoring.
    """
    position = {item: number for number, item in enumerate(items)}
    jobs: list[PlannedJob] = []
    finishes: list[PlannedJob] = []
    for batch in _batches(items, settings):
        unscored = sum(bool(item.metrics or item.sample) for group in batch for item in group)
        batch_jobs: list[PlannedJob] = []
        for number, group in enumerate(batch):
            earlier = []
            if settings.deletes_outputs:
                earlier = finishes[number * len(group) : (number + 1) * len(group)] or finishes
            batch_jobs += _jobs_of_group(group, tuple(earlier), settings, unscored)
        finishes = [job for job in batch_jobs if job.kind == "finish"]
        jobs += sorted(batch_jobs, key=lambda job: _rank(job, position[job.item], settings))
    return jobs


def _rank(job: PlannedJob, position: int, settings: Settings) -> tuple[int, float]:
    """Order the jobs of a batch. In a round the longest are scored first, so that all cores finish together."""
    within_kind = {"upscale": position, "score": -job.seconds if settings.is_round else 0}
    return ("upscale", "align", "score", "preview", "finish").index(job.kind), within_kind.get(job.kind, 0)


def _batches(items: Sequence[Item], settings: Settings) -> Iterator[list[list[Item]]]:
    """Yield batches of groups: all clips of some methods, or as few as keep the workers busy if outputs are deleted."""
    if settings.is_round and settings.workers > 1:
        yield list(itertools.chain(*_groups(items, settings)))
        return
    for _, table in itertools.groupby(items, key=lambda item: item.dataset):
        for groups in _groups(list(table), settings):
            size = len(groups)
            if settings.deletes_outputs:
                size = 1 if settings.workers == 1 else max(1, 2 * settings.workers // len(groups[0]))
            yield from (groups[start : start + size] for start in range(0, len(groups), size))


def _groups(items: Sequence[Item], settings: Settings) -> list[list[list[Item]]]:
    """Return the items of each clip that wait for each other, and apart from them those of each slow method."""
    groups = defaultdict[str, dict[tuple[str, str], list[Item]]](dict)
    for item in items:
        method = "" if settings.common or _is_scored_with_others(item, settings) else item.method
        groups[method].setdefault((item.dataset, item.clip), []).append(item)
    return [list(by_clip.values()) for by_clip in groups.values()]


def _is_scored_with_others(item: Item, settings: Settings) -> bool:
    """Return whether an output joins the others. On a CPU it would only delay them if it is slower made than scored."""
    if not (metrics := (*item.metrics, *item.sample)):
        return False
    if item.inference is None or item.inference.is_copy:
        return True
    if not item.has_gt:  # an input is small, so there is little to share
        return False
    if settings.device != "cpu":
        return True
    return _upscale_job(item, item.inference, (), settings).seconds < _score_job([item], metrics, (), settings).seconds


def _jobs_of_group(
    group: Sequence[Item], earlier: tuple[PlannedJob, ...], settings: Settings, unscored: int
) -> list[PlannedJob]:
    jobs = [_upscale_job(item, item.inference, earlier, settings) for item in group if item.inference]
    if settings.common and len(group) > 1 and any(item.metrics for item in group):
        jobs += [_reading_job("align", item, (*earlier, *jobs), len(item.frames)) for item in group]
    ready = (*earlier, *jobs)
    scoring = list(_score_jobs(group, ready, settings, unscored))
    jobs += scoring
    for item in (item for item in group if item.lacks_previews):
        own = [job for job in scoring if item in (job.item, *job.others)]  # it finds the matrix of an untagged output
        preview = _reading_job("preview", item, (*ready, *own[:1]), min(len(item.frames), previews.MAX_FRAMES))
        jobs.append(replace(preview, seconds=0.0) if item.metrics else preview)  # scoring usually writes them
    return jobs + [PlannedJob("finish", item, (*earlier, *jobs)) for item in group]


def _score_jobs(
    group: Sequence[Item], after: tuple[PlannedJob, ...], settings: Settings, unscored: int
) -> Iterator[PlannedJob]:
    """Yield jobs that score equal work together, as far as the `unscored` items of a batch keep all workers busy."""
    by_work = defaultdict[tuple[tuple[str, ...], str], list[Item]](list)
    for item in group:
        parts = [workload.split_by_device(names, settings.device) for names in (item.metrics, tuple(item.sample))]
        for part in itertools.chain(*parts):
            by_work[part, repr(item.wanted(part))].append(item)
    for (metrics, _), items in by_work.items():
        computed = [name for name in metrics if name not in settings.skipped]
        size = items[0].scored_size
        most = workload.outputs_per_job(computed, size, settings.device, settings.resources, unscored=unscored)
        yield from (_score_job(some, metrics, after, settings) for some in workload.split_evenly(items, most))


def _upscale_job(item: Item, inference: Inference, after: tuple[PlannedJob, ...], settings: Settings) -> PlannedJob:
    seconds = inference.seconds
    if inference.is_copy:
        needs = Needs(memory=WORKER_BYTES)
    elif settings.device == "cpu":
        threads = min(settings.threads, SHARED_THREADS)
        seconds *= (settings.threads / threads) ** 0.7  # the speed-up is sublinear
        memory = WORKER_BYTES + inference.memory
        needs = Needs(cpus=threads, memory=memory, in_caller=inference.in_caller)
    else:
        needs = Needs(memory=GPU_WORKER_BYTES, gpu=True, in_caller=inference.in_caller)
    frames = item.computed_frames * item.frame_area
    return PlannedJob("upscale", item, after, needs, inference.overhead + frames * (seconds + FILE_SECONDS))


def _score_job(
    items: Sequence[Item], metrics: Sequence[str], after: tuple[PlannedJob, ...], settings: Settings
) -> PlannedJob:
    item, *others = items
    computed = [name for name in metrics if name not in settings.skipped]
    needs = workload.needs_of(computed, item.scored_size, settings.device, has_gt=item.has_gt, outputs=len(items))
    sizes = {name: scored_size(item.size, len(item.sample.get(name, item.frames))) for name in computed}
    seconds = sum(settings.speeds.seconds(name, size, len(items)) for name, size in sizes.items())
    reading = _reading_seconds(item, len(item.frames), len(items))
    seconds += reading / decoding_threads(settings.device) if needs.gpu else reading
    return PlannedJob("score", item, after, needs, seconds, tuple(metrics), tuple(others))


def _reading_job(
    kind: Literal["align", "preview"], item: Item, after: tuple[PlannedJob, ...], frames: int
) -> PlannedJob:
    needs = workload.needs_of((), item.scored_size, "cpu", has_gt=item.has_gt)
    return PlannedJob(kind, item, after, needs, _reading_seconds(item, frames))


def _reading_seconds(item: Item, frames: int, outputs: int = 1) -> float:
    return outputs * JOB_SECONDS + (outputs + item.has_gt) * frames * item.frame_area * FILE_SECONDS
