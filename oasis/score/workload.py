"""Divide the scoring of clips between CPU and GPU workers, within their memory."""

import contextlib
import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TypeVar

from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob, local_resources
from oasis.core.runs.placement import GPU_WORKER_BYTES, WORKER_BYTES, Needs, Resources
from oasis.data.video.source import clip_info
from oasis.score import clip, decoded, registry
from oasis.score.clip import ClipScores, Scoring
from oasis.score.metrics import costs, loading
from oasis.score.metrics.meter import Result
from oasis.score.request import ClipJob

T = TypeVar("T")
NumberedJob = tuple[int, ClipJob]
MAX_TOGETHER = 8
"""The most outputs that one job scores. More gain little, and an interruption would lose more."""
_GPU_BYTES_PER_PIXEL = {"dists": 1520, "lpips": 270, "lpips@vgg": 2500, "clipiqa": 240, "musiq": 470}
"""Traced on tensors without values, up to 4K. On a GPU these networks take whole frames, not strips as on a CPU."""
_OUTPUT_BYTES_PER_PIXEL = 80
"""What an output keeps while others have their turn: its sketches for the alignment check, and two frames."""
_QUEUED_FRAMES = 12
"""The frames of a clip between its decoders and the metrics, with their copies in batches."""
_loaded_weights: set[str] = set()


def uses_gpu(metric: str, device: str) -> bool:
    """Return whether a metric computes on a GPU."""
    return device != "cpu" and not registry.find(metric).cpu_only


def split_by_device(metrics: Sequence[str], device: str) -> list[tuple[str, ...]]:
    """Return the metrics in one group per device, so that a GPU never waits for a CPU metric."""
    groups = (tuple(name for name in metrics if uses_gpu(name, device) == on_gpu) for on_gpu in (True, False))
    return [group for group in groups if group]


def needs_of(
    metrics: Sequence[str], size: tuple[int, int, int], device: str, *, has_gt: bool, outputs: int = 1
) -> Needs:
    """Estimate what a group from `split_by_device` needs for some `outputs` of `size` (frames, height, width)."""
    frames, height, width = size
    in_queues = 3 * height * width * (2 * decoded.decoding_threads(device) + _QUEUED_FRAMES)
    clips = (outputs + has_gt) * min(
        int((1 + decoded.AHEAD_SHARE) * decoded.CACHED_BYTES) + in_queues, 3 * frames * height * width
    )
    clips += (outputs - 1) * _OUTPUT_BYTES_PER_PIXEL * height * width
    resident = [costs.memory(name, 1, 1, 1) for name in metrics]
    temporary = [costs.memory(name, *size) - kept for name, kept in zip(metrics, resident, strict=True)]
    temporary += [outputs * _gpu_bytes_per_pixel(name) * height * width for name in metrics if uses_gpu(name, device)]
    working = sum(resident) + max(temporary, default=0)  # the metrics take turns on each frame
    working += sum(costs.memory_for_others(name, *size, outputs - 1) for name in metrics)
    if any(uses_gpu(name, device) for name in metrics):
        return Needs(memory=GPU_WORKER_BYTES + clips, gpu=True, gpu_memory=working)
    return Needs(memory=WORKER_BYTES + clips + working)


def outputs_per_job(
    metrics: Sequence[str], size: tuple[int, int, int], device: str, resources: Resources, *, unscored: int
) -> int:
    """Return how many outputs of a clip to score together, so that they fit and the `unscored` ones use all workers."""
    if any(map(registry.find_custom, metrics)):  # it may rely on getting the frames of one output in a row
        return 1
    is_on_gpu = any(uses_gpu(name, device) for name in metrics)
    at_a_time = max(1, len(resources.gpus)) if is_on_gpu else resources.workers
    per_machine = unscored / resources.machines
    for count in range(min(MAX_TOGETHER, math.ceil(per_machine / at_a_time)), 1, -1):
        needs = needs_of(metrics, size, device, has_gt=True, outputs=count)
        jobs = min(at_a_time, math.ceil(per_machine / count))
        if jobs * needs.memory <= resources.memory and needs.gpu_memory <= resources.gpu_memory:
            return count
    return 1


