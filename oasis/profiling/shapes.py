"""Count a forward pass from tensor shapes alone, so that the input may be larger than memory.

The input is a meta tensor (a shape without values). Weights stay where they are and are turned into meta tensors per
operator, which also covers functions that close over a network.
"""

import contextlib
import copy
import inspect
import math
import sys
from collections.abc import Callable, Hashable, Mapping, Sequence
from types import FrameType
from typing import Any, TypeAlias

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_map_only

from oasis.attention.capture.fused.calls import KernelCall
from oasis.attention.tensors import tensors_in
from oasis.networks.loading.custom import FunctionModule
from oasis.profiling.flops import FlopCount, FlopCounter
from oasis.profiling.known_values import MAX_ELEMENTS, KnownValues
from oasis.profiling.live_memory import LiveMemory
from oasis.runs.patching import patched

Answers: TypeAlias = dict[tuple[str, int], bool | float | None]
"""The scalar that each line of code read from a tensor in a trial; None where one value cannot stand for all."""

_READS_A_VALUE = (torch.ops.aten._local_scalar_dense.default, torch.ops.aten.equal.default)
_INDEX = torch.ops.aten.index.Tensor
_FROM_DATA = (torch.tensor, torch.as_tensor, Tensor.new_tensor)
_NOT_THE_MODEL = ("torch.", "contextlib.", "oasis.profiling.", "oasis.networks.loading.cuda_calls")
"""The Python modules between a line of the model and its operator."""
_LARGE = 2**18
"""New tensors with more elements, such as attention masks, get no values either."""


class NeedsValues(RuntimeError):
    """The model read a value from a tensor that has none."""


class _StateRestoringCounter(FlopCounter):
    """Undoes what modules store during the pass, such as a recurrent state or a cached grid."""

    def __init__(self, model: nn.Module, memory: LiveMemory | None = None) -> None:
        super().__init__(model, memory=memory)
        self._saved: dict[int, tuple[dict[str, Any] | list[Any], Any]] = {}

    def run(self, *inputs: Any, **keywords: Any) -> FlopCount:
        """Call the model, return the count, and restore the attributes of all modules that ran."""
        try:
            return super().run(*inputs, **keywords)
        finally:
            for container, content in self._saved.values():
                if _identities(container) == _identities(content):  # a frozen config refuses any update
                    continue
                container.clear()
                container.update(content) if isinstance(container, dict) else container.extend(content)

    def enter_module(self, module: nn.Module, args: Any) -> None:
        """Save the attributes of a module before its first call."""
        super().enter_module(module, args)
        if id(vars(module)) not in self._saved:
            for container in (vars(module), *vars(module).values()):
                if isinstance(container, dict | list):
                    content = dict(container) if isinstance(container, dict) else list(container)
                    self._saved.setdefault(id(container), (container, content))


