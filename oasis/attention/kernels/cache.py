"""Cache of precomputed tensors, such as rotary tables and masks, with a way to pin its entries."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any, TypeVar, cast

import torch
from torch import Tensor

from ...core.versions.pytorch import is_compiling

_Function = TypeVar("_Function", bound=Callable[..., Any])
_holders: list[list[object]] = []


def cached(size: int) -> Callable[[_Function], _Function]:
    """Return a decorator that caches the last `size` results of a function of hashable arguments."""

    def decorate(function: _Function) -> _Function:
        cached = functools.lru_cache(maxsize=size)(function)

        @functools.wraps(function)
        def call_cached(*args: Any) -> Any:
            result = cached(*args)
            for results in _holders:
                results.append(result)
            return result

        return cast(_Function, call_cached)

    return decorate


@contextlib.contextmanager
def hold_cached_results() -> Iterator[list[object]]:
    """Collect the results of cached functions within the `with` block.

    A CUDA graph reads tables at the addresses that they had when it was captured, even if the cache has dropped them:
    whoever replays it must keep them alive.
    """
    results: list[object] = []
    _holders.append(results)
    try:
        yield results
    finally:
        _holders.pop()


def is_traced(x: Tensor) -> bool:
    """Return whether a tensor has no memory of its own, as under `torch.compile` and `torch.export`."""
    return is_compiling() or type(x) is not Tensor or x.is_meta


def on_device_of(like: Tensor, indices: Tensor) -> Tensor:
    """Return indices on the device of a tensor, for reading only. Equal ones are copied to a GPU only once.

    Every copy from the host waits for the GPU, and cannot be captured in a CUDA graph.
    """
    if like.is_cpu or is_traced(like) or not indices.is_cpu:
        return indices.to(like.device)
    return _copy_to(_ByValue(indices), like.device)


class _ByValue:
    """An integer or boolean tensor as the key of a cache."""

    def __init__(self, tensor: Tensor) -> None:
        self.tensor = tensor

    def __hash__(self) -> int:
        return hash((self.tensor.shape, self.tensor.dtype, int(self.tensor.sum())))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _ByValue) and torch.equal(self.tensor, other.tensor)


@cached(1024)
def _copy_to(indices: _ByValue, device: torch.device) -> Tensor:
    with torch.inference_mode(False):  # a later call may need them for a backward pass
        return indices.tensor.to(device)
