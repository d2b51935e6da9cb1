"""Gather what `plan.make_plan` needs: what is cached, and the speed and memory of each method."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

import torch

from oasis.benchmark.costs.method_profiling import MethodCosts
from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods.base import Method, ModelMethod, NetworkMethod
from oasis.benchmark.planning import plan
from oasis.benchmark.planning.forecast import UNKNOWN_SECONDS, PlanForecast, typical_seconds
from oasis.benchmark.planning.rows import BenchRow, survey
from oasis.benchmark.request import BenchRequest
from oasis.runs import limits
from oasis.runs.placement import Resources

FRAMES_FOR_WORKERS = 40
"""Fewer 1280x720 frames than this are finished in the calling process, because workers take seconds to start."""


@dataclass
class Planner:
    """Plans a request. `costs` is empty until the models have been timed, and then improves the estimates."""

    request: BenchRequest
    costs: Mapping[str, MethodCosts]
    skipped_metrics: Collection[str]
    _requirements: dict[Method, dict[InputSize, tuple[int, int]]] = field(default_factory=dict, init=False)
    overheads: dict[Method, float] = field(default_factory=dict, init=False)
    _observed: dict[Method, float] = field(default_factory=dict, init=False)

    def forecast(self, rows: Sequence[BenchRow], resources: Resources) -> PlanForecast:
        """Load what is cached into the rows, and return the plan for the rest, with its forecast."""
        for row in rows:
            row.load_outputs()
        self.observe(rows)
        return self.forecast_items(list(survey(rows, self.inference)), rows, resources)

    def forecast_items(
        self, items: Sequence[plan.Item], rows: Sequence[BenchRow], resources: Resources
    ) -> PlanForecast:
        """Return the plan for some items of the rows, with its forecast."""
        request = self.request
        unfinished = (item for item in items if item.inference or item.metrics or item.sample)
        frames = sum(max(len(item.frames), item.computed_frames) * item.frame_area for item in unfinished)
        if frames < FRAMES_FOR_WORKERS and request.engine == "local":
            resources = replace(resources, workers=1)
        settings = plan.Settings(
            device=request.device,
            workers=round(resources.workers * resources.machines),
            threads=_threads(),
            timed=frozenset(row.prepared.dataset for row in rows if self._is_timed_on_dataset(row)),
            common=request.allowed.common,
            deletes_outputs=request.delete_outputs,
            skipped=frozenset(self.skipped_metrics),
        )
        return PlanForecast(plan.make_plan(items, settings), settings, resources)

    def _is_timed_on_dataset(self, row: BenchRow) -> bool:
        """Return whether a row makes its table show the time of inference on the dataset."""
        method = row.method
        if not isinstance(method, ModelMethod):
            return method.gets_input
        if (costs := self.costs.get(method.name)) is None:
            return not self.request.timed or method.summary.has_key_frames
        return costs.seconds is None or row.prepared.original.name in costs.flops_by_dataset

    def observe(self, rows: Sequence[BenchRow]) -> None:
        """Learn the speed of the methods from their outputs."""
        seconds = defaultdict[Method, float](float)
        frames = defaultdict[Method, float](float)
        for row in rows:
            for name, output in row.made_outputs().items():
                if output.elapsed:
                    seconds[row.method] += output.elapsed.seconds
                    frames[row.method] += row.pixels(name, output) * row.clips[name].size.scale ** 2 / plan.FRAME
        self._observed |= {method: max(0.0, seconds[method] / frames[method] - plan.FILE_SECONDS) for method in frames}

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
        if isinstance(method, ModelMethod) and clip.size not in self._requirements.get(method, ()):
            sizes = {other.size for other in row.clips.values()}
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
        if method.name in self.costs and (seconds := self.costs[method.name].seconds):
            return seconds
        if isinstance(method, NetworkMethod) and not method.choice.is_path and self.request.device == "cpu":
            return typical_seconds(method.choice.model, _threads())
        return None


def _threads() -> int:
    """Return the threads of a network on a CPU. They can change the last bit, so they do not depend on --workers."""
    return min(torch.get_num_threads(), limits.available_cpus())
