"""Plain torch stand-ins for the helpers that callers import beside an attention kernel."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import torch
import torch.nn.functional as F
from einops import rearrange
from torch import Tensor

from ....core.versions import pairwise


class LowerTriangularMask:
    """Stands in for the causal mask of xformers."""

    def materialize(self, shape: Sequence[int], **options: Any) -> Tensor:
        """Return the mask as a bias."""
        return torch.full(shape[-2:], -torch.inf, **options).triu(1)


class BlockDiagonalMask:
    """Stands in for the mask with which xformers packs sequences."""

    _create_block_mask = None

    def __init__(self, q_seqlen: Sequence[int], kv_seqlen: Sequence[int] | None = None, **_: Any) -> None:
        ends = ([0, *itertools.accumulate(lengths)] for lengths in (q_seqlen, kv_seqlen or q_seqlen))
        self.q_seqinfo, self.k_seqinfo = (SimpleNamespace(intervals=[*pairwise(x)].copy) for x in ends)

    @classmethod
    def from_seqlens(cls, *args: Any, **kwargs: Any) -> "BlockDiagonalMask":
        """Return the mask for the lengths of the queries and, if they differ, of the keys."""
        return cls(*args, **kwargs)


def unpad_input(hidden_states: Tensor, attention_mask: Tensor, unused_mask: Tensor | None = None) -> tuple[Any, ...]:
    """Return the unmasked tokens of a batch, their indices, cumulative lengths, the longest, and the lengths in use."""
    kept = attention_mask if unused_mask is None else attention_mask + unused_mask
    indices, lengths = kept.flatten().nonzero()[:, 0], kept.sum(1)
    ends = F.pad(lengths.cumsum(0), (1, 0)).int()
    return hidden_states.flatten(0, 1)[indices], indices, ends, int(lengths.max()), attention_mask.sum(1).int()


def pad_input(hidden_states: Tensor, indices: Tensor, batch: int, seqlen: int) -> Tensor:
    """Undo `unpad_input`; masked tokens are zero."""
    zeros = hidden_states.new_zeros(batch * seqlen, *hidden_states.shape[1:])
    return zeros.index_copy(0, indices, hidden_states).unflatten(0, (batch, seqlen))


def apply_rotary_emb(x: Tensor, cos: Tensor, sin: Tensor, interleaved: bool = False, inplace: bool = False) -> Tensor:
    """Rotate the first channels of (batch, tokens, heads, channels) by angles of shape (tokens, pairs)."""
    pairs, output = cos.shape[-1], x if inplace else x.clone()
    cos, sin = (table[: x.shape[1], None] for table in (cos, sin))
    real, imaginary = (slice(i, 2 * pairs, 2) if interleaved else slice(i * pairs, (i + 1) * pairs) for i in (0, 1))
    a, b = x[..., real], x[..., imaginary]
    output[..., real], output[..., imaginary] = a * cos - b * sin, a * sin + b * cos
    return output


_OPS = ("MemoryEfficientAttentionFlashAttentionOp", "MemoryEfficientAttentionCutlassOp")
_XFORMERS: dict[str, Any] = dict.fromkeys(("AttentionBias", "AttentionOp", *_OPS), object)
_XFORMERS |= {"LowerTriangularMask": LowerTriangularMask, "BlockDiagonalMask": BlockDiagonalMask}
_PADDING = {"unpad_input": unpad_input, "pad_input": pad_input, "index_first_axis": Tensor.__getitem__}
BY_MODULE: dict[str, dict[str, Any]] = {
    "bert_padding": {**_PADDING, "rearrange": rearrange},
    "rotary": dict.fromkeys(("apply_rotary_emb", "apply_rotary_emb_func"), apply_rotary_emb),
    "flash_attn": {"__version__": "2.8.4"},
    "xformers": {"__version__": "0.0.36"},
    **dict.fromkeys(("ops", "fmha", "attn_bias"), _XFORMERS),
}
"""What a stand-in offers besides its kernels, by the last part of the module's name."""
