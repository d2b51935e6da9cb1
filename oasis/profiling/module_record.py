"""Count and time a loaded model on the frames of a clip, in the chunks and tiles in which it upscales them."""

import contextlib
import math
import warnings
from collections import Counter, deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import torch
from jaxtyping import UInt
from torch import Tensor

from oasis.core.runs import limits
from oasis.core.runs.timing.load import LoadWatch
from oasis.core.runs.timing.machine import describe_processor
from oasis.core.runs.timing.rounds import in_rounds
from oasis.core.runs.user_code import reporting_errors
from oasis.data.video.tensors import to_network
from oasis.errors import UserError
from oasis.model.tiling import Tiling
from oasis.networks.loader import LoadedModel
from oasis.networks.stack.build import build_stack
from oasis.networks.stack.interface import numbered
from oasis.profiling import latency
from oasis.profiling.api import profile_loaded
from oasis.profiling.clips import ShapeRecorder, Size, check_pass_fits, record_function, trace_of
from oasis.profiling.gpu.module_costs import format_size
from oasis.profiling.record import COUNTED, CostRecord, Quantity, rounds_within
from oasis.profiling.recording.recorder import is_external
from oasis.profiling.tf32 import tf32_operators
from oasis.profiling.trace.model import Trace

Calls = Mapping[Callable[[], object], int]
"""The distinct calls that upscale a clip, and how often each occurs."""


class ModuleCount(NamedTuple):
    """The record of a model before it is timed, and whether the values of the frames may decide its work."""

    record: CostRecord
    needs_values: bool


def count_module(loaded: LoadedModel, frames: UInt[Tensor, "t 3 h w"], tiling: Tiling | None) -> ModuleCount:
    """Count a model on a clip without scene cuts: on shapes, unless it needs the values.

    Args:
        loaded: The model, with its routing, dtype and key frames.
        frames: The clip.
        tiling: Its chunks and tiles, or None for one call.

    Raises:
        UserError: If it cannot be counted on this clip.
    """
    size = _size_of(frames)
    sizes = _call_sizes(loaded, size, tiling)
    with reporting_errors(f"it failed on a clip of {format_size(size)}"):
        on_shapes = _trace_on_shapes(loaded, sizes)
        trace = on_shapes or _trace_on_values(loaded, frames, max(sizes, key=math.prod), tiling)
    return ModuleCount(_counted(loaded, trace, size), needs_values=on_shapes is None)


def time_module(
    loaded: LoadedModel, frames: UInt[Tensor, "t 3 h w"], tiling: Tiling | None, count: ModuleCount
) -> CostRecord:
    """Add the warm time to the result of `count_module`. Raises UserError if the model fails."""
    model: Any = loaded.model
    needed, free = count.record.memory.value or 0, limits.available_memory()
    if model.device.type == "cpu" and needed > free:
        raise UserError(f"it needs {needed / 1e9:,.1f} GB of memory to be timed, and {free / 1e9:,.1f} GB are free")
    if count.needs_values:
        clips = {_input(model, frames): 1}
        calls: Calls = {partial(_upscale, model, tiling, *clips): 1}
    else:
        sizes = _call_sizes(loaded, _size_of(frames), tiling).items()
        clips = {_input(model, frames[:t, :, :h, :w]).transpose(0, 1)[None]: number for (t, h, w), number in sizes}
        calls = {partial(model, clip): number for clip, number in clips.items()}
    with reporting_errors("it failed when it was timed"), torch.no_grad():
        return _with_time(count.record, model, calls, _size_of(frames), latency.held_bytes(model, *clips))


def _size_of(frames: Tensor) -> Size:
    return len(frames), frames.shape[2], frames.shape[3]


def _input(model: Any, frames: Tensor) -> Tensor:
    return to_network(frames).to(model.device, model.dtype)


