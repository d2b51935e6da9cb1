"""Track tensor axes through a forward pass, to infer which frames, rows and columns a token sequence holds."""

import itertools
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Generic, NamedTuple, TypeAlias, TypeVar

import torch
from torch import Tensor

from oasis.heads import axis_parts
from oasis.heads.axis_parts import PICKED, SIDES, Axis, Part, Role, certainty

Value = TypeVar("Value")
Shape: TypeAlias = tuple[Axis, ...]
"""All axes of a tensor."""


class ByTensor(Generic[Value]):
    """A mapping from tensors, by identity, to values. It holds only weak references to the tensors."""

    def __init__(self) -> None:
        self._values: dict[int, tuple[weakref.ref[Tensor], Value]] = {}

    def __contains__(self, tensor: Tensor) -> bool:
        return self.get(tensor) is not None

    def get(self, tensor: Tensor) -> Value | None:
        """Return the value of a tensor, or None. The id of a freed tensor may have been reused."""
        entry = self._values.get(id(tensor))
        return entry[1] if entry is not None and entry[0]() is tensor else None

    def put(self, tensor: Tensor, value: Value | None) -> None:
        """Set the value of a tensor; None removes it."""
        if value is None:
            self._values.pop(id(tensor), None)
        else:
            self._values[id(tensor)] = weakref.ref(tensor), value

    def clear(self) -> None:
        """Forget all tensors."""
        self._values.clear()


class TorchCall(NamedTuple):
    """A call of a torch function, with its input and output tensors."""

    function: Callable[..., Any]
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    inputs: Sequence[Tensor]
    outputs: Sequence[Tensor]

    def axis(self, position: int, ndim: int, default: int = 0) -> int:
        """Return the axis that the argument at this position names, counted from the first."""
        axis = self.args[position] if len(self.args) > position else self.kwargs.get("dim", self.kwargs.get("axis"))
        return (axis if isinstance(axis, int) else default) % max(ndim, 1)


