"""Contact sheet of a degradation: a centre crop after each stage, and a temporal profile of one pixel row."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import matplotlib
from jaxtyping import UInt8
from matplotlib.figure import Figure
from numpy import ndarray

from oasis.core.pages.plotting import STYLE, WIDTH

COLUMNS = 5
CROP_FRACTION = 0.3  # side of the square crop, relative to the shorter side of the frame
_UNLABELLED = ("op", "width", "height", "mode", "parameters", "wrap", "swapped", "domain", "frozen")


@matplotlib.rc_context(STYLE)
def contact_sheet(
    title: str, steps: Sequence[tuple[Mapping[str, Any], UInt8[ndarray, "_ _ 3"]]], slice_xt: UInt8[ndarray, "t w 3"]
) -> Figure:
    """Draw one panel per degradation step, labelled with its parameters, above the x-t slice."""
    rows = math.ceil(len(steps) / COLUMNS)
    t, w, _ = slice_xt.shape
    strip = min(3.0, max(0.5, WIDTH * t / w))
    figure = Figure(figsize=(WIDTH, 2.5 * rows + strip + 1.2), layout="constrained")
    figure.suptitle(title)
    grid = figure.add_gridspec(rows + 1, COLUMNS, height_ratios=[2.5] * rows + [strip + 0.5])
    for number, (stage, frame) in enumerate(steps):
        axes = figure.add_subplot(grid[number // COLUMNS, number % COLUMNS])
        axes.imshow(_crop_middle(frame), interpolation="nearest")
        axes.set_title(f"{number}. {step_label(stage, frame)}", loc="left", fontsize=7.5)
        axes.set_axis_off()
    axes = figure.add_subplot(grid[rows, :])
    axes.imshow(slice_xt, interpolation="nearest", aspect="auto")
    axes.set_title("x-t slice through the middle row of the output", loc="left")
    axes.set(xlabel="x (pixels)", ylabel="frame")
    return figure


def step_label(stage: Mapping[str, Any], frame: UInt8[ndarray, "h w 3"]) -> str:
    """Return a step's name, its parameters for the first frame, and its output size."""
    strengths = {name: value for name, value in stage.items() if name not in _UNLABELLED}
    strengths.update(stage.get("parameters", {}))
    strengths = {name: value[0] if isinstance(value, list) else value for name, value in strengths.items()}
    strengths = {name: value for name, value in strengths.items() if value is not False}
    labels = [
        name if value is True else f"{_short_text(name)} {_short_text(value)}" for name, value in strengths.items()
    ]
    lines = [", ".join(labels[start : start + 2]) for start in range(0, len(labels), 2)]
    return "\n".join([stage["op"].replace("_", " "), *lines, f"{frame.shape[1]}x{frame.shape[0]}"])


def _short_text(value: Any) -> str:
    return f"{value:.3g}" if isinstance(value, float) else str(value).replace("_", " ")


def _crop_middle(frame: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "_ _ 3"]:
    height, width, _ = frame.shape
    side = max(1, round(CROP_FRACTION * min(height, width)))
    top, left = (height - side) // 2, (width - side) // 2
    return frame[top : top + side, left : left + side]
