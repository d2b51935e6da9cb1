"""The figures of the leaderboard: quality against time, FLOPs, attention time and head routing."""

import itertools
import re
import textwrap
from collections import Counter
from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from pathlib import Path
from typing import NamedTuple

import matplotlib
import numpy as np
import pandas as pd
import seaborn as sns
from matplotlib.axes import Axes
from matplotlib.collections import LineCollection
from matplotlib.figure import Figure
from matplotlib.patches import Patch
from matplotlib.path import Path as Curve
from matplotlib.text import Annotation, Text
from matplotlib.ticker import FuncFormatter, LogLocator, MaxNLocator, NullFormatter
from matplotlib.transforms import Bbox

from oasis.report import charts
from oasis.report.board import costs, measured
from oasis.report.board.datasets import ESTIMATES
from oasis.report.board.rows import KINDS, Rows
from oasis.report.board.scored_dataset import REDUCED, ScoredDataset

FOLDER = "pictures"
PARTS = {
    "self-attention scores and values": "self-attention",
    "self-attention projections": "projections",
    "cross-attention projections": "projections",
    "cross-attention scores and values": "projections",
    "mlp": "MLP",
}
"""Groups of transformer components in the FLOPs figure; the remaining components are small."""
DECODER, OTHER = "decoder", "other"
ROUTINGS_TITLE = "KL-based against random head routing"
_ARMS = {"chosen by KL": "KL routing", "chosen by chance": "random routing"}  # stored names, and their labels
_VARIANT = f"({REDUCED}|-dense|(-trained)?-routed)$"
_DIRECTIONS = {"higher": "higher", "lower": "lower", "zero": "closer to 0", "one": "closer to 1"}
LABEL_RISES = tuple(sign * points for points in range(6, 90, 9) for sign in (1, -1))
"""Vertical offsets of a label from its point, in points, in the order in which they are tried."""
PLAIN_NUMBERS = FuncFormatter(lambda value, _: f"{value:g}")
"""Tick formatter for logarithmic axes, which would otherwise show powers of ten."""


class Plot(NamedTuple):
    """A figure: its file stem, title, caption, drawing function and data, and the dataset if it belongs to a table."""

    name: str
    title: str
    text: str
    draw: Callable[[pd.DataFrame], Figure]
    rows: pd.DataFrame
    dataset: str = ""


@lru_cache(maxsize=1)
def find_plots(rows: Rows) -> list[Plot]:
    """Return the figures for which there is data."""
    points, plots = quality_and_time(rows), list[Plot]()
    for dataset, part in points.groupby("dataset", sort=False, observed=True) if len(points) else ():
        name = f"quality-time-{len(plots) + 1}" if plots else "quality-time"
        bars = "; bars span the 20th to 80th percentile of the time" if (part["p80"] > part["p20"]).any() else ""
        if part["sampling_error"].notna().any():
            bars += "; vertical bars are 95 % bounds of the sampling error"
        text = f"Top left is better{bars}."
        plots.append(Plot(name, "Quality against time", text, draw_quality, part, str(dataset)))
    plots += [
        Plot(
            "routings",
            ROUTINGS_TITLE,
            "PSNR between the routed and the dense output at equal cost. Bands span the worst to the best clip.",
            draw_fidelity,
            rows.fidelity,
        ),
        Plot(
            "flops",
            "FLOPs by component",
            "Per frame upscaled from 320x180 to 1280x720, computed from tensor shapes at 2 FLOPs per multiply-add.",
            draw_flops,
            flops_by_part(rows.costs),
        ),
        Plot(
            "attention",
            "Attention time against clip length",
            "Self-attention of one layer: dense, routed, and with one pattern for all heads. Axes are logarithmic.",
            draw_attention,
            attention_by_length(rows.timings),
        ),
    ]
    return [plot for plot in plots if not plot.rows.empty]


def write_plots(rows: Rows, out: Path) -> list[Path]:
    """Write pictures/NAME.png and .svg below `out`, and return their paths."""
    figures = {plot.name: partial(plot.draw, plot.rows) for plot in find_plots(rows)}
    return charts.write_figures(out / FOLDER, figures)


