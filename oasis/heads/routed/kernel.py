"""Routed attention as one function of tensors and constants, which `torch.compile` and `torch.export` can trace."""

from collections.abc import Sequence

import torch
import torch.nn.functional as F
from torch import Tensor

from oasis.attention import routed, summary_limits
from oasis.attention.calls import AttentionCall
from oasis.attention.kernels.masked import MASKED, mask_between
from oasis.attention.patterns import parse_pattern
from oasis.attention.positions.tokens import Tokens, check_text_tokens, warn_if_far
from oasis.errors import UserError
from oasis.routing import Pattern

Layout = tuple[int, int, int, int, int]
"""A sequence: tokens before the grid, the frames, rows and columns of the grid, and tokens after it."""


# Dynamo records one call instead of interpreting the Python that cuts a grid into cells. The backend still traces
# through it, and sees plain torch operators.
@torch.compiler.allow_in_graph  # type: ignore[untyped-decorator]
def routed_attention(
    query: Tensor,
    key: Tensor,
    value: Tensor,
    mask: Tensor | None,
    *,
    module: str,
    patterns: tuple[str, ...],
    layout: Layout | None,
    profiled: tuple[int, ...],
    backend: str,
    scale: float | None = None,
    causal: bool = False,
    dropout: float = 0.0,
    cache_limit: int | None = None,
) -> Tensor:
    """Compute attention with one pattern per head.

    Args:
        query: Queries of shape (batch, heads, tokens, channels).
        key: Keys, which may have fewer heads (grouped queries) or, for text, more tokens (a KV cache).
        value: Values, with the heads and tokens of the keys.
        mask: The model's own mask, as `scaled_dot_product_attention` takes it.
        module: The name of the layer, for messages.
        patterns: The name of the pattern of each head.
        layout: Where the grid lies in the sequence, or None for text of any length.
        profiled: The grid at which the heads were profiled, or () not to compare with it.
        backend: The kernel for local patterns.
        scale: The factor of the scores; by default 1 / sqrt(channels).
        causal: Whether a query sees only the keys up to its own position.
        dropout: Attention dropout, which applies to global heads only.
        cache_limit: The number of keys after which the model's KV cache drops the oldest.

    Returns:
        The output of shape (batch, heads, tokens, channels of values).

    Raises:
        UserError: If the heads or tokens do not fit the patterns and the layout.
    """
    heads = [parse_pattern(name) for name in patterns]
    if query.shape[1] != len(heads):
        raise UserError(f"the routing table has {len(heads)} heads per layer, but {module} has {query.shape[1]}")
    if key.shape[1] != len(heads):
        key, value = (x.repeat_interleave(len(heads) // x.shape[1], dim=1) for x in (key, value))
    if causal and key.shape[2] > query.shape[2]:  # the prompt in a static cache, whose other slots are still empty
        key, value = (x[:, :, : query.shape[2]] for x in (key, value))
    scale = float(query.shape[-1] ** -0.5 if scale is None else scale)
    if key.shape[2] != query.shape[2]:
        _check_cache(module, heads, layout, query.shape[2], key.shape[2], cache_limit)
        mask = _mask_for_cache(heads, query, key, mask)
        return F.scaled_dot_product_attention(query, key, value, mask, dropout, scale=scale)
    tokens = _tokens_of(module, layout, int(query.shape[2]))
    check_text_tokens(heads[0].text, tokens.count - tokens.grid.tokens)
    warn_if_far(tokens.grid, [int(side) for side in profiled])
    call = AttentionCall(
        module=module,
        layer=0,
        query=query,
        key=key,
        value=value,
        tokens=tokens,
        scale=scale,
        mask=mask,
        causal=bool(causal),
        dropout=dropout,
        compute=lambda: F.scaled_dot_product_attention(query, key, value, mask, dropout, causal, scale=scale),
    )
    return routed.routed_attention(call, heads, backend)


def _tokens_of(module: str, layout: Layout | None, count: int) -> Tokens:
    """Return the tokens of a layout; `int` specialises a compiled graph to this size."""
    before, *sides, after = (0, 1, 1, count, 0) if layout is None else map(int, layout)
    tokens = Tokens.of({"before": before, "video": sides, "after": after})
    if tokens.count != count:
        raise UserError(
            f"{module} attends to {count} tokens, but the routing expects a grid of {tokens.grid} and "
            f"{before + after} other tokens; route the model again with tokens= for this input"
        )
    return tokens


def _check_cache(
    module: str, heads: Sequence[Pattern], layout: Layout | None, queries: int, keys: int, limit: int | None
) -> None:
    if any(pattern.summary for pattern in heads):
        raise summary_limits.refusal(module, summary_limits.CACHED)
    if layout is not None or keys < queries:
        raise UserError(
            f"{module} has {queries} queries and {keys} keys. A KV cache can be routed for tokens='text' only; "
            "disable it (use_cache=False), or name the self-attention modules with layers="
        )
    if limit is not None and any(pattern.kind == "window" for pattern in heads) and keys >= limit:
        raise UserError(
            f"the KV cache of {module} keeps only the last {limit} keys, which would shift fixed windows; route with "
            "sliding patterns, or disable the cache (use_cache=False)"
        )


def _mask_for_cache(heads: Sequence[Pattern], query: Tensor, key: Tensor, mask: Tensor | None) -> Tensor:
    """Return the model's mask combined with each head's pattern, for queries that are the newest tokens of a text."""
    queries, keys = (torch.arange(x.shape[2], device=x.device) for x in (query, key))
    newest = keys[-1]
    if mask is not None:  # a static cache has empty slots at its end, which the mask hides
        newest = ((mask if mask.dtype == torch.bool else mask > MASKED / 2) * keys).amax()
    positions = queries + (newest - queries[-1]).clamp(min=0)
    in_one_row = [F.pad(columns[:, None], (2, 0)) for columns in (positions, keys)]
    allowed = {pattern: mask_between(pattern, *in_one_row) for pattern in dict.fromkeys(heads)}
    by_head = torch.stack([allowed[pattern] for pattern in heads])[None]
    if mask is None:
        return by_head
    return mask & by_head if mask.dtype == torch.bool else torch.where(by_head, mask, torch.finfo(mask.dtype).min)
