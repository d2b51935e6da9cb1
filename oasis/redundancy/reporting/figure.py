"""The figure of an analysis: cost saved against quality lost, and the layout of the panels below."""

import functools
import string
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import matplotlib
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure, SubFigure
from matplotlib.lines import Line2D
from matplotlib.ticker import EngFormatter, MaxNLocator, PercentFormatter

from oasis.core.pages import plotting
from oasis.redundancy.executing.aggregation import quality_metric
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.options import Tolerance
from oasis.redundancy.ranking.axes.blocks import BRANCH
from oasis.redundancy.ranking.axis import IMPORTANCE
from oasis.redundancy.ranking.temporal import Profile
from oasis.redundancy.reducing.key_frames import NAME as KEY_FRAMES
from oasis.redundancy.reporting import panels
from oasis.redundancy.reporting.panels import COLOURS

CONTROLS: dict[str, tuple[Any, str]] = {
    "random": ("--", "random selection"),
    "magnitude": (":", "by weight magnitude"),
    "kl": ("-.", "by KL divergence"),
    "repeat": ("", "last output repeated"),
    "bicubic": ("", "bicubic between key frames"),
}
_COST_LABELS = {
    "flops_ratio": "FLOPs of the whole model saved",
    "time_ratio_lossless": "time saved against the fastest lossless run",
}
MIN_TIMED = 3
"""Fewer timed models get no panel of quality against time."""
_CURVES_HEIGHT, _ROW_HEIGHT, _TITLE_HEIGHT = 3.5, 2.65, 0.5  # inches


class _Panel(NamedTuple):
    title: str
    width: float
    draw: Callable[[SubFigure], object]


@matplotlib.rc_context(plotting.STYLE)
def draw(
    rows: pd.DataFrame,
    importance: pd.DataFrame,
    parts: pd.DataFrame,
    tolerance: Tolerance,
    title: str,
    reduced: Any,
    *,
    clips: pd.DataFrame,
    profile: Profile,
    loss_by_frame: pd.DataFrame,
) -> Figure:
    """Draw the figure. Panels without data are left out.

    Args:
        rows: The executed variants, as in redundancy.csv.
        importance: The units, as in importance.csv.
        parts: The parts of the model, as in costs.csv.
        tolerance: The quality that a variant may lose.
        title: One or two lines.
        reduced: The row of the reduced model, or None.
        clips: The scores of the variants on each clip, as in clips.csv.
        profile: The temporal sensitivity.
        loss_by_frame: The reduced model's `psnr_change` and `psnr_to_original` by `clip` and `frame`.
    """
    layout = [
        _frame_panels(clips, profile, loss_by_frame, tolerance),
        _structure_panels(rows, clips, parts, tolerance),
        _unit_panels(rows, importance, tolerance),
    ]
    if len(layout[0]) == 1:
        layout[:2] = [layout[1] + layout[0]]
    layout = [row for row in layout if row]
    is_chunked = (rows["axis"] == "frames") & (rows["variant"] != KEY_FRAMES)
    curves = rows[~is_chunked & ~rows["axis"].isin(("precision", "combined"))]
    has_curves = not curves.empty or reduced is not None or not layout
    top = [_CURVES_HEIGHT] if has_curves else []
    heights = top + [_ROW_HEIGHT] * len(layout)
    figure = plotting.new_figure(sum(heights) + _TITLE_HEIGHT, title=title)
    strips: Any = figure.subfigures(len(heights), squeeze=False, height_ratios=heights)
    if has_curves:
        _draw_tradeoffs(strips[0, 0], curves, tolerance, reduced)
    letters = iter(string.ascii_lowercase[len(figure.axes) :])
    for strip, row in zip(strips[len(top) :, 0], layout, strict=True):
        subfigures = strip.subfigures(1, len(row), squeeze=False, width_ratios=[panel.width for panel in row])[0]
        for subfigure, panel in zip(subfigures, row, strict=True):
            panel.draw(subfigure)
            subfigure.suptitle(f"({next(letters)}) {panel.title}", fontsize=plotting.STYLE["axes.titlesize"])
    return figure


