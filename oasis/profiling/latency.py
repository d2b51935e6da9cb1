"""Latency, throughput, time to first frame and peak memory of a video model, on CPU and CUDA."""

import contextlib
import gc
import itertools
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from oasis.core.runs import limits
from oasis.core.runs.sections import report_sections_to
from oasis.core.runs.timing.machine import describe_processor
from oasis.core.runs.timing.rounds import Clock, StoppingRule, measure, seconds_of
from oasis.errors import UserError
from oasis.networks.loading.custom import NETWORK
from oasis.networks.stack.capabilities import capabilities_of
from oasis.profiling import breakdown
from oasis.profiling.clips import Size, random_clip
from oasis.profiling.gpu.module_costs import format_size
from oasis.profiling.recording.recorder import is_external
from oasis.profiling.tf32 import tf32_operators

ROUNDS = StoppingRule(spread=0.02, seconds=10.0)
"""By default, repeat until the median is known to 2 % or 10 seconds have been measured."""


@dataclass(frozen=True, kw_only=True)
class Latency:
    """Measured speed and memory of one call on a clip that is already on the device.

    Attributes:
        seconds: Median wall-clock time for the whole clip, after one warm-up call.
        seconds_p20: Its 20th percentile.
        seconds_p80: Its 80th percentile.
        frames_per_second: Throughput at batch size 1.
        first_frame_seconds: Median time until the first output frame exists. It equals `seconds` for a model that
            returns the whole clip at once.
        peak_bytes: Peak of torch's allocator during a call, plus weights and input. None for a model that runs
            partly in another runtime, whose memory torch does not see.
        rounds: Number of timed calls.
        hardware: The processor, with the number of threads for a CPU.
        dtype: The precision.
        tf32: Whether a GPU could round float32 operands to TF32, as torch lets its convolutions by default.
        first_call_seconds: The time of the warm-up call.
    """

    seconds: float
    seconds_p20: float
    seconds_p80: float
    frames_per_second: float
    first_frame_seconds: float
    peak_bytes: int | None
    rounds: int
    hardware: str
    dtype: str
    tf32: bool = False
    first_call_seconds: float | None = None

    def __str__(self) -> str:
        spread = f"{1e3 * self.seconds_p20:,.1f} to {1e3 * self.seconds_p80:,.1f} ms"
        memory = "not measured (the model runs outside PyTorch)"
        if self.peak_bytes is not None:
            memory = f"{self.peak_bytes / 2**20:,.1f} MiB (weights, input and activations)"
        tf32 = ", TF32 on" if self.tf32 else ""
        return (
            f"Measured on {self.hardware}, {self.dtype}{tf32}; median of {self.rounds} calls after warm-up\n"
            f"Latency              {1e3 * self.seconds:,.1f} ms per clip (20th to 80th percentile: {spread})\n"
            f"Throughput           {self.frames_per_second:,.2f} frames/s\n"
            f"Time to first frame  {1e3 * self.first_frame_seconds:,.1f} ms\n"
            f"Peak memory          {memory}"
        )


def measure_latency(
    model: Any, size: Size, *, rounds: int | None = None, largest_bytes: int = 0, clip: Tensor | None = None
) -> Latency:
    """Time a model on a clip.

    Args:
        model: The `.model` of a `LoadedModel`.
        size: Frames, height and width of the input.
        rounds: Number of timed calls; by default as `ROUNDS` says.
        largest_bytes: The size of the model's largest tensor, if known, for the memory check.
        clip: The input, of shape `(1, 3, *size)`; noise by default.

    Returns:
        The measurements.

    Raises:
        UserError: If the clip does not fit into memory.
    """
    problem = f"a clip of {format_size(size)} cannot be timed"
    _check_memory(model, size, largest_bytes, problem)
    try:
        with torch.no_grad():
            return _measure(model, _input_of(model, size, clip), rounds or ROUNDS)
    except torch.OutOfMemoryError as error:
        raise UserError(f"{problem}: the device ran out of memory. Use a smaller --size") from error


def _input_of(model: Any, size: Size, clip: Tensor | None) -> Tensor:
    return random_clip(model, size) if clip is None else clip.to(model.device, model.dtype)


