"""Record a call of a module from tensor shapes alone, so that the input may be larger than memory.

The input is a meta tensor (a shape without values). Weights stay where they are and are turned into meta tensors per
operator, which also covers functions that close over a network.
"""

import contextlib
import copy
import inspect
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import nn
from torch.nn.modules.module import register_module_forward_pre_hook

from oasis.core.observer.cuda_answers import Generator
from oasis.core.observer.patching import patched
from oasis.networks.loading.custom import FunctionModule
from oasis.profiling.flops import record_call
from oasis.profiling.recording.meta_device import MetaDevice, MixedDevices, holds_meta
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.trace.model import Recording


def record_on_shapes(
    model: nn.Module, inputs: Sequence[Any], device: MetaDevice | None = None, *, finds_holders: bool = False
) -> Recording:
    """Record a call on meta tensors, and leave the model as it was. Raises NeedsValues if it reads their values."""
    recorder = Recorder(device or MetaDevice(), finds_holders=finds_holders)
    with restoring_state(recorder), patched(torch, {"Generator": Generator}):
        return record_call(recorder, model, inputs, in_thread=MixedDevices)


@contextlib.contextmanager
def restoring_state(recorder: Recorder) -> Iterator[None]:
    """Undo what the modules of a recorded call store, such as a recurrent state or a cached grid.

    No meta tensor stays behind in the global variables of their source files either.
    """
    containers: dict[int, tuple[dict[str, Any] | list[Any], Any]] = {}
    namespaces: dict[int, tuple[dict[str, Any], dict[str, Any]]] = {}

    def save(module: nn.Module, _: Any) -> None:
        if recorder.frame is None or id(vars(module)) in containers:
            return
        for container in (vars(module), *vars(module).values()):
            if isinstance(container, dict | list):
                containers.setdefault(id(container), (container, _content_of(container)))
        function = module.owner() if isinstance(module, FunctionModule) else module.forward
        namespace = getattr(inspect.unwrap(function), "__globals__", {})
        if isinstance(recorder.device, MetaDevice) and not namespace.get("__name__", "").startswith("torch."):
            namespaces.setdefault(id(namespace), (namespace, namespace.copy()))

    try:
        with register_module_forward_pre_hook(save):
            yield
    finally:
        for container, content in containers.values():
            _restore(container, content)
        for namespace, before in namespaces.values():
            _clear_caches(namespace, before)


def copy_sharing_weights(model: nn.Module) -> nn.Module:
    """Return a copy that shares the model's parameters, or the model itself if it cannot be copied."""
    with contextlib.suppress(Exception):  # any attribute of a user's module may refuse
        return copy.deepcopy(model, {id(parameter): parameter for parameter in model.parameters()})
    return model


def _content_of(container: dict[str, Any] | list[Any]) -> dict[str, Any] | list[Any]:
    return dict(container) if isinstance(container, dict) else list(container)


def _restore(container: dict[str, Any] | list[Any], content: Any) -> None:
    if _identities(container) == _identities(content):  # a frozen config refuses any update
        return
    container.clear()
    if isinstance(container, dict):
        container.update(content)
    else:
        container.extend(content)


def _identities(container: dict[str, Any] | list[Any]) -> list[int]:
    return [*map(id, [*container, *container.values()] if isinstance(container, dict) else container)]


def _clear_caches(namespace: dict[str, Any], before: Mapping[str, Any]) -> None:
    """Remove meta tensors from global variables, such as the sampling grids that many flow networks cache."""
    for name, value in list(namespace.items()):
        if holds_meta(value) and value is not before.get(name):
            namespace[name] = before.get(name)
        elif type(value) is dict:
            for key in [key for key, entry in value.items() if holds_meta(entry)]:
                del value[key]
        elif type(value).__name__ == "_lru_cache_wrapper" and value.__module__ == namespace.get("__name__"):
            value.cache_clear()
