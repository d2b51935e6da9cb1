"""Key selection strategies of sparse attention, given by name, as a mask file or as a function."""

import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TypeAlias

import numpy as np
import torch
from einops import rearrange
from jaxtyping import Bool, Float, Int
from torch import Tensor

from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.axes import Axis, pattern_axes
from oasis.attention.patterns.grid import Grid
from oasis.errors import UserError
from oasis.extras.recall.blocks import Blocks
from oasis.extras.recall.functions import UserFunction
from oasis.extras.recall.masks import mask_of_result, read_mask
from oasis.heads import AttentionCall
from oasis.routing import Pattern, RoutingTable

Choice: TypeAlias = Callable[[AttentionCall, Blocks, Sequence[int]], Iterator[Bool[Tensor, "#b #heads #r n"]]]
"""Yields the visible keys for each given query block. If the grid is known, only its tokens are included."""
Estimate: TypeAlias = Callable[[AttentionCall, Blocks, Sequence[int]], Float[Tensor, "b heads s blocks"]]
"""Returns a score for every key block, for each given query block."""
SUB_BLOCKS = 4
"""Number of sub-blocks per block in `subblocks` and `top-p`."""
ALL = "all"
"""The choice that skips nothing, for kernels that are dense or do not expose their blocks."""
HIDES = "hides"
"""Prefix for a mask in which 1 means masked, as in `nn.MultiheadAttention`."""
MASK_SUFFIXES = (".npy", ".safetensors", ".pt", ".pth")
ALLOWED = (
    "mean:ratio=R, subblocks:ratio=R, top-p:mass=P, a pattern such as frame or window-8x8, routing.json, all, a mask "
    f"file ({', '.join(MASK_SUFFIXES)}; prefix it with {HIDES}: if 1 means masked) or a function MODULE:NAME"
)


def parse_choice(text: str) -> Choice:
    """Parse a choice. Raises `UserError` with the allowed forms if it is invalid."""
    name, _, parameter = text.partition(":")
    if text == ALL:
        return _choose_all
    if name in ESTIMATES:
        return _parse_estimate(text)
    if text.endswith(".json"):
        table = RoutingTable.load(Path(text))
        return partial(_choose_by_patterns, table.layer_patterns, len(table.layers))
    if text.endswith(MASK_SUFFIXES):
        return partial(_choose_by_mask, _parse_mask(text), text)
    if parameter:
        return partial(_choose_by_function, UserFunction.named("choice", text, ALLOWED))
    try:
        pattern = parse_pattern(text)
    except ValueError as error:
        raise UserError(f"unknown choice {text!r}; use {ALLOWED}") from error
    return partial(_choose_by_patterns, lambda layer: (pattern,), sys.maxsize)


def _parse_estimate(text: str) -> Choice:
    name, _, parameter = text.partition(":")
    estimate, keep, expected = ESTIMATES[name]
    key, _, number = parameter.partition("=")
    try:
        share = float(number)
    except ValueError:
        share = 0.0
    if key != expected or not 0 < share <= 1:
        raise UserError(f"invalid choice {text!r}; write {name}:{expected}=NUMBER, with a number above 0 and at most 1")
    return partial(_choose_by_estimate, estimate, partial(keep, share))


def _parse_mask(text: str) -> Bool[Tensor, "... q k"]:
    """Load the visibility mask for MASK or hides:MASK. Raises `UserError` if a plain MASK looks inverted."""
    if text.startswith(f"{HIDES}:"):
        return read_mask(Path(text.removeprefix(f"{HIDES}:")), ones_hide=True)
    mask = read_mask(Path(text))
    if mask.shape[-1] == mask.shape[-2] and not bool(mask.diagonal(dim1=-2, dim2=-1).any()):
        raise UserError(
            f"{text}: no query attends to itself, so the mask is probably inverted (1 must mean visible); if 1 means "
            f"masked, as in nn.MultiheadAttention, pass {HIDES}:{text}"
        )
    return mask


def grid_tokens(call: AttentionCall) -> slice:
    """Return the slice of tokens that may be skipped: the grid tokens, or all tokens if there is no grid."""
    return slice(0, call.key.shape[2]) if call.tokens is None else call.tokens.video


