"""The values of small meta tensors that do not depend on the input, such as the timesteps of a diffusion sampler.

A sampler moves its schedule to the device of its input, and then branches on it. On meta tensors that loses the values,
so they are computed beside them.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_map_only

from ...attention.tensors import tensors_in
from ...core.versions import zip_strict
from ...core.versions.pytorch import nbytes
from .storages import is_wrapper, storage_of

MAX_ELEMENTS = 4096
"""Enough for a noise schedule, which usually has 1,000 steps."""
_READ_ONLY_A_SHAPE = frozenset({"full_like", "new_full", "new_ones", "new_zeros", "ones_like", "zeros_like"})


class KnownValues:
    """A CPU twin for each small meta storage whose values are known, so that views need no rules of their own."""

    def __init__(self) -> None:
        self._twins: Any = weakref.WeakKeyDictionary()
        self._overwritten: Any = weakref.WeakSet()
        """The storages on the CPU that were mixed with unknown values in place."""

    def of(self, tensor: Tensor) -> Tensor | None:
        """Return the values of a small tensor, or None if they are unknown."""
        if tensor.numel() > MAX_ELEMENTS or is_wrapper(tensor):
            return None
        with torch._C.DisableTorchFunction():
            if (storage := storage_of(tensor)) is None:
                return None
            if not tensor.is_meta:
                return None if storage in self._overwritten else tensor
            twin = self._twins.get(storage)
            return None if twin is None else _view_like(tensor, twin)

    def can_compute(self, func: Any, operands: Sequence[Tensor]) -> bool:
        """Return whether the result of an operator is the same for every input of the model."""
        if not _is_repeatable(func):
            return False
        return func.overloadpacket.__name__ in _READ_ONLY_A_SHAPE or all(self.of(x) is not None for x in operands)

    def compute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run an operator for which `can_compute` holds on the CPU."""
        name = func.overloadpacket.__name__

        def twin(tensor: Tensor) -> Tensor:
            if name in _READ_ONLY_A_SHAPE:
                return torch.empty(tensor.shape if name.endswith("_like") else 0, dtype=tensor.dtype)
            values = self.of(tensor)
            assert values is not None
            return values.cpu()

        if name == "empty":
            return torch.zeros(args[0], dtype=kwargs.get("dtype"), device="cpu")
        args, keywords = tree_map_only(Tensor, twin, (tuple(args), dict(kwargs)))
        return func(*args, **(keywords | {"device": torch.device("cpu")} if "device" in keywords else keywords))

    def remember(self, result: Any, values: Any) -> None:
        """Note the values of the meta tensors in the result of an operator."""
        with torch._C.DisableTorchFunction():
            for tensor, known in zip_strict(tensors_in([result]), tensors_in([values])):
                storage = storage_of(tensor) if tensor.is_meta else None
                if storage is not None and storage not in self._twins and nbytes(tensor) == storage.nbytes():
                    with torch.inference_mode(False):  # the model may update it outside that mode
                        self._twins[storage] = torch.empty(storage.nbytes(), dtype=torch.uint8, device="cpu")
                    _view_like(tensor, self._twins[storage]).copy_(known.detach())

    def forget(self, tensor: Tensor) -> None:
        """Note that unknown values were written into a tensor, and so into its base and its other views."""
        with torch._C.DisableTorchFunction():
            if (storage := storage_of(tensor)) is None:
                return
            if tensor.is_meta:
                self._twins.pop(storage, None)
            else:
                self._overwritten.add(storage)


def _view_like(tensor: Tensor, twin: Tensor) -> Tensor:
    """Return the view of the bytes of a twin that a meta tensor is of its storage."""
    view = torch.empty(0, dtype=tensor.dtype, device="cpu")
    return view.set_(twin.untyped_storage(), tensor.storage_offset(), tensor.shape, tensor.stride())


@functools.cache
def _is_repeatable(func: Any) -> bool:
    """Return whether an operator gives the same values whenever it gets the same."""
    if not hasattr(func, "tags") or torch.Tag.nondeterministic_seeded in func.tags:
        return False
    name = func.overloadpacket.__name__
    return name == "empty" or "empty" not in name  # torch itself makes small constants by filling an empty tensor
