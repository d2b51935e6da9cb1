"""Count fused attention kernels under their masks, and record how each mask was counted."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

from ...attention.capture.fused.calls import KernelCall
from ...attention.kernels.masked import MASKED
from ...attention.tensors import is_capturing
from ...core.versions.pytorch import is_fake
from ..kinds import AttentionKind
from ..trace.records import ATTENTION, Journal, Mask

_ELEMENTS_AT_ONCE = 2**22
"""Counting the entries of a mask takes 8 bytes for each on CUDA, which must not add to the model's peak."""


def kind_of_lengths(query: Tensor, key: Tensor) -> AttentionKind:
    """Return the kind of a dense kernel, whose operands are "... tokens channels"."""
    return "routable" if query.shape[-2] == key.shape[-2] else "other keys"


def kind_of_kernel(call: KernelCall) -> AttentionKind:
    """Return the kind of a fused kernel of another package."""
    segments = call.segments()
    if any(segment.as_torch is None for segment in segments):
        return "sparse" if any(segment.masks for segment in segments) else "explicit"
    kinds = {kind_of_lengths(segment.query, segment.key) for segment in segments}
    return "other keys" if "other keys" in kinds else "routable"


class Masks:
    """Records the masks of attention; `oasis.profiling.trace.counts.MASK_RULES` explains the rules."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._selection = (0, 1.0)

    def note_selection(self, scores: Tensor, selected: Tensor) -> None:
        """Note a top-k. A block mask without values is taken to keep its share, if it has an entry for each score."""
        self._selection = (scores.numel(), selected.numel() / max(scores.numel(), 1))

    def count_kernel(self, call: KernelCall) -> int:
        """Return the FLOPs of a fused kernel."""
        flops = 0.0
        for segment in call.segments():
            pairs: float = segment.query.shape[:3].numel() * segment.key.shape[2]
            if segment.masks:
                dense = int(pairs)
                try:
                    pairs = segment.pairs()
                    self._journal.add(Mask(call.name, "followed", round(pairs), dense))
                except RuntimeError:  # the mask has no values
                    if not segment.query.is_meta:
                        raise
                    pairs = self._assumed_pairs(call, dense)
            elif isinstance(bias := call.options.get("attn_bias"), Tensor):
                self._note_tensor(call.name, bias, int(pairs))
            flops += 2 * pairs * (segment.query.shape[-1] + segment.value.shape[-1])
        return round(flops)

    def _assumed_pairs(self, call: KernelCall, dense: int) -> float:
        scores, share = self._selection
        blocks = call.options.get("base_blockmask")
        if blocks is None or blocks.numel() != scores:
            self._journal.add(Mask(call.name, "unknown"))
            return dense
        self._journal.add(Mask(call.name, "selected", round(share * dense), dense))
        return share * dense

    def note_dense(
        self,
        query: Tensor,
        key: Tensor,
        value: Tensor,
        attn_mask: Tensor | None = None,
        dropout_p: float = 0.0,
        is_causal: bool = False,
        **_: Any,
    ) -> None:
        """Note a call of `scaled_dot_product_attention`, whose operator is counted as dense."""
        if attn_mask is not None:
            self._note_tensor(ATTENTION, attn_mask, query.shape[:-1].numel() * key.shape[-2])
        elif is_causal:
            self._journal.add(Mask(ATTENTION, "causal"))

    def _note_tensor(self, name: str, mask: Tensor, pairs: int) -> None:
        if mask.is_meta or is_fake(mask) or is_capturing():
            self._journal.add(Mask(name, "dense, unknown"))
            return
        distinct = mask[tuple(slice(None if stride else 1) for stride in mask.stride())]
        self._journal.add(Mask(name, "dense", pairs * _count_visible(distinct) // max(distinct.numel(), 1), pairs))


def _count_visible(mask: Tensor) -> int:
    if mask.numel() > _ELEMENTS_AT_ONCE:
        return sum(map(_count_visible, mask.chunk(2, dim=mask.shape.index(max(mask.shape)))))
    return int((mask if mask.dtype == torch.bool else mask > MASKED / 2).count_nonzero())
