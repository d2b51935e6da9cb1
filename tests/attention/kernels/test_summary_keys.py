"""Patterns with a summary: the fast path equals its specification, and is exact where the method says so."""

import itertools
from dataclasses import replace

import pytest
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from oasis.attention.kernels import attend, clustering, summary
from oasis.attention.kernels.folded import dense_attention
from oasis.attention.kernels.lse import pattern_lse
from oasis.attention.kernels.masked import MASKED, summarised
from oasis.attention.patterns import GLOBAL, parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs, executed_pairs
from oasis.core.runs.precision import exact_float32
from oasis.errors import UserError
from oasis.profiling.flops import count_flops

ON_GPU = [pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="needs CUDA")]
GRID = Grid(3, 7, 9)
GRIDS = (GRID, Grid(1, 1, 1), Grid(1, 1, 23), Grid(2, 4, 8))
BASES = ("frame", "window-4x4", "window-2x3x5-shift", "window-1x1", "window-16x16")
PATTERN = parse_pattern("window-4x4+summary9+text2")


def draw(tokens: int = GRID.tokens + 2, *, batch: int = 2, heads: int = 3, width: int = 8) -> Tensor:
    """Return q, k and v in the memory layout of a projection."""
    generator = torch.Generator().manual_seed(tokens)
    return torch.randn(3, batch, tokens, heads, width, generator=generator, dtype=torch.float64).transpose(2, 3)


def relative_error(actual: Tensor, expected: Tensor) -> float:
    return float((actual - expected).norm() / expected.norm())


@pytest.mark.slow
@pytest.mark.parametrize("grid", GRIDS, ids=str)
@pytest.mark.parametrize("base", BASES)
def test_the_fast_path_equals_the_specification(base: str, grid: Grid) -> None:
    for size, text in itertools.product((1, 11), (0, 3)):
        pattern = replace(parse_pattern(base), summary=size, text=text)
        arguments = (*draw(grid.tokens + text), [pattern, pattern, replace(GLOBAL, text=text)], grid)
        torch.testing.assert_close(attend(*arguments), attend(*arguments, backend="masked"))


@pytest.mark.parametrize("sharpness", [1, 100])
@pytest.mark.parametrize("base", BASES)
def test_one_key_per_cluster_is_dense_attention(base: str, sharpness: int) -> None:
    q, k, v = draw()
    output = attend(q * sharpness, k, v, [parse_pattern(f"{base}+summary1000+text2")] * 3, GRID)
    torch.testing.assert_close(output, F.scaled_dot_product_attention(q * sharpness, k, v))


def test_a_summary_is_exact_for_the_mean_query_of_a_window() -> None:
    q, k, v = draw(GRID.tokens)
    q = q[:, :, : GRID.t].repeat_interleave(GRID.frame, dim=2)
    output = attend(q, k, v, [parse_pattern("frame+summary4")] * 3, GRID)
    torch.testing.assert_close(output, F.scaled_dot_product_attention(q, k, v))


def test_scattered_copies_of_a_few_keys_are_summarised_exactly() -> None:
    q, k, v = draw(GRID.tokens)
    k = k[:, :, torch.randint(4, (GRID.tokens,), generator=torch.Generator().manual_seed(0))]
    output = attend(q, k, v, [parse_pattern("window-4x4+summary32")] * 3, GRID)
    torch.testing.assert_close(output, F.scaled_dot_product_attention(q, k, v))


def test_keys_join_the_seed_that_the_queries_score_most_alike() -> None:
    residuals, keys, _ = draw(200)[:, 0]
    residuals, keys = residuals * torch.logspace(-2, 1, 8), keys + 50
    seeds = clustering.take_rows(keys, clustering.sampled_queries(keys, None))  # both are spread in the same way
    expected = torch.cdist(keys @ residuals.mT, seeds @ residuals.mT).argmin(2)
    assert torch.equal(clustering.cluster_keys(keys, residuals, seeds.shape[1], None), expected)


@pytest.mark.parametrize(("switch", "on"), [("allow_tf32", True), ("fp32_precision", "tf32")])
def test_keys_are_clustered_without_tf32(switch: str, on: object, monkeypatch: pytest.MonkeyPatch) -> None:
    matmul = torch.backends.cuda.matmul
    if not hasattr(torch.backends.cudnn, "conv") and switch == "fp32_precision":
        pytest.skip("this torch has only the older switch")
    allowed = []

    def product(left: Tensor, right: Tensor) -> Tensor:
        allowed.append(matmul.allow_tf32)
        return torch.matmul(left, right)

    monkeypatch.setattr(Tensor, "__matmul__", product)
    with exact_float32():  # it restores the settings
        setattr(matmul, switch, on)
        clustering.cluster_keys(*draw(20)[:2, 0], 4, None)
        assert (allowed, getattr(matmul, switch)) == ([False] * 3, on)


