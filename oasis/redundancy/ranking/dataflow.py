"""Trace where the output of every module goes: into a layer with weights, or into a merge with other features.

The output of a module carries the module's name through all functions without weights. The name is dropped where the
tensor is added to, concatenated with or multiplied by features that do not come from that module.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils.weak import WeakIdKeyDictionary

from oasis.attention.tensors import tensors_in
from oasis.networks.deploy.parts import arguments_by_key
from oasis.networks.inference import hooked
from oasis.networks.reduced import layers

Path = tuple[int | str, ...]
"""The position or keyword of an argument, followed by indices if it is a list."""
ADDED, CONCATENATED, MULTIPLIED = "added", "concatenated", "multiplied"
_MERGES = {
    **dict.fromkeys(("add", "radd", "iadd", "sub", "rsub", "isub"), ADDED),
    **dict.fromkeys(("cat", "concat", "concatenate", "stack"), CONCATENATED),
    **dict.fromkeys(("mul", "rmul", "imul"), MULTIPLIED),
}
_SAMPLERS = frozenset(("grid_sample", "deform_conv2d"))
_PRODUCTS = frozenset(
    """
    conv1d conv2d conv3d conv_transpose1d conv_transpose2d conv_transpose3d linear matmul bmm einsum
    deform_conv2d scaled_dot_product_attention multi_head_attention_forward
    """.split()  # noqa: SIM905
)
_SHAPE_ONLY = frozenset(("new_zeros", "new_ones", "new_empty", "new_full", "new_tensor", "zeros_like", "ones_like"))


class Call(NamedTuple):
    """The shapes in one call of a module.

    Attributes:
        inputs: The shape of every tensor argument.
        container: "tuple" or "list", or "" if the module returns a single value.
        outputs: For every returned value its shape, the path of the argument that it is, or None. It is empty if the
            result cannot be described in this way.
    """

    inputs: tuple[tuple[Path, torch.Size], ...]
    container: str
    outputs: tuple[torch.Size | Path | None, ...]


@dataclass
class Usage:
    """How one module is called, and what happens to its output.

    Attributes:
        calls: Its distinct calls.
        merges: The ways in which its output meets other features.
        is_essential: Whether its output reaches a layer with weights, or leaves its parent, without a merge; or whether
            it is all that the network adds to the interpolated input.
        adds_input: Whether its own code adds its first argument to something.
        warps: Whether it samples features at computed positions.
        layers: The output widths of the dense layers that run inside it, in the order of their first call.
        readers: The dense layers that read its output in a concatenation, with its channels there.
    """

    calls: list[Call] = field(default_factory=list)
    merges: set[str] = field(default_factory=set)
    is_essential: bool = False
    adds_input: bool = False
    warps: bool = False
    layers: dict[str, int] = field(default_factory=dict)
    readers: dict[str, list[int]] = field(default_factory=dict)


class _Origin(NamedTuple):
    """What is known about a tensor that depends on the network's input."""

    modules: frozenset[str] = frozenset()
    """Modules whose output it is, up to functions without weights."""
    is_learned: bool = False
    residuals: frozenset[str] = frozenset()
    """Modules whose output has been added to the plain input, with no weights since."""
    channels: tuple[tuple[str, range], ...] = ()
    """Where modules wrote to, if the tensor is a concatenation along the second dimension."""


def trace_usage(root: nn.Module, run: Callable[[Tensor], Tensor], inputs: Sequence[Tensor]) -> dict[str, Usage]:
    """Return the usage of every module of `root` that has weights and runs, in the order in which they first return.

    Args:
        root: The module whose descendants are traced.
        run: Makes one forward pass, through any wrappers around `root`.
        inputs: The argument of each pass.
    """
    tracer = _Tracer()
    names = [name for name, module in root.named_modules() if name and next(module.parameters(), None) is not None]
    with hooked(root, names, before=tracer.enter, after=tracer.leave), torch.no_grad():
        for lq in inputs:
            tracer.origins[lq] = _Origin()
            with tracer:
                output = run(lq)
            tracer.end_pass(output)
    return tracer.finish()


def _tensor_arguments(args: Sequence[Any], kwargs: Mapping[str, Any]) -> Iterator[tuple[Path, Tensor]]:
    """Yield the tensors among the arguments of a call, including those in lists."""
    for key, value in arguments_by_key(args, kwargs).items():
        if isinstance(value, Tensor):
            yield (key,), value
        elif isinstance(value, list | tuple):
            yield from (((key, index), item) for index, item in enumerate(value) if isinstance(item, Tensor))


def returned_values(output: Any) -> Sequence[Any]:
    """Return the items of a module's result if it is a plain tuple or list, or else the result alone."""
    return output if type(output) in (tuple, list) else [output]


