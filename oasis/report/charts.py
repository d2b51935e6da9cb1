"""Draw the plots of all reports from tidy data frames, and render them to files.

`interval_dots`, `line_chart` and `scatter_chart` take a data frame with one row per point and the columns `value`, and
`row` or `x`. The optional columns `panel` and `series` group the points, and `low` and `high` give an interval.
`heat_maps` takes whole tables. To customise a chart further, change the axes of the returned figure.
"""

import io
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal

import matplotlib
import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.colors import BoundaryNorm, Colormap, Normalize, to_rgb
from matplotlib.figure import Figure
from matplotlib.ticker import MaxNLocator
from PIL import Image

from oasis import files
from oasis.errors import errors_as_warnings
from oasis.video import luma

WIDTH = 9.6  # inches; the same for all figures, so that their text has the same size on a page
MAX_NUMBERS = 24
"""Maximum number of heat-map columns, over adjacent panels, for which cells are annotated with their values."""
COLORS = ("#0173b2", "#de8f05", "#029e73", "#d55e00", "#cc78bc", "#ca9161", "#fbafe4", "#949494", "#ece133", "#56b4e9")
"""Seaborn's "colorblind" palette, copied because importing seaborn takes half a second."""
MARKERS = "os^DvPX*p<>dhH8" * 4
"""Marker shapes; they repeat after fifteen series."""
STYLE: Any = {
    **dict.fromkeys(("text.color", "axes.edgecolor", "axes.labelcolor", "xtick.color", "ytick.color"), "0.15"),
    "axes.axisbelow": True,
    "patch.edgecolor": "white",
    "patch.force_edgecolor": True,
    "lines.solid_capstyle": "round",
    "font.family": ["sans-serif"],
    "font.sans-serif": ["DejaVu Sans"],  # bundled with Matplotlib, so files are identical on every machine
    "font.size": 9.0,
    "axes.titlesize": 10.0,
    "axes.labelsize": 9.0,
    "xtick.labelsize": 8.0,
    "ytick.labelsize": 8.0,
    "legend.fontsize": 8.0,
    "figure.titlesize": 11.0,
    "text.parse_math": False,
    "svg.hashsalt": "oasis",
    "svg.fonttype": "path",
}


Drawing = Figure | Callable[[], Figure]
"""A figure, or a function that draws it."""
Styles = Mapping[str, Mapping[str, Any]]
"""Arguments of `Axes.plot` by the name of a series."""

SOFTWARE = "OASIS"
"""The creator's name in the metadata of figures."""


def is_oasis_figure(path: Path) -> bool:
    """Return whether OASIS wrote a PNG file, which may then be overwritten."""
    with Image.open(path) as image:
        return image.info.get("Software") == SOFTWARE


@matplotlib.rc_context(STYLE)
def render_figure(figure: Figure, kind: Literal["png", "svg"]) -> bytes:
    """Return the figure as a PNG (150 dpi) or SVG file; the same figure gives the same bytes."""
    buffer = io.BytesIO()
    metadata = {"Software": SOFTWARE} if kind == "png" else {"Date": None, "Creator": None}
    figure.savefig(buffer, format=kind, dpi=150, metadata=metadata)
    return buffer.getvalue()


def write_figures(folder: Path, figures: Mapping[str, Drawing]) -> list[Path]:
    """Write NAME.png and NAME.svg of each figure, and return their paths.

    The folder is created if necessary. A figure that fails to draw is skipped with a warning.
    """
    written: list[Path] = []
    for name, figure in figures.items():
        with errors_as_warnings(f"{name}.png"):
            plot = figure() if callable(figure) else figure
            fix_layout(plot)
            contents = {folder / f"{name}.{kind}": render_figure(plot, kind) for kind in ("png", "svg")}
            folder.mkdir(parents=True, exist_ok=True)
            for path, content in contents.items():
                files.write_bytes(path, content)
            written += contents
    return written


def fix_layout(figure: Figure) -> None:
    """Compute the layout once and freeze it; it would otherwise take half of the rendering time of each file."""
    if (engine := figure.get_layout_engine()) is not None:
        engine.execute(figure)
    figure.set_layout_engine(None)  # "none" would lay it out once more for each file


