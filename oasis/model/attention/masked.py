"""Reference implementation of routed attention, with one dense mask per head, for tests and small grids."""

from collections.abc import Sequence
from dataclasses import replace

import torch
import torch.nn.functional as F
from jaxtyping import Bool, Float, Int
from torch import Tensor

from oasis.routing import Pattern
from oasis.routing.grid import Grid

Heads = Float[Tensor, "b heads n d"]
"""Queries, keys, values or outputs of attention: a vector of `d` numbers for each head and token."""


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

    match pattern:
        case Pattern(kind="global"):
            return torch.ones(len(queries), len(keys), dtype=torch.bool, device=keys.device)
        case Pattern(kind="frame"):
            return distances(0) == 0
        case Pattern(kind="window", size=(*_,) as size, shifts=shifts):
            sides = zip(range(-len(size), 0), shifts, size, strict=True)
            return torch.stack([distances(*side) == 0 for side in sides]).all(dim=0)
        case Pattern(kind="neighbour", frames=int(reach)):
            return distances(0) <= reach
        case Pattern(kind="sliding", radius=(*_,) as radius):
            return torch.stack([distances(axis) <= reach for axis, reach in enumerate(radius, -len(radius))]).all(dim=0)
    raise AssertionError(f"no mask for {pattern}")


def masked(q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid) -> Heads:
    """Return softmax(mask + q k^T / sqrt(d)) v, one pattern per head, written out; memory is quadratic in tokens."""
    masks = {pattern: pattern_mask(pattern, grid, q.device) for pattern in patterns}
    scores = torch.einsum("bhid,bhjd->bhij", q, k) / q.shape[-1] ** 0.5
    allowed = torch.stack([masks[pattern] for pattern in patterns])
    return torch.einsum("bhij,bhjd->bhid", scores.masked_fill(~allowed, -torch.inf).softmax(-1), v)
