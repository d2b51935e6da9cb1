"""FlexAttention backend: one compiled kernel for any mix of patterns. It raises instead of falling back."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import torch
from torch import Tensor

from ...core.versions import zip_strict
from ...errors import UserError
from ..patterns import Pattern
from ..patterns.axes import pattern_axes
from ..patterns.blocks import BLOCK, needed_blocks
from ..patterns.grid import Grid
from ..patterns.pairs import check_summary_backend
from ..tensors import Bool, Int
from .cache import cached
from .limits import require_torch
from .masked import Heads

if TYPE_CHECKING:
    from torch.nn.attention.flex_attention import BlockMask

MAX_GRAPHS = 64
"""The limit on compiled kernels per process (one per shape), beyond which compilation raises."""


def flex(q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid) -> Heads:
    """Return routed attention, one pattern per head, from one compiled kernel.

    The first call with a new shape compiles for up to a minute. UserError where FlexAttention cannot run: gradients or
    float64 on the CPU, or no C++ compiler there; and for patterns with text tokens.
    """
    require_torch("2.7", "attention backend 'flex'")
    check_summary_backend(patterns, "flex")
    if any(pattern.text for pattern in patterns):
        raise UserError("attention backend 'flex' does not support patterns with text tokens; use 'folded'")
    if q.device.type == "cpu":
        if q.dtype == torch.float64:
            raise UserError(
                "attention backend 'flex' does not support float64 on the CPU; use float32, bfloat16 or float16"
            )
        if torch.is_grad_enabled() and any(x.requires_grad for x in (q, k, v)):
            raise UserError(
                "attention backend 'flex' does not support gradients on the CPU; use 'folded', or run under "
                "torch.no_grad()"
            )
    mask = block_mask(tuple(patterns), grid, q.device)
    options = kernel_options(torch.cuda.get_device_capability(q.device), q.shape[-1]) if q.is_cuda else None
    # Past its limit of recompilations torch would silently run the unfused path, which holds all scores at once.
    with torch._dynamo.config.patch(fail_on_recompile_limit_hit=True, recompile_limit=MAX_GRAPHS):
        try:
            return _compiled_flex_attention()(q, k, v, block_mask=mask, kernel_options=options)
        except torch._inductor.exc.InductorError as error:
            reason = str(error).splitlines()[0]
            raise UserError(
                f"attention backend 'flex' failed to compile ({reason}); check that a C++ compiler is installed, or "
                "use 'folded'"
            ) from error


def kernel_options(capability: tuple[int, int], head_width: int) -> dict[str, int] | None:
    """Return smaller forward blocks for wide heads on GPUs with little shared memory; None keeps torch's choice.

    Torch gives these GPUs (RTX 30 and 40, A10, L4, L40) the blocks of an A100, which has 163 KiB of shared memory per
    block where they have 99. At width 128 in 16 bits, its 128 queries and two buffers of 64 keys and values take 96 KiB
    before the mask is loaded. These blocks take 32 KiB, or 64 in float32.
    """
    if capability in ((8, 6), (8, 9)) and 64 < head_width <= 128:
        return {"fwd_BLOCK_M": 64, "fwd_BLOCK_N": 32, "fwd_num_stages": 2, "fwd_num_warps": 4}
    return None


@cached(128)
def block_mask(patterns: tuple[Pattern, ...], grid: Grid, device: torch.device) -> "BlockMask":
    """Return the blocks that each head needs, and the exact rule inside those that it needs only in part.

    Blocks that reach past the last token count as partial, because their missing keys must not be attended to.
    """
    from torch.nn.attention.flex_attention import BlockMask  # takes a second, and every model imports this file

    cells, reach = _cells_and_reach(patterns, grid, device)

    def is_allowed(b: Tensor, head: Tensor, query: Tensor, key: Tensor) -> Tensor:
        in_reach = [(cells[head, axis, query] - cells[head, axis, key]).abs() <= reach[head, axis] for axis in range(3)]
        return in_reach[0] & in_reach[1] & in_reach[2]

    needed = torch.tensor([needed_blocks(pattern, grid) for pattern in patterns], device=device)
    some, full = needed.transpose(0, 1)[:, None]
    return BlockMask.from_kv_blocks(
        *_blocks_by_row(some & ~full),
        *_blocks_by_row(full),
        BLOCK_SIZE=BLOCK,
        mask_mod=is_allowed,
        seq_lengths=(grid.tokens, grid.tokens),
    )


def _cells_and_reach(
    patterns: Sequence[Pattern], grid: Grid, device: torch.device
) -> tuple[Int[Tensor, "heads 3 n"], Int[Tensor, "heads 3"]]:
    """Return every token's cell along the three axes for each head, and how far apart cells may be.

    All kinds of pattern are this one rule with other numbers; captured as tensors they share one compiled kernel.
    """
    token = torch.arange(grid.tokens, device=device)
    positions = (token // grid.frame, token % grid.frame // grid.w, token % grid.w)
    cells, reach = [], []
    for pattern in patterns:
        rules = pattern_axes(pattern, grid)
        by_axis = [torch.tensor(axis.cells, device=device)[p] for axis, p in zip_strict(rules, positions)]
        cells.append(torch.stack(by_axis))
        reach.append([axis.reach for axis in rules])
    return torch.stack(cells).int(), torch.tensor(reach, dtype=torch.int32, device=device)


def _blocks_by_row(
    blocks: Bool[Tensor, "b heads rows columns"],
) -> tuple[Int[Tensor, "b heads rows"], Int[Tensor, "..."]]:
    """Return how many blocks each row needs and their columns, those needed first, in order."""
    order = torch.argsort(blocks.int(), dim=-1, descending=True, stable=True)
    return blocks.sum(dim=-1, dtype=torch.int32), order.int()


@functools.cache
def _compiled_flex_attention() -> Callable[..., Tensor]:
    from torch.nn.attention.flex_attention import flex_attention

    # Not dynamic: with a varying number of tokens the CPU template (torch 2.15) writes C++ that does not compile.
    return torch.compile(flex_attention, dynamic=False)
