"""Draw the plots of all reports from tidy data frames, in the style of `plotting`.

`interval_dots`, `line_chart` and `scatter_chart` take a data frame with one row per point and the columns `value`, and
`row` or `x`. The optional columns `panel` and `series` group the points, and `low` and `high` give an interval.
`heat_maps` takes whole tables. To customise a chart further, change the axes of the returned figure.
"""

import math
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import matplotlib
import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.colors import BoundaryNorm, Colormap, Normalize
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, MaxNLocator, NullFormatter

from oasis.core.pages.plotting import (
    COLUMN_WIDTH,
    MARKERS,
    PAPER_WIDTHS,
    PLAIN_NUMBERS,
    SMALL,
    STYLE,
    WIDTH,
    new_figure,
    series_colors,
    shorten,
    text_color,
    wrap,
)
from oasis.core.pages.point_labels import label_points

NUMBER_WIDTH = 0.3
"""The inches that a cell of a heat map needs to be annotated with its value."""
Styles = Mapping[str, Mapping[str, Any]]
"""Arguments of `Axes.plot` by the name of a series."""


@matplotlib.rc_context(STYLE)
def interval_dots(rows: pd.DataFrame, *, title: str = "", zero: bool = True, **settings: Any) -> Figure:
    """Draw each `row` as a point at its `value` with an error bar, top to bottom; `zero` adds a line at 0."""
    labels = list(dict.fromkeys(rows["row"]))
    figure, panels = _make_panels(_column(rows, "panel"), 0.25 * len(labels) + 0.4, title, sharey=True)
    for panel, part, style, offset in _series(rows, None):
        y = part["row"].map(labels.index) + 0.5 * offset
        panels[panel].hlines(y, part["low"], part["high"], color=style["color"], linewidth=1.2)
        panels[panel].plot(part["value"], y, **(style | {"linestyle": ""}))
    for axes in panels.values():
        axes.set(**settings)
        if zero:
            axes.axvline(0, color="0.6", linewidth=0.8, zorder=0)
    figure.axes[0].set_yticks(range(len(labels)), [shorten(str(label)) for label in labels])
    figure.axes[0].set_ylim(len(labels) - 0.4, -0.6)
    return add_legend(figure)


@matplotlib.rc_context(STYLE)
def line_chart(
    rows: pd.DataFrame,
    *,
    title: str = "",
    styles: Styles | None = None,
    band: bool = False,
    beside: int = 3,
    width: float = WIDTH,
    **settings: Any,
) -> Figure:
    """Plot `value` against `x`, with one line per series.

    Args:
        rows: Columns `x` and `value`, and optionally `series`, `panel`, and `low` and `high` for intervals.
        title: Title of the figure.
        styles: Line styles by series.
        band: Draw intervals as shaded areas instead of error bars.
        beside: Maximum number of panels in a row.
        width: Width of the figure in inches.
        **settings: Passed to `Axes.set` of every panel, such as `xlabel`.

    Returns:
        The Matplotlib figure.
    """
    figure, panels = _make_panels(_column(rows, "panel"), _panel_height(width), title, beside, width)
    steps = np.diff(np.unique(rows["x"].to_numpy(np.float64)))
    spread = 0.4 * float(np.median(steps)) if len(steps) and "low" in rows and not band else 0.0
    for panel, part, style, offset in _series(rows, styles):
        part = part.sort_values("x")
        x = part["x"] + spread * offset
        if band:
            panels[panel].fill_between(x, part["low"], part["high"], color=style["color"], alpha=0.15, linewidth=0)
        elif "low" in rows:
            panels[panel].vlines(x, part["low"], part["high"], color=style["color"], linewidth=0.8, alpha=0.7)
        panels[panel].plot(x, part["value"], **style)
    for axes in panels.values():
        if rows["x"].dtype.kind in "iu":
            axes.xaxis.set_major_locator(MaxNLocator(integer=True, min_n_ticks=1))
        axes.set(**settings)
    return add_legend(figure)


