"""One intercepted attention call, and how to recompute its heads under other patterns."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Optional

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from ..core.versions.pytorch import scaled_dot_product_attention
from ..errors import UserError
from . import kernels, summary_limits
from .kernels import triton
from .kernels.biased import Bias
from .kernels.cache import on_device_of
from .kernels.head_groups import HeadIndex, head_index
from .kernels.masked import MASKED, Heads, mask_between
from .patterns import GLOBAL, Pattern
from .patterns.grid import Grid
from .positions.tokens import Cache, Positions, Tokens
from .tensors import Bool, Float, Int, at_least_float32, join_blocks

CPU_SCORES, GPU_SCORES = 2**22, 2**26
"""Scores that are held at a time where a pattern is a mask. Those of a whole chunk of FlashVSR take many gigabytes."""
MIN_ROWS = 64


@dataclass(frozen=True, eq=False)
class AttentionCall:
    """One intercepted attention call, as an observer receives it.

    The tensors belong to the model and must not be modified in place.

    Attributes:
        module: The name of the attention module.
        layer: The index among the self-attention layers over a token grid, or None for other attention, such as
            cross-attention or channel attention. Windows are either in the batch axis or arrive as consecutive calls
            with the same `layer`.
        forward: The index of the forward pass.
        step: The index of the sampling step. Consecutive forward passes with the same timestep share a step.
        query: The queries, (batch, heads, tokens, channels).
        key: The keys. For grouped-query attention they are repeated for every head.
        value: The values, repeated in the same way.
        tokens: The layout of the sequence, or None if no grid is known.
        scale: The factor applied to the scores.
        compute: Returns the model's own output, in any shape.
        mask: The attention mask, as for `scaled_dot_product_attention`.
        causal: Whether the attention is causal.
        logits: The scores before the softmax, if the model computes them explicitly.
        timestep: The largest timestep that the forward pass received, if any.
        dropout: The model's attention dropout, which applies to global heads only.
        score_rows: Returns the scores of the queries with some indices, if a fused kernel applies a mask or bias that
            would be too large to store.
        cache: The frames of the keys, if they include earlier chunks of a stream. `tokens` describes the queries.
        left_out: Why the call is not a layer.
        rest: For a `whole_layers` observer, the layer's windows that have another layout than this call.
        positions: Where each batch item's tokens lie in the clip; see `located`.
        repeat: How many layers its module has had before in this forward pass.
        clip: The first input tensor of the forward pass, if known.
        start: If the queries are only a slice of the `tokens`, the index of the first. The keys are all of them.
        is_sliced: Whether the model takes its queries in slices. A `whole_layers` observer gets them joined.
    """

    module: str
    layer: int | None
    query: Float[Tensor, "b heads n d"]
    key: Float[Tensor, "b heads m d"]
    value: Float[Tensor, "b heads m e"]
    tokens: Tokens | None
    scale: float
    compute: Callable[[], Tensor]
    forward: int = 0
    step: int = 0
    mask: Tensor | None = None
    causal: bool = False
    logits: Float[Tensor, "b heads n m"] | None = None
    timestep: float | None = None
    dropout: float = 0.0
    score_rows: Callable[[Int[Tensor, "r"]], Tensor] | None = None
    cache: Cache | None = None
    left_out: str = ""
    rest: Sequence["AttentionCall"] = ()
    positions: Positions | None = None
    repeat: int = 0
    clip: Tensor | None = None
    start: int | None = None
    is_sliced: bool = False

    def part(self, layer: int, heads: slice) -> "AttentionCall":
        """Return the call restricted to a slice of its heads, renumbered as `layer`."""
        tensors = {name: getattr(self, name)[:, heads] for name in ("query", "key", "value")}
        tensors["score_rows"] = self.score_rows and functools.partial(self.scores, heads=heads)
        logits = None if self.logits is None else self.logits[:, heads]
        mask = self.mask_of(heads)
        return replace(self, layer=layer, logits=logits, mask=mask, compute=lambda: self.output()[:, heads], **tensors)

    def mask_of(self, heads: HeadIndex) -> Tensor | None:
        """Return the mask of some heads; a mask that all heads share is returned as it is."""
        if self.mask is None or self.mask.ndim < 3 or self.mask.shape[-3] == 1:
            return self.mask
        return self.mask[..., heads, :, :]

    @property
    def known_tokens(self) -> Tokens:
        """The layout of the sequence. Raises UserError if no grid is known."""
        if self.tokens is None:
            raise UserError(f"the token grid of {self.module} is unknown; pass it as tokens=")
        return self.tokens

    @property
    def grid(self) -> Grid:
        """The token grid. Raises UserError if it is unknown."""
        return self.known_tokens.grid

    @functools.cached_property
    def located(self) -> Positions:
        """The traced `positions`, or else those of the declared layout. Raises UserError if no grid is known."""
        return self.positions or Positions.of(self.known_tokens, len(self.query), self.cache)

    @property
    def has_other_keys(self) -> bool:
        """Whether the keys are other tokens than the queries, or in another order."""
        has_layout_of_keys = self.positions is not None and self.positions.key_tokens is not None
        return self.cache is not None or self.start is not None or has_layout_of_keys

    @property
    def text_tokens(self) -> int:
        """The number of tokens outside the grid. Raises UserError if no grid is known."""
        return self.known_tokens.count - self.grid.tokens

    @property
    def key_tokens(self) -> Tokens:
        """The layout of the keys, including any cache. Raises UserError if no grid is known."""
        return self.located.key_tokens or self.known_tokens

    def allowed(self, pattern: Pattern, rows: slice | Int[Tensor, "r"] = slice(None)) -> Bool[Tensor, "r m"]:
        """Return the keys that a pattern allows to some queries; tokens outside the grid see and are seen by all."""
        queries, keys, query_is_outside, key_is_outside = self._cells
        return mask_between(pattern, queries[rows], keys) | query_is_outside[rows, None] | key_is_outside

    @functools.cached_property
    def _cells(self) -> list[Tensor]:
        query_is_outside, key_is_outside = (x.positions[:, 0] < 0 for x in (self.known_tokens, self.key_tokens))
        queries, keys = self.located.cells(self.known_tokens)
        own = slice(None) if self.start is None else slice(self.start, self.start + self.query.shape[2])
        return [on_device_of(self.query, x) for x in (queries[own], keys, query_is_outside[own], key_is_outside)]

    def restricted(self, scores: Tensor, pattern: Pattern, rows: slice | Int[Tensor, "r"] = slice(None)) -> Tensor:
        """Return the scores of some queries without the keys outside a pattern.

        A query whose pattern holds no key at all, as `frame` does between two frames, keeps them all.
        """
        allowed = self.allowed(pattern, rows)
        return scores.masked_fill(~allowed & allowed.any(dim=1, keepdim=True), -torch.inf)

    def of_items(self, items: slice) -> "AttentionCall":
        """Return the call for some batch items."""
        changes: dict[str, Any] = {name: getattr(self, name)[items] for name in ("query", "key", "value")}
        changes["logits"] = None if self.logits is None else self.logits[items]
        changes["score_rows"] = self.score_rows and (lambda rows: self.scores(rows)[items])
        mask = self._mask_by_head
        changes["mask"] = mask if mask is None or len(mask) == 1 else mask[items]
        return replace(self, positions=self.located.select(items), compute=lambda: self.output()[items], **changes)

    def output(self) -> Float[Tensor, "b heads n e"]:
        """Return the output of the unchanged attention."""
        return self.compute().reshape(*self.query.shape[:3], self.value.shape[-1])

    @property
    def is_plain(self) -> bool:
        """Whether the scores are products of queries and keys alone, without position bias or mask."""
        return not self.has_own_scores and self.mask is None and not self.causal

    @property
    def has_own_scores(self) -> bool:
        """Whether the scores cannot be expressed by a mask for torch's kernel."""
        return self.logits is not None or self.score_rows is not None

    @property
    def masks_keys_alone(self) -> bool:
        """Whether a mask hides the same keys from every query, and nothing else is added to the scores."""
        return self.logits is None and self.mask is not None and self.mask.shape[-2] == 1 and not self.causal

    def scores(
        self, rows: slice | Int[Tensor, "r"] = slice(None), heads: HeadIndex = slice(None)
    ) -> Float[Tensor, "b h r m"]:
        """Return the scores before the softmax, in at least float32.

        Args:
            rows: The queries to include. The full matrix can be large.
            heads: The heads to include.

        Returns:
            The scores of shape (batch, heads, rows, keys), with bias and masks applied.
        """
        if self.logits is not None:
            return self.logits[:, heads][:, :, rows].to(at_least_float32(self.logits))
        if self.score_rows is not None:
            scores = self.score_rows(torch.arange(self.query.shape[2], device=self.query.device)[rows])
            return scores.reshape(*self.query.shape[:2], *scores.shape[-2:])[:, heads]
        query, key = (x[:, heads].to(at_least_float32(x)) for x in (self.query, self.key))
        scores = self.scale * (query[:, :, rows] @ key.mT)
        if self.mask is not None:
            mask = self.mask.expand(*self.query.shape[:3], self.key.shape[2])[:, heads][:, :, rows]
            scores = scores.masked_fill(~mask, -torch.inf) if mask.dtype == torch.bool else scores + mask
        if self.causal:
            queries, keys = (torch.arange(x.shape[2], device=scores.device) for x in (self.query, self.key))
            scores = scores.masked_fill(queries[rows, None] < keys, -torch.inf)
        return scores

    @property
    def is_masked_text(self) -> bool:
        """Whether this is masked attention over a 1D sequence, such as text or audio."""
        return not self.is_plain and self.tokens is not None and self.tokens.grid == Grid(1, 1, self.tokens.count)

    def visible_keys(self, rows: slice | Int[Tensor, "r"] = slice(None)) -> Bool[Tensor, "b m"]:
        """Return the keys that the first head's mask leaves visible to at least one of the queries in `rows`."""
        if self.is_plain:
            return torch.ones(len(self.key), self.key.shape[2], dtype=torch.bool, device=self.key.device)
        return (self.scores(rows, [0]) > MASKED / 2).amax(dim=(1, 2))

    def texts(self, name: str) -> Iterator[tuple[str, "AttentionCall"]]:
        """Yield (name, call). A padded batch of texts yields one unpadded call per text."""
        if not self.is_masked_text or bool((visible := self.visible_keys()).all()):
            yield name, self
            return
        for item, keys in enumerate(visible):
            indices = keys.nonzero()[:, 0]
            tokens = Tokens.of({self.known_tokens.on_grid: (1, 1, len(indices))})
            yield (
                f"{name}, text {item}",
                replace(self.of_items(slice(item, item + 1)), positions=None)._subset(indices, tokens),
            )

    def _subset(self, indices: Int[Tensor, "n"], tokens: Tokens) -> "AttentionCall":
        """Return the call for some tokens, in the given order."""
        tensors = {name: getattr(self, name)[:, :, indices] for name in ("query", "key", "value")}
        subset = replace(self, tokens=tokens, compute=lambda: self.output()[:, :, indices], **tensors)
        if self.logits is not None:
            return replace(subset, logits=self.scores(indices)[..., indices])
        if self.score_rows is not None:
            return replace(subset, score_rows=lambda rows: self.scores(indices[rows])[..., indices])
        if self.is_plain:
            return subset
        bias = Bias(mask=self._mask_by_head, causal=self.causal, order=indices)
        mask = bias.of_queries(slice(None), self.query.dtype)
        return replace(subset, mask=mask.masked_fill(mask <= MASKED, -torch.inf), causal=False)

    def in_raster(self) -> "AttentionCall":
        """Return the same call with the grid's tokens in raster order; a call with other keys stays as it is."""
        if self.tokens is None or self.tokens.order is None or self.has_other_keys:
            return self
        indices = torch.arange(self.query.shape[2], device=self.query.device)
        indices[self.tokens.video] = self.tokens.video.start + torch.tensor(self.tokens.order).argsort().to(indices)
        return self._subset(indices, replace(self.tokens, order=None, window=None))

    def products(self, heads: HeadIndex = slice(None)) -> tuple[Heads, Heads, Heads]:
        """Return q, k and v such that softmax(q k^T / sqrt(d)) v equals this attention, including bias and masks.

        The values are padded with zero channels if there is a bias or mask, or if they are narrower than the keys.
        """
        query, key, value = (x[:, heads] for x in (self.query, self.key, self.value))
        if self.is_plain:
            return _of_one_width(query, key, value, self.scale)
        value = value.to(at_least_float32(value))
        if self.masks_keys_alone:
            assert self.mask is not None
            # Encode a key mask as an extra channel, in which every query is 1.
            masked = self.mask.logical_not() * MASKED if self.mask.dtype == torch.bool else self.mask.clamp(min=MASKED)
            masked = masked.expand(*self.query.shape[:2], 1, -1)[:, heads].mT
            key = torch.cat([key.to(value), masked.to(value)], dim=-1)
            ones = torch.ones_like(query[..., :1], dtype=value.dtype)
            query = torch.cat([query.to(value) * self.scale, ones], dim=-1)
        else:  # arbitrary scores are the product of themselves and the identity
            query = self.scores(heads=heads).clamp(min=MASKED).to(value)
            key = torch.eye(query.shape[-1]).to(value).expand(*query.shape[:2], -1, -1)
        return _of_one_width(query, key, value, scale=1.0)

    def ordered(self, heads: HeadIndex = slice(None)) -> tuple[Heads, Heads, Heads]:
        """Return `products` with the grid's tokens last, as patterns expect. The grid must be known."""
        query, key, value = map(self.in_order, self.products(heads))
        return query, key, value

    def for_kernels(self, heads: HeadIndex = slice(None)) -> tuple[Heads, Heads, Heads, Bias | None]:
        """Like `ordered`, but return the mask separately for fused kernels, instead of as extra channels."""
        if self.is_plain or self.has_own_scores:
            return *self.ordered(heads), None
        query, key, value = (self.in_order(x[:, heads]) for x in (self.query, self.key, self.value))
        if query.device.type == "cpu":
            query, key, value = (x.to(at_least_float32(x)) for x in (query, key, value))
        order = self.video_last
        order = torch.arange(query.shape[2], device=query.device) if order is None else order
        bias = Bias(mask=self._mask_by_head, causal=self.causal, order=order)
        return *_of_one_width(query, key, value, self.scale), bias.of_heads(heads)

    @property
    def _mask_by_head(self) -> Tensor | None:
        """The mask as "#b #heads #n m"; axes along which it is only repeated have the length 1."""
        if self.mask is None:
            return None
        mask = self.mask.expand(*self.query.shape[:3], self.key.shape[2])
        return mask[tuple(slice(None) if mask.stride(axis) else slice(1) for axis in range(3))]

    def in_order(self, tensor: Float[Tensor, "b h n x"]) -> Float[Tensor, "b h n x"]:
        """Return a tensor with the tokens of the grid last; UserError if no grid is known."""
        order = self.video_last
        return tensor if order is None else tensor[:, :, order]

    def attend(
        self, pattern: Pattern, heads: HeadIndex = slice(None), *, backend: str = "folded"
    ) -> Float[Tensor, "b h n e"]:
        """Recompute some heads under a pattern. Tokens outside the grid keep global attention in both directions.

        Args:
            pattern: The attention pattern.
            heads: The heads to compute.
            backend: The kernel for local patterns, one of `oasis.attention.kernels.BACKENDS`.

        Returns:
            The output of shape (batch, heads, tokens, channels of values).

        Raises:
            UserError: If the pattern is local and no grid is known, or for the reasons of `check_summary`.
        """
        heads = head_index(heads, self.query) if isinstance(heads, list) else heads
        if pattern.kind == GLOBAL.kind:
            return _attend_densely(self, heads)
        if self.has_own_scores or self.has_other_keys:
            return _attend_to_scores(self, pattern, heads, backend)
        count = len(range(self.query.shape[1])[heads] if isinstance(heads, slice) else heads)
        return attend_with_kernels(self, (pattern,) * count, heads, backend).to(self.value)

    def check_summary(self, backend: str = "folded") -> None:
        """Raise UserError unless summary keys can stand in for this call's keys.

        That needs fused attention without a cache, in which all queries have the same mask or bias.
        """
        if self.causal:
            raise summary_limits.refusal(self.module, summary_limits.CAUSAL)
        if self.is_sliced:
            raise summary_limits.refusal(self.module, summary_limits.SLICED)
        if self.has_other_keys:
            raise summary_limits.refusal(self.module, summary_limits.CACHED)
        if self.has_own_scores:
            raise summary_limits.refusal(self.module, summary_limits.WRITTEN_OUT)
        if (mask := self._mask_by_head) is not None:
            summary_limits.check_mask(self.module, mask, backend)

    @functools.cached_property
    def video_last(self) -> Int[Tensor, "n"] | None:
        """The order in which the grid's tokens come last, row by row; None if they do."""
        tokens = self.known_tokens
        is_in_order = tokens.video.stop == self.query.shape[2] and tokens.order is None
        return None if is_in_order else on_device_of(self.query, tokens.video_last)


