"""Apply a model's own mask or position bias under a pattern, by passing each cell's slice to a fused kernel."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import torch
from einops import rearrange
from torch import Tensor

from ..patterns import Pattern
from ..patterns.grid import Grid
from ..tensors import Float, Int
from .folded import attend_in_cells, concatenate, dense_attention, runs_of_equal_patterns
from .head_groups import HeadIndex
from .masked import MASKED, Heads
from .sliding import CellAttention
from .summary import attend_with_summary


@dataclass(frozen=True, eq=False)
class Bias:
    """A model's additive attention bias, for tokens in the order that patterns expect.

    `mask`: "#b #heads #n n" as torch's kernel takes it, in the model's order. `order`: each token's index there.
    """

    mask: Tensor | None
    causal: bool
    order: Int[Tensor, "n"]

    def of_heads(self, heads: HeadIndex) -> "Bias":
        """Return the bias of some heads."""
        return self if self.mask is None or self.mask.shape[1] == 1 else replace(self, mask=self.mask[:, heads])

    def visibility(self) -> "Bias":
        """Return the bias that only hides what this one hides from the first head."""
        if self.mask is None or self.mask.dtype == torch.bool:
            return self.of_heads(slice(1))
        return replace(self, mask=self.mask[:, :1] > MASKED / 2)

    def of_queries(self, queries: slice | Int[Tensor, "q"], dtype: torch.dtype) -> Float[Tensor, "#b #heads #q n"]:
        """Return what is added to the scores of some queries for all keys."""
        tokens = torch.arange(len(self.order), device=self.order.device)
        items = torch.arange(1 if self.mask is None else len(self.mask), device=tokens.device)
        return self.of_cells(items, tokens[queries].expand(len(items), -1), tokens.expand(len(items), -1), dtype)

    def of_cells(
        self, items: Int[Tensor, "c"], queries: Int[Tensor, "c q"], keys: Int[Tensor, "c k"], dtype: torch.dtype
    ) -> Float[Tensor, "c #heads #q k"]:
        """Return what is added to the scores in cells, each of which holds some tokens of one item of the batch."""
        queries, keys = self.order[queries], self.order[keys]
        added = torch.zeros(len(items), 1, 1, keys.shape[1], dtype=dtype, device=keys.device)
        if self.mask is not None:
            part = _part_of_mask(self.mask, items, queries, keys)
            added = added.masked_fill(~part, MASKED) if part.dtype == torch.bool else part.clamp(min=MASKED).to(dtype)
        if self.causal:
            added = added.masked_fill(queries[:, None, :, None] < keys[:, None, None, :], MASKED)
        return added


def _part_of_mask(mask: Tensor, items: Tensor, queries: Tensor, keys: Tensor) -> Tensor:
    """Return the mask "c #heads #q k" of cells; axes that it shares stay shared."""
    items = items if len(mask) > 1 else torch.zeros_like(items)
    if mask.shape[2] == 1:
        return rearrange(mask[:, :, 0][items[:, None], :, keys], "c k heads -> c heads 1 k")
    # Index rows, then columns: indexing both at once would allocate three int64 values per pair on CUDA.
    rows = rearrange(mask[items[:, None], :, queries], "c q heads n -> c heads q n")
    return rows.gather(3, keys[:, None, None].expand(*rows.shape[:3], -1))


def attend_with_bias(q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid, bias: Bias) -> Heads:
    """Return what `folded` does, under a bias. With a summary, the bias must be the same for all queries."""
    outputs = []
    for pattern, heads in runs_of_equal_patterns(patterns):
        tensors, of_heads = (q[:, heads], k[:, heads], v[:, heads]), bias.of_heads(heads)
        if pattern.summary:
            key_bias = of_heads.of_queries(slice(1), q.dtype)[:, :, 0]
            outputs.append(attend_with_summary(dense_attention, *tensors, pattern, grid, key_bias))
        else:
            outputs += attend_in_biased_cells(dense_attention, *tensors, pattern, grid, of_heads)
    return concatenate(outputs, dim=1)


def attend_in_biased_cells(
    attention: CellAttention, q: Tensor, k: Tensor, v: Tensor, pattern: Pattern, grid: Grid, bias: Bias | None
) -> tuple[Tensor, ...]:
    """Return what `attend_in_cells` does; with a bias, `attention` gets its cells' slice instead of a mask."""
    if bias is None:
        return attend_in_cells(attention, q, k, v, pattern, grid)
    count = q.shape[2]
    cells = iter(_tokens_of_cells(len(q), count, pattern, grid, q.device))

    def attend_with_bias(q: Tensor, k: Tensor, v: Tensor, mask: Tensor | None) -> tuple[Tensor, ...]:
        queries, keys = next(cells)
        added = bias.of_cells(queries[:, 0] // count, queries % count, keys % count, q.dtype)
        return attention(q, k, v, added if mask is None else added.masked_fill(~mask, -torch.inf))

    return attend_in_cells(attend_with_bias, q, k, v, pattern, grid, chunked=False)


def _tokens_of_cells(
    batch: int, count: int, pattern: Pattern, grid: Grid, device: torch.device
) -> list[tuple[Int[Tensor, "c q"], Int[Tensor, "c k"]]]:
    """Return queries and keys of every call that `attend_in_cells` makes, numbered through the whole batch."""
    calls = []

    def record_call(queries: Tensor, keys: Tensor, *_: Tensor | None) -> tuple[Tensor]:
        calls.append((queries[:, 0, :, 0], keys[:, 0, :, 0]))
        return (queries,)

    indices = torch.arange(batch * count, device=device).view(batch, 1, count, 1)
    attend_in_cells(record_call, indices, indices, indices, pattern, grid, chunked=False)
    return calls
