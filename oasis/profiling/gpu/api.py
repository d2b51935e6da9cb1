"""`oasis.forecast`: the estimated time and peak memory of any module on a GPU."""

import contextlib
import functools
import threading
import traceback
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_map_only

from oasis.errors import UserError, one_line
from oasis.profiling.flops import record_call
from oasis.profiling.gpu.device import SimulatedGpu
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.gpu.module_costs import forecast_trace
from oasis.profiling.gpu.simulation import Simulation
from oasis.profiling.gpu.verdict import Forecast
from oasis.profiling.recording.device import NeedsValues
from oasis.profiling.recording.lines import line_of
from oasis.profiling.recording.meta_device import without_values
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.routed import copy_with_routing
from oasis.profiling.shapes import restoring_state
from oasis.profiling.trace.model import Metadata, Recording, Trace
from oasis.profiling.trace.records import COMPILED


def forecast(
    module: nn.Module, *inputs: Any, gpu: str | Path = "a100", autocast: torch.dtype | None = None, **keywords: Any
) -> Forecast:
    """Estimate the time and the peak memory of `module(*inputs, **keywords)` on a GPU, without one.

    Nothing is computed, so the module and its inputs may be on any device, including the meta device. The estimate
    follows their dtypes and memory layouts, and torch's settings for TF32, cuDNN and attention.

    Args:
        module: Any module, in evaluation mode. It is not changed.
        *inputs: Its positional arguments. Their tensors are taken to be on the GPU.
        gpu: A name that `oasis flops --help` lists, such as "a100" or "rtx4090", or a YAML file with a data sheet.
        autocast: `torch.float16` or `torch.bfloat16`, if the call runs under `torch.autocast`.
        **keywords: Its keyword arguments.

    Returns:
        The estimate, with `seconds` and `peak_bytes`.

    Raises:
        UserError: If the GPU is unknown, or if the module's work depends on the values of its tensors.

    Example:
        >>> network = nn.Conv2d(64, 64, 3, padding=1)
        >>> forecast(network, torch.empty(1, 64, 720, 1280, device="meta"), gpu="rtx4090").fits
        True
    """
    if not isinstance(module, nn.Module):
        raise UserError(f"a {type(module).__name__} cannot be forecast; pass a module, or use oasis.profile_model")
    card = load_gpu(gpu)
    title = type(module).__name__
    with naming_the_line(title):
        recording = record_on_gpu(Recorder(SimulatedGpu(card), finds_holders=True), module, inputs, keywords, autocast)
    is_video = any(
        isinstance(x, Tensor) and x.ndim == 5 and min(x.shape[1:3]) > 1 for x in (*inputs, *keywords.values())
    )
    return forecast_trace(Trace(Metadata(title, gpus=(card,), is_video=is_video), [recording]), [card])[0]


def record_on_gpu(
    recorder: Recorder,
    model: nn.Module,
    inputs: Sequence[Any],
    keywords: Mapping[str, Any] | None = None,
    autocast: torch.dtype | None = None,
) -> Recording:
    """Record a call of a copy of a module on the recorder's `SimulatedGpu`. Small inputs keep their values."""
    if autocast not in (None, torch.float16, torch.bfloat16):
        raise UserError(f"autocast is {autocast!r}; pass torch.float16 or torch.bfloat16, or leave it out")
    device = recorder.device
    assert isinstance(device, SimulatedGpu)

    @functools.cache
    def move(tensor: Tensor) -> Tensor:
        return device.keep_values(without_values(tensor), tensor) if tensor.ndim < 3 else without_values(tensor)

    moved = _copy_on_gpu(model, device)
    inputs, keywords = tree_map_only(Tensor, move, (tuple(inputs), dict(keywords or {})))
    if any(map(_is_compiled, model.modules())):
        recorder.assume(COMPILED)
    simulation = Simulation(device, recorder)
    caller = threading.current_thread()

    @contextlib.contextmanager
    def in_thread() -> Iterator[None]:
        is_cast = autocast is not None and threading.current_thread() is caller  # other threads do not inherit that
        with simulation.in_thread(), torch.autocast("cuda", autocast or torch.float16, enabled=is_cast):
            yield

    with restoring_state(recorder), simulation.installed():
        return record_call(recorder, moved, inputs, keywords, in_thread)


def _copy_on_gpu(model: nn.Module, device: SimulatedGpu) -> nn.Module:
    """Return a copy of a module as `cuda()` would leave it, without values."""
    twins: dict[int, Tensor] = {}
    for tensor in (*model.parameters(), *model.buffers()):
        twin = without_values(tensor)
        if isinstance(tensor, nn.Parameter):
            twin = nn.Parameter(twin, tensor.requires_grad)
        is_small = not isinstance(tensor, nn.Parameter) or tensor.numel() == 1
        twins[id(tensor)] = device.keep_values(twin, tensor) if is_small else twin
    for value in (value for module in model.modules() for value in vars(module).values()):
        if isinstance(value, Tensor) and not value.is_leaf:  # computed from parameters, as by `weight_norm`
            twins[id(value)] = without_values(value)
    moved = copy_with_routing(model, dict(twins)).to("meta")
    if use_layout_for := getattr(moved, "use_layout_for", None):  # as some published networks have
        use_layout_for("cuda")
    return moved


def _is_compiled(module: nn.Module) -> bool:
    return hasattr(module, "_orig_mod") or getattr(module, "_compiled_call_impl", None) is not None


@contextlib.contextmanager
def naming_the_line(title: str) -> Iterator[None]:
    """Turn the failure of a model on tensors without values into a UserError that names the model's line."""
    try:
        yield
    except UserError:
        raise
    except NeedsValues as error:
        raise UserError(f"{title} cannot be forecast, because {error}; measure it on a GPU instead") from error
    except Exception as error:  # the user's code may raise anything
        lines = [line for frame, number in traceback.walk_tb(error.__traceback__) if (line := line_of(frame, number))]
        where = f"line {lines[-1].number} of {lines[-1].file}" if lines else "it"
        problem = f"{where} fails with {type(error).__name__} ({one_line(error, 300)})"
        raise UserError(f"{title} cannot be forecast, because {problem}; check that it runs on this input") from error
