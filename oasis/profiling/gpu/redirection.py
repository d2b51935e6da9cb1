"""Send the tensors that a program puts on CUDA to the simulated GPU, and keep them apart from its own meta tensors."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor

from ...attention.observing import IS_OBSERVING
from ...core.observer.cuda_calls import Redirection, is_cuda
from ...core.versions.pytorch import swap_contents
from ..recording.meta_device import FROM_DATA, holds_meta
from ..recording.modes import METADATA
from ..recording.recorder import Recorder
from ..trace.records import GPU, NOT_MOVED, PLACEHOLDER
from .device import SimulatedGpu

META = torch.device("meta")
AS_TORCH_SEES_IT = torch.device("meta", 0)
"""The device of the GPU's tensors for torch's code and ours. Its index tells it from the program's own meta device."""


class ToSimulatedGpu(Redirection):
    """Rewrites the torch functions of one thread."""

    def __init__(self, device: SimulatedGpu, recorder: Recorder) -> None:
        super().__init__(META)
        self._device = device
        self._recorder = recorder
        self._rewrites: dict[Any, Callable[..., Any]] = {
            torch._C._nn._parse_to: torch._C._nn._parse_to,
            torch._has_compatible_shallow_copy_type: self._can_assign_data,
            Tensor.data.__set__: self._assign_data,  # type: ignore[attr-defined]
            Tensor.type: self._type,
            Tensor.get_device: lambda x: 0 if device.holds(x) else x.get_device(),
            Tensor.is_pinned: lambda x, *_, **__: not x.is_meta,
            Tensor.__format__: lambda x, form: format(x.item(), form) if x.is_meta and not x.ndim else format(x, form),
        }
        for method in (Tensor.numpy, Tensor.tolist, Tensor.__array__):
            self._rewrites[method] = functools.partial(self._read, method)

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        """Call a function."""
        if getattr(func, "__name__", "") in METADATA or self._recorder.thread.phase == "hidden" or IS_OBSERVING.get():
            return func(*args, **(kwargs or {}))
        self._device.autocast.update()
        thread = self._device.thread
        outer, thread.is_in_function = thread.is_in_function, True
        try:
            return super().__torch_function__(func, types, args, kwargs)
        finally:
            thread.is_in_function = outer

    def call(self, func: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        """Call a function. The devices that it returns keep their names, so the program sees CUDA."""
        if rewrite := self._rewrites.get(func):
            return rewrite(*args, **kwargs)
        if func is Tensor.to and len(args) > 1 and (target := _target_of(args[1])):
            return self._move(target, args[0], *args[2:], **kwargs)
        target = _target_of(self._device_of(func, args, kwargs))
        if not target:
            return func(*args, **kwargs)
        kwargs.pop("device", None)
        if func is Tensor.to:
            return self._move(target, *args, **kwargs)
        if func in FROM_DATA and args and not holds_meta(args[-1]):  # so that its values stay known
            return self._move(target, func(*args, **kwargs, device="cpu"))
        with self._device.targeting(target):
            return func(*args, **kwargs, device=META)

    def _device_of(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the device that a function names, or that it gets by default."""
        if kwargs.get("device") is not None:
            return kwargs["device"]
        if func is Tensor.new_tensor and self._device.holds(args[0]):
            return AS_TORCH_SEES_IT
        defaults: Any = sys.modules.get("torch.utils._device")
        default = getattr(defaults, "CURRENT_DEVICE", None)
        return default if default is not None and func in defaults._device_constructors() else None

    def _move(self, target: str, tensor: Tensor, /, *args: Any, **kwargs: Any) -> Tensor:
        if target == PLACEHOLDER and self._device.holds(tensor):  # to torch, it is on that device already
            kwargs["copy"] = True
        if target == GPU and tensor.numel() and self._device.device_of(tensor) == PLACEHOLDER:
            raise NotImplementedError("Cannot copy out of meta tensor; no data!")  # as torch does on a real GPU
        with self._device.targeting(target):
            return Tensor.to(tensor, META, *args, **kwargs)  # a subclass has already run its own method

    def _read(self, method: Callable[..., Any], tensor: Tensor, /, *args: Any, **kwargs: Any) -> Any:
        if tensor.is_meta:
            tensor = tensor.cpu()
            with self._recorder.hidden():
                self._device.read(tensor)
        return method(tensor, *args, **kwargs)

    def _type(self, tensor: Tensor, *args: Any, **kwargs: Any) -> Any:
        result = tensor.type(*args, **kwargs)
        return result.replace(".meta.", ".cuda.") if isinstance(result, str) and self._device.holds(tensor) else result

    def _can_assign_data(self, tensor: Tensor, other: Tensor) -> bool:
        """Answer as for CUDA, so that `Module.to` keeps the identity of parameters."""
        if PLACEHOLDER in map(self._device.device_of, (tensor, other)):
            return False
        return swap_contents is not None or torch._has_compatible_shallow_copy_type(tensor, other)

    def _assign_data(self, tensor: Tensor, data: Tensor) -> None:
        if tensor.is_meta == data.is_meta:
            tensor.data = data
        elif swap_contents is None:
            self._recorder.assume(NOT_MOVED)
        else:
            with self._recorder.hidden(), torch.inference_mode(data.is_inference()):
                swap_contents(tensor, data.detach().requires_grad_(tensor.requires_grad))


def _target_of(device: Any) -> str:
    """Return `GPU` or `PLACEHOLDER` if a value names one of them, and otherwise ""."""
    if is_cuda(device):
        return GPU
    if not isinstance(device, (str, torch.device)):
        return ""
    return {str(AS_TORCH_SEES_IT): GPU, "meta": PLACEHOLDER}.get(str(device), "")