class Axes:
    """Tracks the origin of every axis of the tensors in a forward pass.

    Lengths alone are ambiguous: attention over 16 frames looks like attention over 4 x 4 positions, and 4 heads of 128
    channels look like 512 tokens. `merged` is called with the axes that each reshape or concatenation produces.
    """

    def __init__(self, merged: Callable[[Shape], None]) -> None:
        self._axes = ByTensor[Shape]()
        self._numbers = itertools.count(1)
        self._merged = merged

    def begin(self, tensors: Iterable[Tensor], role: Role = "") -> None:
        """Register the inputs of a forward pass, or of a submodule that a pipeline calls. Clips ignore `role`."""
        for tensor in tensors:
            if tensor in self._axes:
                continue
            is_clip = tensor.ndim == 5
            clip = next(self._numbers) if is_clip else -next(self._numbers)
            axis_role: Role = "" if is_clip else role
            self._axes.put(tensor, tuple((Part((clip, axis), n, axis_role),) for axis, n in enumerate(tensor.shape)))

    def clear(self) -> None:
        """Forget all tensors."""
        self._axes.clear()

    def forget(self, tensor: Tensor) -> None:
        """Forget the axes of one tensor."""
        self._axes.put(tensor, None)

    def of(self, tensor: Tensor) -> Shape:
        """Return the axes of a tensor."""
        axes = self._axes.get(tensor)
        return axes if axes is not None and len(axes) == tensor.ndim else (None,) * tensor.ndim

    def follow(self, call: TorchCall) -> None:
        """Propagate axes from the inputs of a function to its outputs."""
        if not call.inputs or not call.outputs or call.inputs[0].is_nested:
            return
        name = getattr(call.function, "__name__", "").strip("_")
        if call.function == torch.Tensor.mT.__get__:  # type: ignore[attr-defined]
            name = "mT"
        for tensor, axes in zip(call.outputs, _RULES.get(name, Axes._by_lengths)(self, call), strict=False):
            self._axes.put(tensor, _matching_axes(axes, tensor))

    def inherit(self, tensor: Tensor, source: Tensor) -> None:
        """Give a tensor whose computation was not seen the axes of `source`, as far as their lengths allow."""
        self._axes.put(tensor, _matching_axes(_resized(self.of(source), source.shape, tensor.shape), tensor))

    def set_rows(self, scores: Tensor, queries: Axis) -> None:
        """Record that the rows of attention scores are the queries, whatever bias or mask was added to them."""
        *batch, _, keys = self.of(scores)
        self._axes.put(scores, _matching_axes((*batch, queries, keys), scores))

    def __contains__(self, tensor: Tensor) -> bool:
        return tensor in self._axes

    def _new_key(self) -> tuple[int, int]:
        """Return a new key for an axis of unknown origin."""
        return -next(self._numbers), 0

    def _parts(self, axis: Axis, length: int) -> tuple[Part, ...]:
        return (Part(self._new_key(), length),) if axis is None else axis

    def _by_lengths(self, call: TorchCall) -> list[Shape]:
        """Fallback rule: keep the axes of the largest input, wherever the lengths match."""
        tracked = [tensor for tensor in call.inputs if tensor in self._axes]
        if not tracked:
            return [(None,) * tensor.ndim for tensor in call.outputs]
        source = max(tracked, key=torch.Tensor.numel)
        return [_resized(self.of(source), source.shape, tensor.shape) for tensor in call.outputs]

    def _like_first(self, call: TorchCall) -> list[Shape]:
        return [_resized(self.of(call.inputs[0]), call.inputs[0].shape, call.outputs[0].shape)]

    def _broadcast(self, call: TorchCall) -> list[Shape]:
        return [self._best_known(call.inputs, call.outputs[0].shape)]

    def _best_known(self, tensors: Sequence[Tensor], shape: Sequence[int]) -> Shape:
        """Return the axes of tensors that are broadcast to a shape."""
        best: list[Axis] = [None] * len(shape)
        for tensor in tensors:
            axes = self.of(tensor)
            for axis in range(-min(len(shape), len(axes)), 0):
                if tensor.shape[axis] == shape[axis] and certainty(axes[axis]) > certainty(best[axis]):
                    best[axis] = axes[axis]
        return tuple(best)

    def of_sequences(self, axis: Axis, tokens: slice, count: int) -> Axis:
        """Return the axis of one sequence, where some tokens of a packed axis are `count` sequences of equal length."""
        axis = self._slice(axis, tokens.start, tokens.stop)
        if axis is None or count == 1:
            return axis
        length = axis_parts.length_of(axis) // count
        if len(axis_parts.pieces_of(axis)) > 1:
            return self._slice(axis, 0, length)
        return axis_parts.regroup([axis], (count, length))[1]

    def _reshaped(self, call: TorchCall) -> list[Shape]:
        source, output = call.inputs[0], call.outputs[0]
        if source.numel() != output.numel() or not output.numel():  # read as another type, or empty
            return self._like_first(call)
        axes = axis_parts.regroup([*map(self._parts, self.of(source), source.shape)], output.shape)
        self._merged(axes)
        return [axes]

    def _permuted(self, call: TorchCall) -> list[Shape]:
        axes = self.of(call.inputs[0])
        # Apply the function to a meta tensor with distinct lengths to see where each axis goes.
        lengths = torch.empty(tuple(range(2, len(axes) + 2)), device="meta")
        kwargs = {name: value for name, value in call.kwargs.items() if not isinstance(value, Tensor)}
        return [tuple(axes[length - 2] for length in call.function(lengths, *call.args[1:], **kwargs).shape)]

    def _convolved(self, call: TorchCall) -> list[Shape]:
        """Infer frames, rows and columns from a convolution, unless they are already known."""
        output, clip = call.outputs[0], next(self._numbers)
        roles: tuple[Role, ...] = ("", "channels", "t", "h", "w") if output.ndim == 5 else ("t", "channels", "h", "w")
        if output.ndim != len(roles):
            return self._like_first(call)
        axes = []
        for number, (axis, role) in enumerate(zip(self._like_first(call)[0], roles, strict=True)):
            is_known = role != "channels" and any(part.role in SIDES for part in axis or ())
            axes.append(axis if is_known else (Part((clip, number), output.shape[number], role),))
        return [tuple(axes)]

    def _projected(self, call: TorchCall) -> list[Shape]:
        channels = Part(self._new_key(), call.outputs[0].shape[-1] if call.outputs[0].ndim else 1, "channels")
        return [(*self.of(call.inputs[0])[:-1], (channels,))]

    def _attended(self, call: TorchCall) -> list[Shape]:
        return [(*self.of(call.inputs[0])[:-1], self.of(call.inputs[2])[-1])]

    def _multiplied(self, call: TorchCall) -> list[Shape]:
        """Rows of a matrix product are those of its left side, columns those of its right."""
        left, right = call.inputs[-2:]
        if min(left.ndim, right.ndim) < 2:
            return self._by_lengths(call)
        batch = self._best_known([left, right], call.outputs[0].shape)[:-2]
        return [(*batch, self.of(left)[-2], self.of(right)[-1])]

    def _einsum(self, call: TorchCall) -> list[Shape]:
        equation = call.args[0]
        if not isinstance(equation, str) or "->" not in equation or "." in equation:
            return self._by_lengths(call)
        inputs, output = equation.replace(" ", "").split("->")
        labelled: list[tuple[str, Axis]] = []
        for letters, tensor in zip(inputs.split(","), call.inputs, strict=True):
            labelled += zip(letters, self.of(tensor), strict=True)
        return [tuple(max((axis for label, axis in labelled if label == letter), key=certainty) for letter in output)]

    def _joined(self, call: TorchCall) -> list[Shape]:
        output = call.outputs[0]
        along = call.axis(1, output.ndim)
        # torch concatenates an empty 1D tensor with any other, and KV caches start as one
        tensors = [tensor for tensor in call.inputs if tensor.ndim == output.ndim]
        pieces = [self._parts(self.of(tensor)[along], tensor.shape[along]) for tensor in tensors]
        axes = _with_axis(self._best_known(tensors, output.shape), along, axis_parts.join(pieces, self._new_key()))
        self._merged(axes)
        return [axes]

    def _stacked(self, call: TorchCall) -> list[Shape]:
        along = call.axis(1, call.outputs[0].ndim)
        axes = self._best_known(call.inputs, call.inputs[0].shape)
        return [(*axes[:along], None, *axes[along:])]

    def _split(self, call: TorchCall) -> list[Shape]:
        axes = self.of(call.inputs[0])
        along = call.axis(2, len(axes))
        ends = [0, *itertools.accumulate(tensor.shape[along] for tensor in call.outputs)]
        return [_with_axis(axes, along, self._slice(axes[along], *pair)) for pair in itertools.pairwise(ends)]

    def _narrowed(self, call: TorchCall) -> list[Shape]:
        axes = self.of(call.inputs[0])
        along = call.axis(1, len(axes))
        start = int(call.args[2] if len(call.args) > 2 else call.kwargs["start"]) % max(call.inputs[0].shape[along], 1)
        return [_with_axis(axes, along, self._slice(axes[along], start, start + call.outputs[0].shape[along]))]

    def _slice(self, axis: Axis, start: int, stop: int) -> Axis:
        return None if axis is None or stop <= start else axis_parts.slice_axis(axis, start, stop, self._new_key())

    def _without_axis(self, call: TorchCall) -> list[Shape]:
        axes = self.of(call.inputs[0])
        dim = call.axis(1, len(axes))
        return [axes[:dim] + axes[dim + 1 :]] * len(call.outputs)

    def _gathered(self, call: TorchCall) -> list[Shape]:
        source, output = call.inputs[0], call.outputs[0]
        along = call.axis(2 if call.function.__name__ == "take_along_dim" else 1, source.ndim)
        axes = self._like_first(call)[0]
        if output.ndim != source.ndim or not axes or _keeps_order(call.inputs[-1], source.shape[along], along):
            return [axes]
        return [_with_axis(axes, along, (Part(PICKED, output.shape[along]),))]

    def _indexed(self, call: TorchCall) -> list[Shape]:
        source = call.inputs[0]
        if source not in self._axes:
            return [(None,) * call.outputs[0].ndim]
        index = _expand_index(call.args[1], source.ndim)
        if index is None:
            return self._like_first(call)
        axes: list[Axis] = []
        before = iter(zip(self.of(source), source.shape, strict=True))
        for entry in index:
            axis, length = ((), 1) if entry is None else next(before)
            if isinstance(entry, slice):
                start, stop, stride = entry.indices(length)
                axes.append(self._slice(axis, start, stop) if stride == 1 else None)
            elif isinstance(entry, Tensor):
                axes.append(axis if _keeps_order(entry, length, 0) else (Part(PICKED, len(entry)),))
            elif entry is None:
                axes.append(axis)
        return [tuple(axes)]


