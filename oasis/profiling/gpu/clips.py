"""The estimate for a video model on a clip, and the longest clip that fits."""

import bisect
import functools
from collections.abc import Callable
from dataclasses import replace

import torch

from oasis.profiling.clips import ClipCount, CounterFactory, Size
from oasis.profiling.gpu.api import Forecast, naming_the_line
from oasis.profiling.gpu.devices import Gpu
from oasis.profiling.gpu.simulation import GpuCount, GpuCounter


def forecast_clip(
    title: str, count: Callable[[Size, CounterFactory], ClipCount], size: Size, gpu: Gpu, autocast: torch.dtype | None
) -> tuple[ClipCount, Forecast]:
    """Count a model as it runs on a GPU. If it does not fit, a note names the longest clip that would.

    Args:
        title: The model's name in errors.
        count: Counts the model at a size, with the counters of a factory.
        size: Frames, height and width of the input.
        gpu: The GPU.
        autocast: The precision of autocast, if it is on.

    Raises:
        UserError: If the model cannot run on shapes alone.
    """

    def at_length(frames: int) -> tuple[ClipCount, Forecast]:
        with naming_the_line(title):
            counted = count((frames, size[1], size[2]), functools.partial(GpuCounter, gpu=gpu, autocast=autocast))
        assert isinstance(counted.count, GpuCount)
        return counted, Forecast(gpu=gpu, count=counted.count)

    counted, estimate = at_length(size[0])
    if estimate.fits:
        return counted, estimate
    longest = bisect.bisect_left(range(1, size[0]), True, key=lambda frames: not at_length(frames)[1].fits)
    return counted, replace(estimate, longest_clip=longest)
