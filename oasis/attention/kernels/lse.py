"""Attention with its log-sum-exps, for head profiling, computed without the full attention matrix."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, Optional

import torch
import torch.nn.functional as F
from einops import rearrange
from torch import Tensor

from ...core.versions.pytorch import HAS_LSE_KERNELS
from ...errors import UserError
from ..patterns import Pattern
from ..patterns.grid import Grid
from ..tensors import Float, at_least_float32
from . import limits, narrow
from .biased import Bias, attend_in_biased_cells
from .folded import concatenate_each
from .masked import Heads

PLAIN_ROWS = 256


class AttentionWithLse(NamedTuple):
    """The output of attention, and the log-sum-exp of each query's scores."""

    out: Heads
    lse: Float[Tensor, "b heads n"]


LseKernel = Callable[[Tensor, Tensor, Tensor, Optional[Tensor]], AttentionWithLse]
"""Dense attention with log-sum-exps on q, k, v and a mask, such as `attention_lse`."""


@torch.no_grad()
def attention_lse(
    q: Float[Tensor, "b heads n d"],
    k: Float[Tensor, "b heads m d"],
    v: Float[Tensor, "b heads m d"],
    mask: Tensor | None = None,
) -> AttentionWithLse:
    """Return attention and its log-sum-exp from the fused kernel of the device.

    `mask`: "n m" or "#b #heads #n m", which keys are seen, or what is added to their scores. On the CPU (every dtype)
    the kernel is the one that `scaled_dot_product_attention` takes, so `out` is bit-identical. On CUDA, 16-bit heads
    up to 256 wide without a mask take the flash kernel and others the memory-efficient one; float64, which no fused
    kernel takes there, is written out in query blocks, as is everything before torch 2.3. Other devices
    raise UserError.
    """
    if not HAS_LSE_KERNELS:
        with torch.autocast(q.device.type, enabled=False):
            wide = at_least_float32(q)
            out, lse = attention_lse_plain(q.to(wide), k.to(wide), v.to(wide), mask)
        return AttentionWithLse(out.to(v.dtype), lse)
    bias = _additive(mask, q.dtype)
    if q.device.type == "cpu":
        out, lse = torch.ops.aten._scaled_dot_product_flash_attention_for_cpu(q, k, v, attn_mask=bias)
        return AttentionWithLse(out, lse)
    if q.device.type != "cuda":
        raise UserError(f"attention statistics are not implemented for device {q.device.type!r}; use cpu or cuda")
    if q.dtype == torch.float64:
        return attention_lse_plain(q, k, v, mask)
    return AttentionWithLse(*limits.attend_within_limits(_attend_on_cuda, q, k, v, bias))


def _additive(mask: Tensor | None, dtype: torch.dtype) -> Tensor | None:
    if mask is None or mask.dtype != torch.bool:
        return mask
    return torch.zeros(mask.shape, dtype=dtype, device=mask.device).masked_fill_(~mask, -torch.inf)


def _attend_on_cuda(q: Tensor, k: Tensor, v: Tensor, bias: Tensor | None, scale: float) -> tuple[Tensor, Tensor]:
    if bias is None and q.dtype in (torch.float16, torch.bfloat16) and q.shape[-1] <= limits.FLASH_WIDTH:
        out, lse, *_ = torch.ops.aten._scaled_dot_product_flash_attention(q, k, v, scale=scale)
        return out, lse
    if bias is not None:
        # The kernel reads the bias in aligned runs: rows are laid out in multiples of 16 and cut back to their length.
        m = bias.shape[-1]
        bias = F.pad(bias, (0, -m % 16)).contiguous()[..., :m].expand(*q.shape[:3], m)
    out, lse, *_ = torch.ops.aten._scaled_dot_product_efficient_attention(q, k, v, bias, True, scale=scale)
    return out, lse[..., : q.shape[2]]  # the kernel pads the queries' axis to a multiple of 32