def _keeps_order(index: Tensor, length: int, along: int) -> bool:
    """Return whether indices pick all entries in order, as FlashAttention's `unpad_input` does without padding."""
    index = index.movedim(along, -1) if index.ndim > 1 else index.flatten()
    return index.shape[-1] == length and not index.is_meta and bool((index == torch.arange(length).to(index)).all())


def _with_axis(axes: Shape, position: int, axis: Axis) -> Shape:
    return *axes[:position], axis, *axes[position + 1 :]


def _expand_index(index: Any, ndim: int) -> list[Any] | None:
    """Return an index with an entry for each axis; None unless it has numbers, slices, and one list at most."""
    entries = list(index) if isinstance(index, tuple) else [index]
    lists = [entry for entry in entries if entry is not Ellipsis and not isinstance(entry, int | slice | None)]
    picks = all(isinstance(entry, Tensor) and entry.ndim == 1 and entry.dtype == torch.long for entry in lists)
    if len(lists) > 1 or not picks or any(isinstance(entry, bool) for entry in entries):
        return None
    bounds = [bound for entry in entries if isinstance(entry, slice) for bound in (entry.start, entry.stop)]
    if any(isinstance(bound, Tensor) for bound in bounds):
        return None  # reading the value would synchronise with the device
    missing = [slice(None)] * (ndim - sum(entry is not None and entry is not Ellipsis for entry in entries))
    position = next((number for number, entry in enumerate(entries) if entry is Ellipsis), len(entries))
    return entries[:position] + missing + entries[position + 1 :]