@matplotlib.rc_context(STYLE)
def scatter_chart(
    rows: pd.DataFrame,
    *,
    title: str = "",
    styles: Styles | None = None,
    diagonal: bool = False,
    beside: int = 3,
    width: float = WIDTH,
    **settings: Any,
) -> Figure:
    """Plot `value` against `x`, with one marker shape per series; an optional column `layer` sets the colours."""
    figure, panels = _make_panels(_column(rows, "panel"), _panel_height(width), title, beside, width)
    viridis = matplotlib.colormaps["viridis"]
    layers = int(rows["layer"].max()) + 1 if "layer" in rows else 0
    for panel, part, style, _ in _series(rows, styles):
        colors: dict[str, Any] = {"color": style["color"]}
        if layers:
            norm = BoundaryNorm(np.arange(layers + 1) - 0.5, viridis.N)
            colors = {"c": part["layer"], "cmap": viridis, "norm": norm}
        marker = {"s": 18, "marker": style["marker"], "edgecolors": "0.3", "linewidths": 0.4}
        points = panels[panel].scatter(part["x"], part["value"], label=style["label"], **marker, **colors)
    for axes in panels.values():
        axes.set(**settings)
        axes.minorticks_off()
        if diagonal:
            (left, right), (bottom, top) = axes.get_xlim(), axes.get_ylim()
            ends = [max(left, bottom), min(right, top)]
            axes.plot(ends, ends, color="0.5", linewidth=0.9, linestyle="--", scalex=False, scaley=False)
    if layers:
        ticks = range(0, layers, -(-layers // 12))
        figure.colorbar(points, ax=list(panels.values()), ticks=ticks, label="layer", aspect=40, pad=0.01)
    return add_legend(figure)


@matplotlib.rc_context(STYLE)
def heat_maps(
    tables: Mapping[str, pd.DataFrame],
    *,
    title: str = "",
    label: str = "",
    norm: Normalize | None = None,
    colors: Colormap | None = None,
    form: Callable[[float], str] = "{:z.2f}".format,
    beside: int = 2,
    width: float = WIDTH,
    **settings: Any,
) -> Figure:
    """Draw one heat map per table. Small tables are annotated with their values, and missing cells are grey.

    All panels share a colour scale if `norm` is given; otherwise each has its own.
    """
    beside = min(beside, len(tables))
    height = min(0.3 * max(3, *map(len, tables.values())), 0.7 * width / beside)
    figure, panels = _make_panels(tables, height + 0.6 * (width / WIDTH) ** 2, title, beside, width)
    colors = (colors or matplotlib.colormaps["viridis"]).with_extremes(bad="0.9")
    for axes, table in zip(panels.values(), tables.values(), strict=True):
        cells = table.to_numpy(np.float64)
        scale = norm or Normalize(0, float(np.nanmax(cells, initial=1e-6)))
        axes.imshow(cells, cmap=colors, norm=scale, aspect="auto", interpolation="nearest")
        _name_cells(axes, list(map(str, table.columns)), list(map(str, table.index)), width / WIDTH)
        axes.set(**settings)
        if len(table.columns) * beside * NUMBER_WIDTH <= 0.75 * width and len(table) * SMALL <= 72 * height:
            _write_numbers(axes, cells, colors(scale(cells)), form)
    with_one_scale = [[axes] for axes in panels.values()] if norm is None else [list(panels.values())]
    for group in with_one_scale:
        figure.colorbar(group[0].images[0], ax=group, label=label, aspect=40, pad=0.01)
    return figure


def _write_numbers(axes: Axes, cells: np.ndarray, backgrounds: np.ndarray, form: Callable[[float], str]) -> None:
    """Annotate the cells of a heat map; `backgrounds` are their colours."""
    for (row, column), value in np.ndenumerate(cells):
        text = form(value) if np.isfinite(value) else ""
        axes.text(
            column, row, text, ha="center", va="center", color=text_color(backgrounds[row, column]), fontsize=SMALL
        )


def pair_matrices(
    pairs: Mapping[str, pd.DataFrame], names: Sequence[Hashable], *, vmin: float = 0.0, label: str = ""
) -> Figure:
    """Draw the `value` of each pair (`a`, `b`) as a symmetric matrix on a scale from `vmin` to 1, per table."""
    matrices = {}
    for panel, rows in pairs.items():
        both = pd.concat([rows, rows.rename(columns={"a": "b", "b": "a"})])
        matrices[panel] = both.pivot(index="a", columns="b", values="value").reindex(index=names, columns=names)
    return heat_maps(matrices, label=label, norm=Normalize(vmin, 1), beside=2 if len(names) <= 8 else 1)


def _name_cells(axes: Axes, columns: Sequence[str], rows: Sequence[str], space: float) -> None:
    """Label the columns and rows of a heat map, fewer of them if `space` is below 1. Long labels are rotated."""
    is_long = max(map(len, columns)) > 4
    rotation: dict[str, Any] = {"rotation": 40, "ha": "right", "rotation_mode": "anchor"} if is_long else {}
    steps = math.ceil(len(columns) / (24 * space)), math.ceil(len(rows) / max(20 * space, 10))
    axes.set_xticks(range(0, len(columns), steps[0]), [shorten(name) for name in columns[:: steps[0]]], **rotation)
    axes.set_yticks(range(0, len(rows), steps[1]), [shorten(name) for name in rows[:: steps[1]]])
    axes.tick_params(length=0)
    axes.spines[:].set_visible(False)


def _column(rows: pd.DataFrame, name: str) -> "pd.Series[Any]":
    """Return an optional column; if it is missing, all rows belong to one panel or series."""
    return rows[name] if name in rows else pd.Series("", rows.index)


def _panel_height(width: float) -> float:
    return 3.0 if width == WIDTH else 1.3


def _make_panels(
    names: Iterable[Hashable], height: float, title: str, beside: int = 3, width: float = WIDTH, **sharing: Any
) -> tuple[Figure, dict[Hashable, Axes]]:
    """Return a figure with a titled panel for each name, `height` inches high and at most `beside` in a row."""
    names = list(dict.fromkeys(names))
    across = min(beside, len(names))
    down = -(-len(names) // across)
    figure = new_figure(down * height + 0.9, width, title)
    grid = figure.subplots(down, across, squeeze=False, **sharing).ravel()
    for name, axes in zip(names, grid, strict=False):
        axes.set_title(str(name))
    for axes in grid[len(names) :]:
        axes.remove()
    return figure, dict(zip(names, grid, strict=False))


def _series(
    rows: pd.DataFrame, styles: Styles | None
) -> Iterator[tuple[Hashable, pd.DataFrame, dict[str, Any], float]]:
    """Yield the panel, rows, style and dodge offset (-0.5 to 0.5) of every series in every panel."""
    rows = rows.assign(panel=_column(rows, "panel"), series=_column(rows, "series"))
    for name in ("low", "high"):
        rows[name] = rows[name].fillna(rows["value"]) if name in rows else rows["value"]
    names = list(dict.fromkeys(rows["series"]))
    colors = series_colors(names)
    for (panel, name), part in rows.groupby(["panel", "series"], sort=False):
        number = names.index(name)
        style = {"color": colors[name], "marker": MARKERS[number], "markersize": 5, "linewidth": 1.2}
        yield panel, part, style | {"label": name, **(styles or {}).get(name, {})}, (number + 0.5) / len(names) - 0.5


def add_legend(figure: Figure, handles: Mapping[str, Any] | None = None) -> Figure:
    """Add one legend below all panels, of `handles` by label or else of the series that have a name.

    A figure for a paper grows by the height of its legend, whose long labels take several lines.
    """
    if handles is None:
        pairs = (pair for axes in figure.axes for pair in zip(*axes.get_legend_handles_labels(), strict=True))
        handles = {label: handle for handle, label in pairs if label}
    if not handles:
        return figure
    labels, style = list(map(str, handles)), dict[str, Any](ncols=min(4, len(handles)))
    if figure.get_figwidth() == COLUMN_WIDTH:
        labels = [wrap(label, 1.3) for label in labels]
        style = {"ncols": 2, "fontsize": SMALL, "handlelength": 1, "handletextpad": 0.3, "columnspacing": 0.8}
    legend = figure.legend(handles.values(), labels, loc="outside lower center", **style)
    if figure.get_figwidth() in PAPER_WIDTHS:
        figure.set_figheight(figure.get_figheight() + legend.get_window_extent().height / figure.dpi)
        figure.set_layout_engine("constrained")
    return figure


@matplotlib.rc_context(STYLE)
def labelled_points(
    rows: pd.DataFrame,
    *,
    xlabel: str,
    ylabel: str,
    title: str = "",
    styles: Styles | None = None,
    is_inverted: bool = False,
) -> Figure:
    """Plot one named point per `series` against a logarithmic `x`, one column of a paper wide.

    The optional columns `low` and `high`, and `x_low` and `x_high`, give error bars. Points with the same `group` are
    joined, and `size` has the diameters of large markers. The names stand beside their points or, if they do not all
    fit there, in a legend.
    """
    figure = new_figure(2.7, COLUMN_WIDTH)
    axes = figure.subplots()
    faint: dict[str, Any] = {"color": "0.5", "linewidth": 0.8, "zorder": 0}
    for _, point, style, _ in _series(rows, styles):
        axes.plot(point["x"], point["value"], **style, linestyle="", markeredgecolor="0.2", markeredgewidth=0.4)
        axes.vlines(point["x"], point["low"], point["high"], **faint)
        axes.hlines(point["value"], point.get("x_low", point["x"]), point.get("x_high", point["x"]), **faint)
    for _, group in rows.groupby("group") if "group" in rows else ():
        axes.plot(group["x"], group["value"], ":", **faint)
    axes.set(xscale="log", xlabel=wrap(xlabel, 2.5, 9), ylabel=wrap(ylabel, 2.0, 9))
    axes.set_title(title, size=SMALL, loc="right")
    axes.margins(x=0.2, y=0.12)
    axes.yaxis.set_inverted(is_inverted)
    axes.locator_params(axis="y", nbins=6)  # ticks that follow the axes' height can get wider after the layout
    _label_log_axis(axes)
    points = rows.assign(size=rows.get("size", 0))[["series", "x", "value", "size"]].sort_values("value")
    if not label_points(axes, points.itertuples(index=False)):
        add_legend(figure, dict(zip(rows["series"], axes.lines, strict=False)))
    return figure


def _label_log_axis(axes: Axes) -> None:
    """Put plain numbers on the x axis, also where it spans less than a power of ten."""
    low, high = axes.get_xlim()
    steps = (1.0,) if high / low > 40 else (1.0, 2.0, 5.0)
    axes.xaxis.set_major_locator(LogLocator(subs=steps, numticks=6) if high / low > 8 else MaxNLocator(3))
    axes.xaxis.set_major_formatter(PLAIN_NUMBERS)
    axes.xaxis.set_minor_formatter(NullFormatter())
