"""Plot every reported lead as a multiple of the smallest significant lead."""

import matplotlib
import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from oasis.core.pages.plotting import COLORS, STYLE, WIDTH

LEFT, RIGHT = 1 / 30, 30
"""Axis limits; smaller leads and ties are drawn at the left limit."""
TICKS = {LEFT: "1/30 or less", 0.1: "1/10", 1 / 3: "1/3", 1: "1", 3: "3", 10: "10", RIGHT: "30"}
SIGNIFICANT, NOT_SIGNIFICANT = COLORS[0], COLORS[3]


@matplotlib.rc_context(STYLE | {"font.size": 11.0, "xtick.labelsize": 11.0, "ytick.labelsize": 12.0})
def draw_leads(leads: pd.DataFrame) -> Figure:
    """Draw one row of points per metric, sorted by the share of significant leads."""
    shares = leads.groupby("metric")["carried"].mean().sort_values(kind="stable")
    inconclusive = (~leads["carried"]).sum()
    figure = Figure(figsize=(WIDTH, WIDTH * 9 / 16), layout="constrained")
    figure.suptitle(f"{inconclusive} of {len(leads)} reported leads are not significant", size=17, weight="bold")
    axes = figure.subplots()
    axes.axvspan(LEFT / 1.3, 1, color=NOT_SIGNIFICANT, alpha=0.07, linewidth=0)
    axes.axvline(1, color="0.15", linewidth=1)
    for position, metric in enumerate(shares.index):
        _draw_row(axes, position, leads[leads["metric"] == metric])
    top = len(shares) - 0.1
    axes.text(0.9, top, "not significant", color=NOT_SIGNIFICANT, weight="bold", ha="right", va="center")
    axes.text(1.1, top, "significant", color=SIGNIFICANT, weight="bold", va="center")
    axes.set(xscale="log", xlim=(LEFT / 1.3, RIGHT * 2.2), ylim=(-0.6, top + 0.5))
    axes.set_xticks(list(TICKS), list(TICKS.values()))
    axes.set_yticks(range(len(shares)), list(shares.index))
    axes.minorticks_off()
    axes.tick_params(axis="y", length=0)
    axes.spines[["top", "right", "left"]].set_visible(False)
    axes.set_xlabel("lead of the best method over the second, relative to the smallest significant lead", size=11)
    figure.supxlabel(
        f"Tables of {leads['protocol'].nunique()} papers on generative video upscaling. Estimated: they give only "
        "means, so the spread between clips is taken from Herb et al., QoMEX 2026.",
        size=8.5,
        color="0.35",
    )
    return figure


def _draw_row(axes: Axes, position: int, leads: pd.DataFrame) -> None:
    ordered = leads.assign(multiple=leads["lead"] / leads["least"]).sort_values("multiple", kind="stable")
    heights = position + 0.2 * np.resize([0, 1, -1], len(ordered))  # so that neighbours do not hide each other
    colors = np.where(ordered["carried"], SIGNIFICANT, NOT_SIGNIFICANT).tolist()
    axes.scatter(ordered["multiple"].clip(LEFT, RIGHT), heights, s=42, c=colors, linewidths=0.6, zorder=3)
    axes.axhline(position, xmax=0.9, color="0.9", linewidth=0.6)
    axes.text(
        RIGHT * 2.2,
        position,
        f"{leads['carried'].sum()} of {len(leads)}",
        color=SIGNIFICANT,
        ha="right",
        va="center",
    )
