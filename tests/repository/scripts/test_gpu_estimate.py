"""The estimate of a layer's time on a GPU: its counts, and the budget of launches and memory traffic that they keep."""

import pytest
import torch

pytest.importorskip("triton")
from attention_launches import counting, seconds
from estimate_gpu_attention import Layer, estimate_layer

from oasis.attention.patterns import FRAME, GLOBAL, parse_pattern
from oasis.attention.patterns.grid import Grid

FULL, TILE = Grid(9, 45, 80), Grid(6, 30, 50)
SUMMARIES = (parse_pattern("window-9x10+summary256"),) * 12


def test_operators_are_counted_and_views_are_not() -> None:
    x = torch.empty(4000, 8000, dtype=torch.bfloat16, device="meta")
    with counting() as counts:
        (x @ x.T).exp()
    assert [(count.moved, count.flops) for count in counts] == [(160e6, 256e9), (64e6, 0)]
    assert seconds(counts, "A100") == pytest.approx(256e9 / 234e12 + 64e6 / 1.8e12, rel=0.05)
    dense = seconds(Layer(SUMMARIES, FULL).dense(), "H100")
    assert dense == pytest.approx(4 * 12 * 128 * FULL.tokens**2 / 346e12, rel=0.01)


@pytest.mark.parametrize(("grid", "speed"), [(FULL, 11), (TILE, 3.4)], ids=str)
def test_a_layer_with_summary_keys_keeps_its_budget(grid: Grid, speed: float) -> None:
    layer = Layer(SUMMARIES, grid)
    counts, dense = layer.operators(SUMMARIES), layer.dense()
    assert sum(count.launches for count in counts) <= 10
    assert sum(count.moved for count in counts) - dense[0].moved < 0.6e9
    assert all(seconds(dense, gpu) / seconds(counts, gpu) > speed for gpu in ("A100", "H100"))


@pytest.mark.parametrize("name", ["window-3x5x5", "sliding-r1x2x2"])
def test_the_routings_of_the_paper_get_no_slower(name: str) -> None:
    rows = estimate_layer(Layer((GLOBAL,) * 4 + (FRAME,) * 4 + (parse_pattern(name),) * 4, FULL))
    assert rows["default"]["launches"] <= 20 and rows["triton"]["launches"] <= 20
    assert all(rows["default"][gpu] >= rows["torch"][gpu] for gpu in ("A100", "H100"))
