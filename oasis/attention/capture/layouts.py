"""Normalise the layouts that models use for heads and windows to one call of shape "b heads n d"."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from ...errors import UserError
from ..positions.locate import Location
from ..positions.tokens import Positions
from ..tensors import Float, Int

SLICES = (
    "{} computes its heads in slices, so they cannot be told apart; disable attention slicing with "
    "pipe.disable_attention_slicing()"
)
UNKNOWN_HEADS = (
    "{} attends to {} sequences at once, which may be heads or batch items, and tracing cannot tell; give that module "
    "an attribute `num_heads`"
)
_TENSORS = ("query", "key", "value", "logits")
_NAMES_OF_HEADS = ("num_heads", "heads", "n_heads", "n_head", "nhead", "num_attention_heads")
CallFields = Mapping[str, Any]
"""What is known of one call of attention, by the names of the fields of `AttentionCall`."""


def heads_of(module: nn.Module) -> int:
    """Return the number of heads that a module's attributes declare, or 0."""
    numbers = (getattr(module, name, None) for name in _NAMES_OF_HEADS)
    return next((number for number in numbers if isinstance(number, int)), 0)


class BatchedHeads(NamedTuple):
    """The heads that tracing has found in the batch axis of a call: how many, and whether they are its outer part."""

    heads: int
    are_first: bool

    @classmethod
    def of(cls, query: Tensor, traced: Location, declared: int) -> BatchedHeads | None:
        """Return None if the call has an axis of heads, or if the attribute of its module tells how to split it."""
        if query.ndim < 3 or (query.ndim > 3 and (query.shape[-3] > 1 or traced.heads < 2)) or not traced.heads:
            return None
        if declared and (traced.heads % declared or (query.ndim == 3 and not traced.heads_first)):
            return None
        is_plausible = not traced.heads_first or declared in (0, traced.heads)
        return cls(declared or traced.heads, traced.heads_first) if is_plausible else None

    def split(self, fields: CallFields) -> dict[str, Any]:
        """Return the call with tensors "b heads n d"."""
        rows = fields["query"].shape[:-1]

        def split(tensor: Tensor) -> Tensor:
            if self.are_first:
                return tensor.reshape(self.heads, -1, *tensor.shape[-2:]).transpose(0, 1)
            return tensor.reshape(-1, self.heads, *tensor.shape[-2:])

        changes: dict[str, Any] = {}
        for name in (name for name in _TENSORS if name in fields):
            changes[name] = split(fields[name].expand(*rows[:-1], -1, -1) if name in ("key", "value") else fields[name])
        changes["compute"] = lambda: split(fields["compute"]().reshape(*rows, -1))
        if fields.get("mask") is not None and fields["mask"].ndim > 2:
            changes["mask"] = split(fields["mask"].expand(*rows[:-1], -1, -1))
        if "score_rows" in fields:
            changes["score_rows"] = lambda indices: split(fields["score_rows"](indices))
        return {**fields, **changes}

    def of_items(self, location: Location) -> Location:
        """Return a location with one sequence for each batch item."""
        location = location._replace(whole=location.whole and self.of_items(location.whole))
        if location.positions is None:
            return location
        items = slice(len(location.positions.items) // self.heads) if self.are_first else slice(None, None, self.heads)
        return location._replace(positions=location.positions.select(items))

    def merge(self, output: Tensor) -> Tensor:
        """Return an output "b heads n e" with its axes in the order of the model."""
        return output.transpose(0, 1) if self.are_first else output


def by_head(fields: CallFields, heads: int) -> dict[str, Any]:
    """Return a call whose tensors have one axis for the batch and one for the heads; keys are repeated for groups."""
    query, key, mask = fields["query"], fields["key"], fields.get("mask")
    tensors = {name: fields[name] for name in _TENSORS if name in fields}
    if query.ndim > 4 and (math.prod(query.shape[-4:-2]) == heads or key.shape[-3] < query.shape[-3]):
        tensors = {name: x.flatten(-4, -3) for name, x in tensors.items()}  # grouped queries have two axes of heads
    if mask is not None and mask.ndim > 2 and query.ndim != 4:
        tensors["mask"] = mask.expand(*query.shape[:-1], key.shape[-2])
    tensors = {name: _with_axis_of_heads(x, heads) for name, x in tensors.items()}
    count = tensors["query"].shape[1]
    if tensors["key"].shape[1] != count:
        for name in ("key", "value"):
            tensors[name] = tensors[name].repeat_interleave(count // tensors[name].shape[1], dim=1)
    positions, batch = fields.get("positions"), len(tensors["query"])
    if positions is not None and len(positions.items) > batch:  # some of its sequences were heads
        return {**fields, **tensors, "positions": positions.select(slice(None, None, len(positions.items) // batch))}
    return {**fields, **tensors}


def _with_axis_of_heads(tensor: Tensor, heads: int) -> Float[Tensor, "b heads n d"]:
    """Return a tensor with one batch axis and one head axis; `heads` splits a batch axis that includes the heads."""
    if tensor.ndim > 3:
        return tensor.reshape(-1, *tensor.shape[-3:])
    return tensor.reshape(-1, heads if tensor.ndim == 3 and len(tensor) % heads == 0 else 1, *tensor.shape[-2:])


def join_parts(parts: Sequence[CallFields], heads: int, name: str) -> CallFields:
    """Return the calls of a layer that attends to windows or slices of its heads one after the other as one call.

    `heads` is the result of `heads_of`.
    """
    first = parts[0]
    queries = [part["query"] for part in parts]
    has_whole_heads = queries[0].ndim > 3 or (queries[0].ndim == 3 and len(queries[0]) % (heads or 1) == 0)
    if len(parts) == 1 and has_whole_heads:
        return first
    if not heads and queries[0].ndim > 3 and all(part["digest"] for part in parts):
        axis, order = _traced_axis(parts, name), None
    else:
        axis, order = _axis_of_parts(queries, heads or 1, name), _order_of_rows(queries, heads or 1, name)

    def join(tensors: list[Tensor]) -> Tensor:
        whole = torch.cat(tensors, dim=axis)
        return whole if order is None else whole[order]

    def compute() -> Tensor:
        return join([part["compute"]().reshape(*part["query"].shape[:-1], -1) for part in parts])

    joined = {key: join([part[key] for part in parts]) for key in _TENSORS if key in first}
    if first.get("mask") is not None:
        joined["mask"] = join([part["mask"].expand(*part["query"].shape[:-1], part["key"].shape[-2]) for part in parts])
    positions = Positions.joined([part["positions"] for part in parts]) if axis == 0 else first["positions"]
    return {**first, **joined, "compute": compute, "positions": positions if order is None else positions.select(order)}


def _traced_axis(parts: Sequence[CallFields], name: str) -> int:
    """Return the axis of the heads if all parts have the same tokens, and that of the batch if all have others."""
    distinct = len({part["digest"] for part in parts})
    if 1 < distinct < len(parts):
        raise UserError(SLICES.format(name))
    return -3 if distinct == 1 else 0


def _axis_of_parts(queries: Sequence[Tensor], heads: int, name: str) -> int:
    """Return the axis along which parts lie, that of the batch or of the heads; UserError if it cannot be told."""
    if queries[0].ndim <= 3:
        return 0
    count = queries[0].shape[-3]
    if count * len(queries) == heads:
        return -3
    if count == 1 or count < heads:
        raise UserError(SLICES.format(name))
    return 0


def _order_of_rows(queries: Sequence[Tensor], heads: int, name: str) -> Int[Tensor, "rows"] | None:
    """If rows are sliced heads of several batch items, return their order by memory address; otherwise None."""
    if queries[0].ndim != 3 or (heads > 1 and len(queries[0]) % heads == 0):
        return None
    starts = [x.data_ptr() + row * x.stride(0) * x.element_size() for x in queries for row in range(len(x))]
    if heads == 1 or len(starts) % heads or len({x.untyped_storage().data_ptr() for x in queries}) > 1:
        raise UserError(SLICES.format(name))
    return torch.tensor(starts).argsort()
