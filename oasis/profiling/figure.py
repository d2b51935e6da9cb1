"""Draw where the cost of a model is: the shares of its parts, and each part's time by kind of operator."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from oasis import files
from oasis.profiling import kinds
from oasis.profiling.table import CostRow, CostTable
from oasis.report import charts

MAX_PARTS = 8
MIN_LABELLED_SHARE = 0.06
OTHERS = "rest of the model"
_GREY = (0.75, 0.75, 0.75)
KIND_COLORS = {**dict(zip(kinds.KINDS, matplotlib.color_sequences["Set2"], strict=False)), kinds.OTHER: _GREY}
Bars = Mapping[str, Mapping[str, float]]
"""The segments of each stacked bar, by name."""


def save_figure(table: CostTable, path: Path) -> None:
    """Write the figure of a table that has times as PNG."""
    path.parent.mkdir(parents=True, exist_ok=True)
    files.write_bytes(path, charts.render_figure(draw_costs(table), "png"))


@matplotlib.rc_context(charts.STYLE)
def draw_costs(table: CostTable) -> Figure:
    """Draw the parts' shares of FLOPs and time, and below them their time by kind, if that is known."""
    parts = _largest(table)
    by_kind = {part.module: part.kinds for part in parts if part.kinds}
    heights = [max(2, len(parts) / 2), max(3, len(by_kind))] if by_kind else [max(2, len(parts) / 2)]
    figure = Figure(figsize=(charts.WIDTH, 0.4 + 0.6 * len(heights) + 0.45 * sum(heights)), layout="constrained")
    panels = figure.subplots(len(heights), height_ratios=heights, squeeze=False)[:, 0]
    warmth = "" if table.is_warm else "\nwith warm-up"
    shares = {
        "FLOPs": _in_percent({part.module: part.flops or 0 for part in parts}),
        f"time, {table.total.seconds:.3g} s{warmth}": _in_percent({part.module: part.seconds or 0 for part in parts}),
    }
    colors = dict(zip((part.module for part in parts), charts.palette(len(parts)), strict=True))
    draw_stacked(panels[0], shares, colors | {OTHERS: _GREY}, "{:.0f}%")
    panels[0].set(xlim=(0, 100), xlabel="share (%)")
    panels[0].set_title(f"Where the cost of {table.title} is", parse_math=False)
    if by_kind:
        draw_stacked(panels[1], by_kind, KIND_COLORS, "{:.2g}")
        panels[1].set_xlabel("seconds by kind of operator")
    return figure


def draw_stacked(axes: Axes, bars: Bars, colors: Mapping[str, Any], form: str) -> None:
    """Draw horizontal stacked bars with a legend. Wide segments are labelled with their value in the `form`."""
    longest = max(sum(values.values()) for values in bars.values())
    handles = {}
    for row, values in enumerate(bars.values()):
        left = 0.0
        for name in filter(values.get, colors):
            value = values[name]
            handles[name] = axes.barh(row, value, left=left, color=colors[name], edgecolor="white")[0]
            if value >= MIN_LABELLED_SHARE * longest:
                color = charts.text_color(matplotlib.colors.to_rgba_array(colors[name])[0])
                axes.text(left + value / 2, row, form.format(value), ha="center", va="center", color=color)
            left += value
    axes.set_yticks(range(len(bars)), list(bars), parse_math=False)
    axes.set_ylim(len(bars) - 0.5, -0.5)
    axes.grid(False)
    shown = [name for name in colors if name in handles]
    labels = [charts.shorten(name).lstrip("_") for name in shown]
    axes.legend([handles[name] for name in shown], labels, loc="center left", bbox_to_anchor=(1.01, 0.5))


def _in_percent(values: Mapping[str, float]) -> dict[str, float]:
    return {name: 100 * value / (sum(values.values()) or 1) for name, value in values.items()}


def _largest(table: CostTable) -> Sequence[CostRow]:
    """Return the slowest parts in their order, and all other work as one."""
    slowest = sorted(table.parts(), key=lambda part: (part.seconds or 0, part.flops or 0))[-MAX_PARTS:]
    parts = [part for part in table.parts() if part in slowest]
    total = table.total
    flops = (total.flops or 0) - sum(part.flops or 0 for part in parts)
    seconds = (total.seconds or 0) - sum(part.seconds or 0 for part in parts)
    if flops <= 0 and seconds < 0.001 * (total.seconds or 0):
        return parts
    by_kind = {
        kind: max(0.0, time - sum((part.kinds or {}).get(kind, 0) for part in parts))
        for kind, time in (total.kinds or {}).items()
    }
    return [*parts, CostRow(OTHERS, flops=max(flops, 0), seconds=max(seconds, 0), kinds=by_kind)]
