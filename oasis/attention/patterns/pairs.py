"""Count the (query, key) pairs that a pattern allows and that a backend computes, without torch."""

from __future__ import annotations

import itertools
import math
from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ...core.versions import zip_strict
from ...errors import UserError
from . import Pattern, blocks, tiles
from .axes import Tile, pattern_axes, sliding_tiles
from .grid import Grid

EXACT = Tile()
"""The tile of kernels that do not pad."""
CLUSTERING_QUERIES = 128
"""The number of sampled queries by whose scores keys are clustered for a summary."""


def attended_pairs(pattern: Pattern, grid: Grid) -> int:
    """Return the number of (query, key) pairs that the pattern allows, ragged borders and text tokens included.

    A summary adds its keys, and the work of computing them in units of one pair.
    """
    video = math.prod(sum(axis.keys) for axis in pattern_axes(pattern, grid))
    summary = grid.tokens * summary_keys(pattern, grid) + summarising_pairs(pattern, grid)
    return video + summary + pattern.text * (2 * grid.tokens + pattern.text)


def summary_keys(pattern: Pattern, grid: Grid) -> int:
    """Return the number of summary keys that each query of the grid sees."""
    return min(pattern.summary, grid.tokens)


def summarising_pairs(pattern: Pattern, grid: Grid) -> int:
    """Return the work of computing one head's summary keys, in pairs. A pair is two products of the head's width."""
    clusters = summary_keys(pattern, grid)
    if not clusters:
        return 0
    windows = math.prod(len(set(axis.cells)) for axis in pattern_axes(pattern, grid))
    products = 3 * windows * grid.tokens  # weights, mean keys and mean values
    products += 2 * (grid.tokens + windows * pattern.text)  # exact keys and values are copied as means of one
    if clusters < grid.tokens:
        products += clusters * (2 * min(CLUSTERING_QUERIES, grid.tokens) + grid.tokens)  # metric and assignment
    return -(-products // 2)


def uniform_kl(pattern: Pattern, grid: Grid) -> float:
    """Return the mean over queries of log(N / |S_i|), in nats: the KL divergence of a head with uniform attention.

    Text tokens count in N and in every S_i; the mean is over the video queries, because text queries lose nothing.
    """
    counts = itertools.product(*(Counter(axis.keys).items() for axis in pattern_axes(pattern, grid)))
    logs = []
    for axis_counts in counts:
        keys, queries = zip_strict(*axis_counts)
        logs.append(math.prod(queries) * math.log((grid.tokens + pattern.text) / (math.prod(keys) + pattern.text)))
    return math.fsum(logs) / grid.tokens


def executed_pairs(pattern: Pattern, grid: Grid, backend: str, tile: Tile = EXACT) -> int:
    """Return the pairs of one head that a kernel of `KERNELS` multiplies."""
    check_summary_backend([pattern], backend)
    return KERNELS[backend].pairs(pattern, grid, tile) + summarising_pairs(pattern, grid)


def check_summary_backend(patterns: Iterable[Pattern], backend: str) -> None:
    """Raise UserError if a pattern has a summary and the attention backend cannot compute one."""
    for pattern in patterns:
        if pattern.summary and backend not in ("folded", "masked", "triton"):
            raise UserError(
                f"attention backend {backend!r} does not support the summary of {pattern.name}; use 'folded'"
            )


def _all_pairs(pattern: Pattern, grid: Grid, tile: Tile) -> int:
    tokens = pattern.text + grid.tokens
    return padded_pairs(Tile(tokens, tokens + summary_keys(pattern, grid)), tile)


def _block_pairs(pattern: Pattern, grid: Grid, tile: Tile) -> int:
    """Return the pairs of every block of 128 x 128 that holds an allowed one; `tile` has no meaning here."""
    return sum(map(sum, blocks.needed_blocks(pattern, grid)[0])) * blocks.BLOCK**2


def _dense_call_pairs(pattern: Pattern, grid: Grid, tile: Tile) -> int:
    """Return the pairs of dense calls; for a sliding window they include the masked pairs of its tiles."""
    return sum(padded_pairs(call, tile) * count for call, count in folded_calls(pattern, grid).items())


def _triton_pairs(pattern: Pattern, grid: Grid, tile: Tile) -> int:
    """Return the pairs of the kernel's own tiles; `tile` applies to global heads, which are dense calls."""
    return _all_pairs(pattern, grid, tile) if pattern.kind == "global" else tiles.tiled_pairs(pattern, grid)


class Kernel(NamedTuple):
    """The costs of an attention kernel: pairs that it multiplies for a head, and whether scores go through memory."""

    pairs: Callable[[Pattern, Grid, Tile], int]
    writes_scores: bool = False


KERNELS = {
    "folded": Kernel(_dense_call_pairs),
    "masked": Kernel(_all_pairs, writes_scores=True),
    "flex": Kernel(_block_pairs),
    "varlen": Kernel(_dense_call_pairs),
    "triton": Kernel(_triton_pairs),
}
"""Attention kernels: each is a module of `oasis.attention.kernels` with a function of its name."""


def padded_pairs(call: Tile, tile: Tile) -> int:
    """Return the pairs of a dense call in whole tiles."""
    return math.prod(-(-length // side) * side for length, side in zip_strict(call, tile))


def folded_calls(pattern: Pattern, grid: Grid) -> Counter[Tile]:
    """Return the dense calls of one head in `oasis.attention.kernels.folded`, cells of a batch one by one."""
    along_t, along_h, along_w = pattern_axes(pattern, grid)
    parts = [[(span.sizes, span.cells) for span in along_t.spans]]
    if along_h.reach or along_w.reach:
        parts += [[(Tile(axis.queries, axis.keys), axis.tiles)] for axis in sliding_tiles(along_h, along_w)]
    else:
        parts += [[(span.sizes, span.cells) for span in axis.spans] for axis in (along_h, along_w)]
    calls: Counter[Tile] = Counter()
    for cells in itertools.product(*parts):
        sizes, counts = zip_strict(*cells)
        queries, keys = (math.prod(sides) for sides in zip_strict(*sizes))
        calls[Tile(queries, pattern.text + keys + summary_keys(pattern, grid))] += math.prod(counts)
    if pattern.text:
        calls[Tile(pattern.text, pattern.text + grid.tokens)] += 1
    return calls