def _call_sizes(loaded: LoadedModel, size: Size, tiling: Tiling | None) -> Mapping[Size, int]:
    frames = size[0] if loaded.capabilities.gives_single_frames else 1
    size = (size[0] // frames, size[1], size[2])
    return {call: frames * number for call, number in (tiling.calls(size) if tiling else Counter([size])).items()}


def _upscale(model: Any, tiling: Tiling | None, clip: Tensor) -> None:
    stack = build_stack(model, tiling, find_cuts=False, restarts=False, check=False)
    deque(stack(numbered(clip)), maxlen=0)


def _trace_on_shapes(loaded: LoadedModel, sizes: Mapping[Size, int]) -> Trace | None:
    """Return the trace of a model's calls, or None if the values of the frames may decide its work."""
    if loaded.capabilities.key_frames:
        return None
    shapes = ShapeRecorder()
    with warnings.catch_warnings(), contextlib.suppress(Exception):  # code that needs values fails in its own way
        warnings.simplefilter("ignore")
        recordings = [shapes.record(loaded.model, call).times(number) for call, number in sizes.items()]
        if not any(recording.run.unknown_masks for recording in recordings):
            return trace_of(loaded.model, recordings)
    return None


def _trace_on_values(loaded: LoadedModel, frames: Tensor, largest: Size, tiling: Tiling | None) -> Trace:
    capabilities = loaded.capabilities
    check_pass_fits(loaded.model, largest, "it needs the values of its frames")
    if capabilities.key_frames or (tiling and capabilities.is_frame_wise):  # their first calls run trials
        for trait in (capabilities.takes_crops, capabilities.crop_radius, capabilities.is_deterministic):
            trait()
    upscale = partial(_upscale, loaded.model, tiling, _input(loaded.model, frames))
    trace = trace_of(loaded.model, [record_function(loaded.model, upscale)])
    return trace.with_metadata(has_adapter=False) if capabilities.key_frames else trace  # the transfer is its work


def _counted(loaded: LoadedModel, trace: Trace, size: Size) -> CostRecord:
    model: Any = loaded.model
    profile = profile_loaded(loaded, size, tracer=lambda *_: trace)
    assert profile.costs is not None
    flops = Quantity(reason=profile.costs.why_no_flops)
    if profile.flops is not None:
        flops = Quantity(value=profile.flops / size[0], size=format_size(size))
    memory = Quantity(value=profile.costs.total.peak_bytes, size=format_size(size), protocol=COUNTED)
    if any(map(is_external, model.modules())) or (profile.flops is None and not profile.parameters):
        memory = Quantity(reason="the model computes outside PyTorch")
    missing = ", ".join(profile.missing_operators) if profile.flops is not None else ""
    return CostRecord(
        parameters=None if profile.flops is None and not profile.parameters else profile.parameters,
        flops=flops,
        memory=memory,
        device=describe_processor(model.device),
        precision=str(model.dtype).removeprefix("torch."),
        caveats=[f"The FLOPs do not include {missing}"] if missing else [],
    )


def _with_time(record: CostRecord, model: Any, calls: Calls, size: Size, held_bytes: int) -> CostRecord:
    """Time the calls after a warm-up. A GPU runs them all back to back, and a CPU each distinct one once."""
    is_on_gpu = model.device.type == "cuda"
    clock = latency.model_clock(model)
    spent: list[float] = []

    def one_round() -> float:
        if is_on_gpu:
            spent.append(clock(partial(_run_all, calls)))
            return spent[-1]
        seconds = {call: clock(call) for call in calls}
        spent.append(sum(seconds.values()))
        return sum(number * seconds[call] for call, number in calls.items())

    watch = LoadWatch(model.device)
    one_round()
    spent.clear()
    rounds = in_rounds({"": one_round}, lambda _: len(spent) >= rounds_within(sum(spent) / len(spent)))[""]
    low, median, high = (np.quantile(rounds, (0.2, 0.5, 0.8)) / size[0]).tolist()
    time = Quantity(value=median, size=format_size(size), hardware=record.device)
    record = replace(record, time=time, spread=(low, high), rounds=len(rounds), is_busy=watch.was_busy())
    if not is_on_gpu:
        return record
    peak = held_bytes + latency.peak_allocation(partial(_run_all, dict.fromkeys(calls, 1)), model.device)
    return replace(record, gpu_peak=peak if record.memory.value else None, tf32=tf32_operators())


def _run_all(calls: Calls) -> None:
    for call, number in calls.items():
        for _ in range(number):
            call()
