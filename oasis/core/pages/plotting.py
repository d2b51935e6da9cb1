"""The style of all plots: their sizes, fonts and colours, and how they are written to files.

Draw inside `matplotlib.rc_context(STYLE)`. A figure of one of the `PAPER_WIDTHS` is also written as PDF, which a paper
includes at its natural size. No text in it may be smaller than `SMALL`.
"""

import io
import re
import textwrap
from collections.abc import Callable, Hashable, Iterable, Mapping
from pathlib import Path
from typing import Any

import matplotlib
import numpy as np
from matplotlib.colors import to_hex, to_rgb
from matplotlib.figure import Figure
from matplotlib.font_manager import FontProperties
from matplotlib.textpath import text_to_path
from matplotlib.ticker import FuncFormatter

from oasis.core import files, luma
from oasis.errors import UserError, errors_as_warnings

WIDTH = 9.6
"""Inches: the width of all figures for screens, so that their text has the same size on a page."""
COLUMN_WIDTH, PAGE_WIDTH = PAPER_WIDTHS = 3.25, 6.875
"""Inches: one column and both columns of a CVPR page."""
SMALL = 7
"""The smallest font size, in points."""
COLORS = ("#0173b2", "#de8f05", "#029e73", "#d55e00", "#cc78bc", "#ca9161", "#fbafe4", "#949494", "#ece133", "#56b4e9")
"""Seaborn's "colorblind" palette, copied because importing seaborn takes half a second."""
MARKERS = "os^DvPX*p<>dhH8" * 4
"""Marker shapes; they repeat after fifteen series."""
PATTERN_COLORS = {"global": "#b4b9c1", "frame": COLORS[0], "window": COLORS[1], "sliding": COLORS[2]}
"""The colours of the common kinds of attention patterns."""
_PATTERN = re.compile(r"(global|frame)(?=$|\+)|(window|sliding)(?=-r?\d+x)")
"""The kind at the start of the name of an attention pattern."""
PLAIN_NUMBERS = FuncFormatter(lambda value, _: f"{value:g}".replace("-", "\N{MINUS SIGN}"))
"""Tick formatter for logarithmic axes, which would otherwise show powers of ten."""
STYLE: Any = {
    **dict.fromkeys(("text.color", "axes.edgecolor", "axes.labelcolor", "xtick.color", "ytick.color"), "0.15"),
    **dict.fromkeys(("figure.facecolor", "axes.facecolor"), "white"),
    **dict.fromkeys(("axes.spines.top", "axes.spines.right", "legend.frameon"), False),
    "axes.axisbelow": True,
    "patch.edgecolor": "white",
    "patch.force_edgecolor": True,
    "lines.solid_capstyle": "round",
    "font.family": ["sans-serif"],
    "font.sans-serif": ["DejaVu Sans"],  # bundled with Matplotlib, so files are identical on every machine
    "font.size": 9.0,
    "axes.titlesize": 10.0,
    "axes.labelsize": 9.0,
    "xtick.labelsize": 8.0,
    "ytick.labelsize": 8.0,
    "legend.fontsize": 8.0,
    "figure.titlesize": 11.0,
    "text.parse_math": False,
    "pdf.fonttype": 42,  # conferences reject Type 3 fonts
    "svg.hashsalt": "oasis",
    "svg.fonttype": "path",
}
SOFTWARE = "OASIS"
"""The creator's name in the metadata of figures."""
METADATA: dict[str, dict[str, str | None]] = {
    "png": {"Software": SOFTWARE},
    "svg": {"Creator": SOFTWARE, "Date": None},
    "pdf": {"Creator": SOFTWARE, "CreationDate": None},
}
"""The metadata of each supported file type. It has no date, so the same figure gives the same bytes."""

Drawing = Figure | Callable[[], Figure]
"""A figure, or a function that draws it."""


def new_figure(height: float, width: float = WIDTH, title: str = "") -> Figure:
    """Return an empty figure whose layout keeps all labels inside it. The sizes are in inches."""
    figure = Figure(figsize=(width, height), layout="constrained")
    if title:
        figure.suptitle(title)
    return figure


