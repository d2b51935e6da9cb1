"""Tokens in the order of a window's cells: attention is the mask's, and a whole network does not notice the order."""

import pytest
import torch
import torch.distributed
from exact import check_against_the_mask, draw_qkv
from hypothesis import given
from hypothesis import strategies as st
from mini_models import network
from strategies import grids, patterns
from torch import Tensor

from oasis.attention.kernels.ordered import attend_in_window_order, single_window, token_order
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.model.loading import route
from oasis.model.sequence_parallel import WindowOrderedTokens, set_attention_backend, share_tokens_over_processes
from oasis.routing import FRAME, Pattern, RoutingTable

CPU = torch.device("cpu")
windows = st.builds(window, st.integers(1, 8), st.integers(1, 8), shift=st.booleans())


@given(st.lists(patterns, min_size=1, max_size=3), windows, st.integers(0, 3), grids)
def test_attention_in_order_equals_the_mask_forward_and_backward(
    heads: list[Pattern], by: Pattern, index: int, grid: Grid
) -> None:
    heads.insert(index, by)
    order, back = token_order(by, grid, CPU)

    def in_order(q: Tensor, k: Tensor, v: Tensor, heads: list[Pattern], grid: Grid) -> Tensor:
        return attend_in_window_order(*(x[:, :, order] for x in (q, k, v)), heads, grid, by)[:, :, back]

    check_against_the_mask(in_order, heads, grid)


def test_heads_of_the_window_are_not_copied() -> None:
    grid, by, recorded = Grid(3, 6, 9), window(4, 3), []
    q, k, v = draw_qkv(grid.tokens, 2)
    attention = torch.nn.functional.scaled_dot_product_attention

    def recording(q: Tensor, k: Tensor, v: Tensor) -> Tensor:
        recorded.extend(x.untyped_storage().data_ptr() for x in (q, k, v))
        return attention(q, k, v)

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(torch.nn.functional, "scaled_dot_product_attention", recording)
        attend_in_window_order(q[:1], k[:1], v[:1], [by, by], grid, by)
    assert recorded == 2 * [x.untyped_storage().data_ptr() for x in (q, k, v)]  # cells of 12x3 and of 6x3 tokens


TABLE = RoutingTable(
    model="little",
    weights_sha256="",
    patterns={"G": GLOBAL, "F": FRAME, "W": window(2, 3), "N": Pattern(kind="neighbour", frames=1)},
    layers=("GFWN", "WWGF"),
)


@pytest.mark.parametrize("size", [(5, 10, 14), (1, 7, 9), (9, 4, 6)])
def test_a_network_does_not_notice_the_order(size: tuple[int, int, int]) -> None:
    model = network(layers=2, heads=4).requires_grad_(False).double()
    route(model, TABLE, None)
    lq = torch.rand(2, 3, *size, generator=torch.Generator().manual_seed(0), dtype=torch.float64) * 2 - 1
    expected = model(lq)
    assert set_attention_backend(model, "ordered") is model and model.dit.backend == "ordered"
    assert isinstance(model.dit.make_tokens(Grid(1, 2, 3), CPU), WindowOrderedTokens)
    torch.testing.assert_close(model(lq), expected, rtol=0, atol=1e-10)


def test_gradients_reach_the_weights_in_either_order() -> None:
    result = []
    for backend in ("folded", "ordered"):
        model = network(layers=2, heads=4).double()
        route(model, TABLE, None)
        set_attention_backend(model, backend)
        lq = torch.rand(1, 3, 5, 8, 10, generator=torch.Generator().manual_seed(0), dtype=torch.float64) * 2 - 1
        model.latents(lq).square().mean().backward()
        result.append([parameter.grad for parameter in model.dit.parameters()])
    for expected, actual in zip(*result, strict=True):
        if expected is not None:
            torch.testing.assert_close(actual, expected, rtol=1e-9, atol=1e-12)


def test_one_window_is_needed_and_what_reads_raster_order_is_refused() -> None:
    assert single_window([GLOBAL, window(2, 3), FRAME, window(2, 3)]) == window(2, 3)
    with pytest.raises(ValueError, match=r"'ordered' .* none"):
        set_attention_backend(network(), "ordered")
    with pytest.raises(ValueError, match="this routing has window-2x3, window-2x3-shift"):
        single_window([window(2, 3), window(2, 3, shift=True)])
    model = network(layers=2, heads=4)
    route(model, TABLE, None)
    set_attention_backend(model, "ordered")
    with pytest.raises(ValueError, match="one process"):
        model.latents(torch.zeros(1, 3, 1, 2, 2), probe=lambda *_: None)
    model.dit.backend = "folded"
    with pytest.raises(ValueError, match=r"'folded' .* ordered"):
        model.latents(torch.zeros(1, 3, 1, 2, 2))
    with pytest.raises(ValueError, match=r"processes .*'ordered'"):
        share_tokens_over_processes(model, torch.distributed.ProcessGroup(0, 1))
