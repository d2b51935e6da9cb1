"""Cluster the keys of attention heads, for the summary keys of `summary`.

Seeds are keys at fixed positions, and every key joins the nearest one. Further k-means steps gain less than more seeds
at the same cost. Nothing is random, and no shape depends on the data.
"""

from __future__ import annotations

import contextlib

import torch
import torch.nn.functional as F
from einops import rearrange
from torch import Tensor

from ...core.versions.pytorch import is_compiling, products_without_tf32
from ..patterns.pairs import CLUSTERING_QUERIES
from ..tensors import Bool, Float, Int

CPU_DISTANCES, GPU_DISTANCES = 2**19, 2**24
"""Distances between keys and seeds that are held at a time."""
GOLDEN_RATIO = (40_503, 65_536)


def cluster_keys(
    key: Float[Tensor, "g n d"], residuals: Float[Tensor, "g s d"], count: int, visible: Bool[Tensor, "g n"] | None
) -> Int[Tensor, "g n"]:
    """Return the cluster of every key. Two keys are close if the `residuals` score them alike.

    Args:
        key: The keys of `g` independent heads.
        residuals: The `sampled_queries`, each minus the mean query of its window, for which a summary is exact anyway.
        count: The number of clusters, at most that of the keys. Clusters may be empty.
        visible: The tokens that are no padding, or None for all. Padding has no effect on the other keys' clusters.

    Returns:
        Labels from 0 to `count` - 1.
    """
    heads, tokens, _ = key.shape
    if count == tokens:
        return torch.arange(tokens, device=key.device).expand(heads, -1)
    key, residuals = key.detach(), residuals.detach()
    seeds = take_rows(key, _spread_indices(key, count, visible))
    origin = seeds.mean(dim=1, keepdim=True)  # keys often share a large offset, which would cost precision
    # With TF32, keys near a border would change their cluster. The compiler cannot trace the switch.
    with contextlib.nullcontext() if is_compiling() else products_without_tf32():
        directions = (seeds - origin) @ residuals.mT @ residuals
        offsets = -0.5 * (directions * (seeds + origin)).sum(dim=2, keepdim=True)
        step = max(1, (CPU_DISTANCES if key.is_cpu else GPU_DISTANCES) // (heads * count))
        labels = [_best_seed((directions @ part.mT).add_(offsets)) for part in key.split(step, dim=1)]
    return torch.cat(labels, dim=1)


def sampled_queries(query: Float[Tensor, "g n d"], visible: Bool[Tensor, "g n"] | None) -> Int[Tensor, "g s"]:
    """Return the indices of the queries by whose scores keys are compared."""
    return _spread_indices(query, min(CLUSTERING_QUERIES, query.shape[1]), visible)


def take_rows(rows: Float[Tensor, "g n d"], indices: Int[Tensor, "g s"]) -> Float[Tensor, "g s d"]:
    """Return some rows of each head."""
    return rows.gather(1, indices[..., None].expand(-1, -1, rows.shape[2]))


def _spread_indices(rows: Float[Tensor, "g n d"], count: int, visible: Bool[Tensor, "g n"] | None) -> Tensor:
    """Return the index of one row from each of `count` equal runs of the visible rows.

    The offsets within the runs follow the golden ratio, because a fixed stride could hit one column of the grid.
    """
    heads, tokens, _ = rows.shape
    total = tokens if visible is None else visible.sum(dim=1, keepdim=True)
    run = torch.arange(count, device=rows.device)
    start, stop = run * total // count, (run + 1) * total // count
    numerator, denominator = GOLDEN_RATIO
    ranks = start + (run * numerator % denominator) * (stop - start) // denominator
    if visible is None:
        return ranks.expand(heads, -1)
    return torch.searchsorted(visible.cumsum(dim=1), ranks + 1).clamp(max=tokens - 1)


def _best_seed(closeness: Float[Tensor, "g seeds n"]) -> Int[Tensor, "g n"]:
    if not closeness.is_cpu or is_compiling():
        return closeness.argmax(dim=1)
    # On a CPU, pooling with channels last is vectorised and ten times as fast as argmax.
    image = rearrange(closeness[:, :, None], "g seeds one n -> g n seeds one")
    return F.max_pool2d(image, (closeness.shape[1], 1), return_indices=True)[1].flatten(1)
