"""Plot which attention pattern each head of each layer needs."""

from pathlib import Path

import matplotlib
import numpy as np
from matplotlib.axes import Axes
from matplotlib.colors import to_rgb
from matplotlib.figure import Figure
from matplotlib.patches import Patch
from matplotlib.ticker import MaxNLocator, PercentFormatter

from oasis.core.pages import plotting
from oasis.routing.needs import TAU, Needs

MAX_ANNOTATED = (20, 16)
"""Maximum numbers of layers and heads for which cells are annotated with their values."""
STYLE = plotting.STYLE | {"font.size": 11.0, "axes.titlesize": 11.0, "axes.labelsize": 11.0, "figure.titlesize": 13.0}


@matplotlib.rc_context(STYLE)
def draw(needs: Needs) -> Figure:
    """Draw the cheapest sufficient pattern of every head, and the attention mass inside each pattern."""
    figure = plotting.new_figure(5.4)
    figure.suptitle(str(needs), wrap=True)
    left, right = figure.subfigures(1, 2, squeeze=False, width_ratios=(3, 2))[0]
    colors = list(map(to_rgb, plotting.series_colors(needs.names).values()))
    _draw_needed(left.subplots(), needs, np.array(colors))
    exists = needs.choices.exists
    labels = [f"{name}: {np.count_nonzero(needs.needed[exists] == number)}" for number, name in enumerate(needs.names)]
    handles = [Patch(color=color) for color in colors]
    left.legend(handles, labels, loc="outside lower center", ncols=3, fontsize=10)

    across = 1 if len(needs.names) <= 4 else 2
    panels = right.subplots(-(-(len(needs.names) - 1) // across), across, squeeze=False).ravel()
    for number, axes in enumerate(panels, 1):
        if number < len(needs.names):
            kept = np.where(exists, needs.kept[..., number], np.nan)
            image = axes.imshow(kept, vmin=0, vmax=1, aspect="auto", interpolation="nearest")
            _name_axes(axes, f"inside {needs.names[number]}")
        else:
            axes.set_visible(False)
    right.colorbar(image, ax=list(panels), label="attention mass", format=PercentFormatter(1), aspect=40)
    return figure


def _draw_needed(axes: Axes, needs: Needs, colors: np.ndarray) -> None:
    needed = needs.needed
    axes.imshow(np.where(needs.choices.exists[..., None], colors[needed], 1), aspect="auto", interpolation="nearest")
    layers, heads = needed.shape
    axes.hlines(np.arange(1, layers) - 0.5, -0.5, heads - 0.5, color="white", linewidth=0.6)
    axes.vlines(np.arange(1, heads) - 0.5, -0.5, layers - 0.5, color="white", linewidth=0.6)
    has_numbers = layers <= MAX_ANNOTATED[0] and heads <= MAX_ANNOTATED[1] and needed.any()
    _name_axes(axes, f"cheapest pattern with KL below {TAU}" + ("; attention mass kept (%)" if has_numbers else ""))
    if has_numbers:
        for (layer, head), mass in np.ndenumerate(needs.kept_by(needed)):
            if needed[layer, head]:
                color = plotting.text_color(colors[needed[layer, head]])
                axes.text(head, layer, f"{100 * mass:.0f}", ha="center", va="center", color=color, fontsize=9)


def _name_axes(axes: Axes, title: str) -> None:
    axes.set(title=title, xlabel="head", ylabel="layer")
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_locator(MaxNLocator("auto", integer=True, min_n_ticks=1))
    axes.tick_params(length=0)


def save(needs: Needs, path: Path) -> None:
    """Save the figure as .png, .svg or .pdf, creating its folder if necessary; raise `UserError` for other types."""
    plotting.save_figure(draw(needs), path, dpi=200)  # 1920x1080 pixels, which fill a slide