def describe_original(network: OriginalModel, rows: pd.DataFrame) -> str:
    """Return the PSNR, parameters and FLOPs of the original model, as far as they are known."""
    count, (frames, height, width), facts = network.given_count, network.example.shape[2:], []
    if len(psnr := rows["psnr_original"].dropna()):
        facts.append(f"{psnr.iloc[0]:.2f} dB PSNR-Y on the test crops")
    if count.parameters:
        facts.append(f"{count.parameters / 1e6:.3g} M parameters")
    if count.total:
        facts.append(f"{EngFormatter('FLOPs', places=1)(count.total / frames)} per {height}x{width} LQ frame")
    return f"Original: {', '.join(facts)}" if facts else ""


def _frame_panels(clips: pd.DataFrame, profile: Profile, losses: pd.DataFrame, tolerance: Tolerance) -> list[_Panel]:
    row, chunks = [], clips[clips["variant"] == "frames"]
    if profile:
        row.append(_Panel("Dependence on each frame", 1, functools.partial(panels.draw_profile, profile=profile)))
    if len(chunks) or any(entry["psnr_to_original"] is not None for entry in profile):
        context = functools.partial(panels.draw_context, profile=profile, chunks=chunks, tolerance=tolerance)
        row.append(_Panel("With fewer frames", 1, context))
    if len(losses):
        by_frame = functools.partial(panels.draw_loss_by_frame, losses=losses, tolerance=tolerance)
        row.append(_Panel("Reduced model, by frame", 1, by_frame))
    return row


def _structure_panels(
    rows: pd.DataFrame, clips: pd.DataFrame, parts: pd.DataFrame, tolerance: Tolerance
) -> list[_Panel]:
    row, branches = [], rows[rows["variant"].str.startswith(BRANCH)]
    if len(parts):
        row.append(_Panel("Parts of the network", 1.6, functools.partial(panels.draw_parts, parts=parts)))
    if len(branches) > 1:  # the findings say all about a single one
        removals = functools.partial(panels.draw_branches, rows=branches, clips=clips, tolerance=tolerance)
        row.append(_Panel("Without one branch", 1, removals))
    return row


def _unit_panels(rows: pd.DataFrame, importance: pd.DataFrame, tolerance: Tolerance) -> list[_Panel]:
    row, units = [], importance[importance["axis"].isin(panels.MAPS)]
    units = units[~units["importance"].ge(panels.MAX_ERROR / 10).groupby(units["axis"]).transform("all")]  # no contrast
    if units["importance"].max() > 0:
        maps = functools.partial(panels.draw_importance, importance=units)
        row.append(_Panel("Importance of units, by layer", 2.3, maps))
    if len(formats := rows[(rows["axis"] == "precision") & (rows["selection"] == IMPORTANCE)]):
        row.append(_Panel("Precision", 1, functools.partial(panels.draw_precision, rows=formats, tolerance=tolerance)))
    return row


def _draw_tradeoffs(strip: SubFigure, rows: pd.DataFrame, tolerance: Tolerance, reduced: Any) -> None:
    timed = rows["time_ratio_lossless"].count() + (0 if reduced is None else 1)
    left, *right = strip.subplots(1, 2 if timed >= MIN_TIMED else 1, sharey=True, squeeze=False)[0]
    draw_curves(left, rows, "flops_ratio", tolerance, reduced)
    left.set_title("(a) Quality against FLOPs")
    for axes in right:
        draw_curves(axes, rows, "time_ratio_lossless", tolerance, reduced)
        axes.set(title="(b) Quality against time", ylabel="")
    if handles := legend_handles(rows, has_reduced=reduced is not None):
        strip.legend(handles=handles, loc="outside lower center", ncols=min(5, len(handles)))