Observer = Callable[[AttentionCall], Optional[Tensor]]
"""A callable that receives each attention call and may return a replacement output, "b heads n e".

It may have four attributes:

- `layers`: the minimum number of layers that a forward pass must have.
- `whole_layers`: if true, a layer that attends in parts, such as windows, arrives as one call after its last part,
  and the observer's return value is ignored.
- `axial_layers`: if true, attention along one axis, such as over the frames at one position, is a layer too.
- `begin_watch(model)`: called before the first attention call; it may raise UserError to reject the model.
"""


class CombinedObserver:
    """Combines observers. Each sees the model's own attention, and at most one may replace a call's output."""

    def __init__(self, observers: Sequence[Observer]) -> None:
        if not isinstance(observers, (list, tuple)) or not observers or not all(map(callable, observers)):
            raise UserError(f"{observers!r} is not an observer; pass a function, a HeadTable, or a list of these")
        kinds = {bool(getattr(observer, "whole_layers", False)) for observer in observers}
        if len(kinds) > 1:
            raise UserError(
                "a HeadTable cannot be combined with other kinds of observers; use a separate watch() for each kind"
            )
        self.observers = observers
        self.whole_layers = kinds.pop()
        self.axial_layers = any(getattr(observer, "axial_layers", False) for observer in observers)
        self.layers = max(getattr(observer, "layers", 0) for observer in observers)

    def begin_watch(self, model: nn.Module) -> None:
        """Let every observer check the model."""
        for observer in self.observers:
            if (begin := getattr(observer, "begin_watch", None)) is not None:
                begin(model)

    def __call__(self, call: AttentionCall) -> Tensor | None:
        """Pass a call to all observers."""
        outputs = [output for observer in self.observers if (output := observer(call)) is not None]
        if len(outputs) > 1:
            raise UserError(
                f"{len(outputs)} observers replace the output of {call.module}; at most one may return a tensor for a "
                "call"
            )
        return outputs[0] if outputs else None


