"""The Triton kernels as one torch operator, for `torch.compile` and the meta device, whose tensors have no memory."""

from collections.abc import Sequence

import torch
from torch import Tensor

from ....core.versions.pytorch import outside_cuda_graphs
from ...patterns import parse_pattern
from ...patterns.grid import Grid
from . import run_kernels


# The kernels' tables are cached beyond a call, so they must not lie in the memory pool of a CUDA graph.
@torch.library.custom_op("oasis::triton_attention", mutates_args=(), **outside_cuda_graphs())
def triton_attention(
    q: Tensor, k: Tensor, v: Tensor, key_bias: Tensor | None, patterns: str, grid: Sequence[int]
) -> Tensor:
    """Call `run_kernels`. `patterns` has one name per head, separated by commas; heads without one are left out."""
    heads = tuple(parse_pattern(name) if name else None for name in patterns.split(","))
    return run_kernels(q, k, v, heads, Grid(*grid), key_bias)


@triton_attention.register_fake
def _output_like(q: Tensor, k: Tensor, v: Tensor, *_: object) -> Tensor:
    return torch.empty_like(v)
