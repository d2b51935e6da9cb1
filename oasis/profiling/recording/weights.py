"""Know which tensors are weights.

A weight is an attribute of a module, whichever tensor holds it now, because offloading makes a new one for each call.
"""

from __future__ import annotations

import itertools
import math
import weakref
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy as _is_lazy

from ...core.versions.pytorch import WeakIdKeyDictionary
from ..trace import records

PACKED = "packed weights"
"""The name of the one weight that stands for all tensors of a quantised layer."""


@dataclass(eq=False)
class Weight:
    """A weight with `size` parameters, or a buffer. It is the attribute `name` of `module`, if that is known."""

    number: int
    size: int
    name: str = ""
    module: weakref.ref[nn.Module] | None = None
    is_described: bool = False
    origin: str = records.PARAMETER


class WeightIndex:
    """Numbers the weights, and records each new one. It keeps no tensor or module alive."""

    def __init__(self, journal: records.Journal) -> None:
        self._journal = journal
        self._numbers = itertools.count()
        self._by_module: Any = WeakIdKeyDictionary()
        self._by_tensor: dict[int, tuple[Weight, weakref.ref[Tensor]]] = {}

    def new(self, size: int, origin: str = records.PARAMETER) -> Weight:
        """Return a weight that no tensor is known to hold."""
        weight = Weight(next(self._numbers), size, origin=origin)
        self._journal.add(records.Weight(weight.number, size))
        return weight

    def register(self, module: nn.Module) -> list[tuple[Weight, Tensor | None]]:
        """Return the parameters and buffers that a module itself holds now, each with its tensor."""
        weights: dict[str, Weight] = self._by_module.setdefault(module, {})
        if PACKED not in weights and (size := _size_if_quantised(module)):
            weights[PACKED] = self._held_by(module, PACKED, self.new(size))
        held: list[tuple[Weight, Tensor | None]] = [(weights[PACKED], None)] if PACKED in weights else []
        for attribute, tensor, is_parameter in _stored_tensors(module):
            name = PACKED if PACKED in weights and is_parameter else attribute
            weight = weights.get(name) or self.known(tensor)
            weight = weight or (self.new(_size_of(tensor)) if is_parameter else self.new(0, records.BUFFER))
            weights[name] = self._bind(tensor, self._held_by(module, name, weight))
            held.append((weight, tensor))
        return held

    def packed_weight(self, module: nn.Module) -> Weight | None:
        """Return the weight of a quantised layer that has been registered."""
        return self._by_module.get(module, {}).get(PACKED)

    def known(self, tensor: Tensor) -> Weight | None:
        """Return the weight that a tensor was found to be."""
        entry = self._by_tensor.get(id(tensor))
        return entry and entry[0]

    def of_parameter(self, parameter: Tensor, running: Sequence[nn.Module]) -> Weight:
        """Return the weight of a parameter. A new one is looked for in some modules, the innermost last."""
        weight = self.known(parameter)
        if weight is None or weight.module is None:
            modules = (module for caller in reversed(running) for module in caller.modules())
            holders = (module for module in modules if any(x is parameter for x in module._parameters.values()))
            if (holder := next(holders, None)) is not None:
                self.register(holder)
        return self.known(parameter) or self._bind(parameter, self.new(_size_of(parameter)))

    def swap(self, swap_tensors: Callable[[Tensor, Tensor], None], first: Tensor, second: Tensor) -> None:
        """Call `torch.utils.swap_tensors`, which refuses a tensor with a weak reference."""
        known = [(x, self._by_tensor.pop(id(x))[0]) for x in (first, second) if id(x) in self._by_tensor]
        try:
            swap_tensors(first, second)
        finally:
            for tensor, weight in known:
                self._bind(tensor, weight)

    def _held_by(self, module: nn.Module, name: str, weight: Weight) -> Weight:
        if weight.module is None or weight.module() is None:  # a wrapper may replace the layer that had it
            weight.name = name
            weight.module = weakref.ref(module)
        return weight

    def _bind(self, tensor: Tensor, weight: Weight) -> Weight:
        key, by_tensor = id(tensor), self._by_tensor
        by_tensor[key] = weight, weakref.ref(tensor, lambda _: by_tensor.pop(key, None))
        return weight


def _stored_tensors(module: nn.Module) -> Iterator[tuple[str, Tensor, bool]]:
    """Yield a module's own tensors, and whether each counts as a parameter, as a buffer of quantised weights does."""
    for name, parameter in module._parameters.items():
        if parameter is not None and not _is_lazy(parameter):
            yield name, parameter, True
    for name, buffer in module._buffers.items():
        if buffer is not None and not _is_lazy(buffer):
            yield name, buffer, _is_quantised(buffer) and (buffer.dtype == torch.int8 or "weight" in name)


def _size_of(tensor: Tensor) -> int:
    """Return the parameters in a tensor. Packed tensors of bitsandbytes and of GGUF loaders state their true shape."""
    shapes = (
        getattr(getattr(tensor, "quant_state", None), "shape", None),
        getattr(tensor, "quant_shape", None),
        getattr(tensor, "tensor_shape", None),
    )
    return math.prod(next(filter(None, shapes), tensor.shape))


def _is_quantised(tensor: Tensor) -> bool:
    if _is_lazy(tensor) or tensor.dtype == torch.bool:
        return False
    is_narrow = tensor.element_size() == 1 or tensor.dtype == torch.int32
    return is_narrow or hasattr(tensor, "__tensor_flatten__")


def _size_if_quantised(layer: Any) -> int:
    """Return the parameters that a quantised linear layer or convolution has in full precision; 0 for other modules."""
    sizes = vars(layer)
    if {"in_features", "out_features"} <= sizes.keys():
        outputs, inputs = layer.out_features, layer.in_features
    elif {"in_channels", "out_channels", "groups"} <= sizes.keys() and isinstance(sizes.get("kernel_size"), tuple):
        outputs, inputs = layer.out_channels, layer.in_channels // layer.groups * math.prod(layer.kernel_size)
    else:
        return 0
    tensors = (*layer.parameters(recurse=False), *layer.buffers(recurse=False))
    if not hasattr(layer, "_packed_params") and not any(map(_is_quantised, tensors)):
        return 0
    bias = getattr(layer, "bias", None)
    has_bias = isinstance(bias() if callable(bias) else bias, Tensor)
    return outputs * (inputs + 1) if has_bias else outputs * inputs
