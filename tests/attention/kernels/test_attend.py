"""Every fast path against the mask, on small ragged grids, in float64, forward and backward."""

from dataclasses import replace

import pytest
import torch
from einops import rearrange
from exact import ROUNDING, check_against_the_mask, draw_qkv
from hypothesis import given
from hypothesis import strategies as st
from strategies import grids, patterns

from oasis.attention.kernels import BACKENDS, attend
from oasis.attention.kernels.folded import runs_of_equal_patterns
from oasis.attention.kernels.masked import masked, pattern_mask
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.routing import FRAME, Pattern

heads_patterns = st.lists(patterns, min_size=1, max_size=4)


def allowed(pattern: Pattern, query: tuple[int, int, int], key: tuple[int, int, int]) -> bool:
    """ASR's key sets, one pair at a time."""
    t, u = query[0], key[0]
    if pattern.kind == "window":
        assert pattern.size is not None
        cells = zip(query[-len(pattern.size) :], key[-len(pattern.size) :], pattern.size, pattern.shifts, strict=True)
        return all((q + shift) // side == (k + shift) // side for q, k, side, shift in cells)
    if pattern.kind == "sliding":
        assert pattern.radius is not None
        axes = zip(query[-len(pattern.radius) :], key[-len(pattern.radius) :], pattern.radius, strict=True)
        return all(abs(q - k) <= reach for q, k, reach in axes)
    reach = {"global": 99, "frame": 0, "neighbour": pattern.frames}[pattern.kind]
    assert reach is not None
    return abs(t - u) <= reach


@given(patterns, st.builds(Grid, st.integers(1, 3), st.integers(1, 4), st.integers(1, 4)))
def test_mask_is_the_definition_pair_by_pair(pattern: Pattern, grid: Grid) -> None:
    positions = [(t, y, x) for t in range(grid.t) for y in range(grid.h) for x in range(grid.w)]
    expected = torch.tensor([[allowed(pattern, query, key) for key in positions] for query in positions])
    assert torch.equal(pattern_mask(pattern, grid), expected)


@given(heads_patterns, st.sampled_from([0, 0, 1, 5]), grids)
def test_folded_equals_the_mask_forward_and_backward(head_patterns: list[Pattern], text: int, grid: Grid) -> None:
    check_against_the_mask(attend, [replace(pattern, text=text) for pattern in head_patterns], grid)


@given(heads_patterns, grids)
def test_a_change_outside_the_key_set_changes_nothing(head_patterns: list[Pattern], grid: Grid) -> None:
    q, k, v = draw_qkv(grid.tokens, len(head_patterns), batch=1)
    before = attend(q, k, v, head_patterns, grid)
    key = grid.tokens // 2
    k[:, :, key], v[:, :, key] = 3.0, 1e6
    changed = (attend(q, k, v, head_patterns, grid) != before).any(dim=-1)[0]
    sees = torch.stack([pattern_mask(pattern, grid)[:, key] for pattern in head_patterns])
    assert not (changed & ~sees).any()
    assert changed[sees].all()


@pytest.mark.parametrize("backend", ["masked", "folded"])
def test_clips_of_a_batch_do_not_mix_and_heads_may_be_permuted(backend: str) -> None:
    grid = Grid(3, 5, 7)
    chosen = [GLOBAL, window(2, 3), window(2, 3), FRAME, window(4, 4, shift=True), GLOBAL]
    q, k, v = draw_qkv(grid.tokens, len(chosen))
    out = attend(q, k, v, chosen, grid, backend=backend)
    alone = torch.cat([attend(q[[i]], k[[i]], v[[i]], chosen, grid, backend=backend) for i in range(2)])
    torch.testing.assert_close(out, alone, rtol=ROUNDING, atol=ROUNDING)
    order = [4, 1, 0, 5, 3, 2]
    permuted = attend(q[:, order], k[:, order], v[:, order], [chosen[i] for i in order], grid, backend=backend)
    torch.testing.assert_close(permuted, out[:, order], rtol=ROUNDING, atol=ROUNDING)


def test_layout_of_a_projection_is_taken_as_it_is() -> None:
    grid = Grid(2, 3, 5)
    q, k, v = (rearrange(x, "b heads n d -> b n (heads d)") for x in draw_qkv(grid.tokens, 3))
    q, k, v = (rearrange(x.contiguous(), "b n (heads d) -> b heads n d", heads=3) for x in (q, k, v))
    chosen = [FRAME, GLOBAL, window(2, 2)]
    expected = masked(q, k, v, chosen, grid)
    torch.testing.assert_close(attend(q, k, v, chosen, grid), expected, rtol=ROUNDING, atol=ROUNDING)


def test_patterns_that_see_every_key_are_dense_attention() -> None:
    grid = Grid(1, 4, 6)
    q, k, v = draw_qkv(grid.tokens, 3)
    expected = attend(q, k, v, [GLOBAL] * 3, grid)
    actual = attend(q, k, v, [FRAME, window(9, 9), Pattern(kind="neighbour", frames=3)], grid)
    torch.testing.assert_close(actual, expected, rtol=ROUNDING, atol=ROUNDING)


def test_groups_are_the_runs_of_equal_neighbours() -> None:
    chosen = [GLOBAL, GLOBAL, FRAME, GLOBAL]
    assert runs_of_equal_patterns(chosen) == [(GLOBAL, slice(0, 2)), (FRAME, slice(2, 3)), (GLOBAL, slice(3, 4))]
    assert runs_of_equal_patterns([]) == []  # a layer without a global head has none to time for `varlen`


TEXT = [replace(GLOBAL, text=3), replace(FRAME, text=3)]


@pytest.mark.parametrize(
    ("backend", "tokens", "chosen", "message"),
    [
        ("dense", 4, [GLOBAL, FRAME], rf"'dense'.* {', '.join(BACKENDS)}"),
        ("folded", 4, [GLOBAL], "2 heads but 1 patterns"),
        ("folded", 6, [GLOBAL, FRAME], r"6 tokens .* 1x2x2 has 4$"),
        ("folded", 7, [TEXT[0], FRAME], r"text tokens .0 and 3"),
        ("folded", 6, TEXT, r"6 tokens .* 1x2x2 .* 3 text"),
        ("flex", 7, TEXT, r"'flex' .* text tokens"),
        ("varlen", 7, TEXT, r"'varlen' .* text tokens"),
        ("flex", 4, [FRAME, FRAME], r"'flex' .* float64"),
        ("varlen", 4, [GLOBAL, FRAME], r"CUDA .* float64 on cpu"),
    ],
)
def test_requests_that_do_not_fit_are_refused_by_name(
    backend: str, tokens: int, chosen: list[Pattern], message: str
) -> None:
    with pytest.raises(ValueError, match=message):
        attend(*draw_qkv(tokens, 2), chosen, Grid(1, 2, 2), backend=backend)


def test_flex_has_no_gradients_on_the_cpu() -> None:
    q = torch.zeros(1, 1, 4, 8)
    with pytest.raises(ValueError, match=r"'flex' .* gradients"):
        attend(q.clone().requires_grad_(), q, q, [FRAME], Grid(1, 2, 2), backend="flex")