def _matching_axes(axes: Shape, tensor: Tensor) -> Shape | None:
    """Keep only the axes whose lengths match the tensor, as a guard against wrong rules; None if none remain."""
    if tensor.is_nested or len(axes) != tensor.ndim:
        return None
    pairs = zip(axes, tensor.shape, strict=True)
    fitting = tuple(
        axis if axis is not None and axis_parts.length_of(axis) == length else None for axis, length in pairs
    )
    return fitting if any(fitting) else None


def _resized(axes: Shape, before: Sequence[int], after: Sequence[int]) -> Shape:
    """Match the axes of a tensor to those of a result of another shape, by their lengths."""
    before, after = tuple(before), tuple(after)
    if len(after) == len(before):
        return tuple(_of_length(axis, length) for axis, length in zip(axes, after, strict=True))
    if len(after) > len(before):
        added = (None,) * (len(after) - len(before))
        return axes + added if after[: len(before)] == before else added + axes
    candidates = [axes[:dim] + axes[dim + 1 :] for dim in range(len(axes)) if before[:dim] + before[dim + 1 :] == after]
    if not candidates:
        return (None,) * len(after)
    return tuple(first if first == last else None for first, last in zip(candidates[0], candidates[-1], strict=True))


def _of_length(axis: Axis, length: int) -> Axis:
    """Return an axis that may have been padded, pooled or enlarged: rows stay rows."""
    if axis is None or axis_parts.length_of(axis) == length:
        return axis
    is_side = len(axis) == 1 and axis[0].is_of_clip and axis[0].length > 1
    return (axis[0]._replace(length=length),) if is_side else None


_NAMES_BY_RULE: dict[Callable[[Axes, TorchCall], list[Shape]], str] = {
    Axes._like_first: "to type_as expand_as setitem fused_attention",
    Axes._broadcast: "add radd iadd sub rsub isub mul rmul imul div truediv addcmul lerp where complex polar copy",
    Axes._reshaped: "reshape view flatten unflatten squeeze unsqueeze view_as reshape_as",
    Axes._permuted: "permute transpose swapaxes swapdims movedim moveaxis mT",
    Axes._convolved: "conv2d conv3d conv_transpose2d conv_transpose3d",
    Axes._projected: "linear linear_dynamic",
    Axes._attended: "scaled_dot_product_attention",
    Axes._multiplied: "matmul linalg_matmul mm bmm addmm baddbmm",
    Axes._einsum: "einsum",
    Axes._joined: "cat concat concatenate",
    Axes._stacked: "stack",
    Axes._split: "split split_with_sizes chunk tensor_split",
    Axes._narrowed: "narrow",
    Axes._without_axis: "unbind select",
    Axes._gathered: "index_select gather take_along_dim",
    Axes._indexed: "getitem",
}
_RULES = {name: rule for rule, names in _NAMES_BY_RULE.items() for name in names.split()}
"""The propagation rule of each torch function, by its name without surrounding underscores."""
