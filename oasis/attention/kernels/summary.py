"""Local attention that also sees a summary of all other keys. This is our addition, not part of the OASIS paper.

The keys of each head are clustered. For each window, the members of a cluster outside the window are merged into one
summary key and value: their mean, weighted by the attention of the window's mean query. The entropy of these weights
is added to the summary key's score; for equal weights that is the logarithm of their number. The result is exact for
the mean query, and for clusters of one key. `masked.summarised` is the plain specification.

Letting means stand in for skipped keys follows SVG-EAR (arXiv 2603.08982); docs/routing.md links related work. Here all
shapes are fixed, so the summary keys are appended to each window's keys and torch's fused attention does the rest.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable
from typing import NamedTuple, Optional

import torch
import torch.nn.functional as F
from einops import rearrange
from torch import Tensor

from ...core.versions import zip_strict
from ..patterns import Pattern
from ..patterns.axes import pattern_axes
from ..patterns.grid import Grid
from ..patterns.pairs import summary_keys
from ..tensors import Bool, Float, Int, at_least_float32
from .clustering import cluster_keys, sampled_queries, take_rows
from .masked import LOWEST_LOG_WEIGHT, MASKED, Heads

CPU_ELEMENTS, GPU_ELEMENTS = 2**21, 2**24
"""About the size of the largest temporary tensor; heads and windows are processed in chunks that keep to it."""
FusedAttention = Callable[[Tensor, Tensor, Tensor, Optional[Tensor]], tuple[Tensor, ...]]
Windows = Int[Tensor, "w l"]
"""The tokens of `w` windows of equal size. A frame is a window, too."""


class _Keys(NamedTuple):
    """Keys, their values, and what is added to their scores."""

    key: Float[Tensor, "... n d"]
    value: Float[Tensor, "... n d"]
    bias: Float[Tensor, "... n"]


def attend_with_summary(
    attention: FusedAttention,
    q: Heads,
    k: Heads,
    v: Heads,
    pattern: Pattern,
    grid: Grid,
    key_bias: Float[Tensor, "#b #heads n"] | None = None,
) -> Heads:
    """Return the attention of heads that share a pattern with a summary.

    Args:
        attention: Dense attention with an additive mask, such as `folded.dense_attention`.
        q: The queries: first the pattern's text tokens, which see and are seen by all tokens, then the grid's.
        k: The keys.
        v: The values, as wide as the keys.
        pattern: A frame or window pattern with a summary.
        grid: The token grid.
        key_bias: What the model adds to the scores of each key; `MASKED` marks padding.

    Returns:
        The output. It is differentiable, with the clusters held fixed.
    """
    batch, heads, tokens, width = q.shape
    windows = _windows_by_size(pattern, grid, q.device)
    per_head = batch * sum(len(equal) * _elements_per_window(equal, pattern, grid, width) for equal in windows)
    step = max(1, _max_elements(q) // per_head)
    bias = q.new_zeros(()) if key_bias is None else key_bias
    bias = bias.expand(batch, heads, tokens)
    output = torch.empty_like(v)
    for start in range(0, heads, step):
        chunk = slice(start, start + step)
        query = q[:, chunk, pattern.text :].flatten(0, 1)
        keys = _Keys(k[:, chunk].flatten(0, 1), v[:, chunk].flatten(0, 1), bias[:, chunk].flatten(0, 1))
        video = _attend_in_windows(attention, query, keys, windows, pattern, grid, has_bias=key_bias is not None)
        output[:, chunk, pattern.text :] = video.unflatten(0, (batch, -1))
    if pattern.text:
        mask = None if key_bias is None else key_bias[:, :, None]
        output[:, :, : pattern.text] = attention(q[:, :, : pattern.text], k, v, mask)[0]
    return output


def _windows_by_size(pattern: Pattern, grid: Grid, device: torch.device) -> list[Windows]:
    """Return the windows of a pattern, grouped by size; those at ragged borders are smaller."""
    tokens = torch.arange(grid.tokens, device=device).view(grid.t, grid.h, grid.w)
    to_windows = "(i t) (j h) (k w) -> (i j k) (t h w)"
    return [
        rearrange(tokens[t.queries, h.queries, w.queries], to_windows, i=t.cells, j=h.cells, k=w.cells)
        for t, h, w in itertools.product(*(axis.spans for axis in pattern_axes(pattern, grid)))
    ]


def _max_elements(like: Tensor) -> int:
    return CPU_ELEMENTS if like.is_cpu else GPU_ELEMENTS


def _elements_per_window(windows: Windows, pattern: Pattern, grid: Grid, width: int) -> int:
    """Return the size of one window's keys and of its weights for all tokens."""
    return (pattern.text + windows.shape[1] + summary_keys(pattern, grid)) * width + grid.tokens


