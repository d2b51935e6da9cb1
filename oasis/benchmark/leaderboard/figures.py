"""The figures of the leaderboard: quality against time, FLOPs, attention time and head routing."""

import itertools
from collections.abc import Callable
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import matplotlib
import pandas as pd
from matplotlib.colors import to_hex
from matplotlib.figure import Figure

from oasis.benchmark.leaderboard import costs, measured
from oasis.benchmark.leaderboard.cells import COSTS
from oasis.benchmark.leaderboard.rows import KINDS, Rows
from oasis.benchmark.leaderboard.scored_dataset import ScoredDataset
from oasis.core.pages import charts, plotting
from oasis.core.pages.stacked_bars import draw_stacked
from oasis.core.pages.unchanged import drawn_once
from oasis.routing.shares import THIRDS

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
_FULL_SIZE = {
    "random-wan-1.3b dense": "OASIS full size",
    f"random-wan-1.3b {THIRDS}": "OASIS full size (routed)",
}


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
        if absent := part["absent"].iloc[0]:
            text += f" Not shown, for lack of a runtime or of this score: {absent}."
        plots.append(Plot(name, "Quality against runtime", text, draw_quality, part, str(dataset)))
    titles = _FULL_SIZE | {name: card.title for name, card in rows.cards.items()}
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
            flops_by_part(rows.costs.replace({"subject": titles})),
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
    """Write pictures/NAME.png, .svg and .pdf below `out`, and return their paths."""
    written = []
    for plot in find_plots(rows):
        write = partial(plotting.write_figures, out / FOLDER, {plot.name: partial(plot.draw, plot.rows)})
        written += drawn_once(out, f"{FOLDER}-{plot.name}", plot.rows.to_csv(), write)
    return written


def method_styles(rows: Rows) -> dict[str, dict[str, Any]]:
    """Return the colour and the marker that each method of a folder has in all its plots."""
    colors = map(to_hex, plotting.palette(len(rows.cards)))
    markers = itertools.cycle(plotting.MARKERS)
    return {name: {"color": next(colors), "marker": next(markers)} for name in sorted(rows.cards)}


def quality_and_time(rows: Rows) -> pd.DataFrame:
    """Return the mean quality and seconds per frame of every timed method, on the datasets of the main tables."""
    parts = []
    for scored in measured.scored_datasets(rows).values():
        if (column := scored.sort_column) is None or scored.is_aside:
            continue
        means = scored.means[scored.means["complete"] & (scored.means["kind"] == KINDS["measured"])]
        points = means[means["measure"] == column.key].merge(_seconds_as_in_table(scored), on="method")
        absent = [line.title for line in scored.table.lines if line.method not in set(points["method"])]
        if len(points) > 1:
            hardware = costs.short_hardware(scored.costs.column("time")[0].basis.hardware)
            xlabel = "\non ".join(filter(None, (COSTS["time"][0].name, hardware)))
            extent = "part of " if scored.parts else ""
            ylabel = f"{column.head}\non {extent}{scored.title}"
            points["network"] = points["method"].map(scored.networks)
            parts.append(points.assign(xlabel=xlabel, ylabel=ylabel, better=column.better, absent="; ".join(absent)))
    if not parts:
        return pd.DataFrame()
    both = pd.concat(parts, ignore_index=True)
    titles = []
    for key in zip(both["dataset"], both["measure"], both["method"], strict=True):
        title = rows.cards[key[2]].title
        titles.append(rows.estimates[key].marked(title) if key in rows.estimates else title)
    styles = method_styles(rows)
    return both.assign(title=titles, style=[styles[method] for method in both["method"]])


def _seconds_as_in_table(scored: ScoredDataset) -> pd.DataFrame:
    """Return the runtimes that the table of a dataset shows, with their spread."""
    rows = []
    for entry, cell in scored.costs.column("time")[1].items():
        if cell.text:
            low, high = scored.costs.records[entry].spread or (cell.value, cell.value)
            rows.append((entry[0], low, cell.value, high))
    return pd.DataFrame(rows, columns=["method", "p20", "p50", "p80"])


