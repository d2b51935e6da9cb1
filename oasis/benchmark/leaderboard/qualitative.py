"""The qualitative comparison of a paper: a frame with a box, and each method's crop and x-t slice."""

from collections.abc import Mapping
from typing import NamedTuple

import matplotlib
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.patches import Rectangle

from oasis.core.pages import plotting

WIDTH = plotting.PAGE_WIDTH
MAX_COLUMNS = 5
_GAP, _LINE = 0.04, 0.125  # inches
_BOX_COLOR, _ROW_COLOR = "#e41a1c", "#ffd92f"


class CropBox(NamedTuple):
    """A region in pixels of the output."""

    x: int
    y: int
    width: int
    height: int


class Panel(NamedTuple):
    """One method's crop `(height, width, 3)` and its x-t slice `(frames, width, 3)`, both 8-bit RGB."""

    crop: np.ndarray
    xt_slice: np.ndarray


@matplotlib.rc_context(plotting.STYLE)
def draw_comparison(frame: np.ndarray, box: CropBox, panels: Mapping[str, Panel], title: str) -> Figure:
    """Draw the frame on the left, and a grid of crops on the right, each above its x-t slice.

    Args:
        frame: The whole frame, 8-bit RGB.
        box: The region of the crops. The slices follow its middle row, with time running downwards.
        panels: The panels by label, in reading order.
        title: The label of the frame.

    Returns:
        The figure.
    """
    rows = -(-len(panels) // MAX_COLUMNS)
    columns = -(-len(panels) // rows)
    has_slices = any(len(panel.xt_slice) > 1 for panel in panels.values())
    # Heights in units of a panel's width, which is chosen so that the frame is as high as the grid.
    crop, xt = box.height / box.width, 0.3 * has_slices
    aspect, fixed = frame.shape[1] / frame.shape[0], rows * (_LINE + _GAP * (1 + has_slices)) - _LINE - _GAP
    side = (WIDTH - columns * _GAP - aspect * fixed) / (columns + aspect * rows * (crop + xt))
    side = max(side, 0.6 * WIDTH / columns - _GAP)
    frame_width = WIDTH - columns * (side + _GAP)
    names = [plotting.wrap(name, side) for name in panels]
    title = plotting.wrap(title, frame_width)
    label_height = _GAP + _LINE * max(text.count("\n") + 1 for text in (*names, title))
    row_height = side * (crop + xt) + _GAP * has_slices + label_height
    height = max(rows * row_height, frame_width / aspect + label_height)
    figure = Figure(figsize=(WIDTH, height))

    def show(pixels: np.ndarray, left: float, top: float, width: float, tall: float) -> Axes:
        axes = figure.add_axes((left / WIDTH, 1 - (top + tall) / height, width / WIDTH, tall / height))
        axes.imshow(pixels, interpolation="none", aspect="auto")  # a PDF then holds the very pixels
        axes.set_axis_off()
        return axes

    def label(text: str, left: float, top: float, width: float) -> None:
        position = (left + width / 2) / WIDTH, 1 - (top + 0.03) / height
        figure.text(*position, text, size=plotting.SMALL, ha="center", va="top")

    frame_top = max(0.0, (height - label_height - frame_width / aspect) / 2)
    _mark(show(frame, 0, frame_top, frame_width, frame_width / aspect), box, has_slices)
    label(title, 0, frame_top + frame_width / aspect, frame_width)
    for number, (name, panel) in enumerate(zip(names, panels.values(), strict=True)):
        left, top = frame_width + _GAP + number % columns * (side + _GAP), number // columns * row_height
        show(panel.crop, left, top, side, side * crop)
        if has_slices:
            show(panel.xt_slice, left, top + side * crop + _GAP, side, side * xt)
        label(name, left, top + row_height - label_height, side)
    return figure


def _mark(axes: Axes, box: CropBox, has_slices: bool) -> None:
    left, top = box.x - 0.5, box.y - 0.5
    axes.add_patch(Rectangle((left, top), box.width, box.height, fill=False, edgecolor=_BOX_COLOR, linewidth=1))
    if has_slices:
        axes.plot([left, left + box.width], [box.y + box.height // 2] * 2, color=_ROW_COLOR, linewidth=0.5)


def as_pdf(figure: Figure) -> bytes:
    """Return a figure as a PDF file; the same figure gives the same bytes."""
    return plotting.render_figure(figure, "pdf")