def quality_and_time(rows: Rows) -> pd.DataFrame:
    """Return the mean quality and seconds per frame of every timed method, on the datasets of the main tables."""
    parts = []
    for scored in measured.scored_datasets(rows).values():
        if (column := scored.sort_column) is None or scored.is_aside:
            continue
        means = scored.means[scored.means["complete"] & (scored.means["kind"] == KINDS["measured"])]
        seconds, label = _seconds_as_in_table(scored)
        points = means[means["measure"] == column.key].merge(seconds, on="method")
        if len(points) > 1:
            name = f"estimated {column.name}" if scored.dataset.endswith(ESTIMATES) else column.name
            panel = f"{textwrap.fill(scored.table.title, 90)}\n{name}, {_DIRECTIONS[column.better]} is better"
            parts.append(points.assign(panel=panel, xlabel=label))
    if not parts:
        return pd.DataFrame()
    short = {name: re.sub(r" \(.*?\)", "", card.title) for name, card in rows.cards.items()}
    counts = Counter(short.values())
    titles = {name: title if counts[title] == 1 else rows.cards[name].title for name, title in short.items()}
    both = pd.concat(parts, ignore_index=True)
    keys = zip(both["dataset"], both["measure"], both["method"], strict=True)
    templates = [rows.estimates[key].marked("{}") if key in rows.estimates else "{}" for key in keys]
    return both.assign(title=both["method"].map(titles), label_template=templates)


def _seconds_as_in_table(scored: ScoredDataset) -> tuple[pd.DataFrame, str]:
    """Return the runtimes that the table of a dataset shows, all by one protocol, and the label of their axis."""
    timed, label = costs.seconds_per_frame(scored.rows)[["p20", "p50", "p80"]], "seconds per frame"
    if on_dataset := {method: seconds for (method, _), seconds in scored.seconds_on_dataset.items()}:
        timed, label = pd.DataFrame(dict.fromkeys(timed.columns, on_dataset)), scored.time_label
    return timed.drop(list(scored.timed_elsewhere | scored.unranked_times)).rename_axis("method").reset_index(), label


@matplotlib.rc_context(charts.STYLE)
def draw_quality(table: pd.DataFrame, size: tuple[float, float] | None = None) -> Figure:
    """Plot quality against time on one dataset; the y axis is inverted if lower is better.

    With `size` the figure is for a paper, whose caption replaces the title.
    """
    title, _, ylabel = table["panel"].iloc[0].rpartition("\n")
    table = table.assign(original=table["method"].str.replace(_VARIANT, "", regex=True))
    originals = sorted(table["original"].unique())
    colours = dict(zip(originals, charts.palette(len(originals)), strict=True))
    figure = Figure(figsize=size, layout="constrained") if size else _figure(min(max(2.6, 0.36 * len(table)), 6), title)
    axes = figure.subplots()
    axes.hlines(table["mean"], table["p20"], table["p80"], color="0.6", linewidth=1)
    if "sampling_error" in table and table["sampling_error"].notna().any():
        axes.errorbar(
            table["p50"], table["mean"], table["sampling_error"], fmt="none", color="0.4", linewidth=1, zorder=0
        )
    for _, pair in table.groupby("original"):
        axes.plot(pair["p50"], pair["mean"], ":", color="0.5", linewidth=1, zorder=0)
    sns.scatterplot(table, x="p50", y="mean", hue="original", palette=colours, legend=False, s=45, ax=axes)
    for row in table.sort_values("mean").to_dict("records"):
        axes.annotate(
            row.get("label_template", "{}").format(charts.shorten(row["title"], 26 if size else 40)),
            (row["p50"], row["mean"]),
            (6, 0),
            textcoords="offset points",
            size=7.5,
            va="center",
            arrowprops={"arrowstyle": "-", "color": "0.6", "linewidth": 0.5, "shrinkA": 0, "shrinkB": 3},
        )
    axes.set(xscale="log", xlabel=table["xlabel"].iloc[0], ylabel=ylabel)
    axes.xaxis.set_major_formatter(PLAIN_NUMBERS)
    axes.margins(x=0.25, y=0.12)
    _label_log_axis(axes)
    if ylabel.endswith("lower is better"):
        axes.invert_yaxis()
    _separate_labels(_finish(figure), [axes])
    return figure