@torch.no_grad()
def attention_lse_plain(
    q: Float[Tensor, "b heads n d"],
    k: Float[Tensor, "b heads m d"],
    v: Float[Tensor, "b heads m d"],
    mask: Tensor | None = None,
) -> AttentionWithLse:
    """Return the same as `attention_lse`, written out in query blocks: its specification."""
    blocks = []
    bias = _additive(mask, q.dtype)
    for start in range(0, q.shape[2], PLAIN_ROWS):
        rows = slice(start, start + PLAIN_ROWS)
        scores = torch.einsum("bhid,bhjd->bhij", q[:, :, rows], k) / q.shape[-1] ** 0.5
        if bias is not None:
            scores += bias.expand(*q.shape[:3], -1)[:, :, rows]
        lse = scores.logsumexp(-1)
        blocks.append((torch.einsum("bhij,bhjd->bhid", (scores - lse[..., None]).exp(), v), lse))
    return AttentionWithLse(*concatenate_each(blocks, dim=2))


def narrow_lse(q: Tensor, k: Tensor, v: Tensor, mask: Tensor | None = None) -> AttentionWithLse:
    """Return the same as `attention_lse` up to rounding, by the kernel of `narrow` where there is no mask."""
    return AttentionWithLse(*narrow.narrow_attention(q, k, v)) if mask is None else attention_lse(q, k, v, mask)


def dense_and_frame_lse(
    q: Heads, k: Heads, v: Heads, grid: Grid, kernel: LseKernel = attention_lse
) -> tuple[AttentionWithLse, AttentionWithLse]:
    """Compute dense attention one key frame at a time, which yields the `frame` pattern at no extra cost.

    Args:
        q: Queries of the grid's tokens, without text.
        k: Keys.
        v: Values.
        grid: The token grid.
        kernel: Dense attention with log-sum-exps.

    Returns:
        Dense attention, and attention within each query's own frame.
    """
    frames = [slice(start, start + grid.frame) for start in range(0, grid.tokens, grid.frame)]
    within = AttentionWithLse(torch.empty_like(v), v.new_empty(v.shape[:3]))
    dense = AttentionWithLse(torch.zeros_like(v), v.new_full(v.shape[:3], -torch.inf))
    for frame in frames:
        part = kernel(q, k[:, :, frame], v[:, :, frame], None)
        within.out[:, :, frame], within.lse[:, :, frame] = part.out[:, :, frame], part.lse[:, :, frame]
        dense.out.lerp_(part.out, (part.lse - dense.lse).sigmoid_()[..., None])
        torch.logaddexp(dense.lse, part.lse, out=dense.lse)
    return dense, within


def pattern_lse(
    q: Heads,
    k: Heads,
    v: Heads,
    pattern: Pattern,
    grid: Grid,
    bias: Bias | None = None,
    kernel: LseKernel = attention_lse,
) -> AttentionWithLse:
    """Return the attention of all heads under one pattern, and the log-sum-exps over each query's key set.

    n counts the pattern's text tokens, which come first, and the grid's.
    """

    def attend_with_lse(q: Tensor, k: Tensor, v: Tensor, mask: Tensor | None) -> tuple[Tensor, Tensor]:
        out, lse = kernel(q, k, v, mask)
        return out, rearrange(lse, "b heads n -> b heads n 1")

    # Cutting into windows copies; on a CPU the copies of one head at a time stay in cache and in memory already mapped.
    step = 1 if q.device.type == "cpu" and pattern.kind == "window" else q.shape[1]
    outputs = []
    for start in range(0, q.shape[1], step):
        heads = slice(start, start + step)
        tensors = q[:, heads], k[:, heads], v[:, heads]
        outputs.append(attend_in_biased_cells(attend_with_lse, *tensors, pattern, grid, bias and bias.of_heads(heads)))
    out, lse = concatenate_each(outputs, dim=1)
    return AttentionWithLse(out, rearrange(lse, "b heads n 1 -> b heads n"))
