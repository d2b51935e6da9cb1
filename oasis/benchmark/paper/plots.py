"""The plots of a paper: quality against cost with bubbles by parameters, and the fidelity of routings."""

import math
import re
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

import matplotlib
import pandas as pd
from matplotlib.figure import Figure

from oasis.benchmark.leaderboard.cells import (
    BUSY,
    COSTS,
    REPORTED,
    SIGNS,
    BoardTable,
    Column,
    Line,
    TableCell,
    with_unit_prefix,
)
from oasis.benchmark.leaderboard.columns import family
from oasis.benchmark.leaderboard.costs import describe_clip, short_hardware
from oasis.benchmark.leaderboard.reported_rows import ReportedRow
from oasis.benchmark.paper.ablation import RANDOM, Ablation
from oasis.core import vary
from oasis.core.pages import charts, plotting
from oasis.errors import UserError
from oasis.profiling.record import QUANTITIES
from oasis.score import registry

_DIAMETERS = 3.5, 20.0
"""In points: of the smallest bubble, and of that of the most parameters."""


def metric_column(board: BoardTable, metric: str) -> Column | None:
    """Return the column of a metric or a family; by default the one that sorts the table.

    Raises:
        UserError: If the table lacks a metric that was named.
    """
    columns = [column for column in board.columns if column.measure]
    if not metric:
        return next((column for column in columns if column.key == board.sorted_by), None)
    of_family = [column for column in columns if family(column.key) == metric]
    matching = of_family or [column for column in columns if column.key in registry.parse_names(metric)]
    if not matching:
        present = ", ".join(column.key for column in columns)
        raise UserError(f"the teaser's metric is {metric}, but {board.dataset_title} has scores only of {present}")
    return matching[0]


def bubbles(board: BoardTable, column: Column, cost: str, reported: Sequence[ReportedRow]) -> pd.DataFrame:
    """Return the methods of a table that have a score and a `cost`, "time" or "flops", for `draw_bubbles`."""
    points = _points(board, column, cost, reported)
    frame = pd.DataFrame([point for point in points if math.isfinite(point["value"]) and point["x"] > 0])
    if frame.empty:
        return frame
    return frame.assign(
        xlabel=_cost_label(board, cost, frame),
        ylabel=f"{column.head}\non {_dataset_of(board)}",
        better=column.better,
    )


def absent_methods(board: BoardTable, column: Column, cost: str, reported: Sequence[ReportedRow]) -> str:
    """Return the methods of a table that `bubbles` leaves out, each with the reason; "" if there are none."""
    reasons = []
    for line, point in zip(board.lines, _points(board, column, cost, reported), strict=True):
        if not math.isfinite(point["value"]):
            reasons.append(f"{line.title} (no {column.name})")
        elif not point["x"] > 0:
            reasons.append(f"{line.title} ({'0' if point['x'] == 0 else 'no'} {QUANTITIES[cost]})")
    return ", ".join(reasons)


def _points(board: BoardTable, column: Column, cost: str, reported: Sequence[ReportedRow]) -> list[dict[str, Any]]:
    runtimes = {row.method + REPORTED: row for row in reported if row.seconds and row.belongs_to(board.name)}
    return [_bubble(board, line, column.key, cost, runtimes.get(line.title)) for line in board.lines]


def _dataset_of(board: BoardTable) -> str:
    return f"part of {board.dataset_title}" if board.is_partial else board.dataset_title


def _bubble(board: BoardTable, line: Line, metric: str, cost: str, timed: ReportedRow | None) -> dict[str, Any]:
    cells = defaultdict(TableCell, board.cells_of(line))
    timed = timed if cost == "time" else None
    title = line.title + BUSY * (BUSY in cells[cost].sign)
    return {
        "series": f"≈ {title}" if cells[metric].text.startswith("≈") else title,
        "x": timed.seconds if timed else cells[cost].value / COSTS[cost][1],
        "value": cells[metric].value,
        "error": cells[metric].error or 0.0,
        "parameters": cells["parameters"].value,
        "is_reported": line.is_reported,
        "hardware": (timed.hardware or "other hardware") if timed else "",
    }


def _cost_label(board: BoardTable, cost: str, points: pd.DataFrame) -> str:
    """Return the name of a cost, with the machines on which the methods were timed."""
    column = next((column for column in board.columns if column.key == cost), COSTS[cost][0])
    lines = [column.name]
    if not points["is_reported"].all():
        size, _, hardware = column.basis
        lines += filter(None, (size and f"for {describe_clip(size)}", hardware and f"on {short_hardware(hardware)}"))
    if points["series"].str.endswith(BUSY).any():
        lines.append(f"{BUSY} {SIGNS[BUSY]}")
    if points["is_reported"].any():
        machines = " or ".join(filter(None, points["hardware"].unique()))
        lines.append(f"{REPORTED} Reported{machines and f', on {machines}'}")
    return "\n".join(lines)