def attend_with_kernels(
    call: AttentionCall, patterns: Sequence[Pattern], heads: HeadIndex, backend: str
) -> Float[Tensor, "b h n e"]:
    """Compute some heads, each under its pattern, in the model's order of tokens."""
    if any(pattern.summary for pattern in patterns):
        call.check_summary(backend)
    text = int(call.query.shape[2]) - call.grid.tokens
    patterns = [replace(pattern, text=text) for pattern in patterns]
    takes_bias = backend in ("folded", triton.NAME)
    query, key, value, bias = call.for_kernels(heads) if takes_bias else (*call.ordered(heads), None)
    output = kernels.attend(query, key, value, patterns, call.grid, backend=backend, bias=bias)
    output = output[..., : call.value.shape[-1]]
    output = output if call.video_last is None else output[:, :, call.video_last.argsort()]
    mask = call.mask_of(heads)
    if mask is None or all(side == 1 for side in mask.shape[-3:-1]):
        return output
    is_visible = mask if mask.dtype == torch.bool else mask > -torch.inf
    return output * is_visible.any(dim=-1, keepdim=True)  # torch gives zeros to a query that sees no key


def _attend_densely(call: AttentionCall, heads: HeadIndex) -> Float[Tensor, "b h n e"]:
    """Return the unchanged attention of some heads without computing that of the others."""
    if call.has_own_scores or (isinstance(heads, slice) and heads == slice(None)):
        return call.output()[:, heads]
    query, key, value = (x[:, heads] for x in (call.query, call.key, call.value))
    mask = call.mask_of(heads)
    return scaled_dot_product_attention(query, key, value, mask, call.dropout, call.causal, scale=call.scale)


