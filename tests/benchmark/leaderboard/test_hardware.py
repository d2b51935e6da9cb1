"""A time column has one machine, and names it."""

import board_rows
import pytest

from oasis.benchmark.leaderboard import figures, rows
from oasis.benchmark.leaderboard.measured import scored_datasets


def timed_on(folder, hardware, busy=False):
    for number, (method, name) in enumerate(hardware.items()):
        board_rows.card(folder, method)
        scores = board_rows.of_values(method, [30.0, 31.0 + number], dataset="timed")
        fingerprint = {"bench": {"seconds": 1.0 + number, "hardware": name, "busy": busy} | board_rows.weights(method)}
        board_rows.scores(folder, f"{method}-timed.csv", scores, fingerprint=fingerprint)
    return rows.load(folder / "results", folder / "methods")


@pytest.mark.slow
def test_the_plot_leaves_out_a_time_from_other_hardware(tmp_path):
    loaded = timed_on(tmp_path, {"one": "A100", "one-reduced": "A100", "two": "A100", "two-reduced": "H100"})
    (axes,) = figures.draw_quality(figures.quality_and_time(loaded)).axes
    assert [list(line.get_xdata()) for line in axes.lines if len(line.get_xdata()) > 1] in ([[1, 2]], [[2, 1]])
    assert sorted(label.xy[0] for label in axes.texts) == [1, 2, 3]


@pytest.mark.parametrize("other", ["H100", ""])
@pytest.mark.parametrize(("busy", "mark"), [(False, ""), (True, "‡")])
def test_the_table_shows_only_the_times_of_the_most_common_machine(other, busy, mark, tmp_path):
    table = scored_datasets(timed_on(tmp_path, {"one": other, "two": "A100", "three": "A100"}, busy))["timed"].table
    time = [column.key for column in table.columns].index("time")
    shown = {line.method: line.cells[time].text + line.cells[time].sign for line in table.lines}
    assert shown == {"one": "", "two": f"2.00{mark}", "three": f"3.00{mark}"}
    assert "A100" in table.columns[time].note
    assert [text.partition(":")[0] for text in table.caveats if "No runtime" in text] == ["One"]
