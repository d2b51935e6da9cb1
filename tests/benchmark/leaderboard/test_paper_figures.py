"""The table and the figure of the paper's reported numbers."""

import itertools
from pathlib import Path

import board_rows
import pandas as pd
import pytest
from matplotlib.text import Text
from pages import oasis_paper
from write_pages import update_pages

from oasis.benchmark.leaderboard import paper_table, rows

REPORTS = Path(__file__).parents[3] / "reports"
NUMBERS = (("DOVER", "true", 0.7, 0.2), ("LPIPS", "false", 0.2, 0.3))


MARKS_OF_THE_PAPER = {  # the columns of the red and the blue value of each row in jp-guo/OASIS, figs/table.png
    "UDM10": "87 87 87 82 81 48",
    "SPMCS": "83 78 87 28 82 58",
    "YouHQ40": "83 78 87 28 86 48",
    "RealVSR": "31 17 81 83 84 28",
    "MVSR4x": "8 78 8 8 81 524",
}
SLIPS_OF_THE_PAPER = {
    ("YouHQ40", "PSNR"): "87",  # it marks 23.17 as second, although SeedVR2 has 23.61
    ("MVSR4x", "PSNR"): "83",  # in these three rows, it marks no second
    ("MVSR4x", "LPIPS"): "83",
    ("MVSR4x", "CLIP-IQA"): "81",
    ("MVSR4x", "E*warp"): "54",  # it marks both 0.62 and 0.66 as second
}


def test_the_papers_values_get_the_papers_marks_and_a_labelled_teaser() -> None:
    results = REPORTS / "results"
    reported = rows._read_published_values(results)
    scores = reported[reported["protocol"] == oasis_paper.PROTOCOL].sort_values("line")
    (table,) = paper_table.printed_tables(oasis_paper.reported_tables(scores))
    marks = {}
    for index, column in enumerate(table.columns):
        cells = list(enumerate((line.cells[index] for line in table.lines), start=1))
        numbers = [number for number, cell in cells if cell.best] + [number for number, cell in cells if cell.second]
        marks[column.dataset, column.name] = "".join(map(str, numbers))
    expected = dict(zip(marks, " ".join(MARKS_OF_THE_PAPER.values()).split(), strict=True))
    assert marks == expected | SLIPS_OF_THE_PAPER
    efficiency = pd.read_csv(results / rows.EFFICIENCY)
    (axes,) = oasis_paper.draw_teaser(scores, efficiency[efficiency["source"].str.startswith(oasis_paper.TEASER)]).axes
    boxes = [Text.get_window_extent(label) for label in axes.texts]
    assert len(boxes) == 7 and not any(one.overlaps(other) for one, other in itertools.combinations(boxes, 2))


@pytest.mark.slow
def test_the_script_draws_them_and_notices_a_changed_number(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = board_rows.board(tmp_path, {"one": [30.0] * 8})
    lines = [
        f"{name},,MVSR4x,{metric},{value},{up},OASIS,figs/table.png"
        for metric, up, *values in NUMBERS
        for name, value in zip(("OASIS", "<b>"), values, strict=True)
    ]
    board_rows.reported(folder, *lines)
    runtimes = [f"{name},1.5,{seconds},,,,{oasis_paper.TEASER}" for name, seconds in (("OASIS", 4), ("<b>", 25))]
    head = "method,params_b,runtime_s,hardware,frames,resolution,source"
    (folder / "results" / rows.EFFICIENCY).write_text("\n".join([head, *runtimes, ""]), encoding="utf-8")
    assert update_pages(folder, stale=False) == 0
    names = {"table.md", "table.tex", "teaser.png", "teaser.svg", "teaser.pdf"}
    assert {path.name for path in (folder / "oasis-paper").iterdir()} == names
    board_rows.reported(folder, *lines[:-1], lines[-1].replace("0.3", "0.9"))
    capsys.readouterr()
    assert update_pages(folder, stale=True) == 1
    stale = [line.partition(":")[0] for line in capsys.readouterr().out.splitlines() if "oasis-paper" in line]
    assert [Path(name).name for name in stale] == ["table.md", "table.tex"]
