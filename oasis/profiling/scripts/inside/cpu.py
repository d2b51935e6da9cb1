"""Run a script that assumes CUDA on the CPU: what `cuda_calls` does for a model, and what scripts need beyond it."""

from __future__ import annotations

import contextlib
import functools
import inspect
import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ....core.observer.cuda_answers import is_asked_by_program, one_gpu, pretending
from ....core.observer.cuda_calls import Redirection, is_cuda
from ....core.observer.imports import after_import
from ....core.observer.patching import patched
from ....core.versions.pytorch import HAS_HALF_ON_CPU, SEES_OPERATORS, function_mode
from ...gpu.conditions import is_check_for_cuda
from ...recording.lines import running_line
from .parts import is_setup
from .reporting import Settings, report

_CPU = torch.device("cpu")
_ON_CUDA: dict[object, object] = {Tensor.is_cuda: True, Tensor.device: torch.device("cuda", 0)}
_READ_BYTES = ("view", "frombuffer", "from_file", "asarray")
"""The torch functions whose dtype says how stored bytes are read."""


@contextlib.contextmanager
def without_cuda(settings: Settings) -> Iterator[None]:
    """Redirect CUDA, its autocast and the installed attention kernels to the CPU, in all threads."""
    mode = _ToCpu if HAS_HALF_ON_CPU else _ToCpuInFloat32
    run_thread = threading.Thread._bootstrap_inner  # type: ignore[attr-defined]

    def run_redirected(thread: threading.Thread) -> None:
        with function_mode(mode, _CPU):
            run_thread(thread)

    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    with contextlib.ExitStack() as stack:
        stack.enter_context(pretending(_CPU, one_gpu("CPU", memory)))
        stack.enter_context(patched(torch.cuda, {"is_available": _available_to_setup()}))
        stack.enter_context(without_libraries(settings))
        stack.enter_context(patched(torch.autocast, {"__init__": _with_cpu_arguments(torch.autocast.__init__)}))
        stack.enter_context(patched(threading.Thread, {"_bootstrap_inner": run_redirected}))
        stack.enter_context(function_mode(mode, _CPU))
        if not HAS_HALF_ON_CPU:
            stack.enter_context(_without_half_defaults())
        if SEES_OPERATORS:
            from ....attention.capture.fused.interception import kernels_in_plain_torch

            stack.enter_context(kernels_in_plain_torch())
        yield


@contextlib.contextmanager
def without_libraries(settings: Settings) -> Iterator[None]:
    """Redirect NCCL to Gloo, provide the job's stand-ins for attention kernels, and refuse to build CUDA extensions."""
    with contextlib.ExitStack() as stack:

        def refuse_extensions(module: Any) -> None:
            builders = {name: _without_cuda_code(getattr(module, name), settings) for name in ("load", "load_inline")}
            stack.enter_context(patched(module, builders))

        after_import("torch.utils.cpp_extension", refuse_extensions)
        if dist.is_available():
            stack.enter_context(patched(dist, {"init_process_group": _with_cpu_arguments(dist.init_process_group)}))
        if SEES_OPERATORS:
            from .kernels import JobStandIns

            stack.enter_context(JobStandIns(settings).installed())
        yield


def _without_cuda_code(build: Callable[..., Any], settings: Settings) -> Callable[..., Any]:
    """Let a function that builds an extension fail on CUDA sources, as it does without a compiler, and report that."""

    @functools.wraps(build)
    def call(*args: Any, **kwargs: Any) -> Any:
        given = inspect.signature(build).bind(*args, **kwargs).arguments
        if not (given.get("with_cuda") or given.get("cuda_sources") or ".cu'" in repr(given.get("sources"))):
            return build(*args, **kwargs)
        report(settings, "extension", name=given["name"], line=str(running_line()))
        raise RuntimeError(f"the CUDA extension {given['name']} cannot be built without a GPU")

    return call


def _available_to_setup() -> Callable[[], bool]:
    """Return a `torch.cuda.is_available` that is true while a module is set up, so that it gets all its layers."""
    is_available = torch.cuda.is_available

    @functools.wraps(is_available)
    def call() -> bool:
        return (is_asked_by_program() and is_setup(sys._getframe(1))) or is_available()

    return call


class _ToCpu(Redirection):
    """Also passes checks that a tensor is on CUDA, and gives the contiguous group norms on which views may rely."""

    has_asked_for_cuda = False

    def call(self, func: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        name = getattr(func, "__name__", "")
        if name == "__get__" and (answer := _ON_CUDA.get(func.__self__)) and is_check_for_cuda():
            return answer
        self.has_asked_for_cuda = self.has_asked_for_cuda or any(map(is_cuda, (*args, *kwargs.values())))
        result = super().call(func, args, kwargs)
        if func is torch.device and result.type == "cpu":  # safetensors does not know "cpu:0"
            return _CPU
        return result.contiguous() if name == "group_norm" and self.has_asked_for_cuda else result


class _ToCpuInFloat32(_ToCpu):
    """Also replaces float16 by float32. Tensors from files keep their dtype until they are moved or cast."""

    def call(self, func: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        name = getattr(func, "__name__", "")
        is_for_storage = name == "tensor" and args and isinstance(args[0], list) and not args[0]  # as in torch.load
        if name not in _READ_BYTES and not is_for_storage:
            args = [_widened(value) for value in args]
            kwargs = {key: _widened(value) for key, value in kwargs.items()}
        result = super().call(Tensor.float if name == "half" else func, args, kwargs)
        return result.float() if name == "to" and result.dtype is torch.float16 else result


@contextlib.contextmanager
def _without_half_defaults() -> Iterator[None]:
    """Keep float16 from becoming the default dtype, or that of autocast."""
    set_default = torch.set_default_dtype
    initialise = torch.autocast.__init__

    def autocast(
        self: Any, device_type: str, dtype: Any = None, enabled: bool = True, cache_enabled: bool | None = None
    ) -> None:
        is_bfloat16 = dtype is torch.bfloat16 or (dtype is None and device_type == "cpu")
        initialise(self, device_type, torch.bfloat16, enabled and is_bfloat16, cache_enabled)

    default = {"set_default_dtype": lambda dtype: set_default(_widened(dtype))}
    with patched(torch, default), patched(torch.autocast, {"__init__": autocast}):
        yield


def _widened(value: Any) -> Any:
    return torch.float32 if value is torch.float16 else value


def _for_cpu(value: Any) -> Any:
    if isinstance(value, str) and value == "nccl":
        return "gloo"
    is_numbered = isinstance(value, torch.device) and value.index is not None  # as the `device_id` of a process group
    return "cpu" if is_cuda(value) or is_numbered else value


def _with_cpu_arguments(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        return function(*map(_for_cpu, args), **{name: _for_cpu(value) for name, value in kwargs.items()})

    return call
