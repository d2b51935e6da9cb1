"""Sliding windows on grids that hold several tiles, against the dense mask."""

from collections import Counter

import pytest
import torch
from exact import ROUNDING, check_against_the_mask, draw_qkv, output_and_gradients
from torch import Tensor

from oasis.attention.kernels import attend, sliding
from oasis.attention.kernels.biased import Bias
from oasis.attention.kernels.folded import attend_in_cells
from oasis.attention.kernels.lse import attention_lse_plain, pattern_lse
from oasis.attention.kernels.masked import masked, pattern_mask
from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.axes import Tile
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs, executed_pairs, folded_calls

PAPER = parse_pattern("sliding-r1x2x2")
CASES = [
    ("sliding-r1x2x2", Grid(4, 10, 11)),
    ("sliding-r1x2x2", Grid(1, 16, 14)),
    ("sliding-r1x2x2+text3", Grid(3, 11, 4)),
    ("sliding-r0x1x3", Grid(2, 8, 13)),
    ("sliding-r2x0x1", Grid(3, 2, 31)),
    ("sliding-r1x1", Grid(2, 9, 12)),
    ("sliding-r6x1", Grid(1, 20, 8)),
    ("sliding-r0x30", Grid(1, 1, 130)),
    ("sliding-r2x0", Grid(2, 33, 3)),
]


@pytest.mark.parametrize(("name", "grid"), CASES, ids=str)
@pytest.mark.parametrize("chunk_bytes", [100_000, sliding.CPU_BYTES])
def test_output_and_gradients_equal_the_mask(
    name: str, grid: Grid, chunk_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sliding, "CPU_BYTES", chunk_bytes)
    check_against_the_mask(attend, [parse_pattern(name)] * 2, grid)


@pytest.mark.parametrize(("name", "grid"), CASES, ids=str)
def test_chunks_give_the_same_output_and_the_counted_calls(
    name: str, grid: Grid, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sliding, "CPU_BYTES", 100_000)
    pattern = parse_pattern(name)
    q, k, v = draw_qkv(pattern.text + grid.tokens, 2)
    calls: Counter[Tile] = Counter()

    def counting(q: Tensor, k: Tensor, v: Tensor, mask: Tensor | None) -> tuple[Tensor]:
        calls[Tile(q.shape[2], k.shape[2])] += len(q) // 2
        return (torch.nn.functional.scaled_dot_product_attention(q, k, v, mask),)

    (out,) = attend_in_cells(counting, q, k, v, pattern, grid)
    torch.testing.assert_close(out, masked(q, k, v, [pattern] * 2, grid), rtol=ROUNDING, atol=ROUNDING)
    assert calls == folded_calls(pattern, grid)


def test_a_position_bias_follows_the_tiles(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sliding, "CPU_BYTES", 100_000)
    grid = Grid(3, 10, 11)
    q, k, v = draw_qkv(grid.tokens, 2)
    added = draw_qkv(grid.tokens, 2, d=grid.tokens)[0]
    result = pattern_lse(q, k, v, PAPER, grid, Bias(mask=added, causal=False, order=torch.arange(grid.tokens)))
    expected = attention_lse_plain(q, k, v, added.masked_fill(~pattern_mask(PAPER, grid), -torch.inf))
    torch.testing.assert_close(result, expected, rtol=ROUNDING, atol=ROUNDING)


@pytest.mark.slow
def test_it_compiles_into_one_graph() -> None:
    grid = Grid(2, 10, 11)
    check_against_the_mask(torch.compile(attend, fullgraph=True, backend="eager"), [PAPER], grid)


def test_at_720p_every_query_meets_81_keys_per_frame_in_reach() -> None:
    grid = Grid(9, 45, 80)
    assert executed_pairs(PAPER, grid, "folded") == (7 * 3 + 2 * 2) * grid.frame * 9 * 9
    assert executed_pairs(PAPER, grid, "folded") < 3.5 * attended_pairs(PAPER, grid)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
@pytest.mark.parametrize(("dtype", "tolerance"), [(torch.float32, 1e-4), (torch.bfloat16, 1e-1)])
def test_cuda_equals_the_mask_forward_and_backward(dtype: torch.dtype, tolerance: float) -> None:
    grid = Grid(4, 10, 11)
    qkv = draw_qkv(grid.tokens, 2, d=24)
    expected = output_and_gradients(lambda q, k, v: masked(q, k, v, [PAPER] * 2, grid), qkv)
    result = output_and_gradients(
        lambda q, k, v: attend(q, k, v, [PAPER] * 2, grid), [x.to("cuda", dtype) for x in qkv]
    )
    torch.testing.assert_close([x.double().cpu() for x in result], expected, rtol=tolerance, atol=tolerance)
