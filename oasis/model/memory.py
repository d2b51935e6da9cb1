"""Estimate a network's peak memory without running any computation."""

import copy
import weakref
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_map_only

_CPU_FORMAT = torch.channels_last


def peak_bytes(network: nn.Module, *sizes: int) -> int:
    """Return the peak tensor memory of one call on an input of these sizes, including the input but not the weights.

    The call runs on torch's meta device, so nothing is computed.
    """
    weight = next(iter(network.parameters()), torch.empty(0))
    on_meta = copy.deepcopy(network).to("meta")
    with torch.no_grad(), _TensorMemory() as memory:
        on_meta(torch.empty(sizes, device="meta", dtype=weight.dtype))
    return memory.peak


class _TensorMemory(TorchDispatchMode):
    """Adds up the storage of all tensors that operations return, for as long as they live."""

    def __init__(self) -> None:
        super().__init__()
        self.now = self.peak = 0
        self._storages: dict[int, weakref.ref[torch.UntypedStorage]] = {}

    def __torch_dispatch__(self, function: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        result = function(*args, **(kwargs or {}))
        tree_map_only(Tensor, self._add, result)
        if function is torch.ops.aten.convolution.default and not args[1].is_contiguous(memory_format=_CPU_FORMAT):
            # CPUs convolve channels-last copies of the input and output.
            copies = sum(image.untyped_storage().nbytes() for image in (args[0], result))
            self.peak = max(self.peak, self.now + copies)
        return result

    def _add(self, tensor: Tensor) -> None:
        storage = tensor.untyped_storage()
        key, size = storage._cdata, storage.nbytes()
        if key in self._storages:
            return

        def remove(_: Any) -> None:
            del self._storages[key]
            self.now -= size

        self._storages[key] = weakref.ref(storage, remove)
        self.now += size
        self.peak = max(self.peak, self.now)
