"""The figures of the paper's reported numbers: their content, and that no labels overlap."""

import itertools
import re
from pathlib import Path

import board_rows
import pandas as pd
import pytest
from matplotlib.figure import Figure
from matplotlib.transforms import Bbox

from oasis.cli import main
from oasis.report import paper
from oasis.report.board import rows

REPORTS = Path(__file__).parents[3] / "reports"
NUMBERS = (("DOVER", "true", 0.7, 0.2), ("LPIPS", "false", 0.2, 0.3))


def overlaps(figure: Figure) -> list[tuple[str, str]]:
    """Return the pairs of texts that overlap, and texts that lie over a point or leave the figure."""
    figure.draw_without_rendering()
    (axes,) = figure.axes
    boxes = [(text.get_text(), text.get_window_extent()) for text in axes.texts if text.get_text()]
    for line in axes.lines:
        if line.get_marker() == "o":
            ((x, y),) = axes.transData.transform(line.get_xydata())
            boxes.append((f"point {x:.0f}", Bbox.from_extents(x - 6, y - 6, x + 6, y + 6)))
    outside = [
        (name, "edge") for name, box in boxes if not figure.bbox.containsx(box.x1) or not figure.bbox.containsx(box.x0)
    ]
    return outside + [(a, b) for (a, one), (b, other) in itertools.combinations(boxes, 2) if one.overlaps(other)]


@pytest.mark.slow
def test_nothing_overlaps_in_the_committed_numbers() -> None:
    results = REPORTS / "results"
    reported = rows._read_published_values(results)
    scores = reported[reported["protocol"] == paper.PROTOCOL].sort_values("line")
    efficiency = pd.read_csv(results / rows.EFFICIENCY)
    runtimes = efficiency[efficiency["source"].str.startswith(paper.TEASER)]
    table, teaser = (
        paper.draw_table(scores, paper.THEMES["dark"]),
        paper.draw_teaser(scores, runtimes, paper.THEMES["dark"]),
    )
    assert overlaps(table) == overlaps(teaser) == []
    assert re.findall(r"\d+", table.axes[0].get_title()) == ["18", "30", "9"]  # first places, rows, second places
    assert sum(line.get_marker() == "o" for line in teaser.axes[0].lines) == 7


@pytest.mark.slow
def test_the_report_draws_them_and_notices_a_changed_number(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = board_rows.board(tmp_path, {"one": [30.0] * 8})
    lines = [
        f"{name},,MVSR4x,{metric},{value},{up},OASIS,figs/table.png"
        for metric, up, *values in NUMBERS
        for name, value in zip(("OASIS", "<b>"), values, strict=True)
    ]
    board_rows.reported(folder, *lines)
    runtimes = [f"{name},1.5,{seconds},,,,{paper.TEASER}" for name, seconds in (("OASIS", 4), ("<b>", 25))]
    head = "method,params_b,runtime_s,hardware,frames,resolution,source"
    (folder / "results" / rows.EFFICIENCY).write_text("\n".join([head, *runtimes, ""]), encoding="utf-8")
    assert main(["report", "--folder", str(folder)]) == 0
    names = {f"{name}-{theme}.svg" for name in ("table", "teaser") for theme in ("light", "dark")}
    assert {path.name for path in (folder / "oasis-paper").iterdir()} == names
    (folder / "index.html").unlink()  # the page takes time
    board_rows.reported(folder, *lines[:-1], lines[-1].replace("0.3", "0.9"))
    capsys.readouterr()
    assert main(["report", "--folder", str(folder), "--stale"]) == 1
    stale = [line.partition(":")[0] for line in capsys.readouterr().out.splitlines() if "oasis-paper" in line]
    assert [Path(name).name for name in stale] == ["table-dark.svg", "table-light.svg"]
