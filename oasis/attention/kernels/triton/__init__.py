"""The `triton` backend: fused kernels for all local heads of a layer, which read q, k and v in place.

Global heads stay with torch's fused attention. `plan` builds the tables of a layer, `launch` runs the kernels of
`summaries` and `attention`, and `operator` lets `torch.compile` trace them. Triton is imported at the first use.

With `TRITON_INTERPRET=1` set before that, the kernels run on CPU tensors, slowly. They have never run on a GPU.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Collection, Sequence
from dataclasses import replace

import torch
from torch import Tensor
from torch.torch_version import TorchVersion

from ....core.versions.pytorch import is_autocast_enabled
from ....errors import UserError, one_line
from ...patterns import GLOBAL, Pattern
from ...patterns.grid import Grid
from ..biased import Bias, attend_with_bias
from ..cache import is_traced
from ..folded import folded
from ..head_groups import head_index, heads_by_pattern
from ..masked import Heads

NAME = "triton"
MAX_WIDTH = 128
MAX_TOKENS = 2**21
"""The positions of so many tokens fit into 31 bits; see `plan.packed`."""


def triton(
    q: Heads,
    k: Heads,
    v: Heads,
    patterns: Sequence[Pattern],
    grid: Grid,
    bias: Bias | None = None,
    only: Collection[Pattern] | None = None,
) -> Heads:
    """Return routed attention, one pattern per head.

    Args:
        q: The queries.
        k: The keys.
        v: The values.
        patterns: The pattern of each head.
        grid: The token grid.
        bias: The model's own mask.
        only: The patterns that the Triton kernels compute; by default all local ones. Torch computes the others.

    Raises:
        UserError: If the kernels cannot compute this call, or not on this machine.
    """
    fused = tuple(p if p.kind != GLOBAL.kind and (only is None or p in only) else None for p in patterns)
    q, k, v = autocast_inputs(q, k, v)
    out = _attend_fused(q, k, v, fused, grid, bias) if any(fused) and len(q) else torch.empty_like(v)
    for pattern, heads in heads_by_pattern(patterns).items():
        if fused[heads[0]] is None:
            index = head_index(heads, q)
            part = None if bias is None else bias.of_heads(index)
            out[:, index] = attend_with_torch(q[:, index], k[:, index], v[:, index], pattern, grid, part)
    return out


def attend_with_torch(q: Heads, k: Heads, v: Heads, pattern: Pattern, grid: Grid, bias: Bias | None) -> Heads:
    """Return the attention of heads of one pattern by torch's kernels."""
    if pattern.kind == GLOBAL.kind:  # text tokens are no different to it
        pattern, grid = replace(pattern, text=0), Grid(1, 1, q.shape[2])
    patterns = (pattern,) * q.shape[1]
    return folded(q, k, v, patterns, grid) if bias is None else attend_with_bias(q, k, v, patterns, grid, bias)


def autocast_inputs(q: Heads, k: Heads, v: Heads) -> tuple[Heads, Heads, Heads]:
    """Return q, k and v in the dtype in which torch's attention would compute them."""
    return q.to(compute_dtype(q)), k.to(compute_dtype(k)), v.to(compute_dtype(v))


def compute_dtype(x: Tensor) -> torch.dtype:
    """Return the dtype of a tensor, or that of autocast on CUDA."""
    is_cast = x.is_cuda and x.dtype != torch.float64 and is_autocast_enabled("cuda")
    return torch.get_autocast_dtype("cuda") if is_cast else x.dtype


def call_refusal(q: Heads, k: Heads, v: Heads, pattern: Pattern, bias: Bias | None) -> str | None:
    """Return why the kernels cannot compute a pattern on these tensors, or None if they can."""
    mask = None if bias is None else bias.mask
    if torch.is_grad_enabled() and any(x is not None and x.requires_grad for x in (q, k, v, mask)):
        return "computes no gradients, so it needs torch.no_grad()"
    if not (q.shape == k.shape == v.shape and q.dtype == k.dtype == v.dtype and q.device == k.device == v.device):
        return "needs queries, keys and values of the same shape, dtype and device"
    if q.shape[3] > MAX_WIDTH or q.shape[2] > MAX_TOKENS:
        return f"takes up to {MAX_TOKENS} tokens of {MAX_WIDTH} channels, but got {q.shape[2]} of {q.shape[3]}"
    is_by_query = mask is not None and mask.shape[2] > 1 and not pattern.summary  # a summary's is the same for all
    if is_by_query or (bias is not None and bias.causal):
        return "supports masks of keys, but no causal attention and no mask or bias for each query"
    return None


@functools.cache
def machine_refusal(device: torch.device, dtype: torch.dtype) -> str | None:
    """Return why the kernels cannot run on a device in a dtype, or None if they can."""
    if os.environ.get("TRITON_INTERPRET") == "1":
        if dtype not in (torch.float32, torch.float16):  # its results in bfloat16 are wrong, without an error
            return f"needs float32 or float16 in Triton's interpreter, but got {dtype}"
    elif device.type != "cuda" or dtype not in (torch.bfloat16, torch.float16):
        return f"needs CUDA and bfloat16 or float16, but got {dtype} on {device.type}"
    elif torch.version.hip or torch.cuda.get_device_capability(device) < (8, 0):
        return f"needs an NVIDIA GPU of compute capability 8.0 or later, but got {torch.cuda.get_device_name(device)}"
    try:
        from triton import __version__ as version
    except ImportError:
        return "needs the package triton, which is not installed"
    return f"needs Triton 3.2 (torch 2.6) or later, but got {version}" if TorchVersion(version) < "3.2" else None


def run_kernels(
    q: Heads, k: Heads, v: Heads, patterns: tuple[Pattern | None, ...], grid: Grid, key_bias: Tensor | None
) -> Heads:
    """Return a tensor like `v` in which the heads that have a pattern are computed."""
    _refuse(machine_refusal(q.device, q.dtype))
    from .launch import attend_heads

    out = torch.empty_like(v)
    try:
        with torch.cuda.device_of(q):
            attend_heads(q, k, v, out, patterns, grid, key_bias)
    except torch.cuda.OutOfMemoryError:
        raise
    except Exception as error:  # Triton's errors have no common class, and it also calls a C compiler
        raise UserError(f"attention backend 'triton' failed ({one_line(error, 200)}); use 'folded'") from error
    return out


def _attend_fused(
    q: Heads, k: Heads, v: Heads, patterns: tuple[Pattern | None, ...], grid: Grid, bias: Bias | None
) -> Heads:
    for pattern in dict.fromkeys(p for p in patterns if p is not None):
        _refuse(call_refusal(q, k, v, pattern, bias))
    q, k, v = (x if x.stride(3) == 1 else x.contiguous() for x in (q, k, v))
    key_bias = None
    if bias is not None:
        key_bias = bias.of_queries(slice(1), torch.float32)[:, :, 0].expand(q.shape[:3]).contiguous()
    if not is_traced(q):
        return run_kernels(q, k, v, patterns, grid, key_bias)
    from .operator import triton_attention

    names = ",".join("" if pattern is None else pattern.name for pattern in patterns)
    return triton_attention(q, k, v, key_bias, names, [grid.t, grid.h, grid.w])


def _refuse(reason: str | None) -> None:
    if reason:
        raise UserError(f"attention backend 'triton' {reason}; otherwise use 'folded'")
