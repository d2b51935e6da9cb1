"""Variable-length backend: pack the cells of all local heads of a layer into one kernel launch per 65,535 cells.

Global heads remain dense calls without a copy. The tokens of the other heads are gathered cell by cell, longest first,
so that no head waits for another's kernel. The kernel is torch's `varlen_attn`, which needs CUDA and 16-bit floats.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from typing import NamedTuple

import torch
import torch.nn.functional as F
from einops import rearrange
from torch import Tensor

from ...core.versions import zip_strict
from ...errors import UserError
from ..patterns import GLOBAL, Pattern
from ..patterns.grid import Grid
from ..patterns.pairs import check_summary_backend
from ..tensors import Int
from .cache import cached
from .folded import attend_by_pattern, runs_of_equal_patterns
from .limits import MAX_BATCH, require_torch
from .masked import Heads
from .ordered import cells_of_pattern, is_partition

PackedAttention = Callable[[Tensor, Tensor, Tensor, Tensor, int], Tensor]
"""Attention inside sequences: of q, k, v "rows 1 d", their bounds ("sequences+1") and the length of the longest."""
MULTIPLE = 8
"""What the kernels want the width of a head to be a multiple of."""


class Packing(NamedTuple):
    """The rows of "(b n heads)" to pack, and the permutation back to "(b n packed_heads)".

    `launches` has the rows, bounds and longest length of each group of sequences that one launch can take.
    """

    rows: Int[Tensor, "rows"]
    inverse: Int[Tensor, "rows"]
    launches: Sequence[tuple[slice, Tensor, int]]


def varlen(q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid) -> Heads:
    """Return routed attention, one pattern per head; all heads but global ones from one launch.

    UserError for patterns that slide or hold text tokens. Where a head is not global, also on other devices than CUDA,
    in other dtypes than bfloat16 and float16, and for heads whose width is no multiple of 8.
    """
    if any(pattern.text for pattern in patterns):
        raise UserError("attention backend 'varlen' does not support patterns with text tokens; use 'folded'")
    return attend_packed(_varlen_attention, q, k, v, patterns, grid)


def attend_packed(
    attention: PackedAttention, q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid
) -> Heads:
    """Return routed attention by one call of `attention` for all heads but global ones, and a dense call for those."""
    check_summary_backend(patterns, "varlen")
    sliding = [pattern.name for pattern in patterns if not is_partition(pattern, grid)]
    if sliding:
        raise UserError(
            f"attention backend 'varlen' only supports non-overlapping cells, not {sliding[0]}; use 'folded'"
        )
    local_outputs = q[:, :0]
    if local_heads := sum(pattern != GLOBAL for pattern in patterns):
        packing = pack_cells(tuple(patterns), grid, q.shape[0], q.device)
        query, key, value = (rearrange(x, "b heads n d -> (b n heads) 1 d")[packing.rows] for x in (q, k, v))
        parts = [attention(query[rows], key[rows], value[rows], ends, n) for rows, ends, n in packing.launches]
        out = (parts[0] if len(parts) == 1 else torch.cat(parts))[packing.inverse]
        local_outputs = rearrange(out, "(b n heads) 1 d -> b heads n d", n=grid.tokens, heads=local_heads)
    lengths = [run.stop - run.start for pattern, run in runs_of_equal_patterns(patterns) if pattern != GLOBAL]
    local_runs = iter(local_outputs.split(lengths, dim=1))

    def attend(q: Tensor, k: Tensor, v: Tensor, pattern: Pattern) -> Tensor:
        return F.scaled_dot_product_attention(q, k, v) if pattern == GLOBAL else next(local_runs)

    return attend_by_pattern(attend, q, k, v, patterns)


@cached(256)
def pack_cells(patterns: tuple[Pattern, ...], grid: Grid, batch: int, device: torch.device) -> Packing:
    """Return how the cells of all heads but global ones are packed, over the whole batch, the longest first."""
    heads = [head for head, pattern in enumerate(patterns) if pattern != GLOBAL]
    clips = torch.arange(batch, device="cpu")[:, None] * grid.tokens
    sequences: list[tuple[Tensor, Tensor]] = []  # rows of "(b n heads)", and of "(b n packed_heads)"
    for index, head in enumerate(heads):
        order, runs = cells_of_pattern(patterns[head], grid)
        tokens = clips + order
        for run in runs:
            for cell in tokens[:, run.queries].reshape(batch * run.cells, -1):
                sequences.append((cell * len(patterns) + head, cell * len(heads) + index))
    sequences.sort(key=lambda rows: -len(rows[0]))
    sources, targets = (torch.cat(column) for column in zip_strict(*sequences))
    lengths = [len(rows) for rows, _ in sequences]
    bounds = [0, *itertools.accumulate(lengths)]
    rows, inverse = sources.to(device), targets.argsort().to(device)
    ends, launches = torch.tensor(bounds, dtype=torch.int32, device=device), []
    for start in range(0, len(lengths), MAX_BATCH):
        stop = min(start + MAX_BATCH, len(lengths))
        launches.append((slice(bounds[start], bounds[stop]), ends[start : stop + 1] - ends[start], lengths[start]))
    return Packing(rows, inverse, launches)


def _varlen_attention(q: Tensor, k: Tensor, v: Tensor, bounds: Tensor, longest: int) -> Tensor:
    require_torch("2.10", "attention backend 'varlen'")
    if not q.is_cuda or q.dtype not in (torch.bfloat16, torch.float16):
        dtype = str(q.dtype).removeprefix("torch.")
        raise UserError(
            f"attention backend 'varlen' needs CUDA and bfloat16 or float16, got {dtype} on {q.device.type}; use "
            "'folded'"
        )
    if q.shape[-1] % MULTIPLE:
        raise UserError(
            f"attention backend 'varlen' needs a head dimension that is a multiple of 8, got {q.shape[-1]}; use "
            "'folded'"
        )
    from torch.nn.attention.varlen import varlen_attn  # registers operators, which nobody else needs

    out = varlen_attn(q, k, v, bounds, bounds, longest, longest)
    assert isinstance(out, Tensor)
    return out
