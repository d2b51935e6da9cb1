"""Draw the table and teaser figure of the OASIS paper from its reported numbers, in light and dark themes."""

from collections.abc import Mapping
from pathlib import Path

import matplotlib
import pandas as pd
from matplotlib.figure import Figure
from matplotlib.text import Text

from oasis import files
from oasis.report.charts import STYLE, WIDTH, render_figure

PROTOCOL = "OASIS"
"""The paper's protocol in the table of reported results, which is also the name of its method."""
TEASER = "OASIS figs/teaser.png"
"""Prefix of the `source` of runtimes that were read from the authors' teaser figure."""
DATASET, METRIC = "MVSR4x", "DOVER"
"""The dataset and metric that the teaser plots against runtime."""
THEMES = {
    "light": {"page": "#ffffff", "ink": "#1c1e21", "soft": "#5d646d", "first": "#0173b2", "second": "#b9dcf0"},
    "dark": {"page": "#0d1117", "ink": "#e6e9ed", "soft": "#9aa3ad", "first": "#56b4e9", "second": "#1f4860"},
}
"""Colours of the background, the primary and secondary text, and the best and second-best values."""


def write_figures(reported: pd.DataFrame, efficiency: pd.DataFrame, folder: Path) -> list[Path]:
    """Write table and teaser as NAME-light.svg and NAME-dark.svg; return their paths."""
    scores = reported[reported["protocol"] == PROTOCOL].sort_values("line")  # the order of the paper
    runtimes = efficiency[efficiency["source"].str.startswith(TEASER)]
    folder.mkdir(parents=True, exist_ok=True)
    written = []
    for theme, colors in THEMES.items():
        foreground = ("text.color", "axes.edgecolor", "axes.labelcolor", "xtick.color", "ytick.color")
        background = ("figure.facecolor", "axes.facecolor")
        style = STYLE | dict.fromkeys(foreground, colors["ink"]) | dict.fromkeys(background, colors["page"])
        with matplotlib.rc_context(style):
            figures = {"table": draw_table(scores, colors), "teaser": draw_teaser(scores, runtimes, colors)}
            for name, figure in figures.items():
                written.append(folder / f"{name}-{theme}.svg")
                files.write_bytes(written[-1], render_figure(figure, "svg"))
    return written


def draw_table(scores: pd.DataFrame, colors: Mapping[str, str]) -> Figure:
    """Draw the paper's table, with a row per dataset and metric, highlighting the two best values of each row."""
    values = scores.pivot_table("value", ["dataset", "metric"], "method", sort=False)
    higher = scores.groupby(["dataset", "metric"], sort=False)["higher_is_better"].first()
    ranks = values.where(~higher, -values).rank(axis=1, method="min")
    digits = scores["value"].map(lambda value: len(str(value).partition(".")[2])).groupby(scores["metric"]).max()
    figure = Figure(figsize=(WIDTH, 0.2 * len(values) + 0.8), layout="constrained")
    axes = figure.subplots()
    for column, method in enumerate(values.columns):
        axes.text(column, -1, method, ha="center", va="center", weight="bold", fontsize=7.5)
    for row, (dataset, metric) in enumerate(values.index):
        if row == 0 or dataset != values.index[row - 1][0]:
            axes.axhline(row - 0.5, color=colors["soft"], linewidth=0.5)
            axes.text(-2.2, row, dataset, va="center", weight="bold", fontsize=8)
        axes.text(-0.6, row, f"{metric} {'↑' if higher[dataset, metric] else '↓'}", ha="right", va="center", fontsize=8)
        for column, (value, rank) in enumerate(zip(values.iloc[row], ranks.iloc[row], strict=True)):
            text = "" if pd.isna(value) else f"{value:.{digits[metric]}f}"
            _mark_rank(axes.text(column, row, text, ha="center", va="center", fontsize=8), rank, colors)
    first, second = ((ranks[PROTOCOL] == rank).sum() for rank in (1, 2))
    axes.set_title(f"Reported results: OASIS is first in {first} of {len(values)} rows and second in {second}")
    axes.set(xlim=(-2.2, len(values.columns) - 0.5), ylim=(len(values) - 0.5, -1.6))
    axes.axis("off")
    return figure


def _mark_rank(cell: Text, rank: float, colors: Mapping[str, str]) -> None:
    """Highlight a cell if it has the best or second-best value of its row."""
    box = {"edgecolor": "none", "boxstyle": "round,pad=0.15"}
    if rank == 1:
        cell.set_bbox({"facecolor": colors["first"], **box})
        cell.set_color(colors["page"])
    elif rank == 2:
        cell.set_bbox({"facecolor": colors["second"], **box})


def draw_teaser(reported: pd.DataFrame, runtimes: pd.DataFrame, colors: Mapping[str, str]) -> Figure:
    """Return DOVER on MVSR4x against runtime, a point for each method whose runtime the authors' figure shows."""
    scores = reported[(reported["dataset"] == DATASET) & (reported["metric"] == METRIC)]
    points = runtimes.merge(scores, on="method")
    fast = points.nsmallest(2, "runtime_s")[["method", "runtime_s"]]
    figure = Figure(figsize=(WIDTH, 4.2), layout="constrained")
    axes = figure.subplots()
    for method, seconds, score, size in points[["method", "runtime_s", "value", "params_b"]].itertuples(index=False):
        color = colors["first" if method == PROTOCOL else "soft"]
        axes.plot(seconds, score, "o", color=color, markersize=9)
        weight = "bold" if method == PROTOCOL else "normal"
        label = f"{method}, {size:g} B"
        axes.annotate(label, (seconds, score), (9, 0), textcoords="offset points", va="center", weight=weight)
    axes.set_xscale("log")
    ticks = [3, 10, 30, 100, 300, 1000]
    axes.set_xticks(ticks, [str(tick) for tick in ticks])
    axes.minorticks_off()
    fastest = " and ".join(f"{method} {seconds:g} s" for method, seconds in fast.itertuples(index=False))
    axes.set(
        title=f"Reported quality against runtime (fastest: {fastest})",
        xlim=(3, 1000),
        xlabel="runtime (s; read from a figure, ±10 %), presumably for 33 frames of 720x1280. B: billion parameters",
        ylim=(0, 0.8),
        ylabel=f"{METRIC} on {DATASET}",
    )
    axes.spines[["top", "right"]].set_visible(False)
    return figure
