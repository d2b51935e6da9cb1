"""Estimate the time and memory of an upscaling run from a few sampled frames and tiles."""

import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple

import psutil
import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis.attention.kernels import sdpa
from oasis.core.runs.timing.rounds import measure, seconds_of, wall_clock
from oasis.data.video.random_access import read_frames
from oasis.data.video.source import Source
from oasis.data.video.upright import Pixels
from oasis.model.tiling import Tiling
from oasis.networks.base import PublishedNetwork, SingleImage
from oasis.networks.spilling import memory_budget
from oasis.networks.stack import drift
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.stack.tiles import tiles_per_call
from oasis.networks.stack.unchanged import share_to_compute
from oasis.networks.upscaler import Network
from oasis.upscaling.job import CHUNKS_PER_SEGMENT, FinishedSegments, Job, segments
from oasis.upscaling.kernels import fastest_kernels
from oasis.upscaling.memory import network_bytes, stored_bytes, tiles_that_fit
from oasis.upscaling.processes import SINGLE_PROCESS
from oasis.upscaling.run import peak_memory_mib
from oasis.upscaling.worker import SegmentWorker

SAMPLE = 96
"""Number of initial frames used to estimate the decoding cost and the frequency of scene cuts."""
CALLS = 3
"""Timed calls for each size of tile, if they are short."""
RECURRENT_FRAMES = 3
"""Frames on which a recurrent network is timed."""
_LONG_CALL = 2.0  # seconds; the first call is slower than the others, but not by that much
_CROP_SIDE = 128  # side of the crop on which whole-frame networks are timed on a CPU
_WRITTEN_PIXELS = 4_000_000  # input pixels used to time encoding; at least two frames
_POSITIONS = 6  # positions in the video at which frame-to-frame change is sampled


@dataclass(frozen=True, kw_only=True)
class Estimate:
    """Estimated time (seconds) and memory (MiB) of a run on this machine; `device_mib` is None without CUDA.

    `memory_grows` is True if the network holds every input frame, so memory grows with the clip's length.
    `computed` is the fraction of the video that must be computed; the rest is unchanged from the previous frame.
    `exact` is True if scenes, chunks and tiles were counted over the whole video.
    """

    frames: int
    scenes: int
    chunks: int
    tiles: int
    network_seconds: float
    other_seconds: float
    host_mib: float
    device_mib: float | None
    memory_grows: bool
    computed: float = 1.0
    exact: bool = True


class _Sample(NamedTuple):
    """Measurements on a sample. `network_seconds` is per frame in `_sample_crop`, and a total in `_sample_tiles`."""

    tiling: Tiling
    network_seconds: float
    writing_seconds: float  # per frame, including decoding
    host_mib: float
    device_mib: float


