"""Measure how fast the metrics are on this machine, so that a run can be planned.

Each is timed on the first frames of a clip. No output exists yet, so a pixelated copy stands for one.
"""

import contextlib
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple, Protocol, runtime_checkable

import numpy as np
import torch

from oasis.core.runs import allocator
from oasis.data.video.upright import Pixels
from oasis.score import registry, workload
from oasis.score.devices import torch_threads
from oasis.score.metrics import costs, groups
from oasis.score.metrics.meter import Frame, NoScore, Setting

CPU_SIZE = (256, 384)
"""The largest frames on which a CPU is timed. A GPU gets whole frames, because small ones would not fill it."""
WARM_SECONDS = 1.0
"""A call that takes a CPU longer than this is not repeated, because starting up is a small part of it."""
TIMED_FRAMES = 3
Size = tuple[int, int, int]


class Speed(NamedTuple):
    """The seconds of a metric for each scored pixel, and at the end of a clip."""

    per_pixel: float
    per_clip: float = 0.0


GUESS = Speed(0.5e-6)
"""For the user's metrics, which are called only with real outputs, and for those that could not be timed."""


class Speeds(dict[str, Speed]):
    """Speeds by the name of a metric without its choice of frames."""

    def seconds(self, metric: str, size: Size, outputs: int = 1) -> float:
        """Estimate the time for some `outputs` of a clip of `size` (frames, height, width), without decoding."""
        frames, height, width = size
        stem, selected = registry.split_frames(metric)
        count = len(range(frames)[selected] if isinstance(selected, slice) else selected)
        speed = self.get(stem, GUESS)
        times = (outputs + 1) / 2 if outputs > 1 and costs.shared_bytes(metric, height, width) else outputs
        return times * (speed.per_clip + speed.per_pixel * count * height * width)


@runtime_checkable
class _InPasses(Protocol):
    """A meter whose work is a number of similar passes at the end of a clip, as DOVER's is."""

    passes: int

    def run_pass(self) -> float: ...


def timed_sizes(scored: Iterable[tuple[str, Size]], device: str) -> dict[str, Size]:
    """Given metrics with the sizes of their clips, return the size at which to time each built-in one."""
    sizes = {}
    for metric, (frames, height, width) in sorted(scored, key=lambda pair: pair[1][1] * pair[1][2]):
        if not workload.uses_gpu(metric, device):
            height, width = min(height, CPU_SIZE[0]), min(width, CPU_SIZE[1])
        if not registry.find_custom(metric):
            sizes[registry.split_frames(metric)[0]] = frames, height, width
    return sizes


def measure_speeds(sizes: Mapping[str, Size], frames: Sequence[Pixels], device: str) -> Speeds:
    """Time a group from `workload.split_by_device` as a job runs it. Their networks stay loaded for the jobs.

    The `frames` are cropped or mirrored to each size, and repeated if they are too few.
    """
    allocator.keep_freed_memory()
    workload.make_room_for(list(sizes))
    speeds = Speeds()
    for metric, size in sizes.items():
        with contextlib.suppress(Exception), torch_threads(1):  # scoring meets the same error, and explains it
            speeds[metric] = _measure(metric, size, frames, device)
    return speeds


def _measure(metric: str, size: Size, frames: Sequence[Pixels], device: str) -> Speed:
    length, height, width = size
    length, sampled = max(length, TIMED_FRAMES), {metric: range(1, TIMED_FRAMES)}
    setting = Setting(clip="first frames", frames=length, height=height, width=width, device=device, sampled=sampled)
    ((_, meter),), _ = groups.make_meters([metric], setting)
    pairs = (_output_and_reference(frames[n % len(frames)], height, width, device) for n in range(TIMED_FRAMES))
    first, *later = (partial(meter.add, *pair) for pair in pairs)
    first()
    per_pixel = _warm_seconds(later, device) / (height * width)
    if isinstance(meter, _InPasses):
        return Speed(per_pixel, meter.passes * _warm_seconds([meter.run_pass] * 2, device))
    with contextlib.suppress(NoScore):
        meter.result()  # it may end a process
    return Speed(per_pixel)


def _output_and_reference(rgb: Pixels, height: int, width: int, device: str) -> list[Frame]:
    reference = np.pad(rgb[:height, :width], [(0, height), (0, width), (0, 0)], "reflect")
    output = reference[::4, ::4].repeat(4, axis=0).repeat(4, axis=1)
    return [Frame.batch([image[:height, :width].copy()], device)[0] for image in (output, reference)]


def _warm_seconds(calls: Iterable[Callable[[], object]], device: str) -> float:
    """Return the time of the last of some equal calls."""
    for call in calls:
        start = time.perf_counter()
        call()
        if device != "cpu":
            torch.cuda.synchronize(device)
        if (seconds := time.perf_counter() - start) > WARM_SECONDS and device == "cpu":
            break
    return seconds
