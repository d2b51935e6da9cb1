"""The small panels of the figure: frames, branches, precision, parts of the network, and importance by layer."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.colors import LogNorm
from matplotlib.figure import SubFigure
from matplotlib.ticker import FuncFormatter, MaxNLocator, PercentFormatter, SymmetricalLogLocator

from oasis.core.pages import plotting
from oasis.redundancy.executing.aggregation import quality_metric
from oasis.redundancy.executing.breakdown import REMOVABLE
from oasis.redundancy.options import Tolerance
from oasis.redundancy.ranking import temporal
from oasis.redundancy.ranking.axes.blocks import BRANCH

COLOURS = {
    "channels": plotting.COLORS[0],
    "blocks": plotting.COLORS[1],
    "branches": plotting.COLORS[3],
    "heads": plotting.COLORS[2],
    "frames": plotting.COLORS[8],
    "key frames": "#5e3c99",
    "flat tiles": plotting.COLORS[4],
    "unchanged tiles": plotting.COLORS[5],
    "bfloat16": plotting.COLORS[9],
    "float16": plotting.COLORS[6],
    "int8": plotting.COLORS[7],
}
MAPS = ("channels", "heads", "blocks")
_MAX_LABEL, _MAX_LAYER_LABELS, _MAX_NAMED_CLIPS = 28, 20, 6
MAX_ERROR = 0.01
"""The top of the colour scale. First-order estimates beyond 20 dB to the original mean nothing."""
_MIN_PART = 0.01
"""What can go from a part with a smaller share of the FLOPs is not drawn."""
_LEGEND: dict[str, Any] = {"fontsize": plotting.SMALL, "handletextpad": 0.3, "columnspacing": 0.8}


def style_quality_axis(axes: Axes, direction: str, metric: str, tolerance: Tolerance, *, is_wide: bool = True) -> None:
    """Label the "x" or "y" axis and mark the tolerance. A wide range of losses gets a logarithmic scale beyond it."""
    axis, line, span = (axes.xaxis, axes.axvline, axes.axvspan)
    if direction == "y":
        axis, line, span = (axes.yaxis, axes.axhline, axes.axhspan)  # type: ignore[assignment]
    axis.set_major_locator(MaxNLocator(3 if direction == "x" else 6, steps=[1, 2, 5, 10]))
    axes.grid(color="0.92")
    if metric != "psnr_change":
        if tolerance.min_psnr is not None:  # a limit in self-distances is no line on this axis
            line(tolerance.min_psnr, color="#9ccfab", linewidth=3, zorder=0)
        axis.set_label_text("PSNR-Y to the original (dB)")
        return
    span(-tolerance.max_drop, 0, color="#e3f1e7", linewidth=0, zorder=0)
    limit = max(tolerance.max_drop, 0.01)
    if not is_wide:
        axis.set_label_text("change in PSNR-Y (dB)")
        return
    getattr(axes, f"set_{direction}scale")("symlog", linthresh=limit, linscale=0.7, subs=(2, 5))
    axis.set_major_locator(SymmetricalLogLocator(base=10, linthresh=limit))
    axis.set_major_formatter(plotting.PLAIN_NUMBERS)
    for bound in (-limit, limit) if axis.get_data_interval()[1] > limit else (-limit,):
        line(bound, color="0.35", linewidth=0.7, linestyle=(0, (1, 2)), zorder=1)
    axis.set_label_text(f"change in PSNR-Y (dB)\nlog scale beyond ±{limit:g} (dotted)")


def draw_profile(panel: SubFigure, profile: temporal.Profile) -> None:
    """Draw the share of each frame in the sensitivity of the output: bars for the mean, dots for the clips."""
    axes, shares, table = panel.subplots(), temporal.mean_shares(profile), temporal.profile_table(profile)
    axes.bar(shares.index, shares, color=np.where(shares.index == 0, "0.6", plotting.COLORS[0]).tolist())
    axes.plot(table["offset"], table["share"], ".", color="0.15", markersize=2)
    axes.xaxis.set_major_locator(MaxNLocator(7, integer=True))
    axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: _frame_name(round(value))))
    axes.yaxis.set_major_formatter(PercentFormatter(1, decimals=0))
    axes.set(xlabel="input frame", ylabel="share of the sensitivity")


def draw_context(panel: SubFigure, profile: temporal.Profile, chunks: pd.DataFrame, tolerance: Tolerance) -> None:
    """Draw the quality with fewer frames: the variants of the profile, and `chunks`, rows of clips.csv."""
    table = temporal.profile_table(profile)
    table = table[table["psnr_to_original"].notna()]
    labels = [_context_name(*variant) for variant in zip(table["measurement"], table["offset"], strict=True)]
    chunks = chunks[(chunks["level"] > 1) | table.empty]  # chunks of one frame are the variant without context
    scores = [table.assign(label=labels), chunks.assign(label=[f"chunks of {size:g}" for size in chunks["level"]])]
    _draw_dots(panel.subplots(), pd.concat([part for part in scores if len(part)]), tolerance, plotting.COLORS[0])


def draw_loss_by_frame(panel: SubFigure, losses: pd.DataFrame, tolerance: Tolerance) -> None:
    """Draw the quality of the reduced model against the frame index, for each clip."""
    axes, metric = panel.subplots(), quality_metric(losses)
    is_named = losses["clip"].nunique() <= _MAX_NAMED_CLIPS
    for number, (name, clip) in enumerate(losses.groupby("clip", sort=False)):
        style: dict[str, Any] = {"color": "0.7"}
        if is_named:
            style = {"color": plotting.COLORS[number], "label": _shortened(str(name), 14)}
        axes.plot(clip["frame"], clip[metric], linewidth=0.9, marker="." if len(clip) < 3 else "", **style)
    mean = losses.groupby("frame")[metric].mean()
    axes.plot(mean.index, mean, color="black", linewidth=1.6, label="mean")
    style_quality_axis(axes, "y", metric, tolerance, is_wide=False)
    axes.xaxis.set_major_locator(MaxNLocator(6, integer=True))
    axes.set_xlabel("frame index")
    panel.legend(loc="outside lower center", ncols=3, handlelength=1.2, **_LEGEND)


def draw_branches(panel: SubFigure, rows: pd.DataFrame, clips: pd.DataFrame, tolerance: Tolerance) -> None:
    """Draw the quality without each branch, on every clip."""
    labels = {
        row["variant"]: f"{_shortened(row['variant'].removeprefix(BRANCH))}\n{100 * row['level']:.2g} % of the FLOPs"
        for row in rows.sort_values("psnr_to_original", ascending=False).to_dict("records")
    }
    scores = pd.concat(clips[clips["variant"] == name].assign(label=label) for name, label in labels.items())
    _draw_dots(panel.subplots(), scores, tolerance, COLOURS["branches"], name_clips=True)
    panel.legend(loc="outside lower center", ncols=5, **_LEGEND)


def draw_precision(panel: SubFigure, rows: pd.DataFrame, tolerance: Tolerance) -> None:
    """Draw the quality of each number format with its confidence interval, and name its measured speed."""
    axes, metric, labels = panel.subplots(), quality_metric(rows), []
    for position, row in enumerate(rows.to_dict("records")):
        colour = COLOURS.get(row["variant"], "0.3")
        face = colour if row["execution"] == "real" else "white"
        axes.hlines(position, row[f"{metric}_low"], row[f"{metric}_high"], color=colour, linewidth=1)
        axes.plot(row[metric], position, "o", color=colour, markersize=5, markerfacecolor=face)
        has_levels = (rows["variant"] == row["variant"]).sum() > 1
        name = f"{row['variant']}, {100 * row['level']:.0f} %" if has_levels else row["variant"]
        labels.append(f"{name}\n{_speed(row)}")
    _style_rows(axes, labels, rows[metric], tolerance)


def _speed(row: Mapping[Any, Any]) -> str:
    if np.isnan(ratio := row["time_ratio_lossless"]):
        return "not timed"
    is_significant = row["time_ratio_lossless_high"] < 1 or row["time_ratio_lossless_low"] > 1
    return f"{1 / ratio:.2f}x{' as fast' if is_significant else ', not significant'}"


def draw_parts(panel: SubFigure, parts: pd.DataFrame) -> None:
    """Draw the FLOPs and time of each part, and beside them how much of its FLOPs each axis can remove."""
    columns = {name: column for name, column in REMOVABLE.items() if column in parts}
    removable = parts[list(columns.values())].mask(parts["flops_share"] < _MIN_PART)
    columns = {name: column for name, column in columns.items() if removable[column].max() > 0}
    axes, *others = panel.subplots(1, 2 if columns else 1, sharey=True, squeeze=False)[0]
    positions = np.arange(len(parts))
    axes.barh(positions - 0.2, parts["flops_share"], height=0.4, color="0.25", label="FLOPs")
    axes.barh(positions + 0.2, parts["time_share"], height=0.4, color="0.7", label="time")
    _label_rows(axes, [*_module_labels(list(parts["part"][:-1])), parts["part"].iloc[-1]])
    axes.set_xlabel("share of the\nwhole model")
    for number, (name, column) in enumerate(columns.items()):
        height = 0.8 / len(columns)
        centres = positions - 0.4 + (number + 0.5) * height
        others[0].barh(
            centres, removable[column], height=height, color=COLOURS.get(name, "black"), label=name, linewidth=0
        )
        others[0].set(xlabel="share of the part\nthat can go", xlim=(0, 1))
    for bars in (axes, *others):
        bars.xaxis.set_major_formatter(PercentFormatter(1, decimals=0))
        bars.grid(axis="x", color="0.92")
    panel.legend(loc="outside lower center", ncols=7, handlelength=1, **_LEGEND)


def draw_importance(panel: SubFigure, importance: pd.DataFrame) -> None:
    """Draw a row for each layer in execution order, with its units sorted from the most important on the left."""
    names = [name for name in MAPS if (importance["axis"] == name).any()]
    top = min(float(importance["importance"].max()), MAX_ERROR)
    bottom = float(np.clip(importance["importance"].quantile(0.02), top * 1e-7, top / 10))
    norm = LogNorm(bottom, top, clip=True)
    widths = [{"channels": 5, "heads": 3, "blocks": 1}[name] for name in names]
    maps = panel.subplots(1, len(names), squeeze=False, width_ratios=widths)[0]
    for axes, name in zip(maps, names, strict=True):
        layers = importance[importance["axis"] == name].groupby("module", sort=False)["importance"]
        units = {module: np.sort(values.to_numpy())[::-1] for module, values in layers}
        cells = np.stack([values[np.arange(96) * len(values) // 96] for values in units.values()])
        image = axes.imshow(np.maximum(cells, bottom), norm=norm, aspect="auto", interpolation="nearest")
        step = -(-len(units) // _MAX_LAYER_LABELS)
        labels = _module_labels([str(module) for module in units])
        axes.set_yticks(range(0, len(units), step), labels[::step], fontsize=plotting.SMALL - 0.5)
        axes.set_xticks([])
        axes.set_xlabel(name if name == "blocks" else f"{name}, sorted")
    panel.colorbar(image, ax=list(maps), label="estimated output MSE", aspect=30, format="%.0e", extend="both")


def _draw_dots(
    axes: Axes, scores: pd.DataFrame, tolerance: Tolerance, colour: str, *, name_clips: bool = False
) -> None:
    """Draw a row for each `label`: a marker for each clip, and a bar from the lowest to the highest with the mean."""
    metric = quality_metric(scores)
    positions: Mapping[str, int] = {label: position for position, label in enumerate(scores["label"].unique())}
    summary = scores.groupby("label", sort=False)[metric].agg(["min", "max", "mean"])
    axes.hlines(range(len(summary)), summary["min"], summary["max"], color=colour, linewidth=1, alpha=0.5)
    axes.plot(summary["mean"], range(len(summary)), "|", color=colour, markersize=10, markeredgewidth=2, label="mean")
    is_named = name_clips and scores["clip"].nunique() <= _MAX_NAMED_CLIPS
    for number, (name, clip) in enumerate(scores.groupby("clip", sort=False)):
        style: dict[str, Any] = {"marker": ".", "markersize": 2.5}
        if is_named:
            style = {"marker": plotting.MARKERS[number], "markersize": 4, "label": _shortened(str(name), 14)}
            style |= {"markerfacecolor": "none", "markeredgewidth": 0.7}
        axes.plot(clip[metric], clip["label"].map(positions), linestyle="", color="0.15", **style)
    _style_rows(axes, list(positions), scores[metric], tolerance)


def _style_rows(axes: Axes, labels: Sequence[str], quality: "pd.Series[float]", tolerance: Tolerance) -> None:
    """Label the rows of a panel, and its x axis, which shows a column of `quality`."""
    _label_rows(axes, labels)
    is_wide = quality.abs().max() > 10 * max(tolerance.max_drop, 0.01)
    style_quality_axis(axes, "x", str(quality.name), tolerance, is_wide=is_wide)


def _label_rows(axes: Axes, labels: Sequence[str]) -> None:
    axes.set_yticks(range(len(labels)), labels, fontsize=plotting.SMALL)
    axes.set_ylim(len(labels) - 0.4, -0.6)


def _module_labels(names: Sequence[str]) -> list[str]:
    """Return short labels. If some name is too long, a parent module that all share is left out."""
    has_one_parent = len({name.partition(".")[0] for name in names}) == 1 and all("." in name for name in names)
    if has_one_parent and max(map(len, names)) > _MAX_LABEL:
        names = [f"…{name.partition('.')[2]}" for name in names]
    return [_shortened(name) for name in names]


def _shortened(name: str, length: int = _MAX_LABEL) -> str:
    return name if len(name) <= length else f"{name[: length // 3]}…{name[length // 3 + 1 - length :]}"


def _frame_name(offset: int) -> str:
    return f"t{offset:+d}".replace("-", "\N{MINUS SIGN}") if offset else "t"


def _context_name(measurement: str, offset: int) -> str:
    if measurement == temporal.CONTEXT:
        return f"t±{offset} only" if offset else "t only"
    return f"without {_frame_name(offset)}" if measurement == temporal.WITHOUT else "past only"
