import os
import shutil

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from strategies import patterns
from torch import Tensor

from oasis.attention.kernels import attend
from oasis.attention.kernels.flex import BLOCK, block_mask, kernel_options
from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.routing import FRAME, Pattern

CPU = torch.device("cpu")
MIXED = [GLOBAL, FRAME, window(3, 4), window(3, 4, shift=True), Pattern(kind="neighbour", frames=1)]
MIXED += [Pattern(kind="sliding", radius=(1, 2))]


def listed(count: Tensor, index: Tensor) -> Tensor:
    """Which blocks a list names, "heads rows columns"."""
    columns = torch.arange(index.shape[-1])
    is_listed = torch.zeros(index.shape, dtype=torch.int)
    return is_listed.scatter_(-1, index.long(), (columns < count[..., None]).int()).bool()[0]


@pytest.mark.slow
@given(
    st.lists(patterns, min_size=1, max_size=3), st.builds(Grid, st.integers(1, 4), st.integers(5, 9), st.integers(5, 9))
)
def test_blocks_and_rule_together_are_the_mask(head_patterns: list[Pattern], grid: Grid) -> None:
    result = block_mask(tuple(head_patterns), grid, CPU)
    assert result.full_kv_num_blocks is not None and result.full_kv_indices is not None
    partial, full = (
        listed(result.kv_num_blocks, result.kv_indices),
        listed(result.full_kv_num_blocks, result.full_kv_indices),
    )
    assert not (partial & full).any()
    token = torch.arange(grid.tokens)
    for head, pattern in enumerate(head_patterns):
        rule = result.mask_mod(torch.tensor(0), torch.tensor(head), token[:, None], token[None, :])
        dense = (partial | full)[head][token[:, None] // BLOCK, token[None, :] // BLOCK]
        only = full[head][token[:, None] // BLOCK, token[None, :] // BLOCK]
        assert torch.equal((dense & rule) | only, pattern_mask(pattern, grid))
        assert torch.equal(dense & rule, rule)


def test_full_blocks_skip_the_rule_where_windows_fill_blocks() -> None:
    result = block_mask((FRAME,), Grid(3, 16, 16), CPU)
    assert int(result.kv_num_blocks.sum()) == 0
    assert result.full_kv_num_blocks is not None and int(result.full_kv_num_blocks.sum()) == 3 * 2 * 2


@pytest.mark.skipif(shutil.which(os.environ.get("CXX", "g++")) is None, reason="needs a C++ compiler")
@pytest.mark.slow
def test_compiled_kernel_equals_the_mask_for_all_kinds_at_once() -> None:
    grid = Grid(3, 7, 9)
    generator = torch.Generator().manual_seed(0)
    q, k, v = (torch.randn(2, len(MIXED), grid.tokens, 24, generator=generator) for _ in range(3))
    expected = attend(*(x.double() for x in (q, k, v)), MIXED, grid, backend="masked")
    # float32 sums of 189 products
    torch.testing.assert_close(
        attend(q, k, v, MIXED, grid, backend="flex").double(), expected, rtol=0, atol=189 * 2.0**-24
    )


def test_wide_heads_get_blocks_that_fit_the_shared_memory_of_an_rtx_4090() -> None:
    options = kernel_options((8, 9), 128)
    assert options is not None and BLOCK % options["fwd_BLOCK_M"] == BLOCK % options["fwd_BLOCK_N"] == 0
    rows = options["fwd_BLOCK_M"] + 2 * options["fwd_BLOCK_N"] * options["fwd_num_stages"]
    assert rows * 128 * torch.float32.itemsize < 99 * 1024
    assert kernel_options((8, 0), 128) is kernel_options((9, 0), 128) is kernel_options((8, 9), 64) is None