def _attend_in_windows(
    attention: FusedAttention,
    query: Float[Tensor, "g video d"],
    keys: _Keys,
    windows: list[Windows],
    pattern: Pattern,
    grid: Grid,
    *,
    has_bias: bool,
) -> Float[Tensor, "g video d"]:
    """Return the output of the grid's queries for `g` independent heads."""
    visible = keys.bias[:, pattern.text :] > MASKED / 2 if has_bias else None
    to_raster = _inverse(torch.cat([equal.flatten() for equal in windows]))
    query = query.contiguous()
    queries = [_gather(query, equal) for equal in windows]
    means = [_mean_query(x, equal, visible) for x, equal in zip_strict(queries, windows)]

    sampled = sampled_queries(query, visible)
    window_of_token = _window_numbers(windows)[to_raster]
    residuals = take_rows(query, sampled) - take_rows(torch.cat(means, dim=1), window_of_token[sampled])
    with _without_autocast(query):
        clusters = _Clusters(keys, residuals, pattern.text, summary_keys(pattern, grid), visible)

    outputs = []
    for equal, window_queries, mean in zip_strict(windows, queries, means):
        per_window = len(query) * _elements_per_window(equal, pattern, grid, query.shape[2])
        step = max(1, _max_elements(query) // per_window)
        for start in range(0, len(equal), step):
            chunk = slice(start, start + step)
            with _without_autocast(query):
                seen = clusters.keys_seen_by(equal[chunk], mean[:, chunk])
            outputs.append(_attend_with_bias(attention, window_queries[:, chunk], seen).flatten(1, 2))
    by_window = outputs[0] if len(outputs) == 1 else torch.cat(outputs, dim=1)
    return by_window.index_select(1, to_raster)


class _Clusters:
    """The keys of `g` independent heads in at least float32, of which all but the first `text` are clustered.

    Sums over clusters are embedding bags: unlike `index_add`, they are deterministic on CUDA, too.

    Attributes:
        labels: The cluster of every key of the grid. Keys and clusters are numbered through all heads.
        members: The keys of the grid, sorted by cluster.
        starts: Where each cluster begins in `members`.
    """

    def __init__(
        self, keys: _Keys, residuals: Float[Tensor, "g s d"], text: int, count: int, visible: Bool[Tensor, "g n"] | None
    ) -> None:
        self.key, self.value, self.bias = (x.to(residuals.dtype).contiguous() for x in keys)
        self.text = text
        self.visible = visible
        labels = cluster_keys(self.key[:, text:], residuals, count, visible)
        clusters = self._range(len(labels) * count)
        self.labels = (labels.int() + clusters[::count, None]).flatten()
        sorted_labels, members = self.labels.sort(stable=True)
        self.members = members.int()
        self.starts = torch.searchsorted(sorted_labels, clusters, out_int32=True)

    def keys_seen_by(self, windows: Windows, mean_query: Float[Tensor, "g w d"]) -> _Keys:
        """Return what the queries of each window see, as "g w keys ...": the text, the window, and its summary."""
        weights, summary_bias = self._summarise(windows, mean_query)
        exact = torch.cat([self._range(self.text).expand(len(windows), -1), self.text + windows.int()], dim=1)
        # Exact keys are bags of one, so one call writes all keys of a window without further copies.
        rows, starts = self._bags(exact)
        weights = F.pad(weights, (exact.shape[1], 0), value=1.0).flatten()
        bias = torch.cat([_gather(self.bias, exact), summary_bias], dim=2)
        key, value = (
            F.embedding_bag(rows, x.flatten(0, 1), starts, mode="sum", per_sample_weights=weights).view(*bias.shape, -1)
            for x in (self.key, self.value)
        )
        return _Keys(key, value, bias)

    def _summarise(
        self, windows: Windows, mean_query: Float[Tensor, "g w d"]
    ) -> tuple[Float[Tensor, "g w members"], Float[Tensor, "g w clusters"]]:
        """Return the weight of each member in its cluster's summary key, and the bias of each summary key."""
        log_weights, weights = self._unnormalised_weights(windows, mean_query)
        totals = self._sum_by_cluster(weights)
        is_empty = totals == 0
        totals = totals + is_empty
        weights = weights / totals.index_select(0, self.labels)
        if self.visible is not None:
            log_weights = log_weights - self.bias[:, self.text :].reshape(-1, 1)
        # The entropy of the weights, plus the weighted mean of the model's own bias.
        bias = totals.log() - self._sum_by_cluster(weights * log_weights)
        return (
            rearrange(weights.index_select(0, self.members), "(g n) w -> g w n", g=len(self.key)),
            rearrange(bias.masked_fill(is_empty, MASKED), "(g c) w -> g w c", g=len(self.key)),
        )

    def _unnormalised_weights(self, windows: Windows, mean_query: Float[Tensor, "g w d"]) -> tuple[Tensor, Tensor]:
        """Return the log weights and the weights "(g n) w"; the latter are 0 for padding and inside the window."""
        scores = (mean_query * mean_query.shape[2] ** -0.5) @ self.key[:, self.text :].mT
        included = scores.new_ones(scores.shape[2], len(windows)).scatter_(0, windows.T, 0.0)
        if self.visible is not None:
            scores = scores + self.bias[:, None, self.text :]
            included = included * self.visible[..., None]
        log_weights = (scores - scores.amax(dim=2, keepdim=True)).clamp_(min=LOWEST_LOG_WEIGHT).mT.contiguous()
        return log_weights.flatten(0, 1), (log_weights.exp() * included).flatten(0, 1)

    def _sum_by_cluster(self, rows: Float[Tensor, "keys w"]) -> Float[Tensor, "clusters w"]:
        return F.embedding_bag(self.members, rows, self.starts, mode="sum")

    def _bags(self, exact: Int[Tensor, "w e"]) -> tuple[Int[Tensor, "rows"], Int[Tensor, "bags"]]:
        """Return the rows and starts of bags: for each head and window, one per exact key and then one per cluster."""
        (heads, tokens), (windows, singles) = self.bias.shape, exact.shape
        head = self._range(heads)[:, None, None]
        members = self.members.view(heads, 1, -1) + (head + 1) * self.text
        rows = torch.cat([exact + head * tokens, members.expand(-1, windows, -1).contiguous()], dim=2)
        cluster_starts = self.starts.view(heads, 1, -1) - head * members.shape[2]
        starts = torch.cat([self._range(singles).expand(heads, 1, -1), singles + cluster_starts], dim=2)
        window_starts = self._range(heads * windows).view(heads, windows, 1) * rows.shape[2]
        return rows.flatten(), (window_starts + starts).flatten()

    def _range(self, count: int) -> Int[Tensor, "count"]:
        return torch.arange(count, device=self.key.device, dtype=torch.int32)


def _mean_query(queries: Float[Tensor, "g w l d"], windows: Windows, visible: Tensor | None) -> Float[Tensor, "g w d"]:
    queries = queries.to(at_least_float32(queries))
    if visible is None:
        return queries.mean(dim=2)
    included = _gather(visible, windows)[..., None]
    return (queries * included).sum(dim=2) / included.sum(dim=2).clamp(min=1)


def _attend_with_bias(attention: FusedAttention, query: Float[Tensor, "g w l d"], keys: _Keys) -> Tensor:
    key, value, bias = (x.to(query.dtype) for x in keys)
    if not bias.requires_grad:
        return attention(query, key, value, bias[:, :, None])[0]
    # The gradient of a mask takes the memory of all scores. As one more channel, the bias stays in the fused kernel.
    width = query.shape[3]
    query = F.pad(query * width**-0.5, (0, 1), value=1.0) * (width + 1) ** 0.5
    key = torch.cat([key, bias[..., None]], dim=3)
    return attention(query, key, F.pad(value, (0, 1)), None)[0][..., :width]


def _gather(rows: Tensor, windows: Windows) -> Tensor:
    """Return rows "g n ..." by window, as "g w l ..."."""
    return rows.index_select(1, windows.flatten()).unflatten(1, windows.shape)


def _window_numbers(windows: list[Windows]) -> Int[Tensor, "n"]:
    """Return the number of each token's window, for tokens in the order of the windows."""
    is_first = torch.cat([(equal == equal[:, :1]).flatten() for equal in windows])
    return is_first.cumsum(0) - 1


def _inverse(permutation: Int[Tensor, "n"]) -> Int[Tensor, "n"]:
    positions = torch.arange(len(permutation), device=permutation.device)
    return positions.scatter(0, permutation, positions)


def _without_autocast(like: Tensor) -> contextlib.AbstractContextManager[object]:
    return contextlib.nullcontext() if like.is_meta else torch.autocast(like.device.type, enabled=False)