def test_chunks_do_not_change_the_result(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = attend(*draw(), [PATTERN] * 3, GRID)
    monkeypatch.setattr(summary, "CPU_ELEMENTS", 1)
    monkeypatch.setattr(clustering, "CPU_DISTANCES", 1)
    torch.testing.assert_close(attend(*draw(), [PATTERN] * 3, GRID), whole)


def test_gradients_equal_those_of_the_specification() -> None:
    qkv = draw().requires_grad_()
    fast, plain = (
        torch.autograd.grad(attend(*qkv, [PATTERN] * 3, GRID, backend=backend).sin().sum(), qkv)
        for backend in ("folded", "masked")
    )
    torch.testing.assert_close(fast, plain)


def test_padding_has_no_effect_and_a_bias_of_keys_is_followed() -> None:
    qkv = draw()
    bias = qkv[0, ..., 0].clone()
    bias[0, :, 1], bias[1, :, 100:] = MASKED, MASKED
    output = summary.attend_with_summary(dense_attention, *qkv, PATTERN, GRID, bias)
    for item, head in itertools.product(range(2), range(3)):
        torch.testing.assert_close(output[item, head], summarised(*qkv[:, item, head], PATTERN, GRID, bias[item, head]))

    is_padding = bias == MASKED
    other = summary.attend_with_summary(dense_attention, *qkv + 9 * is_padding[..., None], PATTERN, GRID, bias)
    torch.testing.assert_close(other[~is_padding], output[~is_padding])

    exact = summary.attend_with_summary(dense_attention, *qkv, replace(PATTERN, summary=1000), GRID, bias)
    torch.testing.assert_close(exact, F.scaled_dot_product_attention(*qkv, bias[:, :, None]))
    hidden = summary.attend_with_summary(dense_attention, *qkv, PATTERN, GRID, torch.full_like(bias, MASKED))
    assert hidden.isfinite().all()


@pytest.mark.parametrize("level", [0.0, 3.0])
def test_flat_input_gives_its_value_and_finite_gradients(level: float) -> None:
    qkv = torch.full(draw().shape, level, requires_grad=True)
    output = attend(*qkv, [PATTERN] * 3, GRID)
    torch.testing.assert_close(output, qkv[2])
    assert torch.autograd.grad(output.sum(), qkv)[0].isfinite().all()


@pytest.mark.parametrize("device", ["cpu", pytest.param("cuda", marks=ON_GPU)])
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float16], ids=str)
def test_devices_and_precisions_are_repeatable_and_close_to_float64(device: str, dtype: torch.dtype) -> None:
    exact = draw(width=12).to(dtype).double().requires_grad_()
    expected = attend(*exact, [PATTERN] * 3, GRID)
    qkv = exact.detach().to(device, dtype).requires_grad_()
    first, second = (attend(*qkv.detach(), [PATTERN] * 3, GRID) for _ in range(2))
    assert first.dtype == dtype and torch.equal(first, second)
    assert relative_error(first.cpu(), expected.detach()) < 0.02

    (gradient,) = torch.autograd.grad(attend(*qkv, [PATTERN] * 3, GRID).square().sum(), qkv)
    assert relative_error(gradient.cpu(), torch.autograd.grad(expected.square().sum(), exact)[0]) < 0.04


def test_autocast_does_not_change_the_clusters() -> None:
    arguments = (*draw().float(), [PATTERN] * 3, GRID)
    with torch.autocast("cpu", torch.bfloat16):
        output = attend(*arguments)
    assert relative_error(output, attend(*arguments)) < 0.01


@pytest.mark.parametrize("device", ["cpu", "meta"])
@pytest.mark.parametrize("name", ["window-4x4+summary9+text2", "frame+summary", "window-2x3x5-shift+summary999"])
def test_the_price_is_what_the_flop_counter_sees(name: str, device: str) -> None:
    pattern = parse_pattern(name)

    class Layer(nn.Module):
        def forward(self, qkv: Tensor) -> Tensor:
            return attend(*qkv, [pattern] * 3, GRID)

    counted = count_flops(Layer(), draw(GRID.tokens + pattern.text).float().to(device)).total
    price = pytest.approx(attended_pairs(pattern, GRID), rel=0.002)  # it lacks the seeds' offsets
    assert counted / (2 * 3 * 4 * 8) == price
    assert executed_pairs(pattern, GRID, "folded") == attended_pairs(pattern, GRID)


def test_no_kernel_drops_a_summary_silently() -> None:
    pattern, qkv = parse_pattern("frame+summary"), draw(GRID.tokens).float()
    for backend in ("flex", "varlen"):
        with pytest.raises(UserError, match="summary"):
            attend(*qkv, [pattern] * 3, GRID, backend=backend)
    with pytest.raises(UserError, match="summary"):
        pattern_lse(*qkv, pattern, GRID)
