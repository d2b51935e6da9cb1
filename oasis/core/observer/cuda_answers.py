"""What `torch.cuda` answers a program on a machine without a GPU. torch itself still gets the true answers."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Iterator, Mapping
from types import SimpleNamespace
from typing import Any, Callable

import torch

from ..versions import PACKAGE
from ..versions.pytorch import EMULATES_BFLOAT16
from .cuda_calls import beside_the_mode
from .loaders import redirected_loaders
from .patching import patched

Answer = Callable[..., object]
_SEES_THE_TRUTH = ("torch.", "triton.", f"{PACKAGE}.")
_FOLLOWS_THE_PROGRAM = ("torch.amp.", "torch.cuda.amp.", "torch.random.")
"""Autocast must turn on and cast the tensors on the GPU, and `fork_rng` must get the state of its generator."""
_DO_NOTHING = """
    set_device set_device_index set_stream synchronize empty_cache ipc_collect init set_rng_state set_rng_state_all
    set_per_process_memory_fraction reset_peak_memory_stats reset_max_memory_allocated reset_accumulated_memory_stats"""
_ZERO = """
    current_device current_device_index memory_allocated memory_reserved max_memory_allocated max_memory_reserved
    is_current_stream_capturing"""
_BLOCKS = "current_stream default_stream stream device_index"
_CLASSES = ("Event", "Stream", "device", "device_of")


def is_asked_by_program() -> bool:
    """Return whether the function that calls this was called by the program or its libraries."""
    return _is_program(sys._getframe(2).f_globals.get("__name__"))


@functools.lru_cache(maxsize=None)
def _is_program(module: str | None) -> bool:
    return f"{module}.".startswith(_FOLLOWS_THE_PROGRAM) or not f"{module}.".startswith(_SEES_THE_TRUTH)


def one_gpu(
    title: str, size: int, capability: float = 8.0, on_question: Callable[[], None] = lambda: None, **properties: object
) -> dict[str, Answer]:
    """Return the answers of the functions of `torch.cuda` for one idle GPU.

    Args:
        title: Its name.
        size: Its memory in bytes.
        capability: Its compute capability.
        on_question: Is called whenever another GPU could give another answer.
        **properties: Further attributes of `get_device_properties()`.
    """
    major, minor = divmod(round(10 * capability), 10)
    properties = {"multi_processor_count": 1, "warp_size": 32, "is_integrated": 0, **properties}
    of_any_gpu: dict[str, object] = {
        **dict.fromkeys(_DO_NOTHING.split()),
        **dict.fromkeys(_ZERO.split(), 0),
        **dict.fromkeys(_BLOCKS.split(), _Idle()),
        "device_count": 1,
        "memory_summary": "",
    }
    of_this_gpu: dict[str, object] = {
        "is_bf16_supported": major >= 8,
        "is_tf32_supported": major >= 8,
        "get_device_name": title,
        "get_device_capability": (major, minor),
        "get_device_properties": SimpleNamespace(name=title, total_memory=size, major=major, minor=minor, **properties),
        "mem_get_info": (size, size),
    }

    def answer(name: str) -> object:
        if name in of_any_gpu:
            return of_any_gpu[name]
        on_question()
        return of_this_gpu[name]

    def is_bf16_supported(including_emulation: bool = True) -> object:
        return (including_emulation and EMULATES_BFLOAT16) or answer("is_bf16_supported")

    answers: dict[str, Callable[[], object]] = {
        **{name: functools.partial(answer, name) for name in (*of_any_gpu, *of_this_gpu)},
        "initial_seed": torch.initial_seed,
        "get_rng_state": torch.get_rng_state,
        "get_rng_state_all": lambda: [torch.get_rng_state()],
    }
    return {**{name: for_any_arguments(x) for name, x in answers.items()}, "is_bf16_supported": is_bf16_supported}


def for_any_arguments(answer: Callable[[], object]) -> Answer:
    """Return an answer that is the same for whichever device it is asked."""
    return lambda *_, **__: answer()


@contextlib.contextmanager
def pretending(
    device: torch.device, answers: Mapping[str, Answer], applies: Callable[[], bool] = lambda: True
) -> Iterator[None]:
    """Let a program see a GPU for a block, whose tensors a `cuda_calls.Redirection` sends to another device.

    Args:
        device: The CPU, or the meta device for the simulated GPU.
        answers: Those of the functions of `torch.cuda` and `torch.accelerator`.
        applies: Returns whether they apply to the running code.
    """
    with contextlib.ExitStack() as undo:
        for module in filter(None, (torch.cuda, getattr(torch, "accelerator", None))):
            names = (name for name in answers if hasattr(module, name))
            functions = {name: _answering(getattr(module, name), answers[name], applies) for name in names}
            undo.enter_context(patched(module, functions))
        classes = {name: _idle_subclass(getattr(torch.cuda, name), applies) for name in _CLASSES}
        undo.enter_context(patched(torch.cuda, classes))
        undo.enter_context(patched(torch, {"Generator": Generator}))
        undo.enter_context(beside_the_mode(is_cpu=device.type == "cpu"))
        undo.enter_context(redirected_loaders(is_cpu=device.type == "cpu"))
        yield


def _answering(original: Answer, answer: Answer, applies: Callable[[], bool]) -> Any:
    @functools.wraps(original, updated=())
    def call(*args: Any, **kwargs: Any) -> object:
        return (answer if is_asked_by_program() and applies() else original)(*args, **kwargs)

    return call


class _Idle(contextlib.ExitStack):
    """Stands for a CUDA stream, event or device block, whose work is always done."""

    cuda_stream = 0
    device = torch.device("cuda", 0)

    def elapsed_time(self, _: object) -> float:
        return 1.0

    def __getattr__(self, name: str) -> Callable[..., _Idle]:
        if name.startswith("_"):
            raise AttributeError(name)
        return lambda *_, **__: self  # which serves as an event, and as true


def _idle_subclass(original: type, applies: Callable[[], bool]) -> type:
    """Return a class that creates `_Idle` objects. torch's compiler checks its base when it is imported."""

    def create(_: type, *args: Any, **kwargs: Any) -> object:
        return _Idle() if applies() else original(*args, **kwargs)

    return type(original.__name__, (original,), {"__new__": create})


class _GeneratorClass(type):
    def __call__(cls, device: Any = "cpu") -> Any:
        return torch._C.Generator("cpu")

    def __instancecheck__(cls, instance: Any) -> bool:
        return isinstance(instance, torch._C.Generator)

    def __getattr__(cls, name: str) -> Any:
        return getattr(torch._C.Generator, name)


class Generator(metaclass=_GeneratorClass):
    """Stands for `torch.Generator`, whose constructor no torch mode sees. Every generator is on the CPU."""
