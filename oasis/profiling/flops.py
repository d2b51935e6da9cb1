"""Count the FLOPs and parameters of one forward pass of any module, from its trace.

Convolutions, matrix products and attention are counted, at 2 FLOPs per multiply-add (MAC). Other operators, such as
normalisation, activations and interpolation, are listed by name and not counted, as is usual in papers. Fused
attention kernels of other packages are counted from their arguments, for the query-key pairs that their masks keep.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import nn

from oasis.attention.capture.fused.interception import intercepting_kernels
from oasis.attention.capture.hooks import eager_mode
from oasis.attention.positions.state import reachable_tensors
from oasis.errors import UserError
from oasis.profiling.recording.meta_device import MetaDevice
from oasis.profiling.recording.modes import recording_dlpack, recording_thread, recording_triton
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.recording.threads import InThread, following_threads
from oasis.profiling.routed import tracing_anew
from oasis.profiling.trace.counts import FlopCount, count_run
from oasis.profiling.trace.model import Recording
from oasis.profiling.trace.records import OTHER_THREAD, Caller


def count_flops(model: nn.Module, *inputs: Any, **keywords: Any) -> FlopCount:
    """Run `model(*inputs, **keywords)` once without gradients and count what it computes.

    Args:
        model: Any module. It runs as it is, so put it into evaluation mode first.
        *inputs: Its positional arguments.
        **keywords: Its keyword arguments.

    Returns:
        FLOPs and parameters, in total and by module; `print` shows them as a table.

    Raises:
        UserError: If `model` is not a module, or if its modules run in a thread that was started before the call.
    """
    if not isinstance(model, nn.Module):
        raise UserError(f"a {type(model).__name__} cannot be counted; pass a torch module, or use oasis.profile_model")
    return count_run(record_call(Recorder(), model, inputs, keywords).run)


def record_call(
    recorder: Recorder,
    model: nn.Module,
    inputs: Sequence[Any],
    keywords: Mapping[str, Any] | None = None,
    in_thread: InThread = contextlib.nullcontext,
    function: Callable[..., object] | None = None,
) -> Recording:
    """Record one call of a module without gradients, or of a `function` that calls it. See `recording`."""
    recorder.track(reachable_tensors([inputs, keywords], depth=2))
    has_values = not isinstance(recorder.device, MetaDevice)
    with torch.no_grad(), recording(recorder, model, in_thread), tracing_anew(model, has_values=has_values):
        (function or model)(*inputs, **keywords or {})
    if lines := recorder.assumed_at(OTHER_THREAD):
        raise UserError(
            f"modules of the model run in a thread that was started before its call ({lines[0]}), where they cannot "
            "be counted; hand them to a ThreadPoolExecutor, or count the model as a script"
        )
    with recorder.journal.lock:
        recorder.storages.record_freed()  # what is still alive then is the module's state
    return Recording(recorder.journal.records)


@contextlib.contextmanager
def recording(
    recorder: Recorder, model: nn.Module | None = None, in_thread: InThread = contextlib.nullcontext
) -> Iterator[None]:
    """Record what a block computes, as one call. Modules are named as in the `model`.

    Work that it hands to threads is recorded as further calls. Each of them enters the block that `in_thread` returns.
    """

    @contextlib.contextmanager
    def as_call() -> Iterator[None]:
        with in_thread(), recorder.call(Caller(), model), recording_thread(recorder):
            yield

    with (
        eager_mode(),
        intercepting_kernels(),
        recording_triton(recorder),
        recording_dlpack(recorder),
        following_threads(recorder, as_call),
        recorder.following_modules(),
        as_call(),
    ):
        yield