def _attend_to_scores(
    call: AttentionCall, pattern: Pattern, heads: HeadIndex, backend: str
) -> Float[Tensor, "b h n e"]:
    """Apply a pattern as a mask on all scores, for calls that the kernels of local patterns do not take."""
    if pattern.summary:
        call.check_summary(backend)
    if backend == triton.NAME:
        raise UserError(
            f"attention backend 'triton' cannot route {call.module or 'the model'}, which computes its own scores or "
            "attends to cached keys; use 'folded'"
        )
    value, count = call.value[:, heads].to(at_least_float32(call.value)), call.query.shape[2]
    step = max((CPU_SCORES if value.is_cpu else GPU_SCORES) // call.key.shape[:3].numel(), MIN_ROWS)

    def attend_from(start: int) -> list[Tensor]:
        rows = slice(start, start + step)
        scores = call.scores(rows, heads).clamp(min=MASKED)
        weights = call.restricted(scores, pattern, rows).softmax(-1)
        if call.score_rows is not None:  # kernels give zeros to a query that sees no key
            weights = weights * (scores.amax(dim=-1, keepdim=True) > MASKED / 2)
        return [(weights @ value.to(weights)).to(call.value)]

    return join_blocks(map(attend_from, range(0, count, step)), count, dim=2)[0]


def _of_one_width(query: Tensor, key: Tensor, value: Tensor, scale: float) -> tuple[Tensor, Tensor, Tensor]:
    """Return q, k and v of one width and type, as fused kernels need them, whose scale is 1/sqrt(width)."""
    width = max(query.shape[-1], value.shape[-1])
    dtype = torch.promote_types(torch.promote_types(query.dtype, key.dtype), value.dtype)  # mixed under autocast
    factor = scale * width**0.5
    query = query if abs(factor - 1) < 1e-6 else query * factor
    return _widen(query.to(dtype), width), _widen(key.to(dtype), width), _widen(value.to(dtype), width)


def _widen(tensor: Tensor, width: int) -> Tensor:
    """Zero-pad the channels of a tensor to `width`."""
    return tensor if tensor.shape[-1] == width else F.pad(tensor, (0, width - tensor.shape[-1]))
