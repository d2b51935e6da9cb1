"""Estimate a network's peak memory without running any computation."""

import copy
import weakref
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode, _get_current_dispatch_mode_stack
from torch.utils._pytree import tree_map_only

from oasis.runs import limits

_CPU_FORMAT = torch.channels_last


def free_bytes(device: torch.device) -> int:
    """Return the free memory of a device, including what torch has reserved there but not allocated."""
    if device.type != "cuda":
        return limits.available_memory()
    return torch.cuda.mem_get_info(device)[0] + torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)


def is_plain_inference(result: Tensor) -> bool:
    """Return whether a network may save memory by other operators than its published ones.

    It may not while autograd, a compiler or a FLOP counter records them. `result` is the output of one of its layers.
    """
    if result.requires_grad or torch.compiler.is_compiling() or torch.jit.is_tracing():  # type: ignore[attr-defined]
        return False
    return all(isinstance(mode, _TensorMemory) for mode in _get_current_dispatch_mode_stack())


def peak_bytes(network: nn.Module, *sizes: int) -> int:
    """Return the peak tensor memory of one call on an input of these sizes, including the input but not the weights.

    The call runs on torch's meta device, so nothing is computed.
    """
    weight = next(iter(network.parameters()), torch.empty(0))
    without_values = {id(tensor): nn.Parameter(tensor.to("meta"), False) for tensor in network.parameters()}
    on_meta = copy.deepcopy(network, without_values).to("meta")
    with torch.no_grad(), _FusedAttention(), _TensorMemory() as memory:
        on_meta(torch.empty(sizes, device="meta", dtype=weight.dtype))
    return memory.peak


class _FusedAttention(TorchFunctionMode):
    """Leaves out the attention matrix, which the meta device would allocate and real kernels do not."""

    def __torch_function__(self, function: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        if function is nn.functional.scaled_dot_product_attention and len(args) >= 3:
            query, _, value = args[:3]
            return query.new_empty(*query.shape[:-1], value.shape[-1])
        return function(*args, **(kwargs or {}))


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
