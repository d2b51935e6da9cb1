"""The qualitative figures of a paper: crops of several clips, and their temporal profiles. Lengths are in inches."""

import math
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import matplotlib
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.patches import Rectangle

from oasis.benchmark.paper.regions import CropBox
from oasis.core.pages import plotting

WIDTH = plotting.PAGE_WIDTH
MAX_HEIGHT = 7.5
"""A higher figure would leave no room for its caption on a page."""
MAX_COLUMNS = 5
_GAP, _LINE = 0.04, 0.125
_OVERVIEW, _LABELS = 1.7, 1.45
_MARK = "#ffd92f"


class Scene(NamedTuple):
    """A region: its title, the whole frame with its box, and each method's title and pixels. All are 8-bit RGB."""

    title: str
    overview: np.ndarray
    box: CropBox
    panels: Sequence[tuple[str, np.ndarray]]


class _Canvas(NamedTuple):
    """A figure whose positions are counted from the left, and from `top`."""

    figure: Figure
    top: float

    def image(self, pixels: np.ndarray, left: float, top: float, width: float, height: float) -> Axes:
        whole = self.figure.get_figheight()
        axes = self.figure.add_axes(
            (left / WIDTH, 1 - (self.top + top + height) / whole, width / WIDTH, height / whole)
        )
        axes.imshow(pixels, interpolation="none", aspect="auto")  # a PDF then holds the very pixels
        axes.set_axis_off()
        return axes

    def text(self, text: str, x: float, y: float, across: str = "center", down: str = "top") -> None:
        position = x / WIDTH, 1 - (self.top + y) / self.figure.get_figheight()
        self.figure.text(*position, text, size=plotting.SMALL, ha=across, va=down)

    def overview(self, scene: Scene, top: float, height: float) -> tuple[Axes, CropBox]:
        """Show the part of the frame around the box that fills the left column, and return the box within it."""
        rows, columns = scene.overview.shape[:2]
        x, y, box_width, box_height = scene.box
        zoom = min(max(_OVERVIEW / columns, height / rows), _OVERVIEW / box_width, height / box_height)
        across, down = min(columns, round(_OVERVIEW / zoom)), min(rows, round(height / zoom))
        left = min(max(0, x + (box_width - across) // 2), columns - across)
        upper = min(max(0, y + (box_height - down) // 2), rows - down)
        part = scene.overview[upper : upper + down, left : left + across]
        place = (_OVERVIEW - across * zoom) / 2, top + (height - down * zoom) / 2
        axes = self.image(part, *place, across * zoom, down * zoom)
        axes.set_autoscale_on(False)
        return axes, CropBox(x - left, y - upper, box_width, box_height)


class Block(NamedTuple):
    """The height of a scene's part of a figure, and what draws it."""

    height: float
    draw: Callable[[_Canvas], None]


def _height_of(*labels: str) -> float:
    return _GAP + _LINE * max(label.count("\n") + 1 for label in labels)


def comparison(scene: Scene) -> Block:
    """Lay out the frame on the left, and a grid of its crops on the right."""
    rows = math.ceil(len(scene.panels) / MAX_COLUMNS)
    columns = max(3, math.ceil(len(scene.panels) / rows))
    side = (WIDTH - _OVERVIEW) / columns - _GAP
    tall, wide = scene.panels[0][1].shape[:2]
    crop_width = min(side, 1.2 * side * wide / tall)
    crop_height = crop_width * tall / wide
    names = [plotting.wrap(name, side) for name, _ in scene.panels]
    title = plotting.wrap(scene.title, _OVERVIEW)
    row_height = crop_height + _height_of(*names)
    grid_height = max(rows * row_height - _height_of(*names), 0.6)

    def draw(canvas: _Canvas) -> None:
        axes, (x, y, width, height) = canvas.overview(scene, 0, grid_height)
        axes.add_patch(Rectangle((x - 0.5, y - 0.5), width, height, fill=False, edgecolor=_MARK, linewidth=1))
        canvas.text(title, _OVERVIEW / 2, grid_height + 0.03)
        for number, (name, (_, pixels)) in enumerate(zip(names, scene.panels, strict=True)):
            centre = _OVERVIEW + (number % columns + 1) * (side + _GAP) - side / 2
            top = number // columns * row_height
            canvas.image(pixels, centre - crop_width / 2, top, crop_width, crop_height)
            canvas.text(name, centre, top + crop_height + 0.03)

    return Block(grid_height + _height_of(title, *names) + _GAP, draw)


def temporal_profile(scene: Scene) -> Block:
    """Lay out the frame with a line on the left, and that line over time for each method on the right."""
    names = [plotting.wrap(name, _LABELS - 3 * _GAP) for name, _ in scene.panels]
    title = plotting.wrap(scene.title, _OVERVIEW)
    strip = max(_height_of(*names), min(0.3, 3 / len(names)))
    height = len(names) * (strip + _GAP / 2) - _GAP / 2
    top, left = _LINE + _GAP, _OVERVIEW + 0.2

    def draw(canvas: _Canvas) -> None:
        axes, (x, y, width, tall) = canvas.overview(scene, top, height)
        axes.plot([x - 0.5, x + width - 0.5], [y + tall // 2] * 2, color=_MARK, linewidth=1)
        canvas.text(title, _OVERVIEW / 2, top + height + 0.03)
        canvas.text("x (along the line) →", left, 0.02, "left")
        canvas.text("t\n↓", left - 0.07, top)
        for number, (name, (_, pixels)) in enumerate(zip(names, scene.panels, strict=True)):
            upper = top + number * (strip + _GAP / 2)
            canvas.image(pixels, left, upper, WIDTH - _LABELS - left, strip)
            canvas.text(name, WIDTH - _LABELS + _GAP, upper + strip / 2, "left", "center")

    return Block(top + height + _height_of(title), draw)


def pages(blocks: Sequence[Block]) -> Iterator[slice]:
    """Yield the runs of blocks that fit on a page together."""
    start = 0
    for end in range(1, len(blocks) + 1):
        if end == len(blocks) or sum(block.height for block in blocks[start : end + 1]) > MAX_HEIGHT:
            yield slice(start, end)
            start = end


@matplotlib.rc_context(plotting.STYLE)
def stacked(blocks: Sequence[Block]) -> Figure:
    """Return a figure of two columns with some blocks below each other."""
    figure = Figure(figsize=(WIDTH, sum(block.height for block in blocks)))
    top = 0.0
    for block in blocks:
        block.draw(_Canvas(figure, top))
        top += block.height
    return figure
