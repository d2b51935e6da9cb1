"""Recognise an attention call that only looks at another one, as a model does that draws its own attention maps."""

from __future__ import annotations

import weakref
from collections.abc import Mapping
from typing import Any

from ..positions.locate import Location

_OPERANDS = ("query", "key", "value", "mask", "logits", "score_rows")


class SeenCall:
    """A call of a layer, without keeping its tensors in memory.

    Attributes:
        location: Where its tokens are.
        layer_fields: The fields of `AttentionCall` that say which layer it is, once they are known.
    """

    def __init__(self, fields: Mapping[str, Any], location: Location) -> None:
        self.location = location
        self.layer_fields: dict[str, Any] = {}
        self._operands = {name: weakref.ref(fields[name]) for name in _OPERANDS if fields.get(name) is not None}
        self._settings = fields.get("causal"), fields.get("scale")

    def repeats(self, earlier: SeenCall) -> bool:
        """Return whether this call and the one before it in its module are the same attention.

        They are if they have the same arguments, or if they attend among the same tokens and only one of them has
        values from the input. The other one returns weights, which mix nothing into the model's features.
        """
        own, other = self.location, earlier.location
        if own.follows or not own.digest or own.digest != other.digest:
            return False
        if own.has_constant_values != other.has_constant_values:
            return True
        if self._operands.keys() != earlier._operands.keys() or self._settings != earlier._settings:
            return False
        return all(operand() is earlier._operands[name]() for name, operand in self._operands.items())