def _label_log_axis(axes: Axes) -> None:
    """Put plain numbers on the x axis, also where it spans less than a power of ten."""
    low, high = axes.get_xlim()
    steps = (1.0,) if high / low > 100 else (1.0, 2.0, 5.0)
    axes.xaxis.set_major_locator(LogLocator(subs=steps) if high / low > 8 else MaxNLocator(4))
    axes.xaxis.set_minor_formatter(NullFormatter())


def _separate_labels(figure: Figure, panels: Iterable[Axes]) -> None:
    """Move each label to the nearest position inside its panel where it covers no point, line or other label."""
    figure.draw_without_rendering()
    figure.set_layout_engine("none")  # another layout would move the points away from under them
    for axes in panels:
        labels = [text for text in axes.texts if isinstance(text, Annotation)]
        points = axes.transData.transform([label.xy for label in labels])
        taken = [Bbox.from_bounds(x - 5, y - 5, 10, 10) for x, y in points]
        paths = [line.get_path() for line in axes.lines]
        paths += [bar for bars in axes.collections if isinstance(bars, LineCollection) for bar in bars.get_paths()]
        lines = [axes.transData.transform_path(path) for path in paths if np.isfinite(path.vertices).all()]
        for label in labels:
            taken.append(_place_label(label, axes.get_window_extent().expanded(0.92, 1), taken, lines))


def _place_label(label: Annotation, panel: Bbox, taken: list[Bbox], lines: list[Curve]) -> Bbox:
    for up, (right, side) in itertools.product(LABEL_RISES, ((6, "left"), (-6, "right"))):
        label.set(position=(right, up), horizontalalignment=side)
        box = Text.get_window_extent(label)  # without its line to the point
        is_covering = box.count_overlaps(taken) or any(line.intersects_bbox(box, filled=False) for line in lines)
        if panel.contains(box.x0, box.y0) and panel.contains(box.x1, box.y1) and not is_covering:
            break
    return box.expanded(1.2, 1)  # text is wider at the resolution of the saved file


@matplotlib.rc_context(charts.STYLE)
def draw_fidelity(table: pd.DataFrame) -> Figure:
    """Plot the fidelity of routings to the dense output against their cost."""
    by_clip = table.assign(ratio=table["attention_flops_ratio"].round(2), arm=table["arm"].replace(_ARMS))
    by_clip = by_clip.groupby(["arm", "ratio", "clip"], as_index=False)["psnr_to_dense"].mean()
    figure = _figure(3.4, ROUTINGS_TITLE)
    axes = figure.subplots()
    sns.lineplot(
        by_clip,
        x="ratio",
        y="psnr_to_dense",
        hue="arm",
        style="arm",
        markers=True,
        dashes=False,
        errorbar=("pi", 100),
        palette=charts.palette(by_clip["arm"].nunique()),
        ax=axes,
    )
    axes.set(xlabel="attention FLOPs, relative to dense", ylabel="PSNR to the dense output (dB)")
    axes.legend(title="", frameon=False)
    return _finish(figure)


def flops_by_part(counted: pd.DataFrame) -> pd.DataFrame:
    """Return the executed TFLOPs per 320x180 input frame of the OASIS models, by component."""
    rows = counted[counted["case"].astype(str).str.endswith(f"x{costs.TIMED}") & (counted["kind"] == "executed")]
    is_dit, is_whole_phase = rows["phase"] == "dit", rows["part"] == ""
    is_part_of_dit = is_dit & ~is_whole_phase & ~rows["part"].str.contains(": ")
    is_other_phase = ~is_dit & is_whole_phase & ~rows["phase"].isin(("total", "setup"))
    rows = rows[is_part_of_dit | is_other_phase]
    if rows.empty:
        return pd.DataFrame()
    names = [
        DECODER if phase == "decoder" else PARTS.get(part, OTHER)
        for phase, part in zip(rows["phase"], rows["part"], strict=True)
    ]
    frames = rows["case"].map(lambda case: int(case.partition("x")[0])).astype(float)
    table = rows.assign(group=names, tera=rows["flops"] / frames / 1e12)
    return table.groupby(["subject", "group"], as_index=False, sort=False)["tera"].sum()


