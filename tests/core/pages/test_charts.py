"""Charts place every value correctly; their appearance is not tested."""

import numpy as np
import pandas as pd
import pytest
from matplotlib import pyplot
from matplotlib.colors import Normalize

from oasis.core.pages import charts, plotting

ROWS = pd.DataFrame({"row": [*"abab"], "x": [1, 2, 1, 2], "value": [0.5, 1.0, 2.0, 3.0]})
ROWS["series"] = ["one", "one", "two", "two"]
BOUNDED = ROWS.assign(low=[0.0, np.nan, 1.0, 2.5], high=[1.0, np.nan, 3.0, 3.5])


def test_dots_stand_beside_their_names_with_their_intervals() -> None:
    figure = charts.interval_dots(BOUNDED, xlabel="dB")
    axes = figure.axes[0]
    one, two, zero = axes.lines
    assert [tick.get_text() for tick in axes.get_yticklabels()] == ["a", "b"] and axes.get_xlabel() == "dB"
    assert one.get_xdata().tolist() == [0.5, 1.0] and two.get_xdata().tolist() == [2.0, 3.0]
    assert [round(y) for y in one.get_ydata()] == [0, 1] and one.get_ydata()[0] < two.get_ydata()[0]
    ends = [segment[:, 0].tolist() for segment in axes.collections[0].get_segments()]
    assert ends == [[0, 1], [1, 1]]  # no interval: the value itself
    assert [text.get_text() for text in figure.legends[0].get_texts()] == ["one", "two"] and list(zero.get_xdata()) == [
        0,
        0,
    ]


@pytest.mark.parametrize("band", [False, True])
def test_lines_have_a_panel_for_each_metric(band: bool) -> None:
    figure = charts.line_chart(BOUNDED.assign(panel=["p", "p", "q", "q"]), band=band)
    assert [axes.get_title() for axes in figure.axes] == ["p", "q"]
    assert [axes.lines[0].get_ydata().tolist() for axes in figure.axes] == [[0.5, 1.0], [2.0, 3.0]]
    assert not charts.line_chart(ROWS.drop(columns="series")).legends


def test_points_are_coloured_by_layer_and_drawn_with_the_diagonal() -> None:
    figure = charts.scatter_chart(ROWS.assign(layer=[0, 1, 0, 1]), diagonal=True)
    one, two = figure.axes[0].collections
    assert one.get_offsets().tolist() == [[1, 0.5], [2, 1.0]] and two.get_array().tolist() == [0, 1]
    (line,) = figure.axes[0].lines
    assert list(line.get_xdata()) == list(line.get_ydata())


def test_cells_show_their_numbers_where_there_is_room() -> None:
    table = pd.DataFrame([[0.1, np.nan], [0.3, 1.0]])
    figure = charts.heat_maps({"a": table, "b": 2 * table}, norm=Normalize(0, 2))
    assert [text.get_text() for text in figure.axes[0].texts] == ["0.10", "", "0.30", "1.00"]
    assert {axes.images[0].get_clim() for axes in figure.axes[:2]} == {(0, 2)} and len(figure.axes) == 3
    assert len(charts.heat_maps({"a": table, "b": 2 * table}).axes) == 4  # each with a scale of its own
    assert not charts.heat_maps({"": pd.DataFrame(np.ones((2, 25)))}).axes[0].texts
    assert not pyplot.get_fignums()


def test_pairs_fill_both_halves_of_a_matrix() -> None:
    pairs = pd.DataFrame([("a", "b", 0.7)], columns=["a", "b", "value"])
    cells = charts.pair_matrices({"": pairs}, ["a", "b", "c"]).axes[0].images[0].get_array()
    assert cells[0, 1] == cells[1, 0] == 0.7 and np.ma.count(np.ma.masked_invalid(cells)) == 2


def test_palette_colours_are_distinct() -> None:
    assert all(len(set(plotting.palette(count))) == count for count in (1, 10, 11, 60))
