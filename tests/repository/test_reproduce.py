"""The command that sets our numbers beside reported ones: one pair from frames to verdict, and the committed table."""

from collections.abc import Callable
from pathlib import Path

import pytest
import reproduce

REPORTS = Path(__file__).parents[2] / "reports"


@pytest.mark.slow
@pytest.mark.exhaustive  # CI checks bicubic on a clip of REDS4, in tests/benchmark
def test_bicubic_on_vid4_has_every_reported_digit(shared: Callable[[str], Path], tmp_path: Path) -> None:
    gt = shared("data/testsets/vid4")
    assert reproduce.reproduce("bicubic", "vid4-bi", gt, "psnr@y", tmp_path, None) == 0
    table = (tmp_path / "reproduced.md").read_text(encoding="utf-8")
    assert "| bicubic | vid4-bi | `psnr@y` | 23.78 | 23.7805 | every digit |" in table
    assert "| bicubic | vid4-bi | `ssim@y` | 0.6347 | 0.6347 | every digit |" in table


def test_the_committed_table_follows_from_the_committed_rows() -> None:
    lines = list(reproduce.table_lines(REPORTS / "results"))
    assert (REPORTS / "studies" / "reproduced.md").read_text(encoding="utf-8").splitlines() == lines
    assert sum("| every digit |" in line for line in lines) >= 6


@pytest.mark.parametrize(
    ("reported", "mean", "expected"),
    [
        ("27.24", 27.2383, "every digit"),
        ("27.24", 27.2449, "every digit"),
        ("27.24", 27.2451, "differs by +0.01: why"),
        ("0.8319", 0.83176, "differs by -0.0001: why"),
        ("27.2694", 27.1, "differs by -0.1694: why"),
    ],
)
def test_verdicts(reported: str, mean: float, expected: str) -> None:
    assert reproduce.compare_with_reported(reported, mean, "why") == expected
