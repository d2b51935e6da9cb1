"""Record a video model on a clip of any size."""

import contextlib
import math
import warnings
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, replace
from typing import Any, TypeAlias

import torch
from torch import Tensor

from oasis.core.runs import limits
from oasis.errors import UserError, one_line
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.stack.capabilities import capabilities_of
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.flops import record_call
from oasis.profiling.gpu.api import record_on_gpu
from oasis.profiling.gpu.device import SimulatedGpu
from oasis.profiling.gpu.module_costs import count_trace, format_size
from oasis.profiling.recording.device import Device, NeedsValues
from oasis.profiling.recording.meta_device import Answers, MetaDevice, TrialDevice
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.shapes import copy_sharing_weights, record_on_shapes, restoring_state
from oasis.profiling.table import format_flops
from oasis.profiling.trace.counts import FlopCount
from oasis.profiling.trace.model import Metadata, Recording, Trace

Size: TypeAlias = tuple[int, int, int]
"""Frames, height and width of a low-quality (LQ) clip."""

TRIAL: Size = (2, 64, 64)
"""The size of the real pass that shows what a model reads from its tensors."""
CHECK: Size = (4, 96, 96)
"""The size of a second one, which shows whether that holds for other frames."""
CONTENT_TOLERANCE = 0.01
"""The share by which the FLOPs of real passes may differ, as they do where a top-k of sparse attention has ties."""


def _content_error(on_noise: FlopCount, on_smooth: FlopCount, size: Size) -> UserError:
    """Return the error for a model that does other work on a smooth clip than on noise, so that no count holds."""
    return UserError(
        f"the model's work depends on the content: at {format_size(size)}, it takes {format_flops(on_noise.total)} "
        f"for noise, and {format_flops(on_smooth.total)} for a smooth clip. Count it on your own frames, with "
        "`oasis flops --data CLIP` and without --gpu, or with oasis.profiling.flops.count_flops"
    )


@dataclass(frozen=True)
class ShapeRecorder:
    """Records calls on clips without values.

    Attributes:
        gpu: With it, the calls run on the simulated GPU.
        autocast: The precision of autocast there, if it is on.
        answers: What the model gets where it reads values.
        results: The shapes that operators have returned, which later calls need not infer again.
        finds_holders: Whether to record the variables that hold each tensor. With a GPU, they always are.
    """

    gpu: Gpu | None = None
    autocast: torch.dtype | None = None
    answers: Answers = field(default_factory=dict)
    results: dict[Hashable, Any] = field(default_factory=dict)
    finds_holders: bool = False

    def record(self, model: Any, size: Size) -> Recording:
        """Record one call of a model, which is not changed."""
        clip = torch.empty(1, 3, *size, device="meta", dtype=model.dtype)
        if self.gpu is None:
            device = MetaDevice(self.answers, self.results)
            return record_on_shapes(copy_sharing_weights(model), [clip], device, finds_holders=self.finds_holders)
        recorder = Recorder(SimulatedGpu(self.gpu, self.answers, self.results), finds_holders=True)
        return record_on_gpu(recorder, model, [clip], autocast=self.autocast)


def random_clip(model: Any, size: Size) -> Tensor:
    """Return a seeded random input of shape `(1, 3, *size)` in [-1, 1], with the model's device and dtype."""
    clip = torch.rand(1, 3, *size, generator=torch.Generator().manual_seed(0)) * 2 - 1
    return clip.to(model.device, model.dtype)


def smooth_clip(model: Any, size: Size) -> Tensor:
    """Return the opposite of `random_clip`: a dim gradient that hardly moves."""
    channel, frame, row, column = torch.meshgrid(*map(torch.arange, (3, *size)), indexing="ij")
    clip = 0.3 * torch.sin(channel + (0.5 * frame + row + 2 * column) / 64) - 0.4
    return clip[None].to(model.device, model.dtype)


def trace_clip(model: Any, size: Size) -> Trace:
    """Record one call of a model on a whole clip: on shapes if they show all its FLOPs, and otherwise on noise.

    Raises:
        UserError: If other frames give another count, or if it needs values and the clip is too large for the memory.
    """
    try:
        trace = trace_on_shapes(model, size, ShapeRecorder())
        if not any(run.unknown_masks for run in trace.runs):
            return trace
        reason = "the mask of its attention depends on values"
    except UserError:
        raise
    except Exception as error:  # NumPy code, custom kernels and data-dependent shapes each fail in their own way
        reason = one_line(error, 120)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        return _trace_on_values(model, size, reason).with_metadata(reads_values=True)


