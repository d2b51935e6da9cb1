"""The stand-in CUDA device with the processor's fused attention; its own would hold all pairs of tokens in float64."""

import functools
import os
from collections.abc import Callable
from typing import Any

os.environ["TORCHDYNAMO_DISABLE"] = "1"  # compiled code cannot run on it
os.environ["TRITON_INTERPRET"] = "1"
import standin_gpu  # the device; nothing of torch before it
import torch
from torch import Tensor
from torch.utils import _pytree as pytree

from oasis.attention.kernels.triton import launch
from oasis.core.runs.timing import machine

_launch = launch.launch
_plain = standin_gpu.sdpa
_general_alias = standin_gpu.alias
_CPU = torch.device("cpu")
_CONTAINERS = (tuple, list, dict)


def _fused(
    q: Tensor, k: Tensor, v: Tensor, bias: Tensor | None = None, scale: float | None = None
) -> tuple[Tensor, Tensor]:
    """Return attention and its log-sum-exps."""
    if q.ndim == 3:  # a packed sequence, which is short
        return _plain(q, k, v, bias, scale)
    wide = [None if x is None else x.float() for x in (q, k, v, bias)]
    return torch.ops.aten._scaled_dot_product_flash_attention_for_cpu(*wide[:3], attn_mask=wide[3], scale=scale)


def _interpreted(kernel: Any, programs: tuple[int, ...], arguments: dict[str, Any], **options: int) -> None:
    """Run a Triton kernel in the interpreter, on the device's memory; during a capture, at every replay instead."""
    aliases = {name: standin_gpu.alias(value) for name, value in arguments.items()}
    run = functools.partial(_launch, kernel, programs, aliases, **options)
    if standin_gpu.Sim.graph is None:
        run()
    else:
        standin_gpu.Sim.graph.append(run)


def _embedding_bag(*args: Any, **kwargs: Any) -> tuple[Tensor, ...]:
    """Return the sums alone. The other results have other shapes on a CPU, so a graph could not replay them."""
    return torch.ops.aten._embedding_bag_forward_only(*args, **kwargs)[:1]


def _leaves(tree: Any) -> list[Any]:
    """Return the values in nested tuples, lists and dicts. The device asks for them several times in each operator."""
    if not isinstance(tree, _CONTAINERS):
        return [tree]
    return [leaf for item in (tree.values() if isinstance(tree, dict) else tree) for leaf in _leaves(item)]


def _tree_map(function: Callable[[Any], Any], tree: Any) -> Any:
    """Do what torch's `tree_map` does, but faster for plain containers."""
    if type(tree) in (tuple, list):
        return type(tree)([_tree_map(function, item) for item in tree])
    if type(tree) is dict:
        return {name: _tree_map(function, item) for name, item in tree.items()}
    return pytree.tree_map(function, tree) if isinstance(tree, _CONTAINERS) else function(tree)


def _alias(value: Any) -> Any:
    """Return a CPU tensor on the memory of one on the device, with fewer operators than the device's own function."""
    if not isinstance(value, Tensor) or not value.is_cuda:
        return value
    if not value.numel() or value.is_complex() or value.is_neg():
        return _general_alias(value)
    storage = value.untyped_storage()
    memory = torch._C._construct_storage_from_data_pointer(storage.data_ptr(), _CPU, storage.nbytes())
    alias = torch.empty(0, dtype=value.dtype).set_(memory, value.storage_offset(), value.shape, value.stride())
    alias._keep = storage
    return alias


standin_gpu.alias = _alias
standin_gpu.tree_flatten = lambda tree: (_leaves(tree), None)
standin_gpu.tree_map = _tree_map
machine._LOAD_SECONDS = 0.0  # this device has no clocks that would rise
standin_gpu.sdpa = _fused
standin_gpu.SPECIAL["aten::_embedding_bag_forward_only"] = _embedding_bag
launch.launch = _interpreted
