"""What backends multiply, counted from shapes, against what they really do."""

from collections import Counter

import torch
from hypothesis import example, given
from hypothesis import strategies as st
from strategies import grids, patterns
from torch import Tensor

from oasis.attention.kernels.flex import block_mask
from oasis.attention.kernels.folded import attend_in_cells
from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.axes import Tile
from oasis.attention.patterns.blocks import BLOCK, needed_blocks
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import EXACT, attended_pairs, executed_pairs, folded_calls, padded_pairs
from oasis.routing import FRAME, Pattern

CPU = torch.device("cpu")
larger = st.builds(Grid, st.integers(1, 5), st.integers(1, 13), st.integers(1, 13))


def recorded_calls(pattern: Pattern, grid: Grid) -> Counter[Tile]:
    """Run `fold` and write down every dense attention that it asks for, cells of a batch counted each."""
    calls: Counter[Tile] = Counter()

    def inner(q: Tensor, k: Tensor, v: Tensor, mask: Tensor | None) -> tuple[Tensor]:
        calls[Tile(q.shape[2], k.shape[2])] += q.shape[0]
        return (q,)

    x = torch.zeros(1, 1, grid.tokens, 2)
    attend_in_cells(inner, x, x, x, pattern, grid)
    return calls


@given(patterns, grids, st.integers(1, 9), st.integers(1, 9))
def test_folded_executes_the_rectangles_that_it_is_counted_for(
    pattern: Pattern, grid: Grid, rows: int, keys: int
) -> None:
    calls = recorded_calls(pattern, grid)
    assert folded_calls(pattern, grid) == calls
    assert executed_pairs(pattern, grid, "folded") == sum(call.queries * call.keys * n for call, n in calls.items())
    tiles = sum(-(-call.queries // rows) * -(-call.keys // keys) * n for call, n in calls.items())
    assert executed_pairs(pattern, grid, "folded", Tile(rows, keys)) == tiles * rows * keys


@given(patterns, larger)
@example(window(1, 3, shift=True), Grid(1, 1, 250))  # a window begins where a block does, which no other shift gives
def test_flex_visits_the_blocks_that_hold_an_allowed_pair(pattern: Pattern, grid: Grid) -> None:
    mask = pattern_mask(pattern, grid)
    count = -(-grid.tokens // BLOCK)
    padded = torch.zeros(count * BLOCK, count * BLOCK, dtype=torch.bool)
    padded[: grid.tokens, : grid.tokens] = mask
    needed = int(padded.unflatten(0, (count, -1)).unflatten(2, (count, -1)).any(dim=3).any(dim=1).sum())
    assert sum(map(sum, needed_blocks(pattern, grid)[0])) == needed
    listed = block_mask((pattern,), grid, CPU)
    assert listed.full_kv_num_blocks is not None
    assert needed == int(listed.kv_num_blocks.sum()) + int(listed.full_kv_num_blocks.sum())
    assert executed_pairs(pattern, grid, "flex") == needed * 128 * 128


def test_folded_wastes_nothing_but_the_halo_of_sliding_patterns() -> None:
    grid = Grid(3, 11, 13)
    for pattern in (GLOBAL, FRAME, window(4, 5), window(4, 5, shift=True), Pattern(kind="neighbour", frames=1)):
        assert executed_pairs(pattern, grid, "folded") == attended_pairs(pattern, grid)
        assert executed_pairs(pattern, grid, "varlen") == attended_pairs(pattern, grid)
    sliding = Pattern(kind="sliding", radius=(1, 2))
    assert executed_pairs(sliding, grid, "folded") == 9 * (3 * 5 * 7) * (3 * 5 * 9) > attended_pairs(sliding, grid)


def test_a_window_of_eight_fills_a_fraction_of_the_blocks_that_flex_visits_for_it() -> None:
    grid = Grid(9, 45, 80)  # 33 frames of 720x1280 in the full-size model
    useful = attended_pairs(window(8, 8), grid)
    assert 13 < executed_pairs(window(8, 8), grid, "flex") / useful < 14
    assert executed_pairs(window(8, 8), grid, "folded") == useful


def test_tiles_pad_both_sides() -> None:
    assert padded_pairs(Tile(65, 3), Tile(64, 32)) == 128 * 32
    assert padded_pairs(Tile(65, 3), EXACT) == 65 * 3