def trace_on_shapes(model: Any, size: Size, shapes: ShapeRecorder) -> Trace:
    """Record one call of a model on shapes. Where it tests values, it gets those of a small real pass.

    Raises:
        UserError: If these values decide its work.
        Exception: The model's own error, or NeedsValues, if it needs more than that.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the model's own warnings are about inputs that the user never gave
        with contextlib.suppress(NeedsValues):
            return _trace_calls(model, size, shapes.record)
        shapes = replace(shapes, answers=_checked_answers(model, size))
        return _trace_calls(model, size, shapes.record).with_metadata(reads_values=True)


def _checked_answers(model: Any, size: Size) -> Answers:
    """Return what a model reads on a small clip of noise, if its work is then right for a larger, smooth one too."""
    trial = TrialDevice()
    call = _call_size(model, size)
    _record_pass(model, random_clip(model, _at_most(call, TRIAL)), trial)
    larger = _at_most(call, CHECK)
    on_shapes = count_trace(trace_of(model, [ShapeRecorder(answers=trial.answers).record(model, larger)]))
    on_smooth = count_pass(model, smooth_clip(model, larger))
    if on_shapes.total == on_smooth.total:
        return trial.answers
    if (on_noise := count_pass(model, random_clip(model, larger))).total != on_smooth.total:
        raise _content_error(on_noise, on_smooth, larger)
    raise NeedsValues("it tests values that change with the size of the clip")


def trace_pass(model: Any, clip: Tensor) -> Trace:
    """Record a real call of a model on a clip of shape `(1, 3, t, h, w)` in [-1, 1]. The model is not changed."""
    return trace_of(model, [_record_pass(model, clip)])


def count_pass(model: Any, clip: Tensor) -> FlopCount:
    """Count the real call that `trace_pass` records."""
    return count_trace(trace_pass(model, clip))


def _record_pass(model: Any, clip: Tensor, device: Device | None = None) -> Recording:
    recorder = Recorder(device)
    with restoring_state(recorder):
        return record_call(recorder, copy_sharing_weights(model), [clip.to(model.device, model.dtype)])


def record_function(model: Any, function: Callable[[], object]) -> Recording:
    """Record a function that really calls a model. The model is not changed."""
    recorder = Recorder()
    with restoring_state(recorder):
        return record_call(recorder, model, [], function=function)


def trace_of(model: Any, recordings: list[Recording]) -> Trace:
    """Return the trace of some recordings of a model."""
    return Trace(Metadata(has_adapter=isinstance(model, CustomNetwork)), recordings)


def _call_size(model: Any, size: Size) -> Size:
    """Return the part of a clip that must be recorded: one frame, if the model is called for each on its own."""
    return (1, size[1], size[2]) if capabilities_of(model).gives_single_frames else size


def _trace_calls(model: Any, size: Size, record: Callable[[Any, Size], Recording]) -> Trace:
    call = _call_size(model, size)
    return trace_of(model, [record(model, call).times(size[0] // call[0])])


def _trace_on_values(model: Any, size: Size, reason: str) -> Trace:
    """Record a real pass on noise. Small clips first show whether the content matters, and how much memory it takes."""
    call = _call_size(model, size)
    small = _at_most(call, CHECK)
    on_noise, on_smooth = (count_pass(model, clip_of(model, small)) for clip_of in (random_clip, smooth_clip))
    if not math.isclose(on_noise.total, on_smooth.total, rel_tol=CONTENT_TOLERANCE):
        raise _content_error(on_noise, on_smooth, small)
    check_pass_fits(model, call, f"the model cannot run on shapes alone ({reason})", "; count a smaller --size")
    trace = _trace_calls(model, size, lambda model, call: _record_pass(model, random_clip(model, call)))
    return trace.with_metadata(notes=(f"The model cannot run on shapes alone ({reason}), so it ran on noise.",))


def check_pass_fits(model: Any, size: Size, why: str, advice: str = "") -> None:
    """Raise UserError if a small pass shows that one of this size cannot fit, as a CPU would kill the process."""
    if model.device.type != "cpu":
        return
    small = _at_most(size, CHECK)
    peak = count_pass(model, random_clip(model, small)).peak_by_module.get("", 0)
    activations = peak - sum(weight.nbytes for weight in model.parameters())
    needed = max(activations / math.prod(small), 3 * model.scale**2 * model.dtype.itemsize) * math.prod(size)
    if needed > (free := limits.available_memory()):
        raise UserError(
            f"{why}, and a real pass at {format_size(size)} needs about {needed / 1e9:,.1f} GB of memory, of which "
            f"{free / 1e9:,.1f} GB are free{advice}"
        )


def _at_most(size: Size, limit: Size) -> Size:
    return min(size[0], limit[0]), min(size[1], limit[1]), min(size[2], limit[2])
