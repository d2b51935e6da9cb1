"""Run code that assumes a CUDA device, with calls such as ``.cuda()``, on the device that the user chose."""

import contextlib
import functools
import re
import sys
from collections.abc import Iterator, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from oasis.networks.state import patched


def is_cuda_error(error: BaseException) -> bool:
    """Return whether an error, or its cause, may come from using CUDA where there is none."""
    return re.search("cuda|nvidia", f"{error} {error.__cause__}", re.IGNORECASE) is not None


class _Redirection(TorchFunctionMode):
    def __init__(self, device: torch.device) -> None:
        super().__init__()
        self.device = device

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        if func is Tensor.cuda:
            return args[0].to(self.device)
        keywords = {name: self._redirect(value) for name, value in (kwargs or {}).items()}
        return func(*map(self._redirect, args), **keywords)

    def _redirect(self, value: Any) -> Any:
        if isinstance(value, torch.device) and value.type == "cuda":
            return self.device
        if isinstance(value, str) and value.partition(":")[0] == "cuda":
            return str(self.device)
        return value


@contextlib.contextmanager
def redirected(device: torch.device) -> Iterator[None]:
    """Send tensors that a block moves to CUDA, or creates there, to `device` instead."""
    replacements = {name: getattr(torch, name) for name in ("FloatTensor", "HalfTensor", "LongTensor")}
    replacements |= {name: lambda *_, **__: None for name in ("synchronize", "set_device")}
    with patched(torch.cuda, replacements), _Redirection(device):
        yield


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
