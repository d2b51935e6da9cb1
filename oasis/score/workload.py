"""Divide the scoring of clips between CPU and GPU workers, within their memory."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace

from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob
from oasis.core.runs.placement import GPU_WORKER_BYTES, WORKER_BYTES, Needs
from oasis.data.video.source import clip_info
from oasis.score import clip, decoded, registry
from oasis.score.clip import ClipScores, Scoring
from oasis.score.metrics import costs
from oasis.score.metrics.meter import Result
from oasis.score.request import ClipJob

_CPU_FAMILIES = ("niqe", "nrqm", "pi", "brisque")
_GPU_BYTES_PER_PIXEL = {"dists": 1520, "lpips": 270, "lpips@vgg": 2500, "clipiqa": 240, "musiq": 470}
"""Traced on tensors without values, up to 4K. On a GPU these networks take whole frames, not strips as on a CPU."""
_OUTPUT_BYTES_PER_PIXEL = 80
"""What an output keeps while others have their turn: its sketches for the alignment check, and two frames."""
_loaded_weights: set[str] = set()


def uses_gpu(metric: str, device: str) -> bool:
    """Return whether a metric computes on a GPU. Of the built-in ones, only neural networks do."""
    if device == "cpu" or registry.find_custom(metric):
        return device != "cpu"
    return bool(registry.find(metric).weights) and metric.partition("@")[0] not in _CPU_FAMILIES


def split_by_device(metrics: Sequence[str], device: str) -> list[tuple[str, ...]]:
    """Return the metrics in one group per device, so that a GPU never waits for a CPU metric."""
    groups = (tuple(name for name in metrics if uses_gpu(name, device) == on_gpu) for on_gpu in (True, False))
    return [group for group in groups if group]


def needs_of(
    metrics: Sequence[str], size: tuple[int, int, int], device: str, *, has_gt: bool, outputs: int = 1
) -> Needs:
    """Estimate what a group from `split_by_device` needs for some `outputs` of `size` (frames, height, width)."""
    frames, height, width = size
    clips = (outputs + has_gt) * min(decoded.CACHED_BYTES, 3 * frames * height * width)
    clips += (outputs - 1) * _OUTPUT_BYTES_PER_PIXEL * height * width
    resident = [costs.memory(name, 1, 1, 1) for name in metrics]
    temporary = [costs.memory(name, *size) - kept for name, kept in zip(metrics, resident, strict=True)]
    temporary += [_gpu_bytes_per_pixel(name) * height * width for name in metrics if uses_gpu(name, device)]
    working = sum(resident) + max(temporary, default=0)  # the metrics take turns on each frame
    working += sum(costs.memory_for_others(name, *size, outputs - 1) for name in metrics)
    if any(uses_gpu(name, device) for name in metrics):
        return Needs(memory=GPU_WORKER_BYTES + clips, gpu=True, gpu_memory=working)
    return Needs(memory=WORKER_BYTES + clips + working)


def _gpu_bytes_per_pixel(metric: str) -> int:
    of_family = _GPU_BYTES_PER_PIXEL.get(metric.partition("@")[0], 0)
    return _GPU_BYTES_PER_PIXEL.get(registry.split_name(metric).base, of_family)


def score_group(job: ClipJob) -> ClipScores:
    """Score a clip with a group from `split_by_device`."""
    return clip.score_clip(_prepared(job))


def score_together(outputs: Sequence[Scoring]) -> list[ClipScores]:
    """Score several outputs of one clip with a group from `split_by_device`."""
    return clip.score_together([output._replace(job=_prepared(output.job)) for output in outputs])


def _prepared(job: ClipJob) -> ClipJob:
    """Make room for a job's networks, and return it with its device. The CPU's group never initialises CUDA."""
    _make_room_for({weight for name in job.measures for weight in registry.find(name).weights})
    return job if uses_gpu(job.measures[0], job.device) else replace(job, device="cpu")


def _make_room_for(weights: set[str]) -> None:
    """Free the networks of earlier jobs before others are loaded, as when a dataset without ground truth follows."""
    if weights - _loaded_weights and _loaded_weights - weights:
        release_networks()
    _loaded_weights.update(weights)


def release_networks() -> None:
    """Free the networks that metrics keep loaded in this process."""
    from oasis.score.metrics import perceptual  # slow to import, and not needed for PSNR and SSIM

    perceptual.release_networks()
    _loaded_weights.clear()


def failed_scores(metrics: Sequence[str], reason: object) -> ClipScores:
    """Return the outcome of a job in which every metric failed."""
    return ClipScores(values=dict.fromkeys(metrics, Result(status="failed", reason=str(reason))))


def score_clips(
    jobs: Sequence[ClipJob], workers: int, engine: dist.Engine = "local", device: str = "cpu"
) -> Iterator[tuple[ClipJob, ClipScores]]:
    """Yield the scores of each job and device in order of completion. All metrics of a lost job fail."""
    parts = [replace(job, measures=group) for job in jobs for group in split_by_device(job.measures, device)]
    workers = max(1, min(workers, len(parts)))
    is_serial = workers == 1 and engine == "local"
    needs = [Needs() if is_serial else _needs_of_job(part) for part in parts]
    for number, scores in dist.run_jobs(score_group, parts, workers=workers, engine=engine, device=device, needs=needs):
        part = parts[number]
        yield part, failed_scores(part.measures, scores) if isinstance(scores, LostJob) else scores


def _needs_of_job(job: ClipJob) -> Needs:
    size = (1, 1, 1)
    with contextlib.suppress(OSError, ValueError):  # scoring reports what is wrong with the file
        if job.output is not None:
            info = clip_info(job.output)
            size = (info.frames, info.height, info.width)
    return needs_of(job.measures, size, job.device, has_gt=job.has_reference)
