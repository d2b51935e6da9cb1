"""Make torch answer a module or a script as if it had one GPU. torch's own code and ours see the meta device."""

from __future__ import annotations

import contextlib
import functools
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import Tensor, nn

from ...core.observer import cuda_answers
from ...core.observer.cuda_answers import is_asked_by_program
from ...core.observer.patching import patched
from ...core.versions.pytorch import swap_contents
from ..data_sheet import RESERVED_BYTES
from ..recording.meta_device import needs_values
from ..recording.recorder import Recorder
from ..trace.records import ASKED_ABOUT_GPU, COMPILED
from . import autocast
from .device import SimulatedGpu
from .redirection import AS_TORCH_SEES_IT, META, ToSimulatedGpu

_CUDA = torch.device("cuda", 0)
_ATTRIBUTES = {"device": (_CUDA, AS_TORCH_SEES_IT), "is_cuda": (True, False), "is_meta": (False, True)}
"""The attributes of a tensor on the GPU: for the program, and for torch's code."""
_MEMORY_NOW = ("memory_allocated", "memory_reserved", "memory_cached")
_MEMORY_AT_MOST = ("max_memory_allocated", "max_memory_reserved", "max_memory_cached")


class Simulation:
    """The replacements of torch's functions for one simulated GPU."""

    def __init__(self, device: SimulatedGpu, recorder: Recorder) -> None:
        self._device = device
        self._recorder = recorder
        device.assume = recorder.assume

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Replace the functions for a block. They answer for the GPU only `in_thread`."""
        clear_cache = torch.clear_autocast_cache

        def clear_autocast_cache() -> None:
            self._device.autocast.clear_cache()
            clear_cache()

        replacements: list[tuple[Any, dict[str, Any]]] = [
            (torch, {"compile": self._compile, "clear_autocast_cache": clear_autocast_cache}),
            (torch, {"meta": torch.cuda}),  # checkpointing looks up the module of its tensors' device by name
            (torch.autocast, {"__init__": _for_cuda(torch.autocast.__init__)}),
            (torch.cuda.CUDAGraph, {"__new__": _refuse_graph}),
            (torch.distributions.Distribution, {"_validate_args": False}),  # the checks read values
            (torch.distributed, {"_verify_params_across_processes": lambda *_: None}),  # and so does this one
            (Tensor, {name: self._property(name, *answers) for name, answers in _ATTRIBUTES.items()}),
        ]
        if swap_contents is None:
            replacements.append((nn.Module, {"_apply": _keeping_ties(nn.Module._apply)}))
        with contextlib.ExitStack() as stack:
            stack.callback(self._device.autocast.close)
            stack.enter_context(cuda_answers.pretending(META, self._answers(), self._is_simulated))
            for owner, attributes in replacements:
                stack.enter_context(patched(owner, attributes))
            yield

    @contextlib.contextmanager
    def in_thread(self) -> Iterator[None]:
        """Let this thread use the GPU for a block."""
        self._device.thread.is_simulated = True
        autocast.ACTIVE.autocast = self._device.autocast
        try:
            with ToSimulatedGpu(self._device, self._recorder):
                yield
        finally:
            self._device.thread.is_simulated = False
            autocast.ACTIVE.autocast = None

    def _is_simulated(self) -> bool:
        """Return whether the program's own code runs, and not that of an operator."""
        return self._device.thread.is_simulated and self._recorder.thread.phase == "model"

    def _answers(self) -> dict[str, cuda_answers.Answer]:
        card = self._device.card
        total = round(card.capacity_gib * 2**30)
        answers = cuda_answers.one_gpu(
            card.title,
            total,
            card.capability,
            on_question=lambda: self._recorder.assume(ASKED_ABOUT_GPU),
            multi_processor_count=card.multiprocessors,
            L2_cache_size=round(card.cache_mib * 2**20),
        )

        def free_and_total() -> tuple[int, int]:
            self._recorder.assume(ASKED_ABOUT_GPU)
            return max(total - RESERVED_BYTES - self._allocated(), 0), total

        answers_now: dict[str, Callable[[], object]] = {
            **dict.fromkeys(("is_available", "is_initialized"), lambda: True),
            **dict.fromkeys(("mem_get_info", "get_memory_info"), free_and_total),
            **dict.fromkeys(_MEMORY_NOW, self._allocated),
            **dict.fromkeys(_MEMORY_AT_MOST, lambda: self._recorder.storages.gpu_peak),
            **dict.fromkeys(("reset_peak_memory_stats", "reset_max_memory_allocated"), self._reset_peak),
            "current_accelerator": lambda: torch.device("cuda"),
            "memory_stats": self._memory_statistics,
        }
        return answers | {name: cuda_answers.for_any_arguments(answer) for name, answer in answers_now.items()}

    def _allocated(self) -> int:
        return self._recorder.storages.gpu_bytes

    def _reset_peak(self) -> None:
        self._recorder.storages.gpu_peak = self._allocated()

    def _memory_statistics(self) -> dict[str, int]:
        sizes = {"current": self._allocated(), "peak": self._recorder.storages.gpu_peak}
        pools = ("allocated", "reserved", "active", "requested")
        return defaultdict(int, {f"{pool}_bytes.all.{name}": size for pool in pools for name, size in sizes.items()})

    def _compile(self, model: Any = None, **options: Any) -> Any:
        """Stand for `torch.compile`, and note where the result is called, which runs eagerly."""
        if model is None:
            return self._compile
        if isinstance(model, nn.Module):
            model.register_forward_pre_hook(lambda *_: self._recorder.assume(COMPILED))
            return model

        @functools.wraps(model)
        def call(*args: Any, **kwargs: Any) -> Any:
            self._recorder.assume(COMPILED)
            return model(*args, **kwargs)

        return call

    def _property(self, name: str, for_program: object, for_torch: object) -> property:
        thread = self._recorder.thread
        is_meta = Tensor.is_meta.__get__  # type: ignore[attr-defined]
        original = getattr(Tensor, name).__get__

        def get(tensor: Tensor) -> object:
            if thread.phase != "model":
                return original(tensor)
            with torch._C.DisableTorchFunction():
                is_asked = is_meta(tensor) and self._is_simulated()
                if is_asked and is_asked_by_program():
                    is_unredirected = name == "device" and self._device.thread.is_in_function
                    return for_program if self._device.holds(tensor) and not is_unredirected else original(tensor)
                if is_asked and name == "device" and self._device.holds(tensor):
                    return for_torch
                return original(tensor)

        return property(get)


def _for_cuda(initialise: Callable[..., None]) -> Callable[..., None]:
    """Let code that sees the meta device turn autocast on and off for the device of its tensors."""

    @functools.wraps(initialise)
    def call(block: Any, device_type: str, *args: Any, **kwargs: Any) -> None:
        initialise(block, "cuda" if device_type == "meta" else device_type, *args, **kwargs)

    return call


def _refuse_graph(*_: Any, **__: Any) -> None:
    raise needs_values("captures a CUDA graph, which cannot be simulated")


def _keeping_ties(apply: Callable[..., nn.Module]) -> Callable[..., nn.Module]:
    """Let modules keep sharing a parameter. An old torch gives each a new one when they move to the GPU."""

    def call(root: nn.Module, *args: Any, **kwargs: Any) -> nn.Module:
        slots = [(module._parameters, *item) for module in root.modules() for item in module._parameters.items()]
        result = apply(root, *args, **kwargs)
        moved: dict[int, nn.Parameter | None] = {}
        for parameters, name, before in slots:
            parameters[name] = moved.setdefault(id(before), parameters[name])
        return result

    return call