def palette(count: int) -> list[tuple[float, float, float]]:
    """Return `count` distinct colours: from COLORS, or from the turbo colour map if there are too few."""
    colors = COLORS[:count] if count <= len(COLORS) else matplotlib.colormaps["turbo"](np.linspace(0, 1, count))
    return [to_rgb(color) for color in colors]


def shorten(text: str, longest: int = 36) -> str:
    """Truncate a label to `longest` characters, ending in an ellipsis."""
    return text if len(text) <= longest else f"{text[: longest - 1]}…"


@matplotlib.rc_context(STYLE)
def interval_dots(
    rows: pd.DataFrame, *, title: str = "", styles: Styles | None = None, zero: bool = True, **settings: Any
) -> Figure:
    """Draw each `row` as a point at its `value` with an error bar, top to bottom; `zero` adds a line at 0."""
    labels = list(dict.fromkeys(rows["row"]))
    figure, panels = _make_panels(_column(rows, "panel"), 0.25 * len(labels) + 0.4, title, sharey=True)
    for panel, part, style, offset in _series(rows, styles):
        y = part["row"].map(labels.index) + 0.5 * offset
        panels[panel].hlines(y, part["low"], part["high"], color=style["color"], linewidth=1.2)
        panels[panel].plot(part["value"], y, **(style | {"linestyle": ""}))
    for axes in panels.values():
        axes.set(**settings)
        if zero:
            axes.axvline(0, color="0.6", linewidth=0.8, zorder=0)
    figure.axes[0].set_yticks(range(len(labels)), [shorten(str(label)) for label in labels])
    figure.axes[0].set_ylim(len(labels) - 0.4, -0.6)
    return _add_legend(figure)


@matplotlib.rc_context(STYLE)
def line_chart(
    rows: pd.DataFrame,
    *,
    title: str = "",
    styles: Styles | None = None,
    band: bool = False,
    beside: int = 3,
    **settings: Any,
) -> Figure:
    """Plot `value` against `x`, with one line per series.

    Args:
        rows: Columns `x` and `value`, and optionally `series`, `panel`, and `low` and `high` for intervals.
        title: Title of the figure.
        styles: Line styles by series.
        band: Draw intervals as shaded areas instead of error bars.
        beside: Maximum number of panels in a row.
        **settings: Passed to `Axes.set` of every panel, such as `xlabel`.

    Returns:
        The Matplotlib figure.
    """
    figure, panels = _make_panels(_column(rows, "panel"), 3.0, title, beside)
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
    return _add_legend(figure)


@matplotlib.rc_context(STYLE)
def scatter_chart(
    rows: pd.DataFrame,
    *,
    title: str = "",
    styles: Styles | None = None,
    diagonal: bool = False,
    beside: int = 3,
    **settings: Any,
) -> Figure:
    """Plot `value` against `x`, with one marker shape per series; an optional column `layer` sets the colours."""
    figure, panels = _make_panels(_column(rows, "panel"), 2.8, title, beside)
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
    return _add_legend(figure)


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
    **settings: Any,
) -> Figure:
    """Draw one heat map per table. Small tables are annotated with their values, and missing cells are grey.

    All panels share a colour scale if `norm` is given; otherwise each has its own.
    """
    beside = min(beside, len(tables))
    height = min(0.3 * max(3, *map(len, tables.values())), 0.7 * WIDTH / beside)
    figure, panels = _make_panels(tables, height + 0.6, title, beside)
    colors = (colors or matplotlib.colormaps["viridis"]).with_extremes(bad="0.9")
    for axes, table in zip(panels.values(), tables.values(), strict=True):
        cells = table.to_numpy(np.float64)
        scale = norm or Normalize(0, float(np.nanmax(cells, initial=1e-6)))
        axes.imshow(cells, cmap=colors, norm=scale, aspect="auto", interpolation="nearest")
        _name_cells(axes, [str(name) for name in table.columns], [str(name) for name in table.index])
        axes.set(**settings)
        if len(table.columns) * beside <= MAX_NUMBERS:
            _write_numbers(axes, cells, colors(scale(cells)), form)
    with_one_scale = [[axes] for axes in panels.values()] if norm is None else [list(panels.values())]
    for group in with_one_scale:
        figure.colorbar(group[0].images[0], ax=group, label=label, aspect=40, pad=0.01)
    return figure