class TrialCounter(_StateRestoringCounter):
    """Counts a real pass, and records the outcome of checks such as `assert x.max() <= 1` for `ShapeCounter`."""

    def __init__(self, model: nn.Module) -> None:
        super().__init__(model)
        self.answers: Answers = {}

    def execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run one operator."""
        result = func(*args, **kwargs)
        if func in _READS_A_VALUE:
            line = calling_line()
            previous = self.answers.get(line, result)
            # An integer may be a size, and a condition that varies chooses between different work.
            is_reusable = isinstance(result, float) or (isinstance(result, bool) and previous == result)
            self.answers[line] = result if is_reusable else None
        return result


class ShapeCounter(_StateRestoringCounter):
    """Counts a pass on meta tensors.

    Attributes:
        largest_bytes: The size of the largest tensor that the pass would create.
    """

    def __init__(
        self, model: nn.Module, answers: Answers, results: dict[Hashable, Any], *, memory: LiveMemory | None = None
    ) -> None:
        """`results` caches the shapes that operators return, because torch infers many of them in slow Python."""
        super().__init__(model, memory)
        self.largest_bytes = 0
        self._answers, self._results = answers, results
        self._known = KnownValues()
        self._namespaces: dict[int, tuple[dict[str, Any], dict[str, Any]]] = {}

    def run(self, *inputs: Any, **keywords: Any) -> FlopCount:
        """Call the model and return the count; no meta tensor stays behind in the caches of its source files."""
        try:
            with _MixedDevices(), patched(torch, {"Generator": _Generator}):
                return super().run(*inputs, **keywords)
        finally:
            for namespace, before in self._namespaces.values():
                _clear_caches(namespace, before)

    def run_kernel(self, call: KernelCall, run: Callable[[], Any]) -> Any:
        """Count a fused kernel; one whose result has an unknown form needs a trial."""
        if call.operands[0].is_meta and call.blank_result() is None and "::" not in call.name:
            raise NeedsValues(f"{call.name} needs values")
        return super().run_kernel(call, run)

    def enter_module(self, module: nn.Module, args: Any) -> None:
        """Note the global variables of the module's code."""
        is_first_call = id(vars(module)) not in self._saved
        super().enter_module(module, args)
        if not is_first_call:
            return
        function = module.owner() if isinstance(module, FunctionModule) else module.forward
        namespace = getattr(inspect.unwrap(function), "__globals__", {})
        if id(namespace) not in self._namespaces and not namespace.get("__name__", "").startswith("torch."):
            self._namespaces[id(namespace)] = namespace, namespace.copy()

    def execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the result of one operator, without values if an operand has none."""
        operands = tensors_in((*args, *kwargs.values()))
        device = kwargs.get("device")
        is_meta = any(operand.is_meta for operand in operands) or (device is not None and device.type == "meta")
        if not is_meta and not _creates_large_tensor(args, kwargs):
            return func(*args, **kwargs)
        if self._known.can_compute(func, operands):
            return self._execute_with_values(func, args, kwargs)
        if _is_in_place(func) or "out" in kwargs:
            for target in tensors_in([kwargs.get("out", args[0] if args else None)]):
                self._known.forget(target)
        return self._execute_without_values(func, args, kwargs)

    def _execute_with_values(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run an operator that does not depend on the input, and keep the values of a small result."""
        leaves_meta = func is torch.ops.aten._to_copy.default and kwargs.get("device") == torch.device("cpu")
        if leaves_meta or func in _READS_A_VALUE:
            return self._known.compute(func, args, kwargs)
        try:
            result = self._execute_without_values(func, args, kwargs)
        except RuntimeError:  # the values decide the shape, as in `nonzero`
            values = self._known.compute(func, args, kwargs)
            result = tree_map_only(Tensor, without_values, values)
        else:
            if any(tensor.numel() > MAX_ELEMENTS for tensor in tensors_in([result])):
                return result
            values = self._known.compute(func, args, kwargs)
        self._known.remember(result, values)
        return result

    def _execute_without_values(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        if func in _READS_A_VALUE:
            line = calling_line()
            if self._answers.get(line) is None:
                raise NeedsValues(f"line {line[1]} of {line[0]} reads the value of a tensor")
            return self._answers[line]
        schema = getattr(func, "_schema", None)
        if schema is None or func is _INDEX or _is_view(func) or "out" in kwargs:
            return _call_on_meta(func, args, kwargs)
        if _is_in_place(func):
            return args[0]
        key = (func, signature_of(args), signature_of(list(kwargs.items())))
        if key not in self._results:
            self._results[key] = _call_on_meta(func, args, kwargs)
        result = self._results[key]
        return self._new_like(result) if isinstance(result, Tensor) else tree_map_only(Tensor, self._new_like, result)

    def _new_like(self, tensor: Tensor) -> Tensor:
        self.largest_bytes = max(self.largest_bytes, tensor.nbytes)
        return without_values(tensor)


class _MixedDevices(TorchFunctionMode):
    """Handles calls in which real and meta tensors meet outside an operator."""

    def __torch_function__(
        self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        if func in _FROM_DATA and args and not _holds_meta(args[-1]) and _targets_meta(func, args, kwargs or {}):
            return func(*args, **{**(kwargs or {}), "device": "cpu"}).to("meta")  # so that its values stay known
        if func in (Tensor.numpy, Tensor.tolist, Tensor.__array__) and args[0].is_meta:
            args = (args[0].cpu(), *args[1:])
        result = func(*args, **(kwargs or {}))
        # `self.mean = self.mean.type_as(x)` needs the parameter back, as it would get on its own device.
        is_moved = (func is Tensor.type_as or func is Tensor.to) and isinstance(args[0], nn.Parameter)
        return args[0] if is_moved and result.is_meta and result.dtype == args[0].dtype else result


def _targets_meta(func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    return str(kwargs.get("device") or (args[0].device if func is Tensor.new_tensor else "")) == "meta"


class _GeneratorType(type):
    """Stands in for `torch.Generator`, which cannot be created on the meta device of a model's input."""

    real = torch.Generator

    def __call__(cls, device: Any = "cpu") -> Any:
        return cls.real("cpu" if str(device) == "meta" else device)

    def __instancecheck__(cls, instance: Any) -> bool:
        return isinstance(instance, cls.real)

    def __getattr__(cls, name: str) -> Any:
        return getattr(cls.real, name)


_Generator = _GeneratorType("Generator", (), {})


def copy_sharing_weights(model: nn.Module) -> nn.Module:
    """Return a copy that shares the model's parameters, or the model itself if it cannot be copied."""
    with contextlib.suppress(Exception):  # any attribute of a user's module may refuse
        return copy.deepcopy(model, {id(parameter): parameter for parameter in model.parameters()})
    return model


def _is_view(func: Any) -> bool:
    return func.is_view or torch.Tag.inplace_view in func.tags or func is torch.ops.aten._unsafe_view.default


def _is_in_place(func: Any) -> bool:
    return hasattr(func, "_schema") and func._schema.name.endswith("_")


def _identities(container: dict[str, Any] | list[Any]) -> list[int]:
    return [*map(id, [*container, *container.values()] if isinstance(container, dict) else container)]


def without_values(tensor: Tensor) -> Tensor:
    """Return a meta tensor with the same shape, strides and dtype."""
    return torch.empty_strided(tensor.shape, tensor.stride(), dtype=tensor.dtype, device="meta")


def _call_on_meta(func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    def convert(tensor: Tensor) -> Tensor:
        is_mask = tensor.dtype == torch.bool and func is _INDEX  # its values decide the shape
        return tensor if tensor.is_meta or is_mask else without_values(tensor)

    args, keywords = tree_map_only(Tensor, convert, (tuple(args), dict(kwargs)))
    return func(*args, **(keywords | {"device": torch.device("meta")} if "device" in keywords else keywords))


def _creates_large_tensor(args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    shape = args[0] if args and "device" in kwargs else None
    return isinstance(shape, list | tuple) and math.prod(shape) > _LARGE


def signature_of(value: Any) -> Hashable:
    """Return all that the shape of a result can depend on in an argument."""
    if isinstance(value, Tensor):
        return value.shape, value.stride(), value.dtype
    if isinstance(value, list | tuple):
        return tuple(map(signature_of, value))
    return type(value), value  # 1 and 1.0 give different dtypes


def is_of_model(frame: FrameType) -> bool:
    """Return whether a frame runs the model's own code."""
    return not f"{frame.f_globals.get('__name__')}.".startswith(_NOT_THE_MODEL)


def calling_line() -> tuple[str, int]:
    """Return the file and line of the model's code that is running."""
    frame = sys._getframe()
    while frame.f_back and not is_of_model(frame):
        frame = frame.f_back
    return frame.f_code.co_filename, frame.f_lineno


def _clear_caches(namespace: dict[str, Any], before: Mapping[str, Any]) -> None:
    """Remove meta tensors from global variables, such as the sampling grids that many flow networks cache."""
    for name, value in list(namespace.items()):
        if _holds_meta(value):
            namespace[name] = before.get(name)
        elif type(value) is dict:
            for key in [key for key, entry in value.items() if _holds_meta(entry)]:
                del value[key]
        elif type(value).__name__ == "_lru_cache_wrapper" and value.__module__ == namespace.get("__name__"):
            value.cache_clear()


def _holds_meta(value: object) -> bool:
    return any(tensor.is_meta for tensor in tensors_in([value]))
