"""Reference implementation of routed attention, with one dense mask per head, for tests and small grids."""

from collections.abc import Sequence
from dataclasses import replace

import torch
import torch.nn.functional as F
from jaxtyping import Bool, Float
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
    frame = token // grid.frame
    positions = (frame, token % grid.frame // grid.w, token % grid.w)

    def distances(position: Tensor) -> Tensor:
        return (position[:, None] - position[None, :]).abs()

    match pattern:
        case Pattern(kind="global"):
            return torch.ones(grid.tokens, grid.tokens, dtype=torch.bool, device=device)
        case Pattern(kind="frame"):
            return distances(frame) == 0
        case Pattern(kind="window", size=(*_,) as size, shifts=shifts):
            sides = zip(positions[-len(size) :], shifts, size, strict=True)
            return torch.stack([distances((pos + shift) // side) == 0 for pos, shift, side in sides]).all(dim=0)
        case Pattern(kind="neighbour", frames=int(reach)):
            return distances(frame) <= reach
        case Pattern(kind="sliding", radius=(*_,) as radius):
            reaches = zip(positions[-len(radius) :], radius, strict=True)
            return torch.stack([distances(pos) <= reach for pos, reach in reaches]).all(dim=0)
    raise AssertionError(f"no mask for {pattern}")


def masked(q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid) -> Heads:
    """Return softmax(mask + q k^T / sqrt(d)) v, one pattern per head, written out; memory is quadratic in tokens."""
    masks = {pattern: pattern_mask(pattern, grid, q.device) for pattern in patterns}
    scores = torch.einsum("bhid,bhjd->bhij", q, k) / q.shape[-1] ** 0.5
    allowed = torch.stack([masks[pattern] for pattern in patterns])
    return torch.einsum("bhij,bhjd->bhid", scores.masked_fill(~allowed, -torch.inf).softmax(-1), v)
