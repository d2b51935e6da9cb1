"""The layout of a token sequence: which tokens lie on a grid, and where the others (text, class tokens) are."""

import itertools
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TypeAlias

import torch

from oasis.errors import UserError
from oasis.routing import RoutingTable
from oasis.routing.grid import Grid

FAR = 2
"""A grid is far from the profiled one if a side or the number of tokens differs by this factor or more."""
Contents: TypeAlias = Mapping[str, int | Sequence[int]] | str
"""The layout of a sequence, such as {"text": 256, "video": (13, 30, 45)}, or "text" for any length."""


@dataclass(frozen=True)
class Tokens:
    """The layout of a token sequence.

    Attributes:
        parts: The number of tokens of each kind, in sequence order.
        on_grid: The kind whose tokens form the grid.
        grid: The frames, rows and columns of that kind.
        order: The indices of the grid's tokens in sequence order, or None for raster order.
    """

    parts: Mapping[str, int]
    on_grid: str
    grid: Grid
    order: tuple[int, ...] | None = None

    @classmethod
    def of(cls, sizes: Mapping[str, int | Sequence[int]]) -> "Tokens":
        """Return the tokens of {"text": 256, "video": (13, 30, 45)}; UserError unless one kind has a grid."""
        grids = {kind: Grid(*size) for kind, size in sizes.items() if not isinstance(size, int) and len(size) == 3}
        numbers = {kind: size for kind, size in sizes.items() if isinstance(size, int) and size >= 0}
        if len(grids) != 1 or len(numbers) + 1 < len(sizes):
            raise UserError(
                f"invalid tokens={dict(sizes)}; give (frames, rows, columns) for exactly one entry and a token count "
                'for the others, such as {"text": 256, "video": (13, 30, 45)}'
            )
        ((kind, grid),) = grids.items()
        return cls({name: numbers.get(name, grid.tokens) for name in sizes}, kind, grid)

    def sorted_as(self, order: Sequence[int]) -> "Tokens":
        """Return the same tokens in another order; `order`: see `watch`; UserError unless it has every token once."""
        numbers = torch.arange(self.grid.tokens)
        sides = (self.grid.t, self.grid.h, self.grid.w)
        indices = torch.as_tensor(order)
        if len(indices) == 3 != self.grid.tokens and bool((indices > 0).all()):
            cells = [
                position // size for position, size in zip(torch.unravel_index(numbers, sides), indices, strict=True)
            ]
            counts = [-(-side // int(size)) for side, size in zip(sides, indices, strict=True)]
            indices = ((cells[0] * counts[1] + cells[1]) * counts[2] + cells[2]).argsort(stable=True)
        if not torch.equal(indices.sort().values, numbers):
            raise UserError(
                f"order= has {len(indices)} entries; it must be a permutation of 0 to {self.grid.tokens - 1}, or the "
                "(frames, rows, columns) of a window"
            )
        return replace(self, order=tuple(indices.tolist()))

    @property
    def contents(self) -> dict[str, int | tuple[int, int, int]]:
        """The layout in the form that `tokens=` accepts."""
        return {**self.parts, self.on_grid: (self.grid.t, self.grid.h, self.grid.w)}

    @property
    def count(self) -> int:
        """Length of the sequence."""
        return sum(self.parts.values())

    @property
    def slices(self) -> dict[str, slice]:
        """The slice of the sequence that each kind of token occupies."""
        ends = itertools.accumulate(self.parts.values())
        return {kind: slice(end - self.parts[kind], end) for kind, end in zip(self.parts, ends, strict=True)}

    @property
    def video(self) -> slice:
        """The slice of the sequence that the grid's tokens occupy."""
        return self.slices[self.on_grid]


def profiled_grid(table: RoutingTable) -> tuple[int, ...]:
    """Return the (frames, rows, columns) at which a table's heads were profiled, or () if it does not record them."""
    grid = table.probe.get("grid")
    is_grid = isinstance(grid, list | tuple) and len(grid) == 3 and all(type(side) is int for side in grid)
    return tuple(grid) if grid and is_grid else ()


def warn_if_far(grid: Grid, profiled: Sequence[int]) -> None:
    """Warn if a grid is far from the profiled one. Text that is shorter than the profiled text never is."""
    if not profiled:
        return
    reference = Grid(*profiled)
    if grid.tokens == grid.w <= reference.w == reference.tokens:
        return
    pairs = ((grid.t, reference.t), (grid.h, reference.h), (grid.w, reference.w), (grid.tokens, reference.tokens))
    if any(max(pair) >= FAR * min(pair) for pair in pairs):
        warnings.warn(
            f"The routing was profiled on a token grid of {reference}, but runs on {grid}. Patterns have a fixed size "
            "in tokens, so both the saving and the error differ at this size. Profile the heads at the size you run.",
            stacklevel=2,
        )


def check_text_tokens(expected: int, actual: int) -> None:
    """Raise UserError unless a call has as many tokens outside the grid as the routing table."""
    if actual != expected:
        raise UserError(
            f"the routing table has {expected} text tokens, but this call has {actual}; pad the prompt to the profiled "
            "length, or profile the heads again"
        )