def draw_quality(table: pd.DataFrame) -> Figure:
    """Plot quality against time on one dataset; the y axis is inverted if lower is better."""
    points = pd.DataFrame(
        {
            "series": table["title"].mask(table["title"].duplicated(keep=False), table["method"]),
            "group": table["network"],
            **{"x": table["p50"], "x_low": table["p20"], "x_high": table["p80"], "value": table["mean"]},
            "low": table["mean"] - table["sampling_error"].astype(float),
            "high": table["mean"] + table["sampling_error"].astype(float),
        }
    )
    xlabel, ylabel, better = table[["xlabel", "ylabel", "better"]].iloc[0]
    styles = dict(zip(points["series"], table["style"], strict=True))
    return charts.labelled_points(points, xlabel=xlabel, ylabel=ylabel, styles=styles, is_inverted=better == "lower")


@matplotlib.rc_context(plotting.STYLE)
def draw_fidelity(table: pd.DataFrame) -> Figure:
    """Plot the fidelity of routings to the dense output against their cost."""
    import seaborn as sns  # it takes a second to import

    by_clip = table.assign(ratio=table["attention_flops_ratio"].round(2), arm=table["arm"].replace(_ARMS))
    by_clip = by_clip.groupby(["arm", "ratio", "clip"], as_index=False)["psnr_to_dense"].mean()
    figure = plotting.new_figure(2.5, plotting.COLUMN_WIDTH)
    axes = figure.subplots()
    lines: dict[str, Any] = {"hue": "arm", "style": "arm", "markers": True, "dashes": False, "errorbar": ("pi", 100)}
    colors = plotting.palette(by_clip["arm"].nunique())
    sns.lineplot(by_clip, x="ratio", y="psnr_to_dense", palette=colors, ax=axes, **lines)
    axes.set(xlabel="Attention FLOPs, relative to dense", ylabel="PSNR to the dense output (dB)")
    axes.legend(title="")
    return figure


def flops_by_part(counted: pd.DataFrame) -> pd.DataFrame:
    """Return the executed GFLOPs per 320x180 input frame of the OASIS models, by component."""
    rows = counted[counted["case"].astype(str).str.endswith("x180x320") & (counted["kind"] == "executed")]
    rows = rows.drop_duplicates(["subject", "phase", "part", "layer"], keep="last")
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
    table = rows.assign(group=names, giga=rows["flops"] / frames / 1e9)
    return table.groupby(["subject", "group"], as_index=False, sort=False)["giga"].sum()


@matplotlib.rc_context(plotting.STYLE)
def draw_flops(table: pd.DataFrame) -> Figure:
    """Draw FLOPs as stacked bars, with separate panels for small and full-size models, which differ a hundredfold."""
    totals = table.groupby("subject")["giga"].sum()
    groups = [name for name in (*dict.fromkeys(PARTS.values()), DECODER, OTHER) if name in set(table["group"])]
    colors = dict(zip(groups, plotting.palette(len(groups)), strict=True))
    sizes = [part for part in (totals[totals < totals.max() / 5], totals[totals >= totals.max() / 5]) if len(part)]
    figure = plotting.new_figure(0.4 * len(totals) + 0.9 * len(sizes), plotting.PAGE_WIDTH)
    grid = figure.subplots(len(sizes), 1, squeeze=False, height_ratios=[*map(len, sizes)]).ravel()
    by_model = {name: part.set_index("group")["giga"].to_dict() for name, part in table.groupby("subject")}
    for axes, models in zip(grid, sizes, strict=True):
        bars = {plotting.wrap(name, 1.6, 8): by_model[name] for name in models.index}
        draw_stacked(axes, bars, colors, "{:.0f}")
    for axes in grid[1:]:
        axes.get_legend().remove()
    grid[-1].set_xlabel("FLOPs (G) per frame")
    return figure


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


def draw_attention(table: pd.DataFrame) -> Figure:
    """Plot attention time against clip length, with one line per pattern."""
    lines = table.sort_values("p50", ascending=False).rename(columns={"frames_seen": "x", "subject": "series"})
    lines["series"] = lines["series"].replace("dense", "global")
    xlabel = f"Latent frames of {table['frame_size'].iloc[0]} tokens"
    settings: dict[str, Any] = {"xscale": "log", "yscale": "log", "xlabel": xlabel, "ylabel": "Runtime (s)"}
    figure = charts.line_chart(lines.assign(value=lines["p50"]), width=plotting.COLUMN_WIDTH, **settings)
    axes, lengths = figure.axes[0], sorted(lines["x"].unique())
    axes.set_xticks(lengths, [str(length) for length in lengths])
    axes.yaxis.set_major_formatter(plotting.PLAIN_NUMBERS)
    axes.minorticks_off()
    return figure