def draw_bubbles(points: pd.DataFrame) -> Figure:
    """Plot quality against cost. Areas follow the parameters, and reported methods are hollow."""
    smallest, largest = _DIAMETERS
    counts = points["parameters"].fillna(0)
    sizes = (largest * (counts / (counts.max() or 1)) ** 0.5).clip(lower=smallest)
    names = [
        f"{title} ({with_unit_prefix(count)})" if count else title
        for title, count in zip(points["series"], counts, strict=True)
    ]
    names = [
        f"{name} {names[:index].count(name) + 1}" if names.count(name) > 1 else name for index, name in enumerate(names)
    ]
    colors = plotting.palette(len(points))
    styles = {
        name: {"marker": "o", "markersize": size, "markerfacecolor": "none" if is_reported else (*color, 0.7)}
        for name, size, color, is_reported in zip(names, sizes, colors, points["is_reported"], strict=True)
    }
    error = points["error"]
    table = points.assign(series=names, size=sizes, low=points["value"] - error, high=points["value"] + error)
    xlabel, ylabel, better = points[["xlabel", "ylabel", "better"]].iloc[0]
    title = "Bubble area: parameters" if counts.any() else ""
    return charts.labelled_points(
        table, xlabel=xlabel, ylabel=ylabel, title=title, styles=styles, is_inverted=better == "lower"
    )


def fidelities(found: Sequence[Ablation]) -> pd.DataFrame:
    """Return the routings of some ablations for `draw_fidelities`. Those that differ only in numbers are one series."""
    points = []
    for ablation in found:
        dense = {line.row.group: line.row for line in ablation.lines if line.row.is_dense}
        for line in ablation.lines:
            fidelity, cost = line.values.get("psnr_to_dense"), line.row.attention_flops
            if not (fidelity and cost and math.isfinite(fidelity.mean) and line.row.group in dense):
                continue
            model = dense[line.row.group]
            own = {name: value for name, value in line.row.setting.items() if name not in model.setting}
            words = {name: value for name, value in own.items() if not re.fullmatch(r"[\d.e+-]+", value)}
            series = vary.describe(words) or ("routed" if own else line.row.title)
            where = [model.base_title, vary.describe(model.setting), _dataset_of(ablation.board)]
            points.append(
                {
                    "panel": ", ".join(filter(None, where)),
                    "series": RANDOM if line.controls else series,
                    "x": 100 * cost,
                    "value": fidelity.mean,
                    "deviation": fidelity.deviation,
                }
            )
    return pd.DataFrame(points)


@matplotlib.rc_context(plotting.STYLE)
def draw_fidelities(points: pd.DataFrame) -> Figure:
    """Plot the PSNR to the dense output against the attention FLOPs, with the deviation of the controls as bars."""
    panels = points.groupby("panel", sort=False)
    across = min(3, len(panels))
    down = math.ceil(len(panels) / across)
    width = plotting.COLUMN_WIDTH if across == 1 else plotting.PAGE_WIDTH
    figure = plotting.new_figure(0.4 + min(1.9 * down, 7.0), width)
    grid = figure.subplots(down, across, squeeze=False).ravel()
    routed = [name for name in points["series"].unique() if name != RANDOM]
    colors = plotting.series_colors(routed)
    styles = {
        name: {"color": colors[name], "marker": plotting.MARKERS[number % 15]} for number, name in enumerate(routed)
    }
    for axes, (title, panel) in zip(grid, panels, strict=False):
        for name, series in panel.sort_values("x").groupby("series", sort=False):
            style = styles.get(name, {"color": "0.45", "marker": "x", "linestyle": ""})
            label = "random (mean, standard deviation)" if name == RANDOM else str(name)
            axes.errorbar(series["x"], series["value"], series["deviation"], markersize=4, label=label, **style)
        axes.set_title(plotting.wrap(str(title), width / across - 0.5, 8), size=8)
    for axes in grid[len(panels) :]:
        axes.remove()
    for axes in grid[max(0, len(panels) - across) : len(panels)]:
        axes.set_xlabel("Attention FLOPs (%)")
    for axes in grid[: len(panels) : across]:
        axes.set_ylabel("PSNR to dense (dB)")
    return charts.add_legend(figure)
