"""Find which channels of which layers must be removed together, by tracing one forward pass.

Every output channel of a convolution or linear layer gets a label, which follows the tensor through the operations
that are known here. Sums and products tie labels together. Any other operation pins the labels that it sees, and pinned
channels are never removed. The channels of one group of a GroupNorm are tied, so that whole groups go and the
statistics of the others stay.

torch-pruning 1.6 does the same job, but fails on RRDBNet and does not finish on CRAFT.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils.weak import WeakIdKeyDictionary

from oasis.attention.tensors import tensors_in
from oasis.networks.inference import hooked
from oasis.networks.reduced.layers import channel_dim, is_dense, is_group_norm, is_per_channel, widths

Side = Literal["in", "out"]
_PINNED = 0
_FIXED_WIDTH = "meet a tensor of fixed width"
_ELEMENTWISE = frozenset(
    """
    abs add clamp clip clone contiguous detach div dropout dropout2d elu float gelu hardsigmoid hardswish hardtanh
    leaky_relu mish mul neg prelu radd relu relu6 rmul rsub sigmoid silu softplus sub tanh to truediv type_as
    iadd imul isub itruediv
    """.split()  # noqa: SIM905
)
_SPATIAL = frozenset(
    "adaptive_avg_pool2d adaptive_max_pool2d avg_pool2d avg_pool3d grid_sample interpolate max_pool2d pad".split()  # noqa: SIM905
)
_RESHAPES = frozenset(("view", "reshape", "flatten", "unflatten", "squeeze", "unsqueeze"))
_METADATA = frozenset(("new_zeros", "new_ones", "new_empty", "new_full", "new_tensor"))


class Member(NamedTuple):
    """One side of one layer, and the index that each channel of a group has there."""

    module: str
    side: Side
    indices: tuple[int, ...]


@dataclass(frozen=True)
class Group:
    """Channels that are coupled to the same layers. Each can be removed from all members at once."""

    members: tuple[Member, ...]

    @property
    def name(self) -> str:
        """The first layer that writes these channels."""
        return self.members[0].module

    @property
    def width(self) -> int:
        """The number of channels."""
        return len(self.members[0].indices)

    @property
    def readers(self) -> list[Member]:
        """The layers that mix these channels into others."""
        return [member for member in self.members if member.side == "in"]


class _Labels(NamedTuple):
    dim: int  # negative, so that it survives broadcasting
    ids: list[int]


class Coupling(NamedTuple):
    """The groups of removable channels in execution order, and by layer what pins most of its other output channels."""

    groups: list[Group]
    pinned_by: dict[str, str]


def trace_coupling(root: nn.Module, passes: Iterable[Callable[[], Tensor]]) -> Coupling:
    """Return the coupling of channels in `root` that holds for all of some forward passes."""
    layers = {
        name: layer
        for name, layer in root.named_modules()
        if is_dense(layer) or is_per_channel(layer) or (is_group_norm(layer) and layer.num_groups != 1)
    }
    tracer = _Tracer({id(parameter): name for name, layer in layers.items() for parameter in layer.parameters()})
    with hooked(root, layers, before=tracer.enter, after=tracer.leave), torch.no_grad():
        for run in passes:
            with tracer:
                output = run()
            tracer.pin([output], "are the output")
    return tracer.coupling()


class _Tracer(TorchFunctionMode):
    """Follows channel labels through torch functions; a union-find structure ties them."""

    def __init__(self, owners: Mapping[int, str]) -> None:
        super().__init__()
        self.owners = owners
        self._depth = 0
        self._parents = [_PINNED]
        self._sides: dict[tuple[str, Side], list[int]] = {}
        self._labels: Any = WeakIdKeyDictionary()
        self._pins: dict[int, str] = {_PINNED: _FIXED_WIDTH}
        self._used_directly: set[str] = set()

    def enter(self, *_: Any) -> None:
        self._depth += 1

    def leave(self, name: str, layer: nn.Module, args: Any, kwargs: Any, output: Tensor) -> None:
        source = tensors_in((*args, *kwargs.values()))[0]
        dim, (inputs, outputs) = channel_dim(layer, source), widths(layer)
        written = self._side(name, "out", outputs)
        read = self._side(name, "in", inputs) if is_dense(layer) else written
        self._tie(read, self._ids(source, dim))
        if isinstance(layer, nn.GroupNorm):
            self._tie_runs(written, outputs // layer.num_groups)
        self._labels[output] = _Labels(dim, written)
        self._depth -= 1

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        result = func(*args, **kwargs)
        name = getattr(func, "__name__", "").strip("_")
        if self._depth or name in _METADATA or not (tensors_in([result]) or name in ("setitem", "set", "numpy")):
            return result
        operands = tensors_in((*args, *kwargs.values()))
        self._used_directly.update(self.owners[id(operand)] for operand in operands if id(operand) in self.owners)
        if any(operand in self._labels for operand in operands):
            labels = self._follow(name, args, kwargs, result) if isinstance(result, Tensor) and args else None
            if labels is None:
                self.pin(operands, f"pass through {name}")
            else:
                self._labels[result] = labels
        return result

    def _follow(self, name: str, args: Sequence[Any], kwargs: Mapping[str, Any], result: Tensor) -> _Labels | None:
        """Return the labels of a function's result, or None if the function is not understood."""
        if name in _ELEMENTWISE:
            operands = args[:1] if name in ("to", "type_as") else (*args, *kwargs.values())
            return self._combined(tensors_in(operands), result)
        if name in ("cat", "concat", "stack"):
            return self._joined(name, list(args[0]), args[1] if len(args) > 1 else kwargs.get("dim", 0), result)
        labels = self._of(args[0])
        if labels is None:
            return None
        self.pin(tensors_in((*args[1:], *kwargs.values())), f"pass through {name}")
        if name == "pixel_shuffle" and labels.dim == -3:
            step = len(labels.ids) // result.shape[-3]
            self._tie_runs(labels.ids, step)
            return _Labels(-3, labels.ids[::step])
        if name == "getitem":
            return self._indexed(labels, args[0], args[1])
        dim = _moved_dim(name, labels.dim, args, result)
        return None if dim is None or result.shape[dim] != len(labels.ids) else _Labels(dim, labels.ids)

    def _combined(self, operands: Sequence[Tensor], result: Tensor) -> _Labels | None:
        labelled = [labels for operand in operands if (labels := self._of(operand))]
        if not labelled:
            return None
        first = max(labelled, key=lambda labels: len(labels.ids))
        for operand in operands:
            if operand.ndim >= -first.dim and operand.shape[first.dim] > 1:
                self._tie(first.ids, self._ids(operand, first.dim))
            elif self._of(operand) is not first:
                self.pin([operand])
        return first if result.shape[first.dim] == len(first.ids) else None

    def _joined(self, name: str, parts: list[Tensor], along: int, result: Tensor) -> _Labels | None:
        first = next((labels for part in parts if (labels := self._of(part))), None)
        if first is None or not isinstance(along, int):
            return None
        along = along % result.ndim - result.ndim
        if name != "stack" and along == first.dim:
            return _Labels(along, [label for part in parts for label in self._ids(part, along)])
        for part in parts:
            self._tie(first.ids, self._ids(part, first.dim))
        return _Labels(first.dim - (name == "stack" and along >= first.dim), first.ids)

    def _indexed(self, labels: _Labels, source: Tensor, index: Any) -> _Labels | None:
        """Follow basic indexing. Channels before a slice's last fixed bound must stay in place, so they are pinned."""
        items = list(index) if isinstance(index, tuple) else [index]
        if not all(item is ... or isinstance(item, int | slice) for item in items):
            return None
        gap = items.index(...) if ... in items else len(items)
        explicit = [item for item in items if item is not ...]
        items = explicit[:gap] + [slice(None)] * (source.ndim - len(explicit)) + explicit[gap:]
        part = items[labels.dim]
        if not isinstance(part, slice) or part.step not in (None, 1) or min(part.start or 0, part.stop or 0) < 0:
            return None
        self._pin_ids(labels.ids[: part.stop or part.start or 0], "are sliced at fixed positions")
        dropped = sum(isinstance(item, int) for item in items[labels.dim :])
        return _Labels(labels.dim + dropped, labels.ids[part])

    def pin(self, tensors: Iterable[Tensor], cause: str = _FIXED_WIDTH) -> None:
        for labels in filter(None, map(self._of, tensors)):
            self._pin_ids(labels.ids, cause)

    def _pin_ids(self, ids: Iterable[int], cause: str) -> None:
        for label in ids:
            if self._pins.get(label, _FIXED_WIDTH) == _FIXED_WIDTH:
                self._pins[label] = cause

    def coupling(self) -> Coupling:
        for (name, _), ids in self._sides.items():
            if name in self._used_directly:
                self._pin_ids(ids, "have weights that the model's code reads")
        pins = sorted(self._pins.items(), key=lambda pin: pin[1] != _FIXED_WIDTH)  # specific causes take precedence
        causes = {self._find(label): cause for label, cause in pins}
        pinned_by = {}
        for (name, side), ids in self._sides.items():
            counts = Counter(causes[root] for root in map(self._find, ids) if root in causes)
            if side == "out" and counts:
                pinned_by[name] = counts.most_common(1)[0][0]
        return Coupling(self._groups(causes), pinned_by)

    def _groups(self, pinned: Container[int]) -> list[Group]:
        """Collect the free channels that have the same members."""
        positions = defaultdict[int, list[tuple[str, Side, int]]](list)
        for (name, side), ids in self._sides.items():
            for index, root in enumerate(map(self._find, ids)):
                if root not in pinned:
                    positions[root].append((name, side, index))
        alike = defaultdict[tuple[tuple[str, Side], ...], list[list[int]]](list)
        for channel in positions.values():
            channel.sort(key=lambda position: position[1] == "in")
            alike[tuple(position[:2] for position in channel)].append([position[2] for position in channel])
        groups = []
        for sides, channels in alike.items():
            if len(channels) > 1 and sides[0][1] == "out" and sides[-1][1] == "in":
                by_side = zip(sides, zip(*channels, strict=True), strict=True)
                groups.append(Group(tuple(Member(*side, indices) for side, indices in by_side)))
        return groups

    def _of(self, tensor: Any) -> _Labels | None:
        return self._labels.get(tensor) if isinstance(tensor, Tensor) else None

    def _ids(self, tensor: Tensor, dim: int) -> list[int]:
        """Return the labels along a dimension; labels along another one are pinned."""
        labels = self._of(tensor)
        if labels is not None and labels.dim == dim:
            return labels.ids
        self.pin([tensor])
        return [_PINNED] * tensor.shape[dim]

    def _side(self, name: str, side: Side, width: int) -> list[int]:
        if (name, side) not in self._sides:
            self._sides[name, side] = list(range(len(self._parents), len(self._parents) + width))
            self._parents += self._sides[name, side]
        return self._sides[name, side]

    def _tie(self, some: Iterable[int], others: Iterable[int]) -> None:
        for one, other in zip(some, others, strict=False):
            low, high = sorted((self._find(one), self._find(other)))
            if low == _PINNED:  # not merged, so that every set of channels keeps its own cause
                self._pin_ids([high], _FIXED_WIDTH)
            else:
                self._parents[high] = low

    def _tie_runs(self, ids: Sequence[int], length: int) -> None:
        """Tie the labels within each run of consecutive channels."""
        for offset in range(1, length):
            self._tie(ids[::length], ids[offset::length])

    def _find(self, label: int) -> int:
        while (parent := self._parents[label]) != label:
            self._parents[label] = self._parents[parent]  # path halving
            label = self._parents[label]
        return label


def _moved_dim(name: str, dim: int, args: Sequence[Any], result: Tensor) -> int | None:
    """Return where the channels are after a function that treats them all alike, or None for other functions."""
    source, rest = args[0], args[1:]
    if name in _SPATIAL:
        return dim if source.ndim + dim == 1 and source.ndim > 3 else None
    if name in _RESHAPES:
        tail = (source.shape[dim], math.prod(source.shape[dim:]))
        return next(
            (index for index in range(-result.ndim, 0) if (result.shape[index], result.shape[index:].numel()) == tail),
            None,
        )
    order = list(range(source.ndim))
    if name == "permute" and rest:
        order = [order[index] for index in (rest if isinstance(rest[0], int) else rest[0])]
    elif name == "transpose" and len(rest) == 2:
        order[rest[0]], order[rest[1]] = order[rest[1]], order[rest[0]]
    else:
        return None
    return order.index(source.ndim + dim) - source.ndim
