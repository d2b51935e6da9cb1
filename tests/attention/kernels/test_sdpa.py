"""Dense backends by name: the fastest, and the one that folded attention prefers for a pattern."""

from collections.abc import Callable
from contextlib import nullcontext

import pytest
import torch
import torch.nn.functional as F

from oasis.attention.kernels import attend, sdpa
from oasis.attention.kernels.folded import fastest_backends, usual_group_sizes
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.model.layers import padding_key_bias
from oasis.routing import FRAME, Pattern

GRID = Grid(2, 5, 7)


def test_the_cpu_has_one_dense_backend() -> None:
    q, k, v = torch.randn(3, 1, 2, 16, 8)
    assert sdpa.fastest_backend(lambda: pytest.fail("called"), q.device) == sdpa.PLAIN
    expected = F.scaled_dot_product_attention(q, k, v)
    for context in (sdpa.force_backend(sdpa.PLAIN), sdpa.prefer_backend(sdpa.PLAIN)):
        with context:
            assert torch.equal(F.scaled_dot_product_attention(q, k, v), expected)


def test_every_group_of_heads_prefers_the_backend_of_its_pattern(monkeypatch: pytest.MonkeyPatch) -> None:
    preferred = []
    monkeypatch.setattr(sdpa, "prefer_backend", lambda name: preferred.append(name) or nullcontext())
    q, k, v = torch.randn(3, 1, 4, GRID.tokens, 8)
    heads = [GLOBAL, FRAME, FRAME, window(2, 2)]
    with sdpa.use_backends({GLOBAL: "sdpa-flash", FRAME: "sdpa-math"}):
        with sdpa.use_backends({FRAME: "sdpa-cudnn", window(2, 2): "sdpa-efficient"}):
            attend(q, k, v, heads, GRID)
        assert preferred == ["sdpa-cudnn", "sdpa-efficient"]
        attend(q, k, v, heads, GRID)
    attend(q, k, v, heads, GRID)
    assert preferred == ["sdpa-cudnn", "sdpa-efficient", "sdpa-flash", "sdpa-math"]


def test_a_preferred_backend_changes_nothing_but_rounding() -> None:
    q, k, v = torch.randn(3, 1, 3, GRID.tokens, 8, dtype=torch.float64)
    heads = [GLOBAL, FRAME, window(2, 3)]
    with sdpa.use_backends(dict.fromkeys(heads, "sdpa-math")):
        result = attend(q, k, v, heads, GRID)
    torch.testing.assert_close(result, attend(q, k, v, heads, GRID, backend="masked"), rtol=1e-12, atol=1e-12)


def test_on_the_cpu_nothing_is_timed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sdpa, "fastest_backend", lambda *_: pytest.fail("timed"))
    result = fastest_backends([[GLOBAL, GLOBAL, FRAME], [window(2, 2)] * 3], GRID, 8, torch.zeros(1))
    assert result == {GLOBAL: "sdpa", FRAME: "sdpa", window(2, 2): "sdpa"}


def test_the_usual_number_of_heads_is_timed() -> None:
    layers = [
        [GLOBAL] * 4,
        [GLOBAL] * 3 + [FRAME],
        [GLOBAL] * 3 + [FRAME] * 2,
        [window(2, 2)] * 2 + [GLOBAL, window(2, 2)],
    ]
    assert usual_group_sizes(layers) == {GLOBAL: 3, FRAME: 2, window(2, 2): 2}


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_torch_fixes_the_order_of_its_kernels_before_one_is_preferred(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a process that finds the kernels chosen already would compute with others than the one that chose them."""
    calls = []
    attention, kernel = F.scaled_dot_product_attention, sdpa.sdpa_kernel
    monkeypatch.setattr(
        F, "scaled_dot_product_attention", lambda *args, **kwargs: calls.append("call") or attention(*args, **kwargs)
    )
    monkeypatch.setattr(sdpa, "sdpa_kernel", lambda *args, **kwargs: calls.append("prefer") or kernel(*args, **kwargs))
    sdpa.fix_kernel_order.cache_clear()
    q, k, v = torch.randn(3, 1, 2, GRID.tokens, 64, device="cuda", dtype=torch.bfloat16)
    with sdpa.use_backends({GLOBAL: "sdpa-math"}):
        attend(q, k, v, [GLOBAL, GLOBAL], GRID)
        attend(q, k, v, [GLOBAL, GLOBAL], GRID)
    assert calls == ["call", "prefer", "call", "prefer", "call"]


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_the_backend_with_the_least_median_wins_and_the_one_that_holds_all_scores_runs_last(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # A warm-up and five rounds each of flash, cudnn and efficient: the medians are 4, 3.5 and 8.
    seconds = iter([0.1, 5, 1, 4, 9, 1, 99, 3, 9, 3.5, 3, 9, 0.1, 8, 8, 8, 8, 8])

    def clock(call: Callable[[], None]) -> float:
        call()
        return next(seconds)

    monkeypatch.setattr("oasis.attention.kernels.timing._seconds", clock)
    q, k, v = torch.randn(3, 1, 4, 512, 64, device="cuda", dtype=torch.bfloat16)
    assert sdpa.fastest_backend(lambda: F.scaled_dot_product_attention(q, k, v), q.device) == "sdpa-cudnn"
    with sdpa.prefer_backend("sdpa-flash"):  # a mask, which flash attention does not take
        F.scaled_dot_product_attention(q, k, v, attn_mask=torch.zeros(1, 512, device="cuda", dtype=q.dtype))
    wide = [x.double() for x in (q, k, v)]
    assert sdpa.fastest_backend(lambda: F.scaled_dot_product_attention(*wide), q.device) == "sdpa-math"


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float32])
def test_the_key_that_stands_for_all_padding_is_weighed_rightly_on_cuda(dtype: torch.dtype) -> None:
    # 65 keys and a bias: PyTorch issue 191937 tells of silently wrong results at lengths of 1 mod 32 with a mask.
    q, k, v = (torch.randn(1, 4, length, 128, device="cuda", dtype=dtype) for length in (300, 65, 65))
    bias = padding_key_bias(64, 448, like=k)
    assert bias is not None
    with sdpa.force_backend("sdpa-math"):
        expected = F.scaled_dot_product_attention(*(x.double() for x in (q, k, v)), attn_mask=bias.double())
    for name in (None, *sdpa.FUSED):
        with sdpa.prefer_backend(name) if name else nullcontext():
            result = F.scaled_dot_product_attention(q, k, v, attn_mask=bias)
        torch.testing.assert_close(result.double(), expected, rtol=0, atol=8 * torch.finfo(dtype).eps * 4)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_every_pattern_gets_a_backend_on_cuda_and_attention_with_it_is_the_mask_s() -> None:
    sliding = Pattern(kind="sliding", radius=(1, 2))  # its mask is none of flash attention's
    heads, grid = [GLOBAL, FRAME, window(4, 4), sliding], Grid(3, 9, 14)
    q, k, v = torch.randn(3, 1, 4, grid.tokens, 64, device="cuda", dtype=torch.bfloat16)
    result = fastest_backends([heads], grid, 64, q)
    assert (
        set(result) == set(heads)
        and set(result.values()) <= set(sdpa.NAMES) - {sdpa.PLAIN}
        and result[sliding] != "sdpa-flash"
    )
    with sdpa.use_backends(result):
        out = attend(q, k, v, heads, grid)
    expected = attend(q.double(), k.double(), v.double(), heads, grid, backend="masked")
    torch.testing.assert_close(out.double(), expected, rtol=0, atol=2e-2)
