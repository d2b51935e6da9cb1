"""Follow the loaders of torch and safetensors, which put tensors on CUDA where no torch mode sees it."""

from __future__ import annotations

import contextlib
import copy
import functools
import sys
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import torch
from torch import Tensor, nn

from .cuda_calls import is_cuda
from .imports import after_import
from .patching import patched


@contextlib.contextmanager
def redirected_loaders(*, is_cpu: bool) -> Iterator[None]:
    """Let the loaders of a block read onto the CPU, and call `cuda()` on what they would have put on a GPU."""
    with contextlib.ExitStack() as undo:
        undo.enter_context(patched(torch, {"load": _following_locations(torch.load, is_cpu=is_cpu)}))
        for owner in (torch.jit, sys.modules["torch.jit._serialization"]):
            if "load" in vars(owner):
                undo.enter_context(patched(owner, {"load": _loading_script_module(owner.load)}))
        undo.enter_context(_wrapping_safetensors(_opening_on_cpu))
        yield


@contextlib.contextmanager
def observed_loaders(on_load: Callable[[Any], None]) -> Iterator[None]:
    """Call a function with all that the loaders return in a block."""

    def observed(loaded: Any) -> Any:
        on_load(loaded)
        return loaded

    def observing(safe_open: Callable[..., Any]) -> Callable[..., Any]:
        return lambda *args, **kwargs: _OpenFile(safe_open(*args, **kwargs), observed)

    load = torch.load
    replacement = functools.wraps(load)(lambda *args, **kwargs: observed(load(*args, **kwargs)))
    with patched(torch, {"load": replacement}), _wrapping_safetensors(observing):
        yield


@contextlib.contextmanager
def _wrapping_safetensors(wrap: Callable[[Any], Any]) -> Iterator[None]:
    """Replace `safe_open` for a block, as soon as safetensors is imported."""
    with contextlib.ExitStack() as undo:

        def replace(_: object) -> None:
            for name in ("safetensors", "safetensors.torch"):
                if original := getattr(sys.modules.get(name), "safe_open", None):
                    undo.enter_context(patched(sys.modules[name], {"safe_open": wrap(original)}))

        undo.callback(after_import("safetensors", replace))
        yield


def _names_gpu(device: Any) -> bool:
    return type(device) is int or is_cuda(device)


def _following_locations(load: Callable[..., Any], *, is_cpu: bool) -> Callable[..., Any]:
    @functools.wraps(load)
    def call(f: Any, map_location: Any = None, *args: Any, **kwargs: Any) -> Any:
        if str(map_location) == "meta":
            return load(f, map_location, *args, **kwargs)
        if is_cpu or str(map_location) == "cpu":
            return load(f, "cpu", *args, **kwargs)
        for_gpu: set[int] = set()

        def restore(storage: Any, location: str) -> Any:
            if _names_gpu(_location_of(storage, location, map_location)):
                for_gpu.add(storage._cdata)
            return storage

        def move(tensor: Tensor) -> Tensor:
            with torch._C.DisableTorchFunction():
                is_for_gpu = tensor.layout == torch.strided and tensor.untyped_storage()._cdata in for_gpu
            if tensor.is_meta:
                return torch.empty_like(tensor, device="cuda")
            return tensor.cuda() if is_for_gpu else tensor

        loaded = load(f, restore, *args, **kwargs)
        return _with_tensors(loaded, move) if for_gpu or _was_saved_from_simulated_gpu(loaded) else loaded

    return call


def _was_saved_from_simulated_gpu(value: Any) -> bool:
    if isinstance(value, (dict, list, tuple)):
        return any(map(_was_saved_from_simulated_gpu, value.values() if isinstance(value, dict) else value))
    return isinstance(value, Tensor) and value.is_meta


def _location_of(storage: Any, saved: str, map_location: Any) -> Any:
    """Return the device on which torch would restore a storage."""
    if isinstance(map_location, Mapping):
        return map_location.get(saved, saved)
    if not callable(map_location):
        return saved if map_location is None else map_location
    with patched(type(storage), {"cuda": lambda *_, **__: "cuda"}):
        restored = map_location(storage, saved)
    return saved if restored is None else restored


def _with_tensors(value: Any, move: Callable[[Tensor], Tensor]) -> Any:
    """Apply a function to the tensors in a checkpoint. A state dict keeps its class and its attributes."""
    if isinstance(value, nn.Parameter):
        return nn.Parameter(move(value.data), value.requires_grad)
    if isinstance(value, Tensor):
        return move(value)
    if isinstance(value, nn.Module):
        return value._apply(move)
    if isinstance(value, dict):
        moved = copy.copy(value)
        moved.update({key: _with_tensors(item, move) for key, item in value.items()})
        return moved
    return type(value)(_with_tensors(item, move) for item in value) if type(value) in (list, tuple) else value


def _loading_script_module(load: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(load)
    def call(f: Any, map_location: Any = None, *args: Any, **kwargs: Any) -> Any:
        module = load(f, "cpu", *args, **kwargs)
        return module.cuda() if _names_gpu(map_location) else module

    return call


def _opening_on_cpu(safe_open: Callable[..., Any]) -> Callable[..., Any]:
    def call(filename: Any, framework: str, device: Any = "cpu", **kwargs: Any) -> Any:
        if not _names_gpu(device):
            return safe_open(filename, framework, device, **kwargs)
        opened = safe_open(filename, framework, "cpu", **kwargs)
        return _OpenFile(opened, lambda loaded: _with_tensors(loaded, Tensor.cuda))

    return call


class _OpenFile:
    """Stands for an open file of safetensors, or for a slice in it, and passes its results through `convert`."""

    def __init__(self, source: Any, convert: Callable[[Any], Any]) -> None:
        self._source = source
        self._convert = convert

    def __enter__(self) -> _OpenFile:
        self._source.__enter__()
        return self

    def __exit__(self, *error: Any) -> Any:
        return self._source.__exit__(*error)

    def __getitem__(self, index: Any) -> Tensor:
        return self._convert(self._source[index])

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self._source, name)
        if name == "get_slice":
            return lambda *args, **kwargs: _OpenFile(method(*args, **kwargs), self._convert)
        return lambda *args, **kwargs: self._convert(method(*args, **kwargs))