@matplotlib.rc_context(charts.STYLE)
def draw_flops(table: pd.DataFrame) -> Figure:
    """Draw FLOPs as stacked bars, with separate panels for small and full-size models, which differ a hundredfold."""
    totals = table.groupby("subject")["tera"].sum()
    groups = [name for name in (*dict.fromkeys(PARTS.values()), DECODER, OTHER) if name in set(table["group"])]
    sizes = [part for part in (totals[totals < totals.max() / 5], totals[totals >= totals.max() / 5]) if len(part)]
    figure = _figure(0.45 * len(totals) + 1.2, "FLOPs by component")
    grid = figure.subplots(len(sizes), 1, squeeze=False, height_ratios=[*map(len, sizes)]).ravel()
    colours = dict(zip(groups, charts.palette(len(groups)), strict=True))
    for axes, model_totals in zip(grid, sizes, strict=True):
        part = table[table["subject"].isin(model_totals.index)]
        sns.histplot(
            part,
            y="subject",
            weights="tera",
            hue="group",
            hue_order=groups[::-1],
            multiple="stack",
            palette=colours,
            shrink=0.7,
            alpha=1,
            legend=False,
            ax=axes,
        )
        axes.set(xlabel="TFLOP per frame" if axes is grid[-1] else "", ylabel="")
    handles = [Patch(color=colour, label=name) for name, colour in colours.items()]
    figure.legend(handles=handles, loc="outside lower center", ncols=len(handles), frameon=False)
    return _finish(figure)


def attention_by_length(timings: pd.DataFrame) -> pd.DataFrame:
    """Return attention timings by number of latent frames, from the run with the most lengths (at least two)."""
    rows = timings[(timings["what"] == "attention") & (timings["phase"] == "total")]
    rows = rows[~rows["subject"].astype(str).str.startswith("probe")]
    if rows.empty:
        return rows
    sizes = rows["case"].astype(str).str.partition("x")
    rows = rows.assign(frames_seen=pd.to_numeric(sizes[0]), frame_size=sizes[2])
    groups = [part for _, part in rows.groupby(["file", "frame_size"], sort=True) if part["frames_seen"].nunique() > 1]
    return max(groups, key=lambda part: part["frames_seen"].nunique() * part["subject"].nunique(), default=rows[:0])


@matplotlib.rc_context(charts.STYLE)
def draw_attention(table: pd.DataFrame) -> Figure:
    """Plot attention time against clip length, with one line per pattern."""
    figure = _figure(3.6, f"Attention time, {table['frame_size'].iloc[0]} tokens per latent frame")
    axes: Axes = figure.subplots()
    order = table.groupby("subject")["p50"].max().sort_values(ascending=False).index
    sns.lineplot(
        table,
        x="frames_seen",
        y="p50",
        hue="subject",
        hue_order=order,
        style="subject",
        style_order=order,
        markers=list("osD^vP")[: len(order)],
        dashes=False,
        errorbar=None,
        palette=charts.palette(len(order)),
        ax=axes,
    )
    lengths = sorted(table["frames_seen"].unique())
    axes.set(xscale="log", yscale="log", xlabel="latent frames", ylabel="seconds")
    axes.set_xticks(lengths, [str(length) for length in lengths])
    axes.yaxis.set_major_formatter(PLAIN_NUMBERS)
    axes.minorticks_off()
    axes.legend(title="", frameon=False)
    return _finish(figure)


def _figure(height: float, title: str) -> Figure:
    figure = Figure(figsize=(charts.WIDTH, height + 0.6), layout="constrained")
    figure.suptitle(title)
    return figure


def _finish(figure: Figure) -> Figure:
    sns.despine(figure)
    return figure
