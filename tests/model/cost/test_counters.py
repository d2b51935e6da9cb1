"""What other counters get right and wrong; reports/results/flop_counters.csv has the same numbers."""

from dataclasses import replace

import pytest
import torch
from compare_flop_counters import GRID, ROUTINGS, Attention, D, analyse_with_fvcore
from torch import Tensor
from torch.utils.flop_counter import FlopCounterMode

from oasis.attention.kernels import attend
from oasis.attention.patterns.pairs import attended_pairs, executed_pairs
from oasis.model import cost
from oasis.model.configs import TINY
from oasis.model.cost.operations import SumLevel, sums_by_level
from oasis.model.loading import build

pytestmark = pytest.mark.slow
SIZE = (5, 16, 16)
PATTERNS = ROUTINGS["one of each"]
DENSE = 4 * D * len(PATTERNS) * GRID.tokens**2
USEFUL = 4 * D * sum(attended_pairs(pattern, GRID) for pattern in PATTERNS)


@pytest.fixture
def qkv() -> tuple[Tensor, ...]:
    return tuple(torch.randn(1, len(PATTERNS), GRID.tokens, D) for _ in range(3))


def test_fvcore_with_a_handle_counts_half_of_ours_and_norms() -> None:
    config = replace(TINY, dit=replace(TINY.dit, layers=2))
    model = build(config).requires_grad_(False)
    model.fold_constants()
    lq = torch.zeros(1, 3, *SIZE)
    ours = sums_by_level(cost.operations(config, SIZE))
    whole = ours[SumLevel("total")].executed
    result = analyse_with_fvcore(model, (lq,), handle=True).by_operator()
    norms = result.pop("layer_norm")
    assert norms > 0  # elementwise: not counted here
    assert 2 * result.total() == whole
    part = SumLevel("dit", "self-attention scores and values")
    other = SumLevel("dit", "cross-attention scores and values")
    attention = ours[part].executed + ours[other].executed
    assert 2 * result["scaled_dot_product_attention"] == attention
    assert "scaled_dot_product_attention" not in analyse_with_fvcore(model, (lq,), handle=False).by_operator()


def test_fvcore_without_a_handle_counts_no_attention_at_all(qkv: tuple[Tensor, ...]) -> None:
    assert analyse_with_fvcore(Attention(PATTERNS, "folded"), qkv, handle=False).total() == 0
    executed = sum(4 * D * executed_pairs(pattern, GRID, "folded") for pattern in PATTERNS)
    assert 2 * analyse_with_fvcore(Attention(PATTERNS, "folded"), qkv, handle=True).total() == executed


def test_fvcore_rounds_the_products_of_the_masked_attention(qkv: tuple[Tensor, ...]) -> None:
    result = (
        2 * analyse_with_fvcore(Attention(PATTERNS, "masked"), qkv, handle=False).total()
    )  # it reads four digits of what einsum_path prints
    assert result != DENSE and result == pytest.approx(DENSE, rel=1e-3)


def test_torch_counts_a_mask_as_dense(qkv: tuple[Tensor, ...]) -> None:
    q, k, v = qkv
    mask = torch.zeros(GRID.tokens, GRID.tokens, dtype=torch.bool)
    mask.fill_diagonal_(True)
    with torch.no_grad(), FlopCounterMode(display=False) as counter:
        torch.nn.functional.scaled_dot_product_attention(q, k, v, attn_mask=mask)
    assert counter.get_total_flops() == DENSE
    with torch.no_grad(), FlopCounterMode(display=False) as counter:
        attend(q, k, v, PATTERNS, GRID, backend="masked")
    assert counter.get_total_flops() == DENSE > 2 * USEFUL


def test_torch_counts_what_folded_attention_executes_which_is_more_than_useful(qkv: tuple[Tensor, ...]) -> None:
    with torch.no_grad(), FlopCounterMode(display=False) as counter:
        attend(*qkv, PATTERNS, GRID)
    executed = sum(4 * D * executed_pairs(pattern, GRID, "folded") for pattern in PATTERNS)
    assert USEFUL < counter.get_total_flops() == executed < DENSE


def test_torch_cannot_count_compiled_flex_attention(qkv: tuple[Tensor, ...]) -> None:
    with torch.no_grad(), FlopCounterMode(display=False), pytest.raises(RuntimeError, match="dispatch mode"):
        attend(*qkv, PATTERNS, GRID, backend="flex")
