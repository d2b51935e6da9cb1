"""Cells as packed sequences against the mask: a plain loop over sequences here, torch's kernel on a GPU."""

import itertools
from functools import partial

import pytest
import torch
import torch.nn.functional as F
from exact import check_against_the_mask, draw_qkv, output_and_gradients
from hypothesis import given
from hypothesis import strategies as st
from strategies import grids, patterns
from torch import Tensor

from oasis.attention.kernels import attend
from oasis.attention.kernels.masked import masked, pattern_mask
from oasis.attention.kernels.ordered import cells_of_pattern, is_partition
from oasis.attention.kernels.varlen import attend_packed, pack_cells
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.routing import FRAME, Pattern

CPU = torch.device("cpu")
ROUTED = [window(3, 4), GLOBAL, FRAME, window(2, 2, shift=True), GLOBAL, window(3, 4)]
dividing = st.one_of(
    st.sampled_from([GLOBAL, FRAME]), st.builds(window, st.integers(1, 8), st.integers(1, 8), shift=st.booleans())
)


def one_by_one(q: Tensor, k: Tensor, v: Tensor, bounds: Tensor, longest: int) -> Tensor:
    """Attend inside one sequence after the other."""
    assert bounds.dtype == torch.int32 and bounds[0] == 0 and bounds[-1] == len(q)
    lengths = bounds.diff().tolist()
    assert lengths == sorted(lengths, reverse=True) and lengths[0] == longest and lengths[-1] > 0
    result = []
    for start, stop in itertools.pairwise(bounds.tolist()):
        parts = (x[start:stop].transpose(0, 1) for x in (q, k, v))
        result.append(F.scaled_dot_product_attention(*parts).transpose(0, 1))
    return torch.cat(result)


@given(patterns, grids)
def test_cells_are_the_sets_that_see_each_other(pattern: Pattern, grid: Grid) -> None:
    mask = pattern_mask(pattern, grid)
    if not is_partition(pattern, grid):
        return
    order, runs = cells_of_pattern(pattern, grid)
    assert sorted(order.tolist()) == list(range(grid.tokens))
    bounds = [(run.queries.start, run.queries.stop) for run in runs]
    assert bounds == list(itertools.pairwise([0, *(stop for _, stop in bounds)])) and bounds[-1][1] == grid.tokens
    sizes = [(stop - start) // run.cells for (start, stop), run in zip(bounds, runs, strict=True)]
    assert sizes == sorted(set(sizes), reverse=True)
    result = torch.zeros_like(mask)
    for run in runs:
        for cell in order[run.queries].reshape(run.cells, -1):
            assert cell.tolist() == sorted(cell.tolist())
            result[cell[:, None], cell] = True
    assert torch.equal(result, mask)
    assert sum(run.cells * size**2 for run, size in zip(runs, sizes, strict=True)) == attended_pairs(pattern, grid)


def test_patterns_that_slide_divide_nothing() -> None:
    grid = Grid(3, 5, 7)
    assert all(is_partition(pattern, grid) for pattern in ROUTED)
    for pattern in (Pattern(kind="neighbour", frames=1), Pattern(kind="sliding", radius=(0, 1))):
        assert not is_partition(pattern, grid)
        with pytest.raises(ValueError, match=rf"'varlen' .* not {pattern.name}"):
            attend_packed(one_by_one, *draw_qkv(grid.tokens, 2), [GLOBAL, pattern], grid)


@given(st.lists(dividing, min_size=1, max_size=4), grids)
def test_packed_cells_equal_the_mask_forward_and_backward(heads: list[Pattern], grid: Grid) -> None:
    check_against_the_mask(partial(attend_packed, one_by_one), heads, grid)


def test_all_cells_of_a_layer_are_one_call_and_global_heads_none() -> None:
    grid, calls = Grid(2, 5, 7), []

    def counted(*arguments):
        calls.append(len(arguments[0]))
        return one_by_one(*arguments)

    attend_packed(counted, *draw_qkv(grid.tokens, len(ROUTED)), ROUTED, grid)
    attend_packed(counted, *draw_qkv(grid.tokens, 2), [GLOBAL, GLOBAL], grid)
    assert calls == [2 * 4 * grid.tokens]
    first = pack_cells(tuple(ROUTED), grid, 2, CPU)
    assert pack_cells(tuple(ROUTED), grid, 2, CPU) is first


def test_a_dense_model_needs_no_launch_and_runs_everywhere() -> None:
    qkv = draw_qkv(4, 2)
    result = attend(*qkv, [GLOBAL, GLOBAL], Grid(1, 2, 2), backend="varlen")
    torch.testing.assert_close(result, attend(*qkv, [GLOBAL, GLOBAL], Grid(1, 2, 2), backend="masked"))


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
@pytest.mark.parametrize("grid", [Grid(3, 9, 14), Grid(2, 33, 17)])
def test_the_kernel_equals_the_mask_forward_and_backward_on_cuda(grid: Grid, dtype: torch.dtype) -> None:
    qkv = [x.to("cuda", dtype) for x in draw_qkv(grid.tokens, len(ROUTED), d=64)]
    result = output_and_gradients(lambda q, k, v: attend(q, k, v, ROUTED, grid, backend="varlen"), qkv)
    expected = output_and_gradients(lambda q, k, v: masked(q, k, v, ROUTED, grid), [x.double() for x in qkv])
    for one, other in zip(result, expected, strict=True):
        largest = float(other.detach().abs().max())
        torch.testing.assert_close(one.double(), other, rtol=0, atol=16 * torch.finfo(dtype).eps * largest)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_on_cuda_a_width_that_no_kernel_takes_is_refused() -> None:
    q, k, v = (x.to("cuda", torch.bfloat16) for x in draw_qkv(4, 1, d=12))
    with pytest.raises(ValueError, match="a multiple of 8, got 12"):
        attend(q, k, v, [FRAME], Grid(1, 2, 2), backend="varlen")


@pytest.mark.slow
def test_no_launch_has_more_sequences_than_the_kernel_takes() -> None:
    grid, counts = Grid(1, 257, 256), []

    def in_pairs(q: Tensor, k: Tensor, v: Tensor, bounds: Tensor, longest: int) -> Tensor:
        counts.append(len(bounds) - 1)
        assert bounds.dtype == torch.int32 and torch.equal(bounds, 2 * torch.arange(len(q) // 2 + 1)) and longest == 2
        return F.scaled_dot_product_attention(*(x.view(-1, 2, x.shape[-1]) for x in (q, k, v))).view(q.shape)

    q, k, v = torch.randn(3, 1, 2, grid.tokens, 8)
    expected = F.scaled_dot_product_attention(*(x.view(2, -1, 2, 8) for x in (q, k, v))).view(q.shape)
    torch.testing.assert_close(attend_packed(in_pairs, q, k, v, [window(1, 2)] * 2, grid), expected)
    assert counts == [65_535, 257]
