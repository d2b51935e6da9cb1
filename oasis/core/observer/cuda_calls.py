"""Run code that assumes a CUDA device, with calls such as ``.cuda()``, on another device or on the simulated GPU."""

from __future__ import annotations

import contextlib
import functools
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from ..versions.pytorch import function_mode
from .patching import patched

_CALLS = ("FloatTensor", "HalfTensor", "LongTensor", "set_device", "synchronize")
"""What research code calls in `torch.cuda`."""
TENSOR_TYPES = {
    **{"FloatTensor": torch.float32, "HalfTensor": torch.float16, "BFloat16Tensor": torch.bfloat16},
    **{"DoubleTensor": torch.float64, "LongTensor": torch.int64, "IntTensor": torch.int32},
    **{"ShortTensor": torch.int16, "CharTensor": torch.int8, "ByteTensor": torch.uint8, "BoolTensor": torch.bool},
}
"""The classes such as `torch.cuda.FloatTensor`."""


def is_cuda_error(error: BaseException) -> bool:
    """Return whether an error, or its cause, may come from using CUDA where there is none."""
    return re.search("cuda|nvidia", f"{error} {error.__cause__}", re.IGNORECASE) is not None


class Redirection(TorchFunctionMode):
    """Replaces CUDA by another device in the torch calls of one thread. The simulated GPU overrides `call`."""

    def __init__(self, device: torch.device) -> None:
        self.device = device

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        if func is Tensor.pin_memory:
            return args[0]
        keywords = {name: value for name, value in kwargs.items() if name != "pin_memory"} if kwargs else {}
        return self.call(*_naming_cuda(func, args, keywords))

    def call(self, func: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        """Call a function whose arguments ask for CUDA only by its name, if at all."""
        return func(*map(self._redirect, args), **{name: self._redirect(value) for name, value in kwargs.items()})

    def _redirect(self, value: Any) -> Any:
        if not is_cuda(value):
            return value
        return str(self.device) if isinstance(value, str) else self.device


def _naming_cuda(func: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> tuple[Any, Sequence[Any], dict[str, Any]]:
    """Return a call in which `cuda()`, a tensor type of CUDA or the index of a GPU is replaced by the name "cuda"."""
    if func is Tensor.cuda:
        return Tensor.to, (args[0], "cuda"), {"memory_format": kwargs.get("memory_format", torch.preserve_format)}
    if func is Tensor.type:
        package, _, name = _name_of_type(args[1] if len(args) > 1 else kwargs.get("dtype")).rpartition(".")
        if package == "torch.cuda":
            return Tensor.to, (args[0], "cuda", TENSOR_TYPES[name]), {}
    if type(kwargs.get("device")) is int:
        kwargs["device"] = f"cuda:{kwargs['device']}"
    position = 1 if func is Tensor.to else 0 if func is torch.device or func is torch._C._nn._parse_to else len(args)
    if position < len(args) and type(args[position]) is int:
        args = (*args[:position], f"cuda:{args[position]}", *args[position + 1 :])
    return func, args, kwargs


def _name_of_type(kind: Any) -> str:
    return f"{kind.__module__}.{kind.__name__}" if isinstance(kind, type) else str(kind)


class _Watch(TorchFunctionMode):
    """Notices CUDA devices that code names itself, as opposed to those that it reads from a tensor."""

    def __init__(self) -> None:
        super().__init__()
        self.names_cuda = False
        self._read: dict[int, torch.device] = {}

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        values = (*args, *(kwargs or {}).values())
        self.names_cuda |= func is Tensor.cuda or any(is_cuda(x) and id(x) not in self._read for x in values)
        if isinstance(result := func(*args, **(kwargs or {})), torch.device):
            self._read[id(result)] = result
        return result

    def noting(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            self.names_cuda = True
            return function(*args, **kwargs)

        return call


def is_cuda(value: Any) -> bool:
    """Return whether a value names a CUDA device."""
    return isinstance(value, (torch.device, str)) and str(value).partition(":")[0] == "cuda"


@contextlib.contextmanager
def watched() -> Iterator[_Watch]:
    """Run a block on CUDA; afterwards `names_cuda` tells whether it needs `redirected` on another device."""
    with _Watch() as watch, patched(torch.cuda, {name: watch.noting(getattr(torch.cuda, name)) for name in _CALLS}):
        yield watch


@contextlib.contextmanager
def redirected(device: torch.device) -> Iterator[None]:
    """Send tensors that a block moves to CUDA, or creates there, to `device` instead."""
    ignored = dict.fromkeys(("set_device", "synchronize"), _do_nothing)
    is_cpu = device.type == "cpu"
    with patched(torch.cuda, ignored), beside_the_mode(is_cpu=is_cpu), function_mode(Redirection, device):
        yield


@contextlib.contextmanager
def beside_the_mode(*, is_cpu: bool) -> Iterator[None]:
    """Replace for a block what would ask the driver before a `Redirection` sees it."""
    set_type = torch.set_default_tensor_type

    def set_default_tensor_type(kind: Any) -> None:
        name = _name_of_type(kind)
        if not is_cpu:
            torch.set_default_device("cuda" if ".cuda." in name else None)
        set_type(name.replace(".cuda.", "."))

    with contextlib.ExitStack() as undo:
        types = {name: getattr(torch, name) if is_cpu else _tensor_type(name) for name in TENSOR_TYPES}
        undo.enter_context(patched(torch.cuda, types))
        undo.enter_context(patched(torch, {"set_default_tensor_type": set_default_tensor_type}))
        undo.enter_context(patched(Tensor, {"record_stream": _do_nothing}))
        yield


def _do_nothing(*_: Any, **__: Any) -> None:
    pass


@functools.lru_cache(maxsize=None)
def _tensor_type(name: str) -> type:
    """Return a class that stands for one such as `torch.cuda.FloatTensor`."""

    class TensorType(type):
        def __call__(cls, *args: Any, **kwargs: Any) -> Tensor:
            if args and all(isinstance(side, int) for side in args):
                return torch.empty(args, dtype=TENSOR_TYPES[name], device="cuda")
            return getattr(torch, name)(*args).cuda()

        def __instancecheck__(cls, value: Any) -> bool:
            return isinstance(value, Tensor) and value.type() == f"torch.cuda.{name}"

    return TensorType(name, (), {"__module__": "torch.cuda", "dtype": TENSOR_TYPES[name], "is_cuda": True})


@contextlib.contextmanager
def availability(answer: bool) -> Iterator[list[str]]:
    """Give `answer` to modules that call ``torch.cuda.is_available()``; yield a list that collects their classes."""
    is_available = torch.cuda.is_available
    callers: list[str] = []

    @functools.wraps(is_available)
    def replacement() -> bool:
        frame = sys._getframe(1)
        caller = frame.f_locals.get("self")
        if not isinstance(caller, nn.Module) or frame.f_globals["__name__"].startswith("torch."):
            return is_available()
        callers.append(type(caller).__name__)
        return answer

    with patched(torch.cuda, {"is_available": replacement}):
        yield callers
