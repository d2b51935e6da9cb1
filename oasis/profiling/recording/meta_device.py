"""Run operators on meta tensors, which have a shape but no values. This needs only torch."""

from __future__ import annotations

import functools
import math
import re
from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from typing import Any, Union

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_map_only

from ...attention.tensors import tensors_in
from ...errors import one_line
from ..formulas import name_of
from ..trace.records import Line
from .arguments import written_by
from .device import Device, NeedsValues
from .known_values import MAX_ELEMENTS, KnownValues
from .lines import running_line
from .storages import is_wrapper

Answers = dict[Line, list[Union[bool, int, float]]]
"""The scalars that each line of code read from tensors in a trial, in their order."""

READS_A_VALUE = (
    torch.ops.aten._local_scalar_dense.default,
    torch.ops.aten.equal.default,
    torch.ops.aten.allclose.default,
)
_INDEX = torch.ops.aten.index.Tensor
_DYNAMIC = frozenset((torch.Tag.dynamic_output_shape, torch.Tag.data_dependent_output))
FROM_DATA = (torch.tensor, torch.as_tensor, torch.asarray, Tensor.new_tensor)
LARGE = 2**18
"""New tensors with more elements, such as attention masks, get no values either."""


class TrialDevice(Device):
    """Runs a real pass, and notes the outcome of checks such as `assert x.max() <= 1` for a `MetaDevice`."""

    def __init__(self) -> None:
        super().__init__()
        self.answers: Answers = {}

    def execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the result of one operator."""
        result = func(*args, **kwargs)
        if func in READS_A_VALUE:
            self.answers.setdefault(running_line(), []).append(result)
        return result


class MetaDevice(Device):
    """Computes the shapes of results, and the values of the small ones that do not depend on the input."""

    def __init__(self, answers: Answers | None = None, results: dict[Hashable, Any] | None = None) -> None:
        """`results` caches the shapes that operators return, because torch infers many of them in slow Python."""
        super().__init__()
        self._answers = answers or {}
        self._results = {} if results is None else results
        self._reads: Counter[Line] = Counter()
        self._known = KnownValues()

    def execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the result of one operator, without values if an operand has none."""
        operands = tensors_in((*args, *kwargs.values()))
        device = kwargs.get("device")
        is_meta = any(operand.is_meta for operand in operands) or (device is not None and device.type == "meta")
        if not is_meta and not _creates_large_tensor(args, kwargs):
            return func(*args, **kwargs)
        if not is_view(func) and self._known.can_compute(func, operands):
            return self._execute_with_values(func, args, kwargs)
        return self._execute_unknown(func, args, kwargs)

    def _execute_unknown(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run an operator whose results have no values, so that what it overwrites has none either."""
        for target in () if is_view(func) else written_by(func, args, kwargs):
            self.forget(target)
        return self._execute_without_values(func, args, kwargs)

    def with_values(self, tensor: Tensor) -> Tensor:
        """Return the values of a tensor if they are known, and otherwise the tensor."""
        values = self._known.of(tensor)
        return tensor if values is None else values

    def forget(self, tensor: Tensor) -> None:
        """Note that unknown values were written into a tensor."""
        self._known.forget(tensor)

    def _execute_with_values(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run an operator that does not depend on the input, and keep the values of a small result."""
        leaves_meta = func is torch.ops.aten._to_copy.default and kwargs.get("device") == torch.device("cpu")
        if leaves_meta or func in READS_A_VALUE:
            return self._known.compute(func, args, kwargs)
        try:
            result = self._execute_without_values(func, args, kwargs)
        except RuntimeError:  # the values decide the shape, as in `nonzero`
            values = self._known.compute(func, args, kwargs)
            result = tree_map_only(Tensor, without_values, values)
        else:
            if any(tensor.numel() > MAX_ELEMENTS for tensor in tensors_in([result])):
                return result
            try:
                values = self._known.compute(func, args, kwargs)
            except RuntimeError:  # the CPU lacks this kernel, as it does some for 16 bits
                return self._execute_unknown(func, args, kwargs)
        self._known.remember(result, values)
        return result

    def _execute_without_values(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        if func in READS_A_VALUE:
            return self._answer(func, args[0])
        schema = getattr(func, "_schema", None)
        if schema is None or func is _INDEX or is_view(func) or written_by(func, (), kwargs):
            return _call_on_meta(func, args, kwargs)
        if _is_in_place(func):
            return args[0]
        if any(map(is_wrapper, tensors_in(args))):  # its class computes, from tensors that the signature lacks
            return _call_on_meta(func, args, kwargs)
        key = (func, _signature_of(args), _signature_of(list(kwargs.items())))
        if key not in self._results:
            self._results[key] = _call_on_meta(func, args, kwargs)
        result = self._results[key]
        return without_values(result) if isinstance(result, Tensor) else tree_map_only(Tensor, without_values, result)

    def _answer(self, func: Any, tensor: Tensor) -> bool | float:
        """Return what the running line read in the trial. After the last of its reads, they start again."""
        line = running_line()
        answers = self._answers.get(line)
        if not answers or any(type(answer) is int for answer in answers):  # an integer may be a size
            raise needs_values("reads the value of a tensor")
        self._reads[line] += 1
        return answers[(self._reads[line] - 1) % len(answers)]


def needs_values(reason: str) -> NeedsValues:
    """Return the error for the running line."""
    line = running_line()
    return NeedsValues(f"line {line.number} of {line.file} {reason}")


class MixedDevices(TorchFunctionMode):
    """Handles calls in which real and meta tensors meet outside an operator."""

    def __torch_function__(
        self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        """Call a function."""
        if func in FROM_DATA and args and not holds_meta(args[-1]) and _targets_meta(func, args, kwargs or {}):
            return func(*args, **{**(kwargs or {}), "device": "cpu"}).to("meta")  # so that its values stay known
        if func in (Tensor.numpy, Tensor.tolist, Tensor.__array__) and args[0].is_meta:
            args = (args[0].cpu(), *args[1:])
        result = func(*args, **(kwargs or {}))
        # `self.mean = self.mean.type_as(x)` needs the parameter back, as it would get on its own device.
        is_moved = (func is Tensor.type_as or func is Tensor.to) and isinstance(args[0], nn.Parameter)
        return args[0] if is_moved and result.is_meta and result.dtype == args[0].dtype else result


def _targets_meta(func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    return str(kwargs.get("device") or (args[0].device if func is Tensor.new_tensor else "")) == "meta"


@functools.cache
def is_view(func: Any) -> bool:
    """Return whether an operator changes only how a storage is read."""
    is_in_place = torch.Tag.inplace_view in getattr(func, "tags", ())
    return getattr(func, "is_view", False) or is_in_place or func is torch.ops.aten._unsafe_view.default


@functools.cache
def _is_in_place(func: Any) -> bool:
    """Return whether an operator returns its first argument, after writing to it."""
    returns = func._schema.returns
    return len(returns) == 1 and returns[0].alias_info is not None and returns[0].alias_info.is_write


def without_values(tensor: Any) -> Tensor:
    """Return a meta tensor with the same shape, strides and dtype. A wrapper, such as a quantised weight, stays one."""
    if not is_wrapper(tensor):
        return torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, device="meta")
    names, context = tensor.__tensor_flatten__()
    inner = {name: without_values(getattr(tensor, name)) for name in names}
    return type(tensor).__tensor_unflatten__(inner, context, tensor.shape, tensor.stride())


def _call_on_meta(func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    """Infer a result. Raises NeedsValues if only the lack of values prevents that, and otherwise torch's own error."""
    try:
        return _infer(func, args, kwargs)
    except RuntimeError as error:
        is_dynamic = not _DYNAMIC.isdisjoint(getattr(func, "tags", ()))
        if func is _INDEX:  # only a mask makes the shape of its result depend on values
            is_dynamic = any(index.dtype == torch.bool for index in tensors_in(args[1:]))
        if is_dynamic or isinstance(error, NotImplementedError) or re.search(r"(?i)\b(meta|fake)\b", str(error)):
            raise needs_values(f"calls {name_of(func)}, which needs values ({one_line(error, 150)})") from error
        raise


def _infer(func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    def convert(tensor: Tensor) -> Tensor:
        is_mask = tensor.dtype == torch.bool and func is _INDEX  # its values decide the shape
        return tensor if tensor.is_meta or is_mask else without_values(tensor)

    if func is torch.ops.aten.cudnn_convolution.default:  # it has no kernel for meta tensors
        func, args = torch.ops.aten.convolution.default, _as_convolution(args)
    if name_of(func) == "torchvision::deform_conv2d":  # nor has this one, in old versions of torchvision
        image, weight, offsets = args[:3]
        shape = (image.shape[0], weight.shape[0], *offsets.shape[2:])
        return torch.empty(shape, dtype=image.dtype, device="meta")
    if not kwargs and all(tensor.is_meta for tensor in tensors_in(args)) and hasattr(func, "_schema"):
        return func(*args)
    args, keywords = tree_map_only(Tensor, convert, (tuple(args), dict(kwargs)))
    return func(*args, **(keywords | {"device": torch.device("meta")} if "device" in keywords else keywords))


def _as_convolution(args: Sequence[Any]) -> tuple[Any, ...]:
    """Return the arguments of `torch.cudnn_convolution`, which some models call, as those of `torch.convolution`."""
    image, weight, padding, stride, dilation, groups = args[:6]
    return image, weight, None, stride, padding, dilation, False, [0] * len(stride), groups


def _creates_large_tensor(args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    shape = args[0] if args and "device" in kwargs else None
    return isinstance(shape, (list, tuple)) and math.prod(shape) > LARGE


def _signature_of(value: Any) -> Hashable:
    """Return all that the shape of a result can depend on in an argument."""
    if isinstance(value, Tensor):
        return value.shape, value.stride(), value.dtype
    if isinstance(value, (list, tuple)):
        return tuple(map(_signature_of, value))
    return type(value), value  # 1 and 1.0 give different dtypes


def holds_meta(value: object) -> bool:
    """Return whether a value is or contains a meta tensor."""
    return any(tensor.is_meta for tensor in tensors_in([value]))
