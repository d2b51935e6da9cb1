"""Gather what `plan.make_plan` needs: what is cached, and the speed of each method and metric."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

import torch

from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.datasets.inputs import BenchClip, PreparedDataset
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.planning import plan
from oasis.benchmark.planning.forecast import UNKNOWN_SECONDS, PlanForecast, typical_seconds
from oasis.benchmark.planning.rows import BenchRow, Wanted
from oasis.benchmark.planning.scores import reads_input
from oasis.benchmark.request import BenchRequest
from oasis.core.runs import limits
from oasis.core.runs.placement import Resources
from oasis.score.sampled_metrics import frames_read
from oasis.score.speeds import Speeds

FRAMES_FOR_WORKERS = 40
"""Fewer 1280x720 frames than this are finished in the calling process, because workers take seconds to start."""


@dataclass
class Planner:
    """Plans a request. What has run improves the estimates."""

    request: BenchRequest
    skipped_metrics: Collection[str]
    speeds: Speeds = field(default_factory=Speeds, init=False)
    _requirements: dict[Method, dict[InputSize, tuple[int, int]]] = field(default_factory=dict, init=False)
    _has_workers: bool = field(default=False, init=False)
    _sizes: dict[Method, set[InputSize]] = field(default_factory=dict, init=False)
    overheads: dict[Method, float] = field(default_factory=dict, init=False)
    _observed: dict[Method, float] = field(default_factory=dict, init=False)

    @cached_property
    def _threads(self) -> int:
        """The threads of a network on a CPU. They can change the last bit, so they do not depend on --workers."""
        return min(torch.get_num_threads(), limits.available_cpus())

    def forecast(self, rows: Sequence[BenchRow], resources: Resources) -> PlanForecast:
        """Return the plan for all that the exact scores of some rows lack, with its forecast."""
        self.observe(rows)
        for row in rows:
            self._sizes.setdefault(row.method, set()).update(row.prepared.sizes.values())
        items = [self.item(row, name, dict.fromkeys(job.measures)) for row in rows for name, job in row.jobs.items()]
        return self.forecast_items(items, resources)

    def item(self, row: BenchRow, name: str, wanted: Wanted, *, is_sample: bool = False) -> plan.Item:
        """Return the work that gives a clip the wanted scores."""
        clip = row.clips[name]
        missing = row.missing(name, wanted)
        frames = frames_read(wanted, clip.size.frames)
        computed = 0
        if missing or any(peer.missing(name, wanted) for peer in row.peers):
            computed = row.method.frames_computed(set(frames).difference(row.stored_frames(name)), clip.size.frames)
        if computed or (missing and row.peers):
            missing = wanted  # a new output may differ from one that was deleted
        shown = row.previewed_frames.get(name) if is_sample else None
        lacks_previews = bool(computed) or row.previews_of(name, shown).are_missing
        return plan.Item(
            dataset=row.prepared.dataset,
            method=row.method.name,
            clip=name,
            size=clip.size,
            frames=frames,
            has_gt=clip.gt is not None,
            inference=replace(self.inference(row, clip), frames=computed) if computed else None,
            metrics=tuple(metric for metric, numbers in missing.items() if numbers is None),
            sample={metric: numbers for metric, numbers in missing.items() if numbers is not None},
            lacks_previews=lacks_previews and (not is_sample or shown in frames),
            previewed_frame=shown,
            needs_input=needs_input(row, clip, wanted),
        )

    def forecast_items(self, items: Sequence[plan.Item], resources: Resources) -> PlanForecast:
        """Return the plan for some items, with its forecast."""
        request = self.request
        unfinished = (item for item in items if item.inference or item.metrics or item.sample)
        frames = sum(max(len(item.frames), item.computed_frames) * item.frame_area for item in unfinished)
        self._has_workers |= frames >= FRAMES_FOR_WORKERS and request.budget is not None  # they stay between rounds
        if frames < FRAMES_FOR_WORKERS and request.engine == "local" and not self._has_workers:
            resources = replace(resources, workers=1)
        settings = plan.Settings(
            resources=resources,
            device=request.chosen_device,
            workers=round(resources.workers * resources.machines),
            threads=self._threads,
            common=request.allowed.common,
            deletes_outputs=request.delete_outputs,
            is_round=any(item.sample for item in items),
            speeds=self.speeds,
            skipped=frozenset(self.skipped_metrics),
        )
        return PlanForecast(plan.make_plan(items, settings), settings, resources)

    def observe(self, rows: Sequence[BenchRow]) -> None:
        """Learn the speed of the methods from their outputs."""
        seconds = defaultdict[Method, float](float)
        frames = defaultdict[Method, float](float)
        for row in rows:
            for name, output in row.outputs.items():
                if output.record.seconds:
                    size = row.clips[name].size
                    count = len(output.frames or range(size.frames))
                    area = count * plan.frame_area(size)
                    without_files = max(0.0, output.record.seconds - area * plan.FILE_SECONDS)
                    seconds[row.method] += count * (output.record.frame_seconds or 0.0) or without_files
                    frames[row.method] += area
        self._observed |= {method: seconds[method] / frames[method] for method in frames}

    def observe_overhead(self, method: Method, executed: PlanForecast) -> None:
        """Learn how much longer a method's jobs take than their frames, as for loading it or checking for drift."""
        items = [job.item for job in executed.finished if job.kind == "upscale" and job.item.method == method.name]
        if items:
            for_frames = sum(self.frame_seconds(method, item.size) * item.computed_frames for item in items)
            self.overheads[method] = max(0.0, executed.inference_seconds(method.name) - for_frames) / len(items)

    def frame_seconds(self, method: Method, size: InputSize) -> float:
        """Return the estimated time to compute and write one frame of a clip."""
        return plan.frame_area(size) * (self.expected_seconds(method) + plan.FILE_SECONDS)

    def inference(self, row: BenchRow, clip: BenchClip) -> plan.Inference:
        """Return what it takes to make the whole output of a clip."""
        method = row.method
        is_on_cpu = self.request.chosen_device == "cpu"  # a GPU is tried, so nothing is loaded for an estimate
        if is_on_cpu and isinstance(method, ModelMethod) and clip.size not in self._requirements.get(method, ()):
            sizes = self._sizes.get(method, {clip.size})  # of all datasets, so that it is loaded once
            self._requirements.setdefault(method, {}).update(method.requirements(sizes))
        memory, disk = self._requirements.get(method, {}).get(clip.size, (0, 0))
        return plan.Inference(
            seconds=self.expected_seconds(method),
            overhead=self.overheads.get(method, plan.JOB_SECONDS),
            memory=memory,
            disk=disk,
            is_copy=not method.gets_input,
            in_caller=method.runs_in_caller,
        )

    def expected_seconds(self, method: Method) -> float:
        """Return `seconds_per_frame`, or a guess."""
        seconds = self.seconds_per_frame(method)
        return UNKNOWN_SECONDS if seconds is None else seconds

    def seconds_per_frame(self, method: Method) -> float | None:
        """Return the estimated seconds per 1280x720 frame, or None if nothing is known."""
        if not method.gets_input:
            return 0.0
        if method in self._observed:
            return self._observed[method]
        if isinstance(method, NetworkMethod) and not method.choice.is_path and self.request.chosen_device == "cpu":
            return typical_seconds(method.choice.model, self._threads)
        return None


def needs_workers(datasets: Sequence[PreparedDataset]) -> bool:
    """Return whether one output for each clip of these datasets is worth starting workers."""
    sizes = (size for dataset in datasets for size in dataset.sizes.values())
    return sum(size.frames * plan.frame_area(size) for size in sizes) >= FRAMES_FOR_WORKERS


def needs_input(row: BenchRow, clip: BenchClip, wanted: Wanted) -> bool:
    """Return whether the files of a whole clip must be generated. Finished outputs and single frames need none."""
    method = row.method
    if not clip.recipe or not method.gets_input:
        return not clip.recipe
    if reads_input(wanted) or len(frames_read(wanted, clip.size.frames)) == clip.size.frames:
        return True
    return method.needs_whole_clips or (isinstance(method, ModelMethod) and not method.summary.reads_single_frames)