def model_clock(model: Any) -> Clock:
    """Return the clock for the calls of a model. It waits for a GPU only before and after them.

    It leaves out our conversion of the input and the output of a user's network, which a script would not have.
    """
    is_on_gpu = model.device.type == "cuda"
    spans: list[tuple[Any, Any]] = []

    def now() -> Any:
        if not is_on_gpu:
            return time.perf_counter()
        event = torch.cuda.Event(enable_timing=True)
        event.record(torch.cuda.current_stream(model.device))
        return event

    @contextlib.contextmanager
    def in_network() -> Iterator[None]:
        start = now()
        yield
        spans.append((start, now()))

    def clock(call: Callable[[], Any]) -> float:
        spans.clear()
        with report_sections_to(lambda name: in_network() if name == NETWORK else contextlib.nullcontext()):
            whole = seconds_of(call, model.device)
        if not spans or capabilities_of(model).key_frames:  # the transfer from key frames is a part of the method
            return whole
        return sum(start.elapsed_time(end) / 1000 if is_on_gpu else end - start for start, end in spans)

    return clock


def held_bytes(model: Any, *inputs: Tensor) -> int:
    """Return the bytes of a model's weights and of its inputs."""
    return sum({x.data_ptr(): x.nbytes for x in (*inputs, *model.parameters(), *model.buffers())}.values())


def _measure(model: Any, clip: Tensor, rounds: int | StoppingRule) -> Latency:
    calls = {"clip": lambda: model(clip)}
    clock = model_clock(model)
    first_call: list[float] = []
    peak = peak_allocation(lambda: first_call.append(clock(calls["clip"])), clip.device)
    if clip.is_cuda:  # the first call also holds the trials of cuDNN's kernels
        peak = peak_allocation(calls["clip"], clip.device)
    if first_frame := _first_frame_call(model, clip):
        first_frame()
        calls["first"] = first_frame
    times = measure(calls, rounds, warm_up=0, clock=clock, is_exact=False)
    total = times["clip"]
    return Latency(
        seconds=total.p50,
        seconds_p20=total.p20,
        seconds_p80=total.p80,
        frames_per_second=clip.shape[2] / total.p50,
        first_frame_seconds=times.get("first", times["clip"]).p50,
        peak_bytes=None if any(map(is_external, model.modules())) else held_bytes(model, clip) + peak,
        rounds=total.rounds,
        hardware=describe_processor(clip.device),
        dtype=str(clip.dtype).removeprefix("torch."),
        tf32=clip.is_cuda and bool(tf32_operators()),
        first_call_seconds=first_call[0],
    )


def profile_call(model: Any, size: Size, clip: Tensor | None = None) -> list[breakdown.Event]:
    """Return the profiler's events for one call of a model that `measure_latency` has warmed up."""

    def label_section(name: str) -> contextlib.AbstractContextManager[None]:
        is_decoder = name == "decoder" and hasattr(model, "vae")  # it is run through `decode`, and never called
        return breakdown.label("vae") if is_decoder else contextlib.nullcontext()

    clip = _input_of(model, size, clip)
    with torch.no_grad(), report_sections_to(label_section):
        return breakdown.profile_module(lambda: model(clip), model)


def _first_frame_call(model: Any, clip: Tensor) -> Callable[[], Any] | None:
    """Return a call that computes only the first output frame; None if the model has no such call."""
    if clip.shape[2] <= (capabilities_of(model).max_frames or clip.shape[2]):
        return None
    return lambda: next(model.pieces(clip))


def peak_allocation(call: Callable[[], Any], device: torch.device) -> int:
    """Return the most bytes that torch's allocator holds for a call at any time."""
    gc.collect()  # or earlier tensors that are freed during the call would lower its peak
    if device.type == "cuda":
        torch.cuda.synchronize(device)
        torch.cuda.reset_peak_memory_stats(device)
        before = torch.cuda.memory_allocated(device)
        call()
        return torch.cuda.max_memory_allocated(device) - before
    with breakdown.profiling(profile_memory=True) as profile:
        call()
    results: Any = profile.profiler
    events = [event for event in results.kineto_results.events() if event.name() == "[memory]"]
    events.sort(key=lambda event: event.start_ns())
    return max(itertools.accumulate((event.nbytes() for event in events), initial=0))


def _check_memory(model: Any, size: Size, largest_bytes: int, problem: str) -> None:
    """Raise UserError if the clip cannot fit, because on a CPU the system would kill the process instead."""
    output = 3 * size[0] * size[1] * size[2] * model.scale**2 * model.dtype.itemsize
    needed, free = 2 * max(output, largest_bytes), limits.available_memory()
    if model.device.type == "cpu" and needed > free:
        raise UserError(
            f"{problem}: it needs at least {needed / 1e9:,.1f} GB of memory, and {free / 1e9:,.1f} GB are "
            "free. Use a smaller --size, or count without --time"
        )
