"""Similarity of heads and layers (linear CKA), similarity of neighbouring tokens, and clustering of heads."""

import contextlib
import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import torch
import torch.nn.functional as F
from einops import rearrange, reduce
from jaxtyping import Float, Int, UInt8
from sklearn.cluster import KMeans
from sklearn.metrics import adjusted_rand_score, silhouette_score
from sklearn.preprocessing import StandardScaler
from torch import Tensor

from oasis.errors import UserError
from oasis.heads.models import ModelAdapter
from oasis.routing import RoutingTable
from oasis.score.metrics.flow import dis_flow
from oasis.score.metrics.pixel import luma

GROUP_COUNTS = range(2, 8)
PATTERN_FREE_STATISTICS = ("entropy_mean", "dist_t", "dist_xy", "self_mass")
"""Statistics of a head that do not depend on a pattern."""
RESAMPLES, PERMUTATIONS = 50, 200
"""Numbers of bootstrap samples of clips, and of random permutations of patterns, for evaluating clusters."""


class RecordedForward(NamedTuple):
    """Activations of the video tokens in one forward pass.

    Attributes:
        stream: The residual stream before the first layer and after each layer.
        heads: The head outputs of each layer, in checkpoint order.
    """

    stream: list[Float[Tensor, "n c"]]
    heads: list[Float[Tensor, "n heads d"]]


