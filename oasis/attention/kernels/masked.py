"""Reference implementation of routed attention, with one dense mask per head, for tests and small grids."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import torch
import torch.nn.functional as F
from torch import Tensor

from ...core.versions import zip_strict
from ..patterns import Pattern
from ..patterns.grid import Grid
from ..patterns.tiles import boxes
from ..tensors import Bool, Float, Int, at_least_float32
from .clustering import cluster_keys, sampled_queries

Heads = Float[Tensor, "b heads n d"]
"""Queries, keys, values or outputs of attention: a vector of `d` numbers for each head and token."""
MASKED = -1e4
"""The score of a masked key. Its exponential is 0, but unlike -inf it can be multiplied by 0 without giving NaN."""
LOWEST_LOG_WEIGHT = -40.0
"""The floor of a key's weight in a summary, relative to the highest, so that no cluster's weights underflow."""


def pattern_mask(pattern: Pattern, grid: Grid, device: torch.device | str = "cpu") -> Bool[Tensor, "n n"]:
    """Return which keys (columns) each query (row) may attend to, by comparing the tokens' coordinates.

    Text tokens come first; n is the number of text and video tokens.
    """
    if pattern.text:
        video = pattern_mask(replace(pattern, text=0), grid, device)
        return F.pad(video, (pattern.text, 0, pattern.text, 0), value=True)
    token = torch.arange(grid.tokens, device=device)
    positions = torch.stack([token // grid.frame, token % grid.frame // grid.w, token % grid.w], dim=-1)
    return mask_between(pattern, positions, positions)


def mask_between(pattern: Pattern, queries: Int[Tensor, "n 3"], keys: Int[Tensor, "m 3"]) -> Bool[Tensor, "n m"]:
    """Return which keys each query may attend to, from their positions (frame, row, column)."""

    def distances(axis: int, shift: int = 0, side: int = 1) -> Tensor:
        return ((queries[:, None, axis] + shift) // side - (keys[None, :, axis] + shift) // side).abs()

    if pattern.kind == "global":
        return torch.ones(len(queries), len(keys), dtype=torch.bool, device=keys.device)
    if pattern.kind == "frame":
        return distances(0) == 0
    if (size := pattern.size) is not None:
        sides = zip_strict(range(-len(size), 0), pattern.shifts, size)
        return torch.stack([distances(*side) == 0 for side in sides]).all(dim=0)
    if pattern.frames is not None:
        return distances(0) <= pattern.frames
    if (radius := pattern.radius) is not None:
        return torch.stack([distances(axis) <= reach for axis, reach in enumerate(radius, -len(radius))]).all(dim=0)
    raise AssertionError(f"no mask for {pattern}")


def masked(q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid) -> Heads:
    """Return softmax(mask + q k^T / sqrt(d)) v, one pattern per head, written out; memory is quadratic in tokens."""
    masks = {pattern: pattern_mask(pattern, grid, q.device) for pattern in patterns}
    scores = torch.einsum("bhid,bhjd->bhij", q, k) / q.shape[-1] ** 0.5
    allowed = torch.stack([masks[pattern] for pattern in patterns])
    output = torch.einsum("bhij,bhjd->bhid", scores.masked_fill(~allowed, -torch.inf).softmax(-1), v)
    for head, pattern in enumerate(patterns):
        for item in range(len(q)) if pattern.summary else ():
            query, key, value = (x[item, head].to(at_least_float32(x)) for x in (q, k, v))
            output[item, head] = summarised(query, key, value, pattern, grid)
    return output


def summarised(
    q: Float[Tensor, "n d"],
    k: Float[Tensor, "n d"],
    v: Float[Tensor, "n d"],
    pattern: Pattern,
    grid: Grid,
    key_bias: Float[Tensor, "n"] | None = None,
) -> Float[Tensor, "n d"]:
    """Return one head's attention under a pattern with a summary, window by window; see `summary` for the method."""
    bias = q.new_zeros(len(k)) if key_bias is None else key_bias
    scale, video = q.shape[1] ** -0.5, slice(pattern.text, None)
    visible = bias[video] > MASKED / 2
    same_window = pattern_mask(replace(pattern, text=0), grid, q.device)
    mean_queries = F.normalize((same_window & visible).to(q), p=1, dim=1) @ q[video]
    count = min(pattern.summary, grid.tokens)
    residuals = (q[video] - mean_queries)[sampled_queries(q[None, video], visible[None])]
    labels = cluster_keys(k[None, video], residuals, count, visible[None])[0]

    output = (scale * q @ k.T + bias).softmax(1) @ v  # stays for the text's queries
    tokens = torch.arange(len(q), device=q.device)
    for window in boxes(pattern, grid):
        inside = tokens[video].view(grid.t, grid.h, grid.w)[window.queries].flatten()
        first_token = inside[:1] - pattern.text
        members = (labels == torch.arange(count, device=q.device)[:, None]) & visible & ~same_window[first_token]
        scores = scale * k[video] @ mean_queries[first_token][0] + bias[video]
        log_weights = (scores - scores.max()).clamp(min=LOWEST_LOG_WEIGHT).masked_fill(~members, MASKED).log_softmax(1)
        weights = log_weights.exp()
        entropy = -(weights * log_weights).sum(1)

        exact = torch.cat([tokens[: pattern.text], inside])
        keys = torch.cat([k[exact], weights @ k[video]])
        values = torch.cat([v[exact], weights @ v[video]])
        biases = torch.cat([bias[exact], (weights @ bias[video] + entropy).masked_fill(~members.any(1), -torch.inf)])
        output[inside] = ((scale * q[inside] @ keys.T + biases).softmax(1) @ values).to(output)
    return output