def unmasked_blocks(call: AttentionCall, blocks: Blocks, block: int) -> Bool[Tensor, "blocks"]:
    """Return the key blocks that the model's own mask (e.g. causal) leaves visible to a query block."""
    where = grid_tokens(call)
    keys = call.visible_keys(blocks.queries.tokens(block) + where.start).any(dim=0)
    return blocks.sums(keys[where].float()) > 0


def mean_scores(call: AttentionCall, blocks: Blocks, queries: Sequence[int]) -> Float[Tensor, "b heads s blocks"]:
    """Return the scaled dot products of the given blocks' mean queries with every block's mean key."""
    query = blocks.queries.means(call.query[:, :, grid_tokens(call)].float())
    key = blocks.means(call.key[:, :, grid_tokens(call)].float())
    return call.scale * query[:, :, queries] @ key.mT


def subblock_scores(call: AttentionCall, blocks: Blocks, queries: Sequence[int]) -> Float[Tensor, "b heads s blocks"]:
    """Score each pair of query and key blocks by the log-sum-exp of their sub-blocks' `mean_scores`."""
    parts = blocks.split(SUB_BLOCKS)
    rows = [SUB_BLOCKS * block + part for block in queries for part in range(SUB_BLOCKS)]
    scores = mean_scores(call, parts, rows).nan_to_num(nan=-torch.inf)  # empty sub-blocks give NaN
    return rearrange(scores, "b h (s i) (k j) -> b h s k (i j)", i=SUB_BLOCKS, j=SUB_BLOCKS).logsumexp(dim=-1)


def keep_highest(ratio: float, scores: Float[Tensor, "*batch blocks"]) -> Bool[Tensor, "*batch blocks"]:
    """Keep the highest-scoring `ratio` of the blocks with a finite score."""
    number = (ratio * scores.isfinite().sum(dim=-1, keepdim=True).double()).round().clamp(min=1)
    return scores.argsort(dim=-1, descending=True).argsort(dim=-1) < number


def keep_mass(mass: float, scores: Float[Tensor, "*batch blocks"]) -> Bool[Tensor, "*batch blocks"]:
    """Keep the fewest blocks that hold this share of the softmax over the scores."""
    shares, order = scores.softmax(dim=-1).sort(dim=-1, descending=True)
    return torch.zeros_like(scores, dtype=torch.bool).scatter_(-1, order, shares.cumsum(-1) - shares < mass)


ESTIMATES = {
    "mean": (mean_scores, keep_highest, "ratio"),
    "subblocks": (subblock_scores, keep_highest, "ratio"),
    "top-p": (subblock_scores, keep_mass, "mass"),
}
"""Score-based choices: the scoring function, the selection rule, and the name of the rule's parameter."""


def unmasked_scores(
    estimate: Estimate, call: AttentionCall, blocks: Blocks, queries: Sequence[int]
) -> Float[Tensor, "b heads s blocks"]:
    """Return the scores of an estimate, with minus infinity for blocks that the model itself masks."""
    scores = estimate(call, blocks, queries)
    if call.is_plain:
        return scores
    unmasked = torch.stack([unmasked_blocks(call, blocks, block) for block in queries])
    return scores.masked_fill(~unmasked, -torch.inf)


def _choose_all(call: AttentionCall, blocks: Blocks, queries: Sequence[int]) -> Iterator[Tensor]:
    for _ in queries:
        yield torch.ones(1, 1, 1, len(blocks.of_token), dtype=torch.bool, device=call.query.device)


def _choose_by_estimate(
    estimate: Estimate, keep: Callable[[Tensor], Tensor], call: AttentionCall, blocks: Blocks, queries: Sequence[int]
) -> Iterator[Tensor]:
    for selected in keep(unmasked_scores(estimate, call, blocks, queries)).unbind(dim=2):
        yield selected[:, :, None, blocks.of_token]


