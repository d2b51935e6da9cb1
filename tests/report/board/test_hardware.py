"""A table says on which hardware its times were measured."""

import board_rows
import pytest

from oasis.report.board import figures, rows
from oasis.report.board.measured import scored_datasets


def timed_on(folder, hardware, busy=False):
    for number, (method, name) in enumerate(hardware.items()):
        board_rows.card(folder, method)
        scores = board_rows.of_values(method, [30.0, 31.0 + number], dataset="timed")
        fingerprint = {"bench": {"seconds": 1.0 + number, "hardware": name, "busy": busy}}
        board_rows.scores(folder, f"{method}-timed.csv", scores, fingerprint=fingerprint)
    return rows.load(folder / "results", folder / "methods")


def test_the_plot_marks_a_copy_from_other_hardware_and_does_not_join_it(tmp_path):
    loaded = timed_on(tmp_path, {"one": "A100", "one-reduced": "A100", "two": "A100", "two-reduced": "H100"})
    (axes,) = figures.draw_quality(figures.quality_and_time(loaded)).axes
    assert [list(line.get_xdata()) for line in axes.lines if len(line.get_xdata()) > 1] in ([[1, 2]], [[2, 1]])
    assert [label.xy[0] for label in axes.texts if "hardware" in label.get_text()] == [4]


@pytest.mark.parametrize(("busy", "mark"), [(False, ""), (True, "‡")])
def test_the_table_marks_only_the_times_from_other_hardware(busy, mark, tmp_path):
    table = scored_datasets(timed_on(tmp_path, {"one": "H100", "two": "A100", "three": "A100"}, busy))["timed"].table
    time = [column.key for column in table.columns].index("time")
    marks = {line.method: line.cells[time].sign for line in table.lines}
    assert marks == {"one": f"{mark}¶", "two": mark, "three": mark}


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ("", "", [[]]),
        ("A100", "A100", [["A100"]]),
        ("A100", "H100", [["comparable"], ["H100", "Two"], ["A100", "One"]]),
        ("A100", "", [["comparable"], ["A100", "One"], ["unrecorded", "Two"]]),
    ],
)
def test_methods_are_listed_by_hardware_only_if_it_differs(first, second, expected, tmp_path):
    table = scored_datasets(timed_on(tmp_path, {"one": first, "two": second}))["timed"].table
    words = ("comparable", "A100", "H100", "unrecorded", "One", "Two")
    assert [[word for word in words if word in remark] for remark in table.remarks] == expected
