"""Draw how costs are divided, as stacked bars."""

from collections.abc import Mapping
from typing import Any

import matplotlib
from matplotlib.axes import Axes

from oasis.core.pages import plotting

MIN_LABELLED_SHARE = 0.06
GREY = (0.75, 0.75, 0.75)
Bars = Mapping[str, Mapping[str, float]]
"""The segments of each stacked bar, by name."""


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
                color = plotting.text_color(matplotlib.colors.to_rgba_array(colors[name])[0])
                axes.text(left + value / 2, row, form.format(value), ha="center", va="center", color=color)
            left += value
    axes.set_yticks(range(len(bars)), list(bars), parse_math=False)
    axes.set_ylim(len(bars) - 0.5, -0.5)
    axes.grid(False)
    shown = [name for name in colors if name in handles]
    labels = [plotting.shorten(name).lstrip("_") for name in shown]
    axes.legend([handles[name] for name in shown], labels, loc="center left", bbox_to_anchor=(1.01, 0.5))
