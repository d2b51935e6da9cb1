"""The layout of a token sequence (`Tokens`), and where the sequences of a call lie in the clip (`Positions`)."""

from __future__ import annotations

import functools
import itertools
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Union

import torch
from torch import Tensor

from ...core.versions import zip_strict
from ...core.versions.pytorch import unravel_index
from ...errors import UserError
from ..observing import observing
from ..patterns.grid import Grid
from ..tensors import Int

FAR = 2
"""A grid is far from the profiled one if a side or the number of tokens differs by this factor or more."""
Contents = Union[Mapping[str, Union[int, Sequence[int]]], str]
"""The layout of a sequence, such as {"text": 256, "video": (13, 30, 45)}, or "text" for any length."""


@dataclass(frozen=True)
class Tokens:
    """The layout of a token sequence.

    Attributes:
        parts: The number of tokens of each kind, in sequence order.
        on_grid: The kind whose tokens form the grid.
        grid: The frames, rows and columns of that kind.
        order: The indices of the grid's tokens in sequence order, or None for raster order.
        window: The (frames, rows, columns) of the windows that give this order, if known.
    """

    parts: Mapping[str, int]
    on_grid: str
    grid: Grid
    order: tuple[int, ...] | None = None
    window: tuple[int, ...] | None = field(default=None, compare=False)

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
        indices, window = torch.as_tensor(order), None
        if len(indices) == 3 and bool((indices > 0).all()):
            window = tuple(indices.tolist())
            cells = [position // size for position, size in zip_strict(unravel_index(numbers, sides), indices)]
            counts = [-(-side // int(size)) for side, size in zip_strict(sides, indices)]
            indices = ((cells[0] * counts[1] + cells[1]) * counts[2] + cells[2]).argsort(stable=True)
        if not torch.equal(indices.sort().values, numbers):
            raise UserError(
                f"order= has {len(indices)} entries; it must be a permutation of 0 to {self.grid.tokens - 1}, or the "
                "(frames, rows, columns) of a window"
            )
        return replace(self, order=tuple(indices.tolist()), window=window)

    def of_length(self, count: int) -> "Tokens | None":
        """Return the layout with as many frames as make it `count` tokens long; None if no number of frames does."""
        if count == self.count:
            return self
        frames, rest = divmod(count - self.count + self.grid.tokens, self.grid.frame)
        if rest or frames < 1 or (self.order and not self.window and frames % self.grid.t):
            return None
        grid = replace(self.grid, t=frames)
        tokens = Tokens({**self.parts, self.on_grid: grid.tokens}, self.on_grid, grid)
        if self.order is None:
            return tokens
        starts = range(0, grid.tokens, self.grid.tokens)
        return tokens.sorted_as(self.window or [start + index for start in starts for index in self.order])

    @functools.cached_property
    def video_last(self) -> Int[Tensor, "n"]:
        """The indices that put the grid's tokens last, in raster order."""
        indices = torch.arange(self.count)
        raster = indices[self.video] if self.order is None else indices[self.video][torch.tensor(self.order).argsort()]
        return torch.cat([indices[: self.video.start], indices[self.video.stop :], raster])

    @functools.cached_property
    def positions(self) -> Int[Tensor, "n 3"]:
        """The frame, row and column of each token; -1 outside the grid."""
        raster = torch.cartesian_prod(*map(torch.arange, (self.grid.t, self.grid.h, self.grid.w)))
        return torch.cat([raster.new_full((self.count - len(raster), 3), -1), raster])[self.video_last.argsort()]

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
        return {kind: slice(end - self.parts[kind], end) for kind, end in zip_strict(self.parts, ends)}

    @property
    def video(self) -> slice:
        """The slice of the sequence that the grid's tokens occupy."""
        return self.slices[self.on_grid]


class Cache(NamedTuple):
    """The keys of a call that attends to earlier chunks as well as to its own.

    Attributes:
        tokens: The layout of the keys.
        frames: The number in the stream of each of their frames.
        own: Which of these frames, by index, are those of the queries.
    """

    tokens: Tokens
    frames: tuple[int, ...]
    own: tuple[int, ...]


class Axes(NamedTuple):
    """For each sequence of a batch, the frames, rows and columns of the clip at which those of its grid lie."""

    frames: Int[Tensor, "b t"]
    rows: Int[Tensor, "b h"]
    columns: Int[Tensor, "b w"]

    @classmethod
    def of(cls, grid: Grid, batch: int = 1, frames: Sequence[int] | None = None) -> "Axes":
        """Return the axes of sequences that each hold a whole clip, or some of its frames."""
        sides = range(grid.t) if frames is None else frames, range(grid.h), range(grid.w)
        return cls(*(torch.tensor(side, device="cpu").expand(batch, -1) for side in sides))


@dataclass(frozen=True, eq=False)
class Positions:
    """Where the sequences of an attention call, such as its windows, lie in the clip. All tensors are on the CPU.

    Attributes:
        queries: The axes of the queries.
        keys: The axes of the keys.
        key_tokens: The layout of the keys if they are other tokens than the queries, or in another order.
        items: The item of the model's batch that each sequence belongs to.
        reference: A sequence that does not wrap around a border of the clip.
        extent: The frames, rows and columns of the clip without padding, in tokens; None if it was not traced.
    """

    queries: Axes
    keys: Axes
    items: Int[Tensor, "b"]
    key_tokens: Tokens | None = None
    reference: int = 0
    extent: Sequence[float] | None = None

    @classmethod
    def of(cls, tokens: Tokens, batch: int, cache: Cache | None = None) -> "Positions":
        """Return the positions of a declared layout, for which every sequence is a clip of its own."""
        items = torch.arange(batch, device="cpu")
        if cache is None:
            return cls(queries=Axes.of(tokens.grid, batch), keys=Axes.of(tokens.grid, batch), items=items)
        queries = Axes.of(tokens.grid, batch, [cache.frames[index] for index in cache.own])
        keys = Axes.of(cache.tokens.grid, batch, cache.frames)
        return cls(queries=queries, keys=keys, key_tokens=cache.tokens, items=items)

    @classmethod
    def joined(cls, parts: Sequence["Positions"]) -> "Positions":
        """Return the positions of several calls of one layout as those of one batch."""
        queries, keys = (
            Axes(*map(torch.cat, zip_strict(*(getattr(part, name) for part in parts)))) for name in ("queries", "keys")
        )
        return replace(parts[0], queries=queries, keys=keys, items=torch.cat([part.items for part in parts]))

    @observing()
    def select(self, sequences: slice | Tensor) -> "Positions":
        """Return the positions of some sequences."""
        queries, keys = (Axes(*(axis[sequences] for axis in axes)) for axes in (self.queries, self.keys))
        chosen = torch.arange(len(self.items), device="cpu")[sequences]
        reference = int((chosen - self.reference).abs().argmin())
        return replace(self, queries=queries, keys=keys, items=self.items[sequences], reference=reference)

    @property
    def cache(self) -> Cache | None:
        """The frames of the keys, if they are those of the queries and more."""
        own, frames = (axes.frames[self.reference].tolist() for axes in (self.queries, self.keys))
        if self.key_tokens is None or not set(own) < set(frames):
            return None
        return Cache(self.key_tokens, tuple(frames), tuple(map(frames.index, own)))

    @observing()
    def cells(self, tokens: Tokens) -> tuple[Int[Tensor, "n 3"], Int[Tensor, "m 3"]]:
        """Return the coordinates of queries and keys to which patterns apply; they mean nothing outside the grid.

        They count from the corner of the sequence's own grid, so a pattern divides every window alike. Along an axis on
        which the keys lie elsewhere than the queries, they are those of the clip.
        """
        queries, keys = tokens.positions.clone(), (self.key_tokens or tokens).positions.clone()
        for axis, (own, other) in enumerate(zip_strict(self.queries, self.keys)):
            if not torch.equal(own, other):
                queries[:, axis] = own[self.reference][queries[:, axis]]
                keys[:, axis] = other[self.reference][keys[:, axis]]
        return queries, keys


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
