"""Shape annotations and small helpers for tensors.

`Float[Tensor, "b n d"]` reads as in jaxtyping, but needs no package. The shapes are not checked.
"""

from __future__ import annotations

import ctypes
from collections.abc import Iterable, Sequence
from typing import Annotated as Bool
from typing import Annotated as Float
from typing import Annotated as Int
from typing import Any

import torch
from torch import Tensor

from ..core.versions import zip_strict
from ..core.versions.pytorch import nbytes

__all__ = [
    "Bool",
    "Float",
    "Int",
    "at_least_float32",
    "is_backward_pass",
    "is_capturing",
    "join_blocks",
    "raw_bytes",
    "tensors_in",
]
CAST_FROM = "cast_from"
"""The attribute by which a 16-bit copy refers to its parameter, so that parameters are counted once."""


def at_least_float32(x: Tensor) -> torch.dtype:
    """Return the dtype of `x`, or float32 if that is wider."""
    return torch.promote_types(x.dtype, torch.float32)


def tensors_in(values: Iterable[Any]) -> list[Tensor]:
    """Return the tensors among the arguments or results of an operator, including those in lists and tuples."""
    tensors = []
    for value in values:
        if isinstance(value, Tensor):
            tensors.append(value)
        elif isinstance(value, (list, tuple)):
            tensors += tensors_in(value)
    return tensors


def raw_bytes(tensor: Tensor) -> bytes:
    """Return the elements of a tensor in row-major order, without NumPy."""
    values = tensor.detach().cpu().contiguous()
    return bytes((ctypes.c_char * nbytes(values)).from_address(values.data_ptr()))


def join_blocks(blocks: Iterable[Sequence[Tensor]], length: int, dim: int) -> list[Tensor]:
    """Concatenate each of the results of blocks while they are computed, to a known length.

    `torch.cat` would keep the small results between the large scores that each block frees. That fragments the heap,
    and a CPU then needs as much memory as for all scores at once.
    """
    joined: list[Tensor] = []
    start = 0
    for parts in blocks:
        joined = joined or [x.new_empty(*x.shape[:dim], length, *x.shape[dim + 1 :]) for x in parts]
        for whole, part in zip_strict(joined, parts):
            whole.narrow(dim, start, part.shape[dim]).copy_(part)
        start += parts[0].shape[dim]
    return joined


def is_backward_pass() -> bool:
    """Return whether a backward pass runs, in which checkpoints call modules again."""
    return torch._C._current_graph_task_id() != -1


def is_capturing() -> bool:
    """Return whether a CUDA graph is being captured, during which the values of tensors cannot be read."""
    return torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing()