@torch.no_grad()
def estimate(model: Network, job: Job, *, frames: int | None = None) -> Estimate:
    """Estimate a run on a video with `frames` frames; the job's source may cover only the first of them.

    If memory runs out, the estimate continues with smaller tiles, as the run would. Errors are those of
    `upscale_clip`.
    """
    frames = frames or len(job.times)
    length_ratio = frames / len(job.times)  # extrapolation factor from the sample
    start = time.perf_counter()
    capabilities = capabilities_of(model)
    lengths = Counter[int]()
    sample_frames = scenes = 0
    for segment in segments(job):
        sample_frames = sample_frames or segment[-1].span.stop
        lengths.update(
            chunk.final_count if capabilities.gives_single_frames else len(chunk.frames) for chunk in segment
        )
        scenes = segment[-1].scene + 1
    reading_seconds = (time.perf_counter() - start) / len(job.times)
    size = (job.source.height, job.source.width)
    longest_run = max(max(lengths), frames * job.whole_clip)
    sample_frames = min(sample_frames, max(2, _WRITTEN_PIXELS // (size[0] * size[1])))
    if job.whole_clip or (capabilities.is_frame_wise and not capabilities.is_user_code):  # it takes any size
        sample = _sample_crop(model, job, sample_frames)
        network_seconds = sample.network_seconds * len(job.times)
    else:
        sample = _sample_tiles(model, job, sample_frames, lengths)
        network_seconds = sample.network_seconds
    computed = _computed_share(model, job, frames) if capabilities.is_frame_wise else 1.0
    if job.restarts and drift.can_drift(model, longest_run):
        network_seconds *= 1 + drift.checking_cost(*size)
    feature_mib = window_mib = 0.0
    if job.whole_clip:
        feature_mib = _backward_pass_bytes(model, job.source, frames) / 2**20
        window_mib = min(frames, drift.STRIDE) * 3 * size[0] * size[1] * model.scale**2 * model.dtype.itemsize / 2**20
    on_cpu = model.device.type == "cpu"
    network_seconds *= computed * length_ratio
    file_seconds = max(sample.writing_seconds, reading_seconds) * frames
    return Estimate(
        frames=frames,
        scenes=round(scenes * length_ratio),
        chunks=round(lengths.total() * length_ratio),
        tiles=round(lengths.total() * length_ratio) * sample.tiling.calls((1, *size)).total(),
        network_seconds=network_seconds,
        # A run decodes the video twice; the first pass checks it for damage. A GPU computes during the second.
        other_seconds=reading_seconds * frames + max(0.0, file_seconds - network_seconds * (not on_cpu)),
        host_mib=sample.host_mib + feature_mib + window_mib if on_cpu else sample.host_mib,
        device_mib=None if on_cpu else sample.device_mib + feature_mib + window_mib,
        memory_grows=feature_mib > 0,
        computed=computed,
        exact=frames == len(job.times),
    )


def _backward_pass_bytes(model: Network, source: Source, frames: int) -> int:
    """Return the memory for the input frames and features that a bidirectional network holds; 0 for others."""
    if not (features := frames * stored_bytes(model, source.height, source.width)):
        return 0
    inputs = frames * 3 * source.height * source.width * model.dtype.itemsize
    return min(features, memory_budget(model.device)) + inputs


def _sample_crop(model: Network, job: Job, sample_frames: int) -> _Sample:
    """Time the network on a crop, and decoding and encoding on the first frames; return seconds per frame.

    The memory for whole frames is estimated without computing them.
    """
    size = (job.source.height, job.source.width)
    device = model.device
    tiling = job.tiling
    if not job.whole_clip:
        tiling = tiles_that_fit(model, job.source.path, size, tiling)
    stand_in = SingleImage(model.name, model.scale, nn.Upsample(scale_factor=model.scale)).to(device, model.dtype)
    writing_seconds, _ = _write_frames(stand_in, replace(job, whole_clip=False), sample_frames)
    tiles = tiling.calls((1, *size))
    frames = RECURRENT_FRAMES if job.whole_clip else 1
    _, height, width = max(tiles)
    sides = [min(side, _CROP_SIDE) if device.type == "cpu" else side for side in (height, width)]
    crop = (torch.rand(1, 3, frames, *sides) * 2 - 1).to(device, model.dtype)
    seconds = _time_calls(partial(model, crop), device)
    pixels = sum(rows * columns * count for (_, rows, columns), count in tiles.items())
    needed_mib = network_bytes(model, (height, width), frames) / 2**20
    peaks = peak_memory_mib(device)
    used_mib = psutil.Process().memory_info().rss / 2**20
    return _Sample(
        tiling=tiling,
        network_seconds=seconds * pixels / (crop.numel() / 3),
        writing_seconds=writing_seconds,
        host_mib=max(peaks["host"], used_mib + needed_mib if device.type == "cpu" else used_mib),
        device_mib=max(peaks.get("device", 0.0), needed_mib),
    )


def _sample_tiles(model: Network, job: Job, sample_frames: int, lengths: Counter[int]) -> _Sample:
    """Upscale the first frames, timing the network on each tile size; return the total seconds for `lengths`.

    Peak memory is extrapolated to the longest chunk of the run.
    """
    timed = _TimedNetwork(model, job.tiling.calls((1, job.source.height, job.source.width)).total())
    used_mib = psutil.Process().memory_info().rss / 2**20
    with sdpa.use_backends(fastest_kernels(model, job)):
        writing_seconds, tiling = _write_frames(timed, job, sample_frames)
        calls = Counter[tuple[int, int, int]]()
        for length, count in lengths.items():
            for (_, height, width), tiles in tiling.calls((1, job.source.height, job.source.width)).items():
                calls[model.padded((length, height, width))] += count * tiles
        for size in calls.keys() - timed.seconds.keys():
            timed(torch.zeros(1, 3, *size).to(model.device, model.dtype))
    peaks = peak_memory_mib(model.device)
    length_ratio = max(1.0, max(lengths) / sample_frames)  # ratio of the longest chunk to the sample
    return _Sample(
        tiling=tiling,
        network_seconds=sum(count * timed.seconds[size] for size, count in calls.items()),
        writing_seconds=max(0.0, writing_seconds - timed.spent / sample_frames),
        host_mib=used_mib + (peaks["host"] - used_mib) * (length_ratio if "device" not in peaks else 1.0),
        device_mib=peaks.get("device", 0.0) * length_ratio,
    )


def _write_frames(model: Network, job: Job, sample_frames: int) -> tuple[float, Tiling]:
    """Upscale the first frames to a temporary output; return the seconds per frame, and the tiling."""
    with tempfile.TemporaryDirectory() as folder:
        sample_job = replace(job, out=Path(folder, f"out{job.out.suffix}"), frames=sample_frames)
        store = FinishedSegments(Path(folder))
        worker = SegmentWorker(model, sample_job, store, SINGLE_PROCESS, progress=lambda count: None)
        seconds = seconds_of(lambda: worker.run(segments(sample_job)), model.device)
        return seconds / sample_frames, worker.tiling


def _computed_share(model: Network, job: Job, frames: int) -> float:
    """Estimate the fraction of a video that must be computed, from a few sampled positions."""
    source = replace(job.source, frames=frames)
    numbers = sorted({frames * (2 * index + 1) // (2 * _POSITIONS) for index in range(_POSITIONS)})
    excerpts = [read_frames(source, number) for number in numbers]
    whole = 1 / (CHUNKS_PER_SEGMENT * job.tiling.frames)  # the first frame of each segment
    return whole + (1 - whole) * computed_share(model, source, excerpts)


def computed_share(model: Network, source: Source, previews: Iterable[Sequence[Pixels]]) -> float:
    """Estimate from preview frames the fraction of a video that a model must compute."""
    moments = [moment for moment in previews if len(moment) > 1]
    if not capabilities_of(model).is_frame_wise or not moments:
        return 1.0
    receptive_field = capabilities_of(model).crop_radius()
    preview_field = None if receptive_field is None else -(-receptive_field * moments[0][0].shape[1] // source.width)
    return fmean(share_to_compute(moment, preview_field) for moment in moments)


def _time_calls(call: Callable[[], Tensor], device: torch.device) -> float:
    """Return the median duration of several calls in seconds, or that of a single call if it is slow."""
    clock = wall_clock(device)
    first = clock(call)
    if first > _LONG_CALL:
        return first
    return measure({"call": call}, CALLS, warm_up=0, clock=clock)["call"].p50


class _TimedNetwork(PublishedNetwork):
    """Proxy that times the network on the first tile of each size, and returns nearest-neighbour upscales."""

    network: Any

    def __init__(self, model: Network, tiles: int) -> None:
        super().__init__(model.name, model.scale, model)
        self.tiles = tiles  # of a chunk
        self.place = self.place.to(model.device, model.dtype)
        self.seconds: dict[tuple[int, int, int], float] = {}
        self.spent = 0.0  # seconds in `forward`, to subtract from the I/O time

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        start = time.perf_counter()
        size = self.network.padded(tuple(lq.shape[2:]))
        if size not in self.seconds:
            count = tiles_per_call(self.network, lq.shape[2:].numel(), self.tiles)
            self.seconds[size] = _time_calls(partial(self.network, lq.expand(count, -1, -1, -1, -1)), lq.device) / count
        output = F.interpolate(lq, scale_factor=(1, self.scale, self.scale))
        self.spent += time.perf_counter() - start
        return output
