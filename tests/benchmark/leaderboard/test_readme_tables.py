"""The README's tables follow from the stored rows, and write_pages.py keeps them so."""

import runpy
import shutil
from pathlib import Path

import board_rows
import pandas as pd
import pytest
from messages import raises_about
from pages.readme import outdated_readme
from write_pages import update_pages

from oasis.benchmark.leaderboard import rows

ROOT = Path(__file__).parents[3]
README = "Before.\n\n<!-- generated: own-set:psnr -->\nold\n<!-- end -->\n\nAfter.\n"
COLUMNS = "videolq:niqe own-set:psnr videolq:time"


def table_rows(text: str) -> list[str]:
    return [line for line in text.splitlines() if line.startswith("|")][2:]


def score_on_videolq(folder: Path, method: str, niqe: float, seconds: float) -> None:
    scores = board_rows.of_values(method, [niqe - 1, niqe + 1], dataset="videolq", measure="niqe@pyiqa")
    scores += board_rows.of_values(method, [seconds / 10] * 2, dataset="videolq", measure="clipiqa@dove")
    board_rows.scores(
        folder,
        f"{method}-videolq.csv",
        scores,
        fingerprint={"bench": {"seconds": seconds} | board_rows.weights(method)},
    )


@pytest.fixture
def reports(tmp_path: Path) -> Path:
    psnr = {"one": [30.0, 31.0], "one-reduced": [30.0, 30.0], "two": [20.0, 22.0], "other": [25.0, 25.0]}
    folder = board_rows.board(tmp_path / "reports", psnr)
    for method, niqe, seconds in (("one", 6.0, 3.0), ("one-reduced", 6.25, 2.0), ("two", 5.0, 9.0)):
        score_on_videolq(folder, method, niqe, seconds)
    (tmp_path / "README.md").write_text(README)
    return folder


def test_the_script_finds_and_updates_a_stale_readme(reports: Path, capsys: pytest.CaptureFixture[str]) -> None:
    readme = reports.parent / "README.md"
    assert update_pages(reports, stale=False) == 0
    text = readme.read_text(encoding="utf-8")
    assert text.startswith("Before.\n") and text.endswith("\nAfter.\n") and "old" not in text
    assert table_rows(text) == ["| One | 30.50 |", "| Other | 25.00 |", "| Two | 21.00 |"]
    assert update_pages(reports, stale=True) == 0
    text = text.replace("30.50", "39.00")
    readme.write_text(text, encoding="utf-8")
    capsys.readouterr()
    assert update_pages(reports, stale=True) == 1
    assert [line.partition(":")[0] for line in capsys.readouterr().out.splitlines()] == [str(readme)]
    assert readme.read_text(encoding="utf-8") == text


def test_the_short_leaderboard_has_the_originals_with_all_columns(reports: Path) -> None:
    (reports.parent / "README.md").write_text(README.replace("own-set:psnr", COLUMNS))
    (text,) = outdated_readme(rows.load(reports / "results", reports / "methods"), reports).values()
    assert table_rows(text) == ["| Two | 5.00 | 21.00 | 9.00 |", "| One | 6.00 | 30.50 | 3.00 |"]


@pytest.mark.parametrize("column", ["udm10:niqe", "videolq:psnr", "videolq"])
def test_a_column_without_rows_is_refused(column: str, reports: Path) -> None:
    (reports.parent / "README.md").write_text(README.replace("own-set:psnr", column))
    with raises_about(column):
        update_pages(reports, stale=False)


def test_the_atlas_shows_the_rows_of_videolq_apart_from_vid4(tmp_path: Path) -> None:
    stored = shutil.copytree(ROOT / "reports" / "redundancy", tmp_path / "stored")
    clips = pd.read_csv(stored / "key_frames.csv").dropna(subset="original_psnr")
    row = {"network": "rlfn", "step": 1, "clip": "035", "frames": 20, "size": "48x64", "computed": 0.5}
    row |= {"original_seconds": 6, "lossless_seconds": 5, "every_frame_seconds": 4.4, "key_frames_seconds": 4}
    added = pd.DataFrame([row])
    pd.concat([clips, added]).to_csv(stored / "key_frames.csv", index=False)
    page = runpy.run_path(str(ROOT / "benchmarks" / "experiments" / "redundancy_atlas.py"))["page_text"](stored)
    assert "| VideoLQ 035 | 48x64 | 50 % | **1.10x** | 1.25x | 1.50x |  |  |" in page
