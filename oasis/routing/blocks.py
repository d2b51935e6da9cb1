"""Compute which keys a pattern allows, per token and per FlexAttention block, without torch."""

import functools

import numpy as np
from jaxtyping import Bool, Int

from oasis.errors import UserError
from oasis.routing import Pattern
from oasis.routing.axes import Axis, pattern_axes
from oasis.routing.grid import Grid

BLOCK = 128
"""Queries and keys of one block of FlexAttention's mask; the kernels' tiles divide it."""


@functools.lru_cache(maxsize=64)
def needed_blocks(
    pattern: Pattern, grid: Grid
) -> tuple[Bool[np.ndarray, "rows columns"], Bool[np.ndarray, "rows columns"]]:
    """Return which blocks of FlexAttention's mask hold some allowed pair, and which hold allowed pairs only.

    What lies past the last token is not allowed. ValueError for patterns with text tokens, which `flex` does not take.
    """
    if pattern.text:
        raise UserError("attention backend 'flex' does not support patterns with text tokens; use 'folded'")
    frames, rows, columns = (visible_positions(axis) for axis in pattern_axes(pattern, grid))
    count = -(-grid.tokens // BLOCK)
    any_allowed, all_allowed = np.zeros((2, count, count * BLOCK), bool)
    all_allowed[: grid.tokens // BLOCK, : grid.tokens] = True
    for row in range(grid.t * grid.h):  # its queries see the same frames and rows
        t, h = divmod(row, grid.h)
        lines = frames[t][:, None, None] & rows[h][:, None]
        start = row * grid.w
        for block in range(start // BLOCK, -(-(start + grid.w) // BLOCK)):
            queries = columns[max(block * BLOCK - start, 0) : (block + 1) * BLOCK - start]
            any_allowed[block, : grid.tokens] |= (lines & queries.any(axis=0)).ravel()
            all_allowed[block, : grid.tokens] &= (lines & queries.all(axis=0)).ravel()
    by_block = (count, count, BLOCK)
    return np.any(any_allowed.reshape(by_block), axis=-1), np.all(all_allowed.reshape(by_block), axis=-1)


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