def _choose_by_patterns(
    patterns_of_layer: Callable[[int], Sequence[Pattern]],
    layers: int,
    call: AttentionCall,
    blocks: Blocks,
    queries: Sequence[int],
) -> Iterator[Tensor]:
    if call.tokens is None or call.layer is None or call.layer >= layers:
        problem = f"it is layer {call.layer}, but the routing table has only {layers} layers"
        if call.tokens is None:
            problem = "its token grid is unknown; pass it with --tokens"
        raise UserError(f"{call.module}: the patterns cannot be applied, because {problem}")
    patterns = patterns_of_layer(call.layer)
    if any(pattern.summary for pattern in patterns):
        raise UserError("recall counts the keys inside a pattern and cannot judge a summary; leave out +summary")
    if len(patterns) not in (1, call.query.shape[1]):
        raise UserError(
            f"{call.module}: has {call.query.shape[1]} heads, but the routing table has {len(patterns)}; use a table "
            "that was profiled for this model"
        )
    for block in queries:
        tokens = blocks.queries.tokens(block).numpy(force=True)
        keys = {pattern: visible_keys(pattern, call.tokens.grid, tokens) for pattern in set(patterns)}
        yield torch.from_numpy(np.stack([keys[pattern] for pattern in patterns])).to(call.query.device)[None]


def _choose_by_mask(
    mask: Bool[Tensor, "... q k"], name: str, call: AttentionCall, blocks: Blocks, queries: Sequence[int]
) -> Iterator[Tensor]:
    """Apply a block or token mask that is shared by all heads, per head, or per layer and head."""
    of_blocks = (blocks.queries.count, blocks.count)
    tokens = len(blocks.of_token)
    heads = call.query.shape[1]
    layer = call.layer or 0
    layer_mask = mask[0] if mask.ndim == 4 and len(mask) == 1 else mask  # kernels take masks with a batch axis of 1
    layer_mask = layer_mask[layer] if layer_mask.ndim == 4 and layer < len(layer_mask) else layer_mask
    if layer_mask.shape[-2:] not in (of_blocks, (tokens, tokens)) or layer_mask.shape[:-2] not in ((), (1,), (heads,)):
        raise UserError(
            f"choice {name!r}: its mask is {' x '.join(map(str, mask.shape))}, but {call.module} needs {of_blocks[0]} "
            f"x {of_blocks[1]} blocks or {tokens} x {tokens} tokens, optionally with a leading axis of {heads} heads"
        )
    layer_mask = layer_mask.to(call.query.device)
    for block in queries:
        if layer_mask.shape[-2:] == of_blocks:
            yield layer_mask[..., block, :][..., blocks.of_token].reshape(1, -1, 1, tokens)
        else:
            rows = blocks.queries.tokens(block)
            yield layer_mask[..., rows, :].reshape(1, -1, len(rows), tokens)


def _choose_by_function(
    function: UserFunction, call: AttentionCall, blocks: Blocks, queries: Sequence[int]
) -> Iterator[Tensor]:
    """Call a function on "heads n d" tensors for each batch item; it returns a mask or block indices."""
    by_item = []
    for query, key in zip(*(x[:, :, grid_tokens(call)] for x in (call.query, call.key)), strict=True):
        mask = mask_of_result(function(call.module, query, key), function.title, blocks)
        by_item.append(_choose_by_mask(mask, function.name, call, blocks, queries))
    for masks in zip(*by_item, strict=True):
        yield torch.cat(masks)


def visible_keys(pattern: Pattern, grid: Grid, queries: Int[np.ndarray, "r"]) -> Bool[np.ndarray, "r n"]:
    """Return which tokens of the grid each of some queries sees."""
    positions = np.unravel_index(queries, (grid.t, grid.h, grid.w))
    t, h, w = (
        visible_positions(axis)[position] for axis, position in zip(pattern_axes(pattern, grid), positions, strict=True)
    )
    return (t[:, :, None, None] & h[:, None, :, None] & w[:, None, None]).reshape(len(queries), -1)


def visible_positions(axis: Axis) -> Bool[np.ndarray, "queries keys"]:
    """Return which positions of an axis see each other."""
    cell = np.array(axis.cells)
    return np.abs(cell[:, None] - cell) <= axis.reach
