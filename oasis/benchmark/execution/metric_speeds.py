"""Give the planner the speed of the metrics: from the store, or from a worker that will then score with them."""

import contextlib
from collections.abc import Sequence
from functools import cache, partial
from itertools import islice

from oasis.benchmark.datasets.discovery import BUILTIN, Dataset
from oasis.benchmark.methods import exclusive_gpus
from oasis.benchmark.planning.plan import scored_size
from oasis.benchmark.planning.planner import Planner, needs_workers
from oasis.benchmark.planning.rows import BenchRow
from oasis.core.runs.executor import Executor, LostJob, Task
from oasis.core.runs.placement import Needs
from oasis.core.runs.timing.machine import processor_name
from oasis.data import builtin
from oasis.data.video.source import frame_arrays
from oasis.data.video.upright import Pixels
from oasis.errors import UserError
from oasis.score import workload
from oasis.score.speeds import TIMED_FRAMES, Speed, measure_speeds, timed_sizes


def time_metrics(planner: Planner, rows: Sequence[BenchRow], executor: Executor) -> None:
    """Find the speed of each metric that some row lacks."""
    engine, device = planner.request.engine, planner.request.chosen_device
    lacking = (
        (metric, scored_size(clip.size, clip.size.frames))
        for row in rows
        for name, clip in row.clips.items()
        for metric in row.missing(name, dict.fromkeys(row.jobs[name].measures))
        if metric not in planner.skipped_metrics
    )
    sizes = timed_sizes(lacking, device)
    topics = {metric: ["speed", metric, size, engine, processor_name(device)] for metric, size in sizes.items()}
    stored = {metric: rows[0].store.recall(topic) for metric, topic in topics.items()}
    planner.speeds.update({metric: Speed(*speed) for metric, speed in stored.items() if speed})
    in_caller = engine == "local" and not needs_workers([row.prepared for row in rows])
    executor.limit_workers(executor.resources.workers)
    first_frames = cache(lambda: _first_frames(rows[0].prepared.original))
    for group in workload.split_by_device([metric for metric in sizes if not stored[metric]], device):
        where = device if workload.uses_gpu(group[0], device) else "cpu"
        arguments = measure_speeds, {metric: sizes[metric] for metric in group}, first_frames(), where
        call = partial(exclusive_gpus.call_on, where, "the metrics cannot be timed", *arguments)
        executor.submit(Task(call, Needs(gpu=where != "cpu", in_caller=in_caller), priority=0))
    for _, speeds in executor.results():
        for metric, speed in () if isinstance(speeds, LostJob) else speeds.items():
            planner.speeds[metric] = speed
            rows[0].store.note(topics[metric], list(speed))


def _first_frames(dataset: Dataset) -> list[Pixels]:
    """Return the first frames of the first intact clip, from its source, because generated files may not exist yet."""
    if dataset.name == BUILTIN:
        return list(builtin.render_clip(next(iter(dataset.sizes)), frames=TIMED_FRAMES, degraded=False).hr)
    for path in (dataset.gt_paths or dataset.inputs).values():
        with contextlib.suppress(UserError, OSError):  # the clip's own job reports it
            return list(islice(frame_arrays(path), TIMED_FRAMES))
    return []