@torch.inference_mode()
def record_forward(adapter: ModelAdapter, frames: UInt8[Tensor, "t 3 h w"]) -> RecordedForward:
    """Run a model on one clip and record its layers; memory is linear in tokens.

    Raises:
        AssertionError: If a layer did not run exactly once.
    """
    stream: list[Tensor] = []
    heads: list[Tensor] = []
    description, blocks = adapter.description, adapter.blocks

    def record_input(_: Any, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        stream.append((*args, *kwargs.values())[0][0])

    def record_output(_: Any, __: Any, output: Any) -> None:
        tokens = output if isinstance(output, Tensor) else output[0]
        stream.append(tokens[0])

    def record_heads(_: Any, args: tuple[Tensor, ...]) -> None:
        order = torch.tensor(description.head_order[len(heads)]).argsort()
        heads.append(rearrange(args[0][0, description.text :], "n (heads d) -> n heads d", heads=len(order))[:, order])

    with contextlib.ExitStack() as hooks:
        hooks.callback(blocks[0].module.register_forward_pre_hook(record_input, with_kwargs=True).remove)
        for block in blocks:
            hooks.callback(block.module.register_forward_hook(record_output).remove)
            hooks.callback(block.parts["self-attention"].register_forward_pre_hook(record_heads).remove)
        adapter.run(frames)
    if (len(stream), len(heads)) != (len(blocks) + 1, len(blocks)):
        raise AssertionError(
            f"Recorded {len(stream)} residual streams and {len(heads)} attention outputs for {len(blocks)} layers"
        )
    return RecordedForward(stream, heads)


def similarity_rows(clip: str, forward: RecordedForward, *, seed: int) -> Iterator[dict[str, Any]]:
    """Yield the linear CKA between all pairs of heads, of layer outputs, and of residual updates.

    `null` is the random baseline: the CKA after shuffling the tokens of one feature set.
    """
    generator = torch.Generator().manual_seed(seed)
    shuffled = torch.randperm(forward.stream[0].shape[0], generator=generator).to(forward.stream[0].device)
    kinds = {
        "head": forward.heads,
        "stream": [after[:, None] for after in forward.stream[1:]],
        "update": [(after - before)[:, None] for before, after in itertools.pairwise(forward.stream)],
    }
    for of, features in kinds.items():
        tensors = [x.to(torch.promote_types(x.dtype, torch.float32)) for x in features]
        similarities = _cka_of_all(tensors, slice(None))
        null = _cka_of_all(tensors, shuffled)
        # The (layer, head) of every feature set, in the order of `_cka_of_all`.
        names = [(layer, h if of == "head" else None) for layer, x in enumerate(tensors) for h in range(x.shape[1])]
        for i, (layer, head) in enumerate(names):
            for j, (other_layer, other_head) in enumerate(names[:i]):
                pair = {"layer": layer, "head": head, "other_layer": other_layer, "other_head": other_head}
                yield {"clip": clip, "of": of, **pair, "cka": similarities[i][j], "null": null[i][j]}


def _cka_of_all(layers: Sequence[Float[Tensor, "n _ d"]], order: slice | Int[Tensor, "n"]) -> list[list[float]]:
    """Return the CKA between all pairs of feature sets; the tokens of the second set are indexed by `order`."""
    # Layer by layer, to keep products of features small.
    return torch.cat([torch.cat([cka(a, b[order]) for b in layers], dim=1) for a in layers]).tolist()


def cka(first: Float[Tensor, "n a d"], second: Float[Tensor, "n b e"]) -> Float[Tensor, "a b"]:
    """Return the linear CKA of every feature set of `first` with every one of `second`, 0..1.

    That is |Y'X|^2 / (|X'X| |Y'Y|) in Frobenius norms, columns centred over the n tokens (Kornblith et al., ICML 2019).
    Features are multiplied with features, never tokens with tokens, so memory and time are linear in n. Constant
    feature sets give 0.
    """
    first, second = (x - x.mean(0) for x in (first, second))
    first_norms, second_norms = (
        torch.stack([_squared_norms(x, x)[0, 0] for x in tensor.split(1, dim=1)]) for tensor in (first, second)
    )
    scale = (first_norms[:, None] * second_norms).sqrt()
    return torch.where(scale > 0, _squared_norms(first, second) / scale.clamp_min(torch.finfo(scale.dtype).tiny), 0.0)


def _squared_norms(first: Float[Tensor, "n a d"], second: Float[Tensor, "n b e"]) -> Float[Tensor, "a b"]:
    """Return the squared Frobenius norm of every product X'Y."""
    product = rearrange(first, "n a d -> (a d) n") @ rearrange(second, "n b e -> n (b e)")
    split = product.unflatten(0, first.shape[1:]).unflatten(2, second.shape[1:])
    return reduce(split.double().square(), "a d b e -> a b", "sum")


def token_similarity_rows(
    clip: str, forward: RecordedForward, motion: Sequence[Float[Tensor, "h w 2"]], *, seed: int
) -> Iterator[dict[str, Any]]:
    """Yield the similarity between tokens and their predictors, per layer and for every latent frame but the first.

    Layer -1 is the patch embedding. `cosine` and `explained` come from `compare_tokens`, after subtracting the clip's
    mean token. The argument `motion` is the output of `token_motion`, and the column `motion` is its mean magnitude in
    tokens.
    """
    for layer, stream in enumerate(forward.stream, -1):
        tensor = stream.to(torch.promote_types(stream.dtype, torch.float32))
        for frame, flow in enumerate(motion, 1):
            h, w, _ = flow.shape
            centred = rearrange(tensor - tensor.mean(0), "(t h w) c -> t c h w", h=h, w=w)
            length = float(flow.square().sum(-1).sqrt().mean())
            similarities = compare_tokens(centred[frame], centred[frame - 1], flow.to(centred), seed=seed)
            for predictor, (cosine, explained) in similarities.items():
                columns = {"clip": clip, "layer": layer, "frame": frame, "place": predictor}
                yield {**columns, "cosine": cosine, "explained": explained, "motion": length}


def compare_tokens(
    now: Float[Tensor, "c h w"], before: Float[Tensor, "c h w"], motion: Float[Tensor, "h w 2"], *, seed: int
) -> dict[str, tuple[float, float]]:
    """Return the mean cosine similarity and the explained variance of a frame's tokens, for each predictor.

    The explained variance is 1 - |token - prediction|^2 / |token|^2, with both norms summed over tokens. `motion` is
    the backward flow from `now` to `before`, as (dx, dy) in tokens, and is sampled bilinearly. Tokens that it moves out
    of the frame are excluded for all predictors.
    """
    _, height, width = now.shape
    y, x = torch.meshgrid(torch.arange(height), torch.arange(width), indexing="ij")
    positions = torch.stack([x, y], dim=-1).to(motion) + motion
    last_position = torch.tensor([width - 1, height - 1]).to(motion)
    inside = ((positions >= 0) & (positions <= last_position)).all(-1)
    order = torch.from_numpy(np.random.default_rng(seed).permutation(height * width)).to(now.device)
    grid = 2 * positions / last_position.clamp_min(1) - 1
    predictors = {
        "same": before,
        "moved": F.grid_sample(before[None], grid[None], align_corners=True)[0],
        # The last column has no neighbour to its right; it takes the one to its left.
        "beside": torch.cat([now[..., 1:], now[..., -2:-1] if width > 1 else now], dim=-1),
        "elsewhere": before.flatten(1)[:, order].view_as(before),
    }
    return {name: _cosine_and_explained(now[:, inside], tokens[:, inside]) for name, tokens in predictors.items()}


def _cosine_and_explained(tokens_now: Float[Tensor, "c k"], predictor: Float[Tensor, "c k"]) -> tuple[float, float]:
    if not tokens_now.shape[1]:
        raise UserError("The motion in this clip is too strong: every token leaves the frame. Use a larger --crop.")
    cosine = F.cosine_similarity(tokens_now, predictor, dim=0).mean()
    explained = 1 - (tokens_now - predictor).double().square().sum() / tokens_now.double().square().sum()
    return float(cosine), float(explained)


def token_motion(frames: UInt8[Tensor, "t 3 y x"], token: tuple[int, int]) -> list[Float[Tensor, "h w 2"]]:
    """Return the backward optical flow (DIS) of every frame but the first, as (dx, dy) in tokens.

    `frames` has one video frame per latent frame, and `token` is the height and width of a token in pixels.
    """
    grey = luma(frames).round().to(torch.uint8).cpu().numpy()
    below, right = (-length % side for length, side in zip(frames.shape[-2:], token, strict=True))
    motion = []
    for now, before in zip(grey[1:], grey, strict=False):
        flow = rearrange(torch.from_numpy(dis_flow(now, before)), "y x two -> 1 two y x")
        # Padded as the clip was: by repeating its last row and column.
        moved = F.avg_pool2d(F.pad(flow, (0, right, 0, below), mode="replicate"), token)
        motion.append(rearrange(moved, "1 two h w -> h w two") / torch.tensor(token[::-1]))
    return motion


def group_heads(heads: pd.DataFrame, table: RoutingTable, *, seed: int) -> tuple[pd.DataFrame, pd.DataFrame]:
    """Cluster the heads of a heads.csv with k-means.

    Args:
        heads: The head statistics.
        table: The routing whose patterns the clusters are compared with.
        seed: The random seed.

    Returns:
        Two tables. The first has a row per number of clusters: `rand` is the adjusted Rand index with the routed
            patterns (with a bootstrap interval over clips), `rand_chance` its 95th percentile for permuted patterns,
            and `steady` the mean index with the clusters of resampled clips. The second gives each head's cluster in
            the clustering with the highest silhouette score.

    Raises:
        UserError: If there are fewer than four heads, or fewer than three with distinct statistics.
    """
    heads_in_order = sorted(set(zip(heads["layer"], heads["head"], strict=True)))
    if len(heads_in_order) < 4:
        raise UserError(f"Clustering needs at least 4 heads, but the model has {len(heads_in_order)}.")
    patterns = np.array([table.layers[layer][head] for layer, head in heads_in_order])
    clips = sorted(heads["clip"].unique())
    points = head_features(heads, clips)
    distinct_heads = len(np.unique(points, axis=0))
    if distinct_heads < 3:
        raise UserError(f"Clustering needs at least 3 heads with distinct statistics, but found {distinct_heads}.")
    generator = np.random.default_rng(seed)
    clip_draws = [generator.integers(len(clips), size=len(clips)) for _ in range(RESAMPLES)]
    resampled_features = [head_features(heads, [clips[number] for number in pick]) for pick in clip_draws]
    rows, groupings = [], {}
    for k in (k for k in GROUP_COUNTS if k < distinct_heads):
        groupings[k] = _cluster_heads(points, k, seed)
        resampled_groupings = [_cluster_heads(sample, k, seed) for sample in resampled_features]
        agreement = _agreement(groupings[k], resampled_groupings, patterns, np.random.default_rng([seed, k]))
        rows.append({"k": k, "silhouette": silhouette_score(points, groupings[k]), **agreement})
    clusters = pd.DataFrame(rows)
    best = pd.DataFrame(heads_in_order, columns=["layer", "head"]).assign(
        group=groupings[clusters.loc[clusters["silhouette"].idxmax(), "k"]],
        pattern=[table.patterns[kind].name for kind in patterns],
    )
    return clusters, best


def _agreement(
    groups: Int[np.ndarray, "n"],
    resampled: Sequence[Int[np.ndarray, "n"]],
    patterns: np.ndarray,
    shuffle: np.random.Generator,
) -> dict[str, Any]:
    """Return the adjusted Rand indices of `group_heads` for one clustering."""
    random_baseline = [adjusted_rand_score(shuffle.permutation(patterns), groups) for _ in range(PERMUTATIONS)]
    low, high = np.quantile([adjusted_rand_score(patterns, grouping) for grouping in resampled], [0.025, 0.975])
    return {
        "rand": adjusted_rand_score(patterns, groups),
        "rand_low": low,
        "rand_high": high,
        "rand_chance": np.quantile(random_baseline, 0.95),
        "steady": np.mean([adjusted_rand_score(groups, grouping) for grouping in resampled]),
    }


def head_features(heads: pd.DataFrame, clips: Sequence[str]) -> Float[np.ndarray, "n features"]:
    """Return a standardised row per (layer, head): `kl_rel` of every pattern, and PATTERN_FREE_STATISTICS.

    The statistics are averaged over `clips`, which may contain repeats.
    """
    weights = pd.Series(clips).value_counts()
    rows = heads[heads["clip"].isin(weights.index)]
    share = rows["clip"].map(weights) / len(clips)
    patterns = rows["pattern"].nunique()
    relative = (rows["kl_rel"] * share).groupby([rows["layer"], rows["head"], rows["pattern"]]).sum().unstack()
    others = rows[list(PATTERN_FREE_STATISTICS)].mul(share / patterns, axis=0).groupby([rows["layer"], rows["head"]])
    return StandardScaler().fit_transform(np.hstack([relative.to_numpy(), others.sum().to_numpy()]))


def _cluster_heads(points: Float[np.ndarray, "n features"], k: int, seed: int) -> Int[np.ndarray, "n"]:
    """Return the cluster of every point; clusters are numbered by their mean first feature, for stable labels."""
    clustering = KMeans(k, n_init=4, random_state=seed).fit(points)
    rank = np.argsort(np.argsort(clustering.cluster_centers_[:, 0], kind="stable"))
    return rank[clustering.labels_]