def text_color(background: np.ndarray) -> str:
    """Return black for a light background (RGB or RGBA, 0..1), and white for a dark one."""
    return "black" if background[:3] @ luma.BT601 > 0.5 else "white"


def _write_numbers(axes: Axes, cells: np.ndarray, backgrounds: np.ndarray, form: Callable[[float], str]) -> None:
    """Annotate the cells of a heat map; `backgrounds` are their colours."""
    for (row, column), value in np.ndenumerate(cells):
        text = form(value) if np.isfinite(value) else ""
        axes.text(column, row, text, ha="center", va="center", color=text_color(backgrounds[row, column]), fontsize=7)


def pair_matrices(
    pairs: Mapping[str, pd.DataFrame], names: Sequence[Hashable], *, vmin: float = 0.0, label: str = ""
) -> Figure:
    """Draw the `value` of each pair (`a`, `b`) as a symmetric matrix on a scale from `vmin` to 1, per table."""
    matrices = {}
    for panel, rows in pairs.items():
        both = pd.concat([rows, rows.rename(columns={"a": "b", "b": "a"})])
        matrices[panel] = both.pivot(index="a", columns="b", values="value").reindex(index=names, columns=names)
    return heat_maps(matrices, label=label, norm=Normalize(vmin, 1), beside=2 if len(names) <= 8 else 1)


def _name_cells(axes: Axes, columns: Sequence[str], rows: Sequence[str]) -> None:
    """Label the columns and rows of a heat map; long column labels are rotated."""
    is_long = max(map(len, columns)) > 4
    rotation: dict[str, Any] = {"rotation": 40, "ha": "right", "rotation_mode": "anchor"} if is_long else {}
    steps = -(-len(columns) // 24), -(-len(rows) // 20)
    axes.set_xticks(range(0, len(columns), steps[0]), [shorten(name) for name in columns[:: steps[0]]], **rotation)
    axes.set_yticks(range(0, len(rows), steps[1]), [shorten(name) for name in rows[:: steps[1]]])
    axes.tick_params(length=0)


def _column(rows: pd.DataFrame, name: str) -> "pd.Series[Any]":
    """Return an optional column; if it is missing, all rows belong to one panel or series."""
    return rows[name] if name in rows else pd.Series("", rows.index)


def _make_panels(
    names: Iterable[Hashable], height: float, title: str, beside: int = 3, **sharing: Any
) -> tuple[Figure, dict[Hashable, Axes]]:
    """Return a figure with a titled panel for each name, `height` inches high and at most `beside` in a row."""
    names = list(dict.fromkeys(names))
    across = min(beside, len(names))
    down = -(-len(names) // across)
    figure = Figure(figsize=(WIDTH, down * height + 0.9), layout="constrained")
    figure.suptitle(title)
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
    for (panel, name), part in rows.groupby(["panel", "series"], sort=False):
        number = names.index(name)
        style = {"color": COLORS[number % len(COLORS)], "marker": MARKERS[number], "markersize": 5, "linewidth": 1.2}
        yield panel, part, style | {"label": name, **(styles or {}).get(name, {})}, (number + 0.5) / len(names) - 0.5


def _add_legend(figure: Figure) -> Figure:
    """Add one legend below all panels, if any series has a name."""
    handles: dict[str, Any] = {}
    for axes in figure.axes:
        axes.spines[["top", "right"]].set_visible(False)
        handles |= {label: handle for handle, label in zip(*axes.get_legend_handles_labels(), strict=True) if label}
    if handles:
        columns = min(4, len(handles))
        figure.legend(
            handles=[*handles.values()], labels=[*handles], loc="outside lower center", ncols=columns, frameon=False
        )
    return figure