def draw_curves(axes: Axes, rows: pd.DataFrame, cost: str, tolerance: Tolerance, reduced: Any = None) -> None:
    """Draw quality against the saved share of `cost`, a column of ratios: one curve per axis, controls dashed."""
    star = None if reduced is None else pd.DataFrame([reduced])
    metric = quality_metric(rows if star is None else star)
    plotted = rows[rows[cost].notna() & (rows["axis"] != "combined")]
    for (name, selection), curve in plotted.groupby([_curve_names(plotted), "selection"], sort=False):
        colour = COLOURS.get(str(name), "0.3")
        if selection == IMPORTANCE:
            marks: dict[str, Any] = {"marker": "D", "linestyle": ""} if name == "branches" else {"linewidth": 1.6}
            _draw_points(axes, curve, cost, metric, color=colour, markersize=4, **marks)
            continue
        steps = curve.groupby("seed", dropna=False).cumcount()  # seeds are averaged at each step
        means = curve.groupby(steps)[[cost, metric]].mean()
        style = CONTROLS[str(selection)][0]
        axes.plot(1 - means[cost], means[metric], color=colour, linestyle=style, linewidth=1, **_marker(str(selection)))
    if star is not None:
        _draw_points(axes, star, cost, metric, color="black", marker="*", markersize=11, zorder=5)
    panels.style_quality_axis(axes, "y", metric, tolerance)
    axes.axvline(0, color="0.6", linewidth=0.6)
    axes.xaxis.set_major_formatter(PercentFormatter(1, decimals=0))
    axes.xaxis.set_major_locator(MaxNLocator(6, steps=[1, 2, 5, 10]))
    axes.set_xlabel(_COST_LABELS[cost])


def _marker(selection: str) -> dict[str, Any]:
    marker = {"repeat": "x", "bicubic": "+"}.get(selection)
    return {"marker": marker, "markersize": 5} if marker else {"marker": ".", "markersize": 3}


def _curve_names(rows: pd.DataFrame) -> "pd.Series[str]":
    return rows["variant"].mask(rows["variant"].str.startswith(BRANCH), "branches")


def _draw_points(axes: Axes, curve: pd.DataFrame, cost: str, metric: str, **style: Any) -> None:
    """Draw a curve with its confidence intervals; hollow markers are variants whose saving was not realised."""
    x, y = 1 - curve[cost].to_numpy(float), curve[metric].to_numpy(float)
    faint: dict[str, Any] = {"color": style["color"], "linewidth": 0.8, "alpha": 0.45}
    axes.vlines(x, curve[f"{metric}_low"], curve[f"{metric}_high"], **faint)
    if cost != "flops_ratio":
        axes.hlines(y, 1 - curve[f"{cost}_high"], 1 - curve[f"{cost}_low"], **faint)
    is_hollow = cost == "flops_ratio" and (curve["execution"] != "real").any()
    axes.plot(x, y, **{"marker": "o", "markerfacecolor": "white" if is_hollow else style["color"], **style})


def legend_handles(rows: pd.DataFrame, *, has_reduced: bool) -> Sequence[Line2D]:
    """Return a legend entry for every curve and kind of control in the rows."""
    remarks: Mapping[str, str] = {"upper bound": " (upper bound)", "simulated": " (simulated)"}
    handles, names = [], _curve_names(rows)
    for name, colour in COLOURS.items():
        if not (curve := rows[names == name]).empty:
            execution = curve["execution"].iloc[0]
            style: dict[str, Any] = {"marker": "D", "linestyle": ""} if name == "branches" else {"marker": "o"}
            style["markerfacecolor"] = colour if execution == "real" else "white"
            handles.append(Line2D([], [], color=colour, markersize=4, label=name + remarks.get(execution, ""), **style))
    for selection, (line, label) in CONTROLS.items():
        if (rows["selection"] == selection).any():
            handles.append(Line2D([], [], color="0.3", linestyle=line, linewidth=1, label=label, **_marker(selection)))
    if has_reduced:
        handles.append(Line2D([], [], color="black", marker="*", markersize=9, linestyle="", label="reduced model"))
    return handles
