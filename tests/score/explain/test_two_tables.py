"""Two tables of the same clips or frames: what differs is named."""

import math
import re
from pathlib import Path

import pytest
from messages import assert_mentions

from oasis.cli import main

MINE = "clip,psnr,ssim\na,20.123,0.5123\nb,25.5,0.7\nc,30.25,0.8\n"
SERIES = [30 + 3 * math.sin(1.7 * number) + 0.1 * number for number in range(14)]
FRAMES = "frame,psnr\n" + "".join(f"{number},{value}\n" for number, value in enumerate(SERIES))


def frames(values: list[float], first: int = 0) -> str:
    return "n;PSNR\n" + "".join(
        f"{number};{value:.2f}\n".replace(".", ",") for number, value in enumerate(values, first)
    )


CASES = {
    "the same": (MINE, "Clip;PSNR;SSIM\r\na;20,12;0,512\r\nb;25,50;0,70\r\nc;30,25;0,80\r\nAverage;9;0,6\r\n", "agree"),
    "another range": (MINE, "clip,psnr\na,18.80\nb,24.18\nc,28.93\n", "limited-range.*full-range"),
    "per cent": (MINE, "clip,ssim\na,51.23\nb,70.00\nc,80.00\n", "ours times 100"),
    "one clip": (MINE, "clip,psnr\na,20.12\nb,25.50\nc,29.25\n", "1 of 3 clips differ .*c -1; the other 2 agree"),
    "names swapped": (MINE, "clip,psnr\na,25.50\nb,20.12\nc,30.25\n", "their a .* b, their b .* a"),
    "a clip missing": (MINE, "clip,psnr\na,20.12\nb,25.50\n", "our table has c"),
    "equal frames": (FRAMES, frames(SERIES), "all frames agree"),
    "counted from 1": (FRAMES, frames(SERIES, first=1), "all frames agree"),
    "an offset": (FRAMES, frames(SERIES[2:]), "their frame 0 .* frame 2"),
    "in text order": (FRAMES, frames([SERIES[n] for n in sorted(range(14), key=str)]), "sorted alphabetically"),
    "some frames": (FRAMES, frames([v + (n in (5, 6, 9)) for n, v in enumerate(SERIES)]), "frames 5 to 6, 9 differ"),
}


@pytest.mark.parametrize("case", CASES)
def test_what_differs_is_named(case: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    mine, theirs, expected = CASES[case]
    (tmp_path / "mine.csv").write_text(mine, encoding="utf-8")
    (tmp_path / "theirs.csv").write_text(theirs, encoding="utf-8", newline="")
    status = main(["score", "--explain", str(tmp_path / "mine.csv"), str(tmp_path / "theirs.csv")])
    assert status == (expected not in ("agree", "all frames agree"))
    output = capsys.readouterr().out
    assert re.search(expected, output), output


def test_tables_without_a_common_metric_are_rejected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "mine.csv").write_text(MINE, encoding="utf-8")
    (tmp_path / "theirs.csv").write_text("clip,lpips\na,0.2\n", encoding="utf-8")
    assert main(["score", "--explain", str(tmp_path / "mine.csv"), str(tmp_path / "theirs.csv")]) == 2
    assert_mentions(capsys.readouterr().err, "metrics common")
