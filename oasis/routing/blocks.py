"""The keys that a pattern allows, per token, as NumPy arrays."""

import numpy as np
from jaxtyping import Bool, Int

from oasis.attention.patterns.axes import Axis, pattern_axes
from oasis.attention.patterns.grid import Grid
from oasis.routing import Pattern


def visible_keys(pattern: Pattern, grid: Grid, queries: Int[np.ndarray, "r"]) -> Bool[np.ndarray, "r n"]:
    """Return which tokens of the grid each of some queries sees."""
    positions = np.unravel_index(queries, (grid.t, grid.h, grid.w))
    t, h, w = (
        visible_positions(axis)[position] for axis, position in zip(pattern_axes(pattern, grid), positions, strict=True)
    )
    return (t[:, :, None, None] & h[:, None, :, None] & w[:, None, None]).reshape(len(queries), -1)


def visible_positions(axis: Axis) -> Bool[np.ndarray, "queries keys"]:
    """Return which positions of an axis see each other."""
    cell = np.array(axis.cells)
    return np.abs(cell[:, None] - cell) <= axis.reach
