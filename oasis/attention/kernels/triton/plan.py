"""The tables that tell the Triton kernels what to compute. They are built once per layer and size, and cached.

All patterns are the same to the kernels: lists of tokens. So one launch serves the heads of all patterns of a layer. A
`head` is numbered through the whole batch.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor

from ....core.versions import zip_strict
from ...patterns import Pattern
from ...patterns.axes import pattern_axes
from ...patterns.grid import Grid
from ...patterns.tiles import boxes, simplified, tile_rows
from ...tensors import Int
from ..cache import cached

MAX_SUMMARY_KEYS = 2**21
"""Summary keys held at a time: 1 GiB with their values, at 128 channels. Layers with more are computed in parts."""


class Tile(NamedTuple):
    """One program of the attention kernel. Queries and keys are ranges of `Plan.tokens`; `reach` is packed."""

    head: int
    first_query: int
    queries: int
    first_key: int
    keys: int
    first_summary: int = 0
    summaries: int = 0
    reach: int = 0


class SummaryHead(NamedTuple):
    """A head with a summary: where its rows begin in the buffers of windows, clusters and summaries.

    In `Plan.tokens`, `window_of` is where the window of each token is listed, and `window_spans` where each window's
    first query and number of queries are.
    """

    head: int
    first_window: int
    windows: int
    first_cluster: int
    clusters: int
    first_summary: int
    window_of: int
    window_spans: int


class Plan(NamedTuple):
    """The work of some heads.

    Attributes:
        tokens: The lists that the other tables refer to.
        positions: The packed position of every token; see `packed`.
        tiles: The rows of `Tile` for each launch, by the rows of its programs and whether they slide.
        summary_heads: The heads with a summary.
        summary_table: The same on the device.
    """

    tokens: Int[Tensor, "entries"]
    positions: Int[Tensor, "n"]
    tiles: dict[tuple[int, bool], Int[Tensor, "tiles 8"]]
    summary_heads: list[SummaryHead]
    summary_table: Int[Tensor, "heads 8"]


@cached(256)
def plans(patterns: tuple[Pattern | None, ...], grid: Grid, batch: int, device: torch.device) -> list[Plan]:
    """Return the plans of a layer, usually one. Heads whose pattern is None are left out."""
    heads = [(head, simplified(pattern, grid)) for head, pattern in enumerate(patterns * batch) if pattern]
    largest = max((len(boxes(pattern, grid)) * pattern.summary for _, pattern in heads), default=0)
    step = max(1, MAX_SUMMARY_KEYS // max(1, largest))
    return [_plan(heads[start : start + step], grid, device) for start in range(0, len(heads), step)]


@cached(256)
def layout(
    batch: int, heads: int, strides: tuple[tuple[int, ...], ...], width: int, device: torch.device
) -> tuple[Int[Tensor, "heads 8"], int]:
    """Return each head's offset and token stride in q, k, v and the output, and the unit in which they are given.

    The unit is a constant of the kernels, from which the compiler knows how many channels it can load at once.
    """
    unit = math.gcd(8, width, *(stride for of_tensor in strides for stride in of_tensor))
    rows = [
        [(item * per_item + head * per_head, per_token) for per_item, per_head, per_token in strides]
        for item in range(batch)
        for head in range(heads)
    ]
    return (torch.tensor(rows, device="cpu").flatten(1) // unit).to(device), unit


def packed(coordinates: Sequence, grid: Grid) -> Tensor | int:
    """Return a frame, row and column as the fields of one integer, so that one subtraction compares all three.

    Each field holds twice the length of its axis, and has a guard bit above that.
    """
    result = 0
    for coordinate, length in zip_strict(coordinates, (grid.t, grid.h, grid.w)):
        result = result * 2 * _guard_bit(length) + coordinate
    return result


def guard_bits(grid: Grid) -> int:
    """Return the guard bits of `packed`. Set before a subtraction, one stays set unless its field turns negative."""
    return int(packed([_guard_bit(length) for length in (grid.t, grid.h, grid.w)], grid))


def _guard_bit(length: int) -> int:
    return 2 << (length - 1).bit_length()


def _plan(heads: list[tuple[int, Pattern]], grid: Grid, device: torch.device) -> Plan:
    lists = _shared_lists(frozenset(pattern for _, pattern in heads), grid, device)
    launches: dict[tuple[int, bool], list[Tile]] = defaultdict(list)
    summary_heads: list[SummaryHead] = []
    windows = clusters = summaries = 0
    for head, pattern in heads:
        spans, slides, reach = lists.spans[pattern], pattern.kind == "sliding", _reach(pattern, grid)
        _add_tiles(launches, Tile(head, *lists.text_span), slides=False)
        for window, span in enumerate(spans):
            box = Tile(head, *span, summaries + window * pattern.summary, pattern.summary, reach)
            _add_tiles(launches, box, slides)
        if pattern.summary:
            rows = windows, len(spans), clusters, pattern.summary, summaries
            summary_heads.append(SummaryHead(head, *rows, *lists.windows[pattern]))
            windows += len(spans)
            clusters += pattern.summary
            summaries += len(spans) * pattern.summary

    def on_device(rows: Sequence[tuple[int, ...]]) -> Tensor:
        return torch.tensor(rows, dtype=torch.int32, device=device)

    # The longest programs start first, so that none runs alone at the end.
    for unsorted in launches.values():
        unsorted.sort(key=lambda tile: -tile.keys)
    tiles = {kind: on_device(rows) for kind, rows in launches.items()}
    return Plan(lists.tokens, lists.positions, tiles, summary_heads, on_device(summary_heads))


def _add_tiles(launches: dict[tuple[int, bool], list[Tile]], box: Tile, slides: bool) -> None:
    rows = tile_rows(box.queries, slides=slides)
    for start in range(0, box.queries, rows):
        tile = box._replace(first_query=box.first_query + start, queries=min(rows, box.queries - start))
        launches[rows, slides].append(tile)


def _reach(pattern: Pattern, grid: Grid) -> int:
    """Return the packed distances that a query sees inside its box."""
    axes = pattern_axes(pattern, grid)
    return int(packed([min(axis.reach if axis.size == 1 else axis.length, axis.length - 1) for axis in axes], grid))


def _positions(grid: Grid, text: int, device: torch.device) -> Int[Tensor, "n"]:
    """Return the packed position of every token, and -1 for text."""
    axes = [torch.arange(length, device=device) for length in (grid.t, grid.h, grid.w)]
    positions = torch.as_tensor(packed(torch.meshgrid(axes, indexing="ij"), grid))
    return F.pad(positions.flatten(), (text, 0), value=-1).int()


class _Lists:
    """`Plan.tokens` and `Plan.positions` of some patterns. All heads and layers with these patterns share them.

    Attributes:
        text_span: The first query, the number of queries, the first key and the number of keys for the text's queries.
        spans: The same for each box of a pattern.
        windows: `window_of` and `window_spans` of `SummaryHead`, for each pattern with a summary.
    """

    def __init__(self, patterns: frozenset[Pattern], grid: Grid, device: torch.device) -> None:
        text = next(iter(patterns)).text
        self._parts: list[Tensor] = []
        self._length = 0
        sequence = torch.arange(text + grid.tokens, dtype=torch.int32, device="cpu")
        self._text, self._video = sequence[:text], sequence[text:].view(grid.t, grid.h, grid.w)
        self.text_span = self._add_span(self._text, self._video)
        self.spans = {pattern: self._add_boxes(pattern, grid) for pattern in patterns}
        self.windows = {pattern: self._add_windows(pattern, grid) for pattern in patterns if pattern.summary}
        self.tokens = torch.cat(self._parts).to(device)
        self.positions = _positions(grid, text, device)
        self._parts.clear()

    def _add_boxes(self, pattern: Pattern, grid: Grid) -> list[tuple[int, int, int, int]]:
        return [self._add_span(self._video[box.queries], self._video[box.keys]) for box in boxes(pattern, grid)]

    def _add_span(self, queries: Tensor, video_keys: Tensor) -> tuple[int, int, int, int]:
        keys = torch.cat([self._text, video_keys.flatten()])
        return self._add(queries), queries.numel(), self._add(keys), len(keys)

    def _add_windows(self, pattern: Pattern, grid: Grid) -> tuple[int, int]:
        window_of = torch.empty_like(self._video)
        for window, box in enumerate(boxes(pattern, grid)):
            window_of[box.queries] = window
        spans = window_of.new_tensor(self.spans[pattern])[:, :2]
        return self._add(F.pad(window_of.flatten(), (pattern.text, 0))), self._add(spans)

    def _add(self, entries: Tensor) -> int:
        self._parts.append(entries.flatten())
        self._length += entries.numel()
        return self._length - entries.numel()


@cached(64)
def _shared_lists(patterns: frozenset[Pattern], grid: Grid, device: torch.device) -> _Lists:
    return _Lists(patterns, grid, device)
