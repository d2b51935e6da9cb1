"""Draw the three kinds of attention pattern for the manual, from the masks of the reference implementation.

Arguments:
    --out PLACE  the PNG file (default: docs/patterns.png of this checkout)
"""

from pathlib import Path

import matplotlib
from matplotlib.colors import ListedColormap
from matplotlib.figure import Figure

from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.cli.programs import run_script
from oasis.core.pages import plotting

PICTURE = Path(__file__).parents[2] / "docs" / "patterns.png"
GRID = Grid(5, 8, 12)
QUERY = (2, 3, 6)
"""Frame, row and column."""
PATTERNS = {"global": "global", "intra-frame": "frame", "window": "sliding-r1x2x2"}


@matplotlib.rc_context(plotting.STYLE)
def draw_patterns(out: Path | None) -> None:
    figure = Figure(figsize=(7.5, 3.1), layout="constrained")
    colors = ListedColormap(["0.92", plotting.COLORS[0], plotting.COLORS[1]])
    shape = GRID.t, GRID.h, GRID.w
    for row, (title, name) in zip(figure.subplots(len(PATTERNS), GRID.t), PATTERNS.items(), strict=True):
        keys = pattern_mask(parse_pattern(name), GRID).reshape(*shape, *shape)[QUERY].int()
        keys[QUERY] = 2
        for axes, frame in zip(row, keys, strict=True):
            axes.pcolormesh(frame.flip(0), cmap=colors, vmin=0, vmax=2, edgecolor="white", linewidth=0.5)
            axes.set(aspect="equal", xticks=[], yticks=[], frame_on=False)
        row[0].set_ylabel(title if title == name else f"{title}\n({name})", rotation=0, ha="right", va="center")
    for number, axes in enumerate(figure.axes[: GRID.t], start=1):
        axes.set_title(f"frame {number}")
    figure.savefig(out or PICTURE, dpi=120)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, draw_patterns))
