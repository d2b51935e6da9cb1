"""Write the names of points beside them, so that no name covers a point, a line or another name."""

import itertools
from collections.abc import Iterable
from functools import partial

import numpy as np
from matplotlib.axes import Axes
from matplotlib.collections import LineCollection
from matplotlib.path import Path
from matplotlib.text import Annotation, Text
from matplotlib.transforms import Bbox

from oasis.core.pages.plotting import SMALL, fix_layout, wrap

MAX_WIDTH = 1.3
"""Inches; longer names take several lines."""
RISES = (0, *(sign * points for points in range(7, 36, 7) for sign in (1, -1)))
"""Vertical offsets of a name from its point, in points, in the order in which they are tried."""
VISIBLE_LEADER = 14
"""From this offset on, the line to its point shows which point a name belongs to."""


def label_points(axes: Axes, points: Iterable[tuple[str, float, float, float]]) -> bool:
    """Name some points (name, x, y, diameter in points) of finished axes, whose layout is then frozen.

    Returns:
        Whether all names fit. If not, none is written.
    """
    fix_layout(axes.figure)  # type: ignore[arg-type]
    leader = {"arrowstyle": "-", "color": "0.6", "linewidth": 0.5, "shrinkA": 0, "shrinkB": 3}
    annotate = partial(axes.annotate, textcoords="offset points", size=SMALL, va="center", arrowprops=leader)
    points = list(points)
    labels = [annotate(wrap(name, MAX_WIDTH), (x, y), (0, 0), in_layout=False) for name, x, y, _ in points]
    radii = [max(3, diameter / 2) for *_, diameter in points]
    positions = axes.transData.transform(np.reshape([text.xy for text in labels], (-1, 2)))
    pixels = np.multiply(radii, axes.figure.dpi / 72)
    taken = [Bbox([place - radius, place + radius]) for place, radius in zip(positions, pixels, strict=True)]
    paths = [line.get_path() for line in axes.lines]
    paths += [bar for bars in axes.collections if isinstance(bars, LineCollection) for bar in bars.get_paths()]
    lines = [axes.transData.transform_path(path) for path in paths if len(path) > 1]
    for label, radius in zip(labels, radii, strict=True):
        if (box := _place(label, radius + 3, axes.get_window_extent(), taken, lines, positions)) is None:
            for other in labels:
                other.remove()
            return False
        taken.append(box)
    return True


def _place(
    label: Annotation, distance: float, panel: Bbox, taken: list[Bbox], lines: list[Path], points: np.ndarray
) -> Bbox | None:
    """Move a label to the nearest free position inside the panel, and return the box that it takes there."""
    for up, (right, side) in itertools.product(RISES, ((distance, "left"), (-distance, "right"))):
        label.set(position=(right, up), horizontalalignment=side)
        label.get_window_extent()  # moves the text there
        box = Text.get_window_extent(label).padded(1)  # without its line to the point
        is_covering = box.count_overlaps(taken) or any(line.intersects_bbox(box, filled=False) for line in lines)
        if abs(up) < VISIBLE_LEADER and not _is_nearest(label, box, points):
            continue
        if panel.contains(box.x0, box.y0) and panel.contains(box.x1, box.y1) and not is_covering:
            return box
    return None


def _is_nearest(label: Annotation, box: Bbox, points: np.ndarray) -> bool:
    """Return whether no other point is nearer to a label than its own, which would seem to be the one that it names."""
    assert label.axes is not None
    own = label.axes.transData.transform([label.xy])
    distances = [np.hypot(*(x - np.clip(x, box.min, box.max)).T).min() for x in (own, points)]
    return bool(distances[0] <= distances[1] + 0.5)