@matplotlib.rc_context(STYLE)
def render_figure(figure: Figure, kind: str, dpi: int | None = None) -> bytes:
    """Return the figure as a "png", "svg" or "pdf" file. By default, a wide PNG has about 1,440 pixels."""
    buffer = io.BytesIO()
    dpi = dpi or (210 if figure.get_figwidth() in PAPER_WIDTHS else 150)
    figure.savefig(buffer, format=kind, dpi=dpi, metadata=METADATA[kind])
    return buffer.getvalue()


def save_figure(figure: Figure, path: Path, dpi: int | None = None) -> Path:
    """Write a figure in the format of its suffix, and create its folder. Raises UserError for other suffixes."""
    kind = path.suffix.lower().removeprefix(".")
    if kind not in METADATA:
        raise UserError(f"Cannot save a figure as {path}. The file name must end in one of: .png, .svg, .pdf")
    content = render_figure(figure, kind, dpi)
    path.parent.mkdir(parents=True, exist_ok=True)
    files.write_bytes(path, content)
    return path


def is_oasis_figure(path: Path) -> bool:
    """Return whether a file's metadata says that OASIS wrote it, so that it may be overwritten."""
    marks = (f"Software\0{SOFTWARE}", f"<dc:title>{SOFTWARE}<", f"/Creator ({SOFTWARE})")
    content = path.read_bytes()
    return any(mark.encode() in content for mark in marks)


def write_figures(folder: Path, figures: Mapping[str, Drawing]) -> list[Path]:
    """Write NAME.png and NAME.svg of each figure, and NAME.pdf if it has a paper's width. Return their paths.

    The folder is created if necessary. A figure that fails to draw is skipped with a warning.
    """
    written: list[Path] = []
    for name, figure in figures.items():
        with errors_as_warnings(f"{name}.png"):
            plot = figure() if callable(figure) else figure
            fix_layout(plot)
            kinds = METADATA if plot.get_figwidth() in PAPER_WIDTHS else ("png", "svg")
            written += [save_figure(plot, folder / f"{name}.{kind}") for kind in kinds]
    return written


def fix_layout(figure: Figure) -> None:
    """Compute the layout once and freeze it; it would otherwise take half of the rendering time of each file."""
    if (engine := figure.get_layout_engine()) is not None:
        engine.execute(figure)
    figure.set_layout_engine(None)  # "none" would lay it out once more for each file


def palette(count: int) -> list[tuple[float, float, float]]:
    """Return `count` distinct colours: from COLORS, or from the turbo colour map if there are too few."""
    colors = COLORS[:count] if count <= len(COLORS) else matplotlib.colormaps["turbo"](np.linspace(0, 1, count))
    return [to_rgb(color) for color in colors]


def series_colors(names: Iterable[Hashable]) -> dict[Hashable, str]:
    """Return a distinct colour for each name. The first attention pattern of each kind gets that kind's colour."""
    unique, free = list(dict.fromkeys(names)), dict(PATTERN_COLORS)
    colors: dict[Hashable, str] = {}
    for name in unique:
        if (pattern := _PATTERN.match(str(name))) and pattern[0] in free:
            colors[name] = free.pop(pattern[0])
    reserved = PATTERN_COLORS.values() if colors else ()
    spare = [color for color in COLORS if color not in reserved]
    others = [name for name in unique if name not in colors]
    if len(others) > len(spare):
        spare = [to_hex(color) for color in palette(max(len(others), len(COLORS) + 1))]
    colors |= dict(zip(others, spare, strict=False))
    return {name: colors[name] for name in unique}


def text_color(background: np.ndarray) -> str:
    """Return black for a light background (RGB or RGBA, 0..1), and white for a dark one."""
    return "black" if background[:3] @ luma.BT601 > 0.5 else "white"


def shorten(text: str, longest: int = 36) -> str:
    """Truncate a label to `longest` characters, ending in an ellipsis."""
    return text if len(text) <= longest else f"{text[: longest - 1]}…"


def wrap(text: str, inches: float, size: float = SMALL) -> str:
    """Break a label into lines that are no wider than `inches` at a font size in points."""
    if "\n" in text:
        return "\n".join(wrap(line, inches, size) for line in text.split("\n"))
    font = FontProperties(family=STYLE["font.sans-serif"], size=size)
    for length in range(min(len(text), round(200 * inches / size)), 1, -1):
        lines = textwrap.wrap(text, length)
        if all(text_to_path.get_text_width_height_descent(line, font, False)[0] <= 72 * inches for line in lines):
            return "\n".join(lines)
    return text
