"""Where heads attend: entropy, distances in the clip, and density, from the full rows of some queries."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor

from ..core.versions import zip_strict
from ..core.versions.pytorch import converts_to_numpy
from .kernels.biased import Bias
from .kernels.masked import MASKED, Heads
from .patterns.grid import Grid
from .positions.tokens import Axes
from .tensors import Float, Int, at_least_float32

CPU_BLOCK = 1_200_000
"""Probabilities at a time on a CPU: few enough for the caches, in few calls."""
CUDA_BLOCK = 64_000_000
"""Probabilities at a time on a GPU: all heads of some queries, enough to fill it."""
COVERED_MASS = 0.95
"""The attention mass that `density` must cover, as in published sparsity tables."""
MIN_LOG_PROBABILITY = -80.0
"""The lower clamp of log-probabilities. Without it, denormal numbers made a peaked head 14 times slower."""
HALVINGS = 5
"""How often `_count_negligible` halves a row before it sorts the rest."""
LogProbabilities = Callable[[Tensor], Callable[[slice], Float[Tensor, "z r m"]]]
"""Takes some queries of the grid, and then some heads, which are numbered through the batch. Returns their rows."""


class AttentionStatistics(NamedTuple):
    """Attention statistics at the m queries of `sample_queries`.

    `density` is the share of all keys, most attended first, that together hold `COVERED_MASS` of the attention (what
    published tables call "Sparsity"), `text_mass` the probability of text keys. The rest is about the attention to
    video keys, renormalised to 1: `entropy` in nats, `dist_t` the mean of |dt| in latent frames, `dist_xy` the mean of
    sqrt(dy^2 + dx^2) in tokens, `self_mass` the probability of the query's own token; `frame_mass` the mass that goes
    to a key frame (last axis), averaged over the queries of a frame. A query that sees no key has the
    density of a single key, and zeros otherwise.
    """

    entropy: Float[Tensor, "b heads m"]
    dist_t: Float[Tensor, "b heads m"]
    dist_xy: Float[Tensor, "b heads m"]
    self_mass: Float[Tensor, "b heads m"]
    text_mass: Float[Tensor, "b heads m"]
    density: Float[Tensor, "b heads m"]
    frame_mass: Float[Tensor, "b heads t t"]


def sample_queries(grid: Grid, per_frame: int | None) -> Int[Tensor, "m"]:
    """Return `per_frame` video tokens of every frame, spread evenly; by default, or where there are no more, all.

    Each frame begins a little later than the one before, so that together they fall on all rows and columns.
    """
    count = min(per_frame or grid.frame, grid.frame)
    frame = torch.arange(grid.t, dtype=torch.float64)[:, None]
    position = (torch.arange(count) + (frame + 0.5) / grid.t) * (grid.frame / count)
    return (frame * grid.frame + position.floor()).long().flatten()


@torch.no_grad()
def attention_statistics(
    q: Heads,
    k: Heads,
    lse: Float[Tensor, "b heads n"],
    grid: Grid,
    queries: int | None = None,
    bias: Bias | None = None,
    axes: Axes | None = None,
) -> AttentionStatistics:
    """Return the exact statistics of self-attention at `queries` queries of each frame, by default at all.

    `lse` is that of the full attention, as `attention_lse` gives it. Of n tokens those in front of the grid's are text.
    `axes` says where each batch item lies in the clip; by default it is a whole clip.
    """
    text, precision = q.shape[2] - grid.tokens, at_least_float32(q)
    keys = k.to(precision).flatten(0, 1).mT

    def rows_of(tokens: Tensor) -> Callable[[slice], Tensor]:
        scaled = q[:, :, text + tokens].to(precision).flatten(0, 1) * q.shape[3] ** -0.5
        total = lse[:, :, text + tokens, None].to(precision)
        subtracted = total if bias is None else total - bias.of_queries(text + tokens, precision)
        subtracted = subtracted.masked_fill(total < MASKED / 2, torch.inf).flatten(0, 1)
        return lambda heads: torch.bmm(scaled[heads], keys[heads]).sub_(subtracted[heads])

    axes = axes or Axes.of(grid, len(q))
    return statistics_of_rows(rows_of, k, axes, axes, queries, by_head=q.is_cpu)


def statistics_of_rows(
    rows_of: LogProbabilities, key: Heads, queries: Axes, keys: Axes, per_frame: int | None, *, by_head: bool = False
) -> AttentionStatistics:
    """Return the statistics of `per_frame` queries of each frame.

    Args:
        rows_of: Gives log-probabilities: those of keys outside the grid, then the grid's in raster order. A row of a
            query that sees no key is minus infinity.
        key: The keys, for their shape, device and precision.
        queries: Where the queries lie in the clip.
        keys: Where the keys lie.
        per_frame: The number of sampled queries; None for all.
        by_head: Whether to take few heads at a time, so that their rows stay in the caches.
    """
    batch, heads, count = key.shape[:3]
    grid = Grid(*(axis.shape[1] for axis in queries))
    sampled = sample_queries(grid, per_frame).to(key.device)
    steps = [_steps(*pair).to(key.device, at_least_float32(key)) for pair in zip_strict(queries, keys)]
    block, total = CPU_BLOCK if key.is_cpu else CUDA_BLOCK, batch * heads
    rows_at_once = min(max(16, block // (count if by_head else total * count)), len(sampled))
    heads_at_once = max(1, block // (rows_at_once * count)) if by_head else total
    items = torch.arange(total, device=key.device) // heads
    results = []
    for tokens in sampled.split(rows_at_once):
        log_probabilities = rows_of(tokens)
        t, y, x = tokens // grid.frame, tokens % grid.frame // grid.w, tokens % grid.w
        frames, distances = steps[0][:, t], torch.hypot(steps[1][:, y, :, None], steps[2][:, x, None]).flatten(2)
        parts = []
        for part in (slice(start, start + heads_at_once) for start in range(0, total, heads_at_once)):
            own = (x if len(x) == 1 else x[items[part]] for x in (frames, distances))
            parts.append(_statistics_of_block(log_probabilities(part), *own))
        results.append(torch.cat(parts))
    values = torch.cat(results, dim=1).unflatten(0, (batch, heads))
    frame_mass = values[..., 6:].unflatten(2, (grid.t, -1)).mean(dim=3)
    return AttentionStatistics._make([*values[..., :6].unbind(-1), frame_mass])


def _steps(queries: Int[Tensor, "b i"], keys: Int[Tensor, "b j"]) -> Int[Tensor, "#b i j"]:
    """Return the distances along one axis; only one set of them if they are equal in all sequences."""
    steps = (queries[:, :, None] - keys[:, None]).abs()
    return steps[:1] if (steps == steps[:1]).all() else steps


def _statistics_of_block(
    log_p: Float[Tensor, "z r m"], frames: Float[Tensor, "#z r t"], distances: Float[Tensor, "#z r f"]
) -> Float[Tensor, "z r x"]:
    """Return the fields of `AttentionStatistics` for some rows, from their distances to key frames and within one."""
    sees_keys = log_p[..., :1] != -torch.inf
    text = log_p.clamp_(min=MIN_LOG_PROBABILITY).shape[-1] - frames.shape[-1] * distances.shape[-1]
    # exp2 is twice as fast as exp on a CPU; on CUDA it is no faster, and is compiled at its first use.
    p = (log_p * math.log2(math.e)).exp2_() if log_p.is_cpu else log_p.exp()
    density = 1 - _count_negligible(p).to(p.dtype) / p.shape[-1]
    video = p[..., text:].unflatten(-1, (frames.shape[-1], -1))
    by_frame = video.sum(dim=-1)
    video_mass = by_frame.sum(dim=-1)  # 1 less the mass on text
    entropy = video_mass.log() - log_p.mul_(p)[..., text:].sum(dim=-1) / video_mass
    dist_t = (by_frame * frames).sum(dim=-1) / video_mass
    dist_xy = video.sum(dim=-2).mul_(distances).sum(dim=-1) / video_mass
    nearest, index = distances.min(dim=-1, keepdim=True)
    at_nearest = video.gather(3, index[..., None].expand(*video.shape[:3], 1))[..., 0]
    self_mass = (at_nearest * (frames + nearest == 0)).sum(dim=-1) / video_mass
    scalars = torch.stack([entropy, dist_t, dist_xy, self_mass, p[..., :text].sum(dim=-1), density], dim=-1)
    values = torch.cat([scalars, by_frame / video_mass[..., None]], dim=-1) * sees_keys
    values[..., 5].clamp_(min=1 / p.shape[-1])
    return values


def _count_negligible(p: Float[Tensor, "z m n"]) -> Int[Tensor, "z m"]:
    """Return how many of the smallest probabilities of each row together hold at most 1 - `COVERED_MASS` of it."""
    rows = p.flatten(0, 1)
    allowance = (1 - COVERED_MASS) * rows.sum(dim=-1)
    count = torch.zeros_like(allowance, dtype=torch.int64)
    if rows.device.type == "cpu" and converts_to_numpy():
        # Only the half in which the allowance ends needs an order. Zeros make the halves equal, and are not counted.
        padding = -rows.shape[1] % 2**HALVINGS
        rows, count = F.pad(rows, (0, padding)), count - padding
        for _ in range(HALVINGS):
            half = rows.shape[1] // 2
            # Non-negative floats are ordered like their bits, and NumPy partitions integers faster.
            rows.numpy().view(f"i{rows.element_size()}").partition(half - 1)
            mass = rows[:, :half].sum(dim=-1)
            fits = mass <= allowance
            allowance, count = allowance - mass * fits, count + half * fits
            rows = rows.view(-1, half).index_select(0, torch.arange(0, 2 * len(rows), 2) + fits)
        rows.numpy().sort()
        rising = rows
    else:
        rising = rows.sort(dim=-1).values
    return (count + (rising.cumsum_(dim=-1) <= allowance[:, None]).sum(dim=-1)).view(p.shape[:2])


@torch.no_grad()
def attention_of_query(q: Heads, k: Heads, index: int) -> Float[Tensor, "b heads n"]:
    """Return the probabilities with which the query token `index` attends to every key."""
    return (torch.einsum("bhd,bhjd->bhj", q[:, :, index], k) / q.shape[-1] ** 0.5).softmax(-1)
