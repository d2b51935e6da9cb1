from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from profile_attention import describe_patterns, patterns_of_layer

from oasis.attention.patterns import GLOBAL, window
from oasis.routing import FRAME, RoutingTable
from oasis.routing.shares import THIRDS, patterns_by_shares, read_or_build_table


def test_shares_become_heads_and_heads_a_label() -> None:
    cell = window(5, 5, frames=3)
    assert patterns_by_shares(THIRDS, 12) == (GLOBAL,) * 4 + (FRAME,) * 4 + (cell,) * 4
    assert patterns_by_shares(THIRDS, 8) == (GLOBAL,) * 3 + (FRAME,) * 3 + (cell,) * 2
    assert describe_patterns(patterns_by_shares("frame=3,global", 4)) == "3 frame + 1 global"
    assert patterns_by_shares("window-4x4-shift", 2) == (window(4, 4, shift=True),) * 2


@given(st.lists(st.floats(0.01, 100), min_size=1, max_size=3), st.integers(1, 40))
def test_every_head_gets_a_pattern_and_no_share_is_off_by_a_head(weights: list[float], heads: int) -> None:
    names = ["global", "frame", "window-8x8"][: len(weights)]
    result = patterns_by_shares(
        ",".join(f"{name}={weight!r}" for name, weight in zip(names, weights, strict=True)), heads
    )
    assert len(result) == heads
    for pattern, weight in zip((GLOBAL, FRAME, window(8, 8)), weights, strict=False):
        assert abs(result.count(pattern) - heads * weight / sum(weights)) < 1


@pytest.mark.parametrize(
    "text", ["", "somewhere", "global=x", "global=0", "global=-1", "global=inf", "frame,frame", "global=1,"]
)
def test_what_are_no_shares_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"unknown pattern|invalid entry"):
        patterns_by_shares(text, 4)


def test_a_file_gives_its_layers(tmp_path: Path) -> None:
    path = tmp_path / "routing.json"
    table = RoutingTable(model="m", weights_sha256="", patterns={"G": GLOBAL, "F": FRAME}, layers=("GFGF", "FFFF"))
    table.save(path)
    assert patterns_of_layer(str(path), 4) == (FRAME, FRAME, GLOBAL, GLOBAL)
    assert patterns_of_layer(f"{path}:1", 4) == (FRAME,) * 4
    assert read_or_build_table(str(path), "other", 9, 9) == table
    for text, heads in ((str(path), 5), (f"{path}:2", 4), (f"{path}:x", 4)):
        with pytest.raises(ValueError, match="2 layers of 4 heads"):
            patterns_of_layer(text, heads)


def test_shares_make_a_table_of_equal_layers() -> None:
    table = read_or_build_table(THIRDS, "m", 2, 3)
    assert table.layer_patterns(0) == table.layer_patterns(1) == (GLOBAL, FRAME, window(5, 5, frames=3))