class _Tracer(TorchFunctionMode):
    def __init__(self) -> None:
        super().__init__()
        self.origins: Any = WeakIdKeyDictionary()
        self._weights: Any = WeakIdKeyDictionary()  # tensors that are computed from parameters alone
        self._usage = defaultdict[str, Usage](Usage)
        self._order: dict[str, None] = {}
        self._running: list[tuple[str, Any]] = []
        self._reads = defaultdict[str, set[tuple[tuple[str, range], ...]]](set)

    def enter(self, name: str, module: nn.Module, args: Any, _: Any) -> None:
        self._running.append((name, args[0] if args else None))
        if args and layers.is_dense(module):
            is_channels_first = layers.channel_dim(module, args[0]) == 1 - args[0].ndim
            self._reads[name].add(self.origins.get(args[0], _Origin()).channels if is_channels_first else ())
            for parent, _ in self._running:
                self._usage[parent].layers[name] = layers.widths(module)[1]

    def leave(self, name: str, _: nn.Module, args: Any, kwargs: Any, output: Any) -> None:
        self._running.pop()
        self._order[name] = None
        usage, call = self._usage[name], _describe_call(args, kwargs, output)
        if call not in usage.calls:
            usage.calls.append(call)
        for tensor in tensors_in([output]):
            origin = self.origins.get(tensor, _Origin())
            inner = frozenset(other for other in origin.modules if other.startswith(f"{name}."))
            self._mark_essential(inner)
            self.origins[tensor] = origin._replace(modules=origin.modules - inner | {name}, is_learned=True)

    def end_pass(self, output: Tensor) -> None:
        origin = self.origins.get(output, _Origin())
        self._mark_essential(origin.modules | origin.residuals)

    def _mark_essential(self, names: frozenset[str]) -> None:
        for name in names:
            self._usage[name].is_essential = True

    def finish(self) -> dict[str, Usage]:
        for reader, layouts in self._reads.items():
            for name, channels in layouts.pop() if len(layouts) == 1 else ():
                self._usage[name].readers.setdefault(reader, []).extend(channels)
        return {name: self._usage[name] for name in self._order}

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        result = func(*args, **kwargs)
        name = getattr(func, "__name__", "").strip("_")
        outputs = tensors_in([args[0] if name == "setitem" else result])
        if not outputs or name in _SHAPE_ONLY:
            return result
        operands = tensors_in(args[:1] if name in ("to", "type_as") else (*args, *kwargs.values()))
        if any(operand in self.origins for operand in operands):
            origin = self._follow(name, operands)
            if name in ("cat", "concat") and outputs[0].ndim > 1:
                origin = origin._replace(channels=self._concatenated(operands, outputs[0]))
            self.origins.update(dict.fromkeys(outputs, origin))
        elif self._has_weights(operands):
            self._weights.update(dict.fromkeys(outputs, True))
        return result

    def _has_weights(self, operands: Sequence[Tensor]) -> bool:
        return any(isinstance(operand, nn.Parameter) or operand in self._weights for operand in operands)

    def _follow(self, function: str, operands: Sequence[Tensor]) -> _Origin:
        """Return the origin of a function's result."""
        origins = [self.origins[operand] for operand in operands if operand in self.origins]
        modules = frozenset[str]().union(*(origin.modules for origin in origins))
        if function in _SAMPLERS:
            modules = self._sample(operands[0], modules)
        is_fixed_filter = len(origins) == 1 and not self._has_weights(operands)  # such as bicubic upsampling
        if function in _PRODUCTS and not is_fixed_filter:
            self._mark_essential(modules)
            return _Origin(is_learned=True)
        residuals = frozenset[str]().union(*(origin.residuals for origin in origins))
        if function in _MERGES:
            merged = self._merge(_MERGES[function], operands, modules)
            modules -= merged
            if _MERGES[function] == ADDED and not all(origin.is_learned for origin in origins):
                residuals |= merged
        return _Origin(modules, any(origin.is_learned for origin in origins), residuals)

    def _sample(self, features: Tensor, modules: frozenset[str]) -> frozenset[str]:
        """Note a warp, and return the modules whose output is warped. Offsets count as added to a regular grid."""
        for name, _ in self._running:
            self._usage[name].warps = True
        warped: frozenset[str] = self.origins.get(features, _Origin()).modules
        for name in modules - warped:
            self._usage[name].merges.add(ADDED)
        return warped

    def _merge(self, kind: str, operands: Sequence[Tensor], modules: frozenset[str]) -> frozenset[str]:
        """Note a merge, and return the modules whose output meets other features in it."""
        features = [operand for operand in operands if operand in self.origins]
        if kind == ADDED:
            shape = features[0].shape
            features += [operand for operand in operands if operand not in self.origins and _is_map(operand, shape)]
        shared = frozenset.intersection(*(self.origins.get(operand, _Origin()).modules for operand in features))
        for name in modules - shared:
            self._usage[name].merges.add(kind)
        if kind == ADDED and len(features) > 1 and self._running:
            name, first_argument = self._running[-1]
            self._usage[name].adds_input |= any(operand is first_argument for operand in features)
        return modules - shared

    def _concatenated(self, parts: Sequence[Tensor], result: Tensor) -> tuple[tuple[str, range], ...]:
        if any(part.ndim != result.ndim for part in parts) or sum(part.shape[1] for part in parts) != result.shape[1]:
            return ()
        channels, start = [], 0
        for part in parts:
            names = sorted(self.origins.get(part, _Origin()).modules)
            channels += [(name, range(start, start + part.shape[1])) for name in names]
            start += part.shape[1]
        return tuple(channels)


def _is_map(tensor: Tensor, features: torch.Size) -> bool:
    """Return whether a constant covers the image, as a grid of coordinates or an initial flow does, unlike a bias."""
    covers_image = tensor.shape == features or sum(size > 1 for size in tensor.shape) > 1
    return covers_image and not isinstance(tensor, nn.Parameter)


def _describe_call(args: Sequence[Any], kwargs: Mapping[str, Any], output: Any) -> Call:
    arguments = arguments_by_key(args, kwargs).items()
    outputs: list[torch.Size | Path | None] = []
    for value in returned_values(output):
        if value is None:
            outputs.append(None)
        elif isinstance(value, Tensor):
            outputs.append(value.shape)
        elif keys := [key for key, argument in arguments if argument is value]:
            outputs.append((keys[0],))
        else:
            return Call((), "", ())
    container = type(output).__name__ if type(output) in (tuple, list) else ""
    inputs = tuple((path, tensor.shape) for path, tensor in _tensor_arguments(args, kwargs))
    return Call(inputs, container, tuple(outputs))
