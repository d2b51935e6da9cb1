"""Read the queries, keys, values and options of a fused attention kernel from its arguments."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.overrides import handle_torch_function

from ....core.versions import pairwise, zip_strict
from ....core.versions.pytorch import scaled_dot_product_attention
from ....errors import UserError
from ...tensors import Float, join_blocks
from .masks import Extent, Mask, Rows, ScoreMod, count_pairs, masks_of, score_mods_of

_SYNONYMS = {
    **{"query": "q", "key": "k", "value": "v", "sm_scale": "scale", "softmax_scale": "scale", "is_causal": "causal"},
    **{"p": "dropout_p", "p_dropout": "dropout_p", "attn_mask": "attn_bias", "max_seqlen": "max_seqlen_q"},
    **{"cu_seqlens": "cu_seqlens_q", "cu_seq_q": "cu_seqlens_q", "cu_seq_k": "cu_seqlens_k"},
}
_KNOWN = frozenset(
    """
    q k v qkv kv num_heads_q scale causal dropout_p attn_bias tensor_layout window_size window_size_left
    window_size_right attention_chunk softcap alibi_slopes q_descale k_descale v_descale cu_seqlens_q cu_seqlens_k
    seqused_q seqused_k head_mask_type streaming_info base_blockmask output_dtype block_mask score_mod is_compiled
    max_seqlen_q max_seqlen_k max_seqlen_q_ max_seqlen_k_ max_q max_k min_seqlen_k deterministic num_splits pack_gqa
    sm_margin config scheduler_metadata zero_tensors op enable_gqa kernel_options exact_streaming kwargs smooth_k
    smooth_v qk_quant_gran pv_accum_dtype quantization_backend per_block_mean
    """.split()  # noqa: SIM905
)
"""Arguments that are modelled, or only tune the kernel. Any other may change the attention, unless at its default."""
_RETURN_TENSOR = re.compile(r"(flash_attn|sageatt\w+|xformers|mslk|block_sparse_attn|torch)\.(?!cute)|.*stand-in")
_forms: dict[Hashable, int | None] = {}
"""How many `None`s follow the output that a kernel has returned; None if other tensors do."""


@dataclass(frozen=True, eq=False)
class Segment:
    """Sequences of equal length that a kernel attends to.

    Attributes:
        query: Their queries.
        key: Their keys, with fewer heads under grouped-query attention.
        value: Their values.
        scale: The factor applied to the scores.
        extent: Their items in the batch, and their size.
        tokens: Their queries along the token axis of the kernel's arguments.
        masks: The keys that the kernel skips.
        score_mods: What the kernel does to the scores before it masks them.
        as_torch: The keywords `mask` and `causal` of torch's kernel, if they express all of the above.
    """

    query: Float[Tensor, "b heads n d"]
    key: Float[Tensor, "b #heads m d"]
    value: Float[Tensor, "b #heads m e"]
    scale: float
    extent: Extent
    tokens: slice
    masks: Sequence[Mask] = ()
    score_mods: Sequence[ScoreMod] = ()
    as_torch: Mapping[str, Any] | None = None

    def products(self, rows: Rows) -> Float[Tensor, "b heads r m"]:
        """Return the scaled products of some queries with all keys, in at least float32."""
        dtype = torch.float64 if self.query.dtype == torch.float64 else torch.float32
        return self.scale * (self.query[:, :, rows].to(dtype) @ self._for_all_heads(self.key.to(dtype)).mT)

    def modify(self, scores: Tensor, rows: Rows) -> Tensor:
        """Apply biases and masks to the `products` of some queries; hidden keys get minus infinity."""
        for score_mod in self.score_mods:
            scores = score_mod(scores, rows)
        return scores.masked_fill(~self._visible(rows), -torch.inf) if self.masks else scores

    def pairs(self) -> float:
        """Return the query-key pairs that the masks keep, over all sequences and heads."""
        pairs: float = self.extent.queries * self.extent.keys
        if self.masks:
            formula = self.masks[0].pairs if len(self.masks) == 1 else None
            pairs = formula() if formula else count_pairs(self._visible, self.extent)
        return pairs * self.query.shape[:2].numel()

    def attend(self, dropout: float) -> Float[Tensor, "b heads n e"]:
        """Compute the attention in plain torch. Queries that see no key give zeros."""
        value = self._for_all_heads(self.value)
        if self.as_torch is not None:
            mask, causal, key = self.as_torch["mask"], self.as_torch["causal"], self._for_all_heads(self.key)
            return scaled_dot_product_attention(self.query, key, value, mask, dropout, causal, scale=self.scale)
        weights = (self.modify(self.products(rows), rows).softmax(-1) for rows in self.extent.row_blocks())
        outputs = ([F.dropout(x.nan_to_num(0), dropout) @ value.to(x)] for x in weights)
        return join_blocks(outputs, self.extent.queries, dim=2)[0].to(value)

    def _visible(self, rows: Rows) -> Tensor:
        return functools.reduce(torch.logical_and, (mask.visible(rows) for mask in self.masks))

    def _for_all_heads(self, tensor: Tensor) -> Tensor:
        repeats = self.extent.heads // tensor.shape[1]
        return tensor if repeats == 1 else tensor.repeat_interleave(repeats, dim=1)


class KernelCall:
    """One call of a fused kernel.

    Attributes:
        name: The kernel's package and function.
        options: Its arguments that are not None, with synonyms unified.
        run: Takes this object, calls the kernel, and returns what it returns.
        unknown: The arguments that are not modelled, and differ from the `defaults`.
    """

    def __init__(
        self,
        name: str,
        arguments: Mapping[str, Any],
        run: Callable[["KernelCall"], Any],
        defaults: Mapping[str, Any] | None = None,
        kernel: Hashable = None,
    ) -> None:
        self.name, self.run, defaults = name, run, defaults or {}
        self.options = {
            _SYNONYMS.get(key, key): value for key, value in {**defaults, **arguments}.items() if value is not None
        }
        if "sageattn3_blackwell" in name:
            self.options.pop("attn_bias", None)  # it is accepted and ignored
        self.flags = tuple(key for key, value in self.options.items() if key.startswith("return_") and value)
        self.unknown = [
            key
            for key, value in self.options.items()
            if key not in _KNOWN
            and not key.startswith("return_")
            and (isinstance(value, Tensor) or value != defaults.get(key))
        ]
        self._form = kernel or name, self.flags, torch.is_grad_enabled()
        default = "HND" if name.endswith("flex_attention") or "sageattn" in name else "NHD"
        is_heads_first = self.options.get("tensor_layout", default) == "HND"
        self.token_axis = 0 if "cu_seqlens_q" in self.options else 2 if is_heads_first else 1

    def dispatch(self) -> Any:
        """Show the call to the active torch function modes as `fused_attention`, and return its result."""
        packed: Any = self.options.get("qkv", self.options.get("kv"))
        query, key, value = (self.options.get(name, packed) for name in "qkv")
        return fused_attention(query, key, value, self)

    @functools.cached_property
    def operands(self) -> tuple[Tensor, ...]:
        """Queries, keys and values, unpacked but in the kernel's layout."""
        options = self.options
        if "kv" in options:
            return options["q"], *options["kv"].unbind(-3)
        if "qkv" not in options:
            return options["q"], options["k"], options["v"]
        if options["qkv"].ndim == self.token_axis + 4:
            return tuple(options["qkv"].unbind(-3))
        shared = (options["qkv"].shape[-2] - options["num_heads_q"]) // 2
        return tuple(options["qkv"].split([options["num_heads_q"], shared, shared], dim=-2))

    def note_result(self, result: Any) -> Any:
        """Remember the form of the kernel's result, which differs between versions, and return the result."""
        rest = () if isinstance(result, Tensor) else result[1:]
        is_plain = isinstance(result, Tensor) or (rest and all(x is None for x in rest))
        _forms[self._form] = len(rest) if is_plain else None
        return result

    def blank_result(self) -> Any:
        """Return zeros in the form of the kernel's result; None if only the kernel can tell that form, or fill it."""
        is_assumed = self.operands[0].is_meta and not self.flags and _RETURN_TENSOR.match(self.name)
        nones = _forms.get(self._form, int(".cute." in self.name) if is_assumed else None)
        return None if nones is None else (self.new_output(), *[None] * nones) if nones else self.new_output()

    def new_output(self) -> Tensor:
        """Return zeros with the shape and dtype of the kernel's output."""
        query, _, value = self.operands
        dtype = torch.bfloat16 if query.element_size() == 1 else query.dtype  # float8
        return query.new_zeros(*query.shape[:-1], value.shape[-1], dtype=self.options.get("output_dtype", dtype))

    def view(self, tensor: Tensor, tokens: slice = slice(None), count: int = 1) -> Float[Tensor, "b heads n d"]:
        """Return some tokens of a tensor in the kernel's layout, as `count` sequences if it packs them."""
        if self.token_axis == 2:
            return tensor
        tensor = tensor[None] if self.token_axis == 0 else tensor
        tensor = tensor[:, tokens, None] if tensor.ndim == 3 else tensor[:, tokens].flatten(2, -2)
        return (tensor if count == 1 else tensor[0].unflatten(0, (count, -1))).transpose(1, 2)

    def part_of(self, output: Tensor, segment: Segment) -> Float[Tensor, "b heads n e"]:
        """Return the view of the kernel's output that belongs to a segment."""
        return self.view(output, segment.tokens, len(segment.query) if self.spans else 1)

    @functools.cached_property
    def spans(self) -> list[tuple[slice, slice]]:
        """The queries and keys of each sequence, if the call packs sequences along its token axis."""
        options, bias = self.options, self.options.get("attn_bias")
        if hasattr(bias, "_create_block_mask"):  # the block-diagonal masks of xformers
            sides = [[*info.intervals()] for info in (options["attn_bias"].q_seqinfo, options["attn_bias"].k_seqinfo)]
        elif "cu_seqlens_q" in options:
            ends = (options["cu_seqlens_q"], options.get("cu_seqlens_k", options["cu_seqlens_q"]))
            sides = [[*pairwise(self._values_of(x, len(y)))] for x, y in zip(ends, self.operands)]
        else:
            return []
        if "seqused_q" in options:
            sides[0] = [(start, start + n) for (start, _), n in zip_strict(sides[0], options["seqused_q"].tolist())]
        return [(slice(*queries), slice(*keys)) for queries, keys in zip_strict(*sides)]

    def _values_of(self, ends: Tensor, total: int) -> list[int]:
        """Return cumulative lengths. A meta tensor has none, but those of equal sequences follow from the shapes."""
        count = len(ends) - 1
        if ends.is_meta and (count == 1 or self.options.get("max_seqlen_q", 0) * count == len(self.operands[0])):
            return [total * index // count for index in range(count + 1)]
        return [int(end) for end in ends.tolist()]

    def segments(self, *, batched: bool = True) -> list[Segment]:
        """Return the sequences of the call; packed ones of equal length form one segment if `batched`.

        Raises:
            UserError: If an argument changes the attention in a way that is not modelled.
        """
        unreadable = [*self.unknown]
        if "cu_seqlens_q" not in self.options:
            unreadable += self.options.keys() & {"cu_seqlens_k", "seqused_q"}
        if "score_mod" in self.options and not self.name.endswith("flex_attention"):  # FlashAttention 4's is not torch
            unreadable.append("score_mod")
        if any(self.options.get("window_size", ())[2:]):
            unreadable.append("sink tokens in window_size")
        if "streaming_info" in self.options and bool((self.options["head_mask_type"] < 0).any()):
            unreadable.append("streaming_info")
        if unreadable or hasattr(self.options.get("attn_bias"), "block_tables"):
            what = unreadable[0] if unreadable else "a paged attn_bias"
            raise UserError(f"{self.name} is called with {what}, which cannot be analysed; run the model without it")
        if not self.spans:
            return [self._segment(range(len(self.operands[0])), slice(None), slice(None))]
        queries, keys = zip_strict(*self.spans)
        if batched and len(queries) > 1 and _are_regular(queries) and _are_regular(keys):
            return [self._segment(range(len(queries)), slice(0, queries[-1].stop), slice(0, keys[-1].stop))]
        spans = enumerate(self.spans)
        return [self._segment(range(item, item + 1), *span) for item, span in spans if span[0].stop > span[0].start]

    def joined(self) -> Segment:
        """Return packed sequences as one, whose block-diagonal mask keeps them apart."""
        parts = self.segments(batched=False)

        def by_sequence(scores: Tensor, rows: Rows) -> Tensor:
            result = torch.full_like(scores, -torch.inf)
            for part in parts:
                queries, keys = self.spans[part.extent.items.start]
                own = (queries.start <= rows) & (rows < queries.stop)
                result[:, :, own, keys] = part.modify(scores[:, :, own, keys], rows[own] - queries.start)
            return result

        query, key, value = map(self.view, self.operands)
        extent = Extent(range(1), query.shape[1], query.shape[2], key.shape[2], query.device)
        whole = replace(parts[0], query=query, key=key, value=value, extent=extent, tokens=slice(None))
        return replace(whole, masks=(), score_mods=[by_sequence], as_torch=None)

    def _segment(self, items: range, queries: slice, keys: slice) -> Segment:
        options, count = self.options, len(items) if self.spans else 1
        tensors = [self.view(x, span, count) for x, span in zip_strict(self.operands, (queries, keys, keys))]
        extent = Extent(items, tensors[0].shape[1], tensors[0].shape[2], tensors[1].shape[2], tensors[0].device)
        query, key, value = (_descaled(x, options.get(f"{n}_descale"), extent) for x, n in zip_strict(tensors, "qkv"))
        masks, mods, bias = [*masks_of(options, extent)], [*score_mods_of(options, extent)], self._bias(extent)
        is_causal = bool(options.get("causal")) and extent.queries == extent.keys and bias is None
        is_simple = not mods and not [*masks_of({**options, "causal": False} if is_causal else options, extent)]
        if bias is not None:
            mods.append(functools.partial(_add_bias, bias))
        return Segment(
            query=query,
            key=key,
            value=value,
            scale=options.get("scale", query.shape[-1] ** -0.5),
            extent=extent,
            tokens=queries,
            masks=masks + self._mask_of_bias(bias),
            score_mods=mods,
            as_torch={"mask": bias, "causal": is_causal} if is_simple else None,
        )

    def _bias(self, extent: Extent) -> Float[Tensor, "#b #heads #n m"] | None:
        """Return the mask or bias of xformers or SageAttention as a tensor."""
        bias, shape = self.options.get("attn_bias"), (extent.queries, extent.keys)
        if bias is None or (self.spans and type(bias).__name__ == "BlockDiagonalMask"):
            return None
        if not isinstance(bias, Tensor) or hasattr(bias, "materialize"):
            materialize = getattr(bias, "_create_block_mask" if self.spans else "materialize")
            batch = () if self.spans else self.operands[0].movedim(1, -2).shape[:-2]
            bias = materialize((*batch, *shape), dtype=torch.float32, device=extent.device)
        if bias.ndim == 3 == self.operands[0].ndim:
            return bias[:, None]
        return bias.flatten(1, -3) if bias.ndim > 3 else bias[(None,) * (4 - bias.ndim)]

    def _mask_of_bias(self, bias: Tensor | None) -> list[Mask]:
        """Return the structured mask of xformers, whose hidden keys the kernel skips; it reads a tensor densely."""
        if bias is None or not hasattr(self.options["attn_bias"], "materialize"):
            return []
        return [Mask(lambda rows: _rows_of(bias, rows) > -torch.inf)]


def fused_attention(query: Tensor, key: Tensor, value: Tensor, call: KernelCall) -> Any:
    """Run a kernel, as a function that torch function modes see. The tensors are the arguments that hold q, k and v."""
    if torch._C._is_torch_function_mode_enabled():
        return handle_torch_function(fused_attention, (), query, key, value, call)
    return call.note_result(call.run(call))


def _are_regular(spans: Sequence[slice]) -> bool:
    length = spans[0].stop
    return all(span == slice(index * length, (index + 1) * length) for index, span in enumerate(spans))


def _descaled(tensor: Tensor, factors: Float[Tensor, "b kv_heads"] | None, extent: Extent) -> Tensor:
    """Undo the float8 quantisation of FlashAttention 3."""
    if factors is None:
        return tensor.float() if tensor.element_size() == 1 else tensor
    factors = extent.of_items(factors).repeat_interleave(tensor.shape[1] // factors.shape[1], dim=1)
    return tensor.float() * factors[..., None, None]


def _rows_of(bias: Tensor, rows: Rows) -> Tensor:
    return bias if bias.shape[2] == 1 else bias[:, :, rows]


def _add_bias(bias: Tensor, scores: Tensor, rows: Rows) -> Tensor:
    bias = _rows_of(bias, rows)
    return scores.masked_fill(~bias, -torch.inf) if bias.dtype == torch.bool else scores + bias
