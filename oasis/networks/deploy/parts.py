"""Find and export the largest parts of a model that run as ONNX graphs at any size and clip length.

A part is a method of a module, usually its `forward`. Python loops over frames, and operators without an ONNX
equivalent, stay in PyTorch around the parts.
"""

import contextlib
import functools
import inspect
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import torch
from torch import Tensor, nn

from oasis.core.observer.patching import patched
from oasis.networks.deploy.export import ExportError, check_graph, export_graph
from oasis.networks.deploy.runtime import Session

MIN_SHARE = 0.002
"""A module with a smaller share of the FLOPs is not worth a graph."""
_CONSTANTS = (type(None), bool, int, float, str)
_Key = tuple[str, str]
"""The name of a module, and of its method."""


@dataclass(frozen=True)
class Part:
    """A method that runs as a graph.

    Attributes:
        module: The name of its module.
        method: The name of the method.
        signature: The calls that the graph stands for: each argument's position or keyword, with the shape of a
            tensor (None for free dimensions) or the value of a constant.
        returns: "tensor", "tuple" or "list".
    """

    module: str
    method: str
    signature: Sequence[Mapping[str, Any]]
    returns: str

    @property
    def name(self) -> str:
        """Its name in messages and of its file."""
        return ".".join(filter(None, (self.module, "" if self.method == "forward" else self.method))) or "forward"

    def __call__(self, session: Session, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        """Compute a call with the graph; None if it has another signature."""
        arguments = arguments_by_key(args, kwargs)
        if list(arguments) != [slot["key"] for slot in self.signature]:
            return None
        if not all(map(_fits, arguments.values(), self.signature)):
            return None
        outputs = session(*(value for value in arguments.values() if isinstance(value, Tensor)))
        return outputs[0] if self.returns == "tensor" else tuple(outputs) if self.returns == "tuple" else outputs


@dataclass
class _Record:
    """What the probes saw of a method: one call for each form of its arguments, and the methods that called it."""

    calls: dict[str, tuple[dict[int | str, Any], Any]] = field(default_factory=dict)
    callers: set[tuple[_Key, ...]] = field(default_factory=set)


def find_parts(
    root: nn.Module, shares: Mapping[str, float], probes: Sequence[Callable[[], object]], environment: Callable[[], Any]
) -> tuple[list[Part], list[str]]:
    """Return the outermost methods whose graphs reproduce all their calls, and the outermost modules in them.

    Args:
        root: A float model.
        shares: The share of the FLOPs of each module by name, children included.
        probes: Forward passes at different sizes and lengths.
        environment: Returns the context in which the model's methods are called.
    """
    heavy = [name for name, share in shares.items() if share >= MIN_SHARE]
    keys = [(name, method) for name in heavy for method in _methods(root.get_submodule(name))]
    records = _record_calls(root, keys, probes)
    # A helper method is worth a graph only if it calls a heavy module.
    working = {
        caller for key, record in records.items() if key[1] == "forward" for stack in record.callers for caller in stack
    }
    parts: dict[_Key, Part] = {}
    verdicts = defaultdict[tuple[str, str], list[bool]](list)
    for key in sorted(records, key=lambda key: max(map(len, records[key].callers))):
        part = _describe(key, records[key])
        if part is None or not (key[1] == "forward" or key in working) or _is_inside(records[key], parts):
            continue
        # Repeated blocks behave alike, so two of them are tried: transformers alternate between two kinds.
        siblings = verdicts[re.sub(r"\d+", "#", part.name), type(root.get_submodule(key[0])).__qualname__]
        if len(siblings) < 2 or len(set(siblings)) > 1:
            siblings.append(_exports(root, part, records[key], environment))
        if siblings[-1]:
            parts[key] = part
    covered = [key[0] for key in records if key[1] == "forward" and (key in parts or _is_inside(records[key], parts))]
    outermost = [name for name in covered if not any(other != name and _contains(other, name) for other in covered)]
    return list(parts.values()), outermost


def export_parts(
    root: nn.Module, parts: Sequence[Part], probes: Sequence[Callable[[], object]], environment: Callable[[], Any]
) -> list[tuple[Part, bytes]]:
    """Export the parts of a pruned or quantised variant, whose widths may differ and whose parts may be gone."""
    modules = dict(root.named_modules())
    missing = {(part.module, part.method): part for part in parts if _has_weights(modules.get(part.module))}
    graphs = []
    for probe in probes:  # some parts run only on large frames
        for key, record in _record_calls(root, list(missing), [probe] if missing else []).items():
            original = missing.pop(key)
            if part := _describe(key, record):
                part = replace(part, signature=list(map(_with_free_dimensions, part.signature, original.signature)))
                with environment():
                    graphs.append((part, _export(root, part, record)))
    return graphs


def _exports(root: nn.Module, part: Part, record: _Record, environment: Callable[[], Any]) -> bool:
    calls = [(_tensors(arguments), _tensors(result)) for arguments, result in record.calls.values()]
    try:
        with environment():
            check_graph(_export(root, part, record), calls)
    except ExportError:
        return False
    return True


def _with_free_dimensions(slot: Mapping[str, Any], original: Mapping[str, Any]) -> Mapping[str, Any]:
    if "shape" not in slot:
        return slot
    sizes = zip(slot["shape"], original["shape"], strict=True)
    return {**slot, "shape": [None if before is None else size for size, before in sizes]}


def _has_weights(module: nn.Module | None) -> bool:
    return module is not None and next(module.parameters(), None) is not None


def _contains(outer: str, inner: str) -> bool:
    return not outer or inner.startswith(f"{outer}.")


def _is_inside(record: _Record, parts: Mapping[_Key, Part]) -> bool:
    return all(any(caller in parts for caller in stack) for stack in record.callers)


def _methods(module: nn.Module) -> list[str]:
    """Return `forward`, and the other plain methods that the module's own classes define."""
    classes = [kind for kind in type(module).__mro__[:-1] if not kind.__module__.startswith("torch.")]
    names = {
        name
        for kind in classes
        for name in vars(kind)
        if inspect.isfunction(inspect.getattr_static(type(module), name)) and not hasattr(nn.Module, name)
    }
    return [name for name in ("forward", *sorted(names)) if name not in vars(module) and not name.startswith("__")]


def _record_calls(root: nn.Module, keys: Sequence[_Key], probes: Sequence[Callable[[], object]]) -> dict[_Key, _Record]:
    records = defaultdict[_Key, _Record](_Record)
    stack: list[_Key] = []

    def recording(key: _Key, method: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(method)
        def call(*args: Any, **kwargs: Any) -> Any:
            arguments = {name: _snapshot(value) for name, value in arguments_by_key(args, kwargs).items()}
            records[key].callers.add(tuple(stack))
            stack.append(key)
            try:
                result = method(*args, **kwargs)
            finally:
                stack.pop()
            # The last call of a form is kept: the first frame of a clip is often a special case with zeros.
            records[key].calls[repr([_form(*item) for item in arguments.items()])] = arguments, _snapshot(result)
            return result

        return call

    with contextlib.ExitStack() as patches:
        for key in keys:
            module = root.get_submodule(key[0])
            patches.enter_context(patched(module, {key[1]: recording(key, getattr(module, key[1]))}))
        for probe in probes:
            probe()
    return {key: record for key, record in records.items() if record.calls}


def arguments_by_key(args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[int | str, Any]:
    """Return the arguments of a call by position or keyword."""
    return {**dict(enumerate(args)), **kwargs}  # type: ignore[dict-item]


def _snapshot(value: Any) -> Any:
    """Copy tensors, which the model may change in place."""
    if type(value) in (tuple, list):
        return type(value)(map(_snapshot, value))
    return value.detach().clone() if isinstance(value, Tensor) else value


def _tensors(values: Any) -> list[Tensor]:
    values = values.values() if isinstance(values, dict) else [values] if isinstance(values, Tensor) else values
    return [value for value in values if isinstance(value, Tensor)]


def _form(key: int | str, value: Any) -> dict[str, Any]:
    if isinstance(value, Tensor):
        return {"key": key, "shape": list(value.shape)}
    return {"key": key, "value": value} if isinstance(value, _CONSTANTS) else {"key": key}


def _fits(value: Any, slot: Mapping[str, Any]) -> bool:
    if "shape" not in slot:
        return isinstance(value, _CONSTANTS) and value == slot["value"]
    if not isinstance(value, Tensor) or value.ndim != len(slot["shape"]):
        return False
    return all(expected in (None, size) for expected, size in zip(slot["shape"], value.shape, strict=True))


def _describe(key: _Key, record: _Record) -> Part | None:
    """Return the part that stands for all recorded calls; None if they differ in more than the sizes of tensors."""
    calls = list(record.calls.values())
    if len({tuple(arguments) for arguments, _ in calls}) > 1 or len({_kind(result) for _, result in calls}) > 1:
        return None
    signature = [_common_form([_form(name, arguments[name]) for arguments, _ in calls]) for name in calls[0][0]]
    returns = _kind(calls[0][1])
    if returns is None or None in signature or not _tensors(calls[0][0]):
        return None
    return Part(*key, [slot for slot in signature if slot], returns)


def _kind(result: Any) -> str | None:
    if type(result) in (tuple, list) and result and all(isinstance(item, Tensor) for item in result):
        return type(result).__name__
    return "tensor" if isinstance(result, Tensor) else None


def _common_form(forms: Sequence[dict[str, Any]]) -> dict[str, Any] | None:
    first = forms[0]
    if "value" in first:
        return first if all(form == first for form in forms) else None
    shapes = [form["shape"] for form in forms if "shape" in form]
    if len(shapes) < len(forms) or len(set(map(len, shapes))) > 1:
        return None
    return first | {"shape": [sizes[0] if len(set(sizes)) == 1 else None for sizes in zip(*shapes, strict=True)]}


def _export(root: nn.Module, part: Part, record: _Record) -> bytes:
    module = root.get_submodule(part.module)
    arguments, result = next(iter(record.calls.values()))
    slots = [slot for slot in part.signature if "shape" in slot]

    def call(*tensors: Tensor) -> Any:
        traced = arguments | {slot["key"]: tensor for slot, tensor in zip(slots, tensors, strict=True)}
        positional = [value for key, value in traced.items() if isinstance(key, int)]
        keywords = {key: value for key, value in traced.items() if isinstance(key, str)}
        return getattr(module, part.method)(*positional, **keywords)

    inputs = {
        f"input{number}": {dim: f"input{number}_{dim}" for dim, size in enumerate(slot["shape"]) if size is None}
        for number, slot in enumerate(slots)
    }
    outputs = {
        f"output{number}": {dim: f"output{number}_{dim}" for dim in range(tensor.ndim)}
        for number, tensor in enumerate(_tensors(result))
    }
    with torch.no_grad():
        return export_graph(call, module, _tensors(arguments), inputs, outputs)