def split_evenly(items: Sequence[T], most: int) -> list[Sequence[T]]:
    """Return the fewest parts of at most `most` items."""
    count = math.ceil(len(items) / most)
    return [items[start::count] for start in range(count)]


def _gpu_bytes_per_pixel(metric: str) -> int:
    of_family = _GPU_BYTES_PER_PIXEL.get(metric.partition("@")[0], 100)
    return _GPU_BYTES_PER_PIXEL.get(registry.split_name(metric).base, of_family)


def score_together(outputs: Sequence[Scoring]) -> list[ClipScores]:
    """Score several outputs of one clip with a group from `split_by_device`."""
    return clip.score_together([output._replace(job=_prepared(output.job)) for output in outputs])


def _prepared(job: ClipJob) -> ClipJob:
    """Make room for a job's networks, and return it with its device. The CPU's group never initialises CUDA."""
    make_room_for(job.measures)
    return job if uses_gpu(job.measures[0], job.device) else replace(job, device="cpu")


def make_room_for(metrics: Sequence[str]) -> None:
    """Free the networks of earlier jobs before others are loaded, as when a dataset without ground truth follows."""
    weights = {weight for name in metrics for weight in registry.find(name).weights}
    if weights - _loaded_weights and _loaded_weights - weights:
        release_networks()
    _loaded_weights.update(weights)


def release_networks() -> None:
    """Free the networks that metrics keep loaded in this process."""
    loading.release_networks()
    _loaded_weights.clear()


def failed_scores(metrics: Sequence[str], reason: object) -> ClipScores:
    """Return the outcome of a job in which every metric failed."""
    return ClipScores(values=dict.fromkeys(metrics, Result(status="failed", reason=str(reason))))


def score_clips(
    jobs: Sequence[ClipJob], workers: int, engine: dist.Engine = "local", device: str = "cpu", *, together: bool = True
) -> Iterator[tuple[int, ClipScores]]:
    """Yield a job's index with its scores, for each device, in order of completion. All metrics of a lost job fail."""
    calls = list(_plan_calls(jobs, workers, engine, device, together=together))
    arguments = [[Scoring(job) for _, job in parts] for parts, _ in calls]
    workers = max(1, min(workers, len(calls)))
    lost: list[NumberedJob] = []
    for call, results in dist.run_jobs(
        score_together, arguments, workers=workers, engine=engine, device=device, needs=[needs for _, needs in calls]
    ):
        parts = calls[call][0]
        if not isinstance(results, LostJob):
            yield from zip((number for number, _ in parts), results, strict=True)
        elif len(parts) == 1:
            yield parts[0][0], failed_scores(parts[0][1].measures, results)
        else:  # one output must not fail the others
            lost += parts
    if lost:
        alone = score_clips([job for _, job in lost], workers, engine, device, together=False)
        yield from ((lost[index][0], scores) for index, scores in alone)


def _plan_calls(
    jobs: Sequence[ClipJob], workers: int, engine: dist.Engine, device: str, *, together: bool
) -> Iterator[tuple[Sequence[NumberedJob], Needs]]:
    """Yield the parts of the jobs that are scored together, and what they need."""
    by_work = defaultdict[object, list[NumberedJob]](list)
    for number, job in enumerate(jobs):
        for group in split_by_device(job.measures, device):
            work = (job.clip, job.reference, job.lq, job.threads) if together else number
            by_work[work, group].append((number, replace(job, measures=group)))
    resources = local_resources(workers, device)
    for parts in by_work.values():
        job = parts[0][1]
        if len(parts) == workers == 1 and engine == "local":
            yield parts, Needs()
            continue
        size = _size_of_output(job)
        for some in split_evenly(parts, outputs_per_job(job.measures, size, device, resources, unscored=len(jobs))):
            yield some, needs_of(job.measures, size, device, has_gt=job.has_reference, outputs=len(some))


def _size_of_output(job: ClipJob) -> tuple[int, int, int]:
    with contextlib.suppress(OSError, ValueError):  # scoring reports what is wrong with the file
        if job.output is not None:
            info = clip_info(job.output)
            return info.frames, info.height, info.width
    return 1, 1, 1
