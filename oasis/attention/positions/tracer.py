"""Repeat the operators of a forward pass on the shadows of its tensors.

The real operator always computes the values, so tracing leaves them bit-identical. The result of an operator without a
rule is `LOST`: its position is never inferred from its shape.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode, _get_current_dispatch_mode_stack, _pop_mode, _push_mode

from ...core.versions import zip_strict
from ...core.versions.pytorch import is_composite
from ..observing import observing
from ..tensors import is_backward_pass, tensors_in
from .shadows import Shadows, compact, storage_of, unexpanded
from .sources import BLANK, COLUMN, ITEM, LOST, OUTSIDE, Source, Sources

_COMPOSITE = torch._C.DispatchKey.CompositeImplicitAutograd
_DATA = ("self", "input", "tensors", "src", "source", "values", "value", "other")
"""The arguments that an operator moves; its other tensors are indices."""


class Operation(NamedTuple):
    """An operator that has run, with its arguments by name, its input tensors and its first output."""

    operator: Any
    arguments: Mapping[str, Any]
    inputs: Sequence[Tensor]
    output: Tensor


class Tracer(TorchDispatchMode):
    """A dispatch mode that follows the tokens of a model's inputs. `switch` turns it on and off.

    Attributes:
        starts_grids: Whether a convolution of an unknown tensor starts a grid. It does so only inside the model.
        depends_on_values: Whether tokens were moved by indices that derive from an input or from random numbers.
        reads_input: Whether Python has read such values, for example to detect a scene cut.
    """

    supports_higher_order_operators = True

    def __init__(self) -> None:
        super().__init__()
        self.sources = Sources()
        self.shadows = Shadows(self.sources)
        self.starts_grids = self.depends_on_values = self.reads_input = False
        self._outer = [mode for mode in _get_current_dispatch_mode_stack() if not hasattr(mode, "_mode_key")]
        """The modes that were active before. They outlast this one, and may stand for the device."""
        self._unflattened: dict[tuple[int, ...], Tensor] = {}

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # it would import the compiler, which takes seconds

    @property
    def is_between_passes(self) -> bool:
        """Whether no module of its model is running."""
        return not self.starts_grids

    def switch(self, on: bool) -> bool:
        """Put this mode below those that began later, so that they can end first, or remove it. Say if it was on."""
        with self._inner_modes_lifted() as modes:
            was_on = self in modes
            others = [mode for mode in modes if mode is not self]
            modes[:] = [self, *others] if on else others
        return was_on

    @contextlib.contextmanager
    def unobserved(self) -> Iterator[None]:
        """Hide work on shadows from this mode, and from others such as a FLOP counter."""
        with torch._C.DisableTorchFunction(), self._inner_modes_lifted(), observing():
            yield

    @contextlib.contextmanager
    def _inner_modes_lifted(self) -> Iterator[list[Any]]:
        """Take all but the outer modes off the thread's stack, and put back what the list then holds."""
        modes = [_pop_mode() for _ in range(torch._C._len_torch_dispatch_stack())][::-1]
        outer, inner = ([mode for mode in modes if (mode in self._outer) == is_outer] for is_outer in (True, False))
        for mode in outer:
            _push_mode(mode)
        try:
            yield inner
        finally:
            for mode in inner:
                _push_mode(mode)

    @contextlib.contextmanager
    def switched(self, on: bool) -> Iterator[None]:
        """Turn tracing on or off for a block."""
        was_on = self.switch(on)
        try:
            yield
        finally:
            self.switch(was_on)

    def __torch_dispatch__(self, operator: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        """Run an operator, and then its rule."""
        kwargs = kwargs or {}
        with torch._C.DisableTorchFunction():
            result = operator(*args, **kwargs)
            outputs = [x for x in tensors_in([result]) if storage_of(x) is not None]
            if isinstance(result, (int, float)):
                self.note_read(args)
            if outputs and isinstance(operator, torch._ops.OpOverload) and not is_backward_pass():
                with observing():
                    self._follow(operator, args, kwargs, outputs)
        return result

    def note_read(self, arguments: Sequence[Any]) -> None:
        """Note that Python reads the values of the tensors among some arguments."""
        self.reads_input |= any(map(self.shadows.of, tensors_in(arguments)))

    def _follow(self, operator: Any, args: Sequence[Any], kwargs: Mapping[str, Any], outputs: list[Tensor]) -> None:
        name = operator.overloadpacket.__name__.strip("_").removeprefix("upsample_").removeprefix("adaptive_")
        inputs = tensors_in([*args, *(value for key, value in kwargs.items() if key != "out")])
        shadows = [shadow for x in inputs if (shadow := self.shadows.of(x)) is not None]
        is_random = torch.Tag.nondeterministic_seeded in operator.tags
        is_empty = name in ("empty", "empty_strided")  # a kernel that torch does not see may fill it
        if not (shadows or is_random or (self.starts_grids and (is_empty or name in _CONVOLUTIONS))):
            return
        is_mutation = operator._schema.is_mutable and torch.Tag.inplace_view not in operator.tags
        if not is_mutation and any(storage_of(x) is storage_of(outputs[0]) for x in inputs):
            self._start_unflattened(outputs[0])
            self._start_unpatchified(inputs[0], outputs[0])
            return
        numbers = self._numbers(
            name, operator, args, kwargs, inputs, outputs[0], decomposes=not (is_mutation or is_random)
        )
        layer = max((shadow.layer for shadow in shadows), default=0)
        for index, output in enumerate(outputs):
            unknown = self.shadows.constant(LOST if shadows or is_empty else OUTSIDE, output)
            self.shadows.write(output, numbers[index] if index < len(numbers) else unknown, layer)

    def _numbers(
        self,
        name: str,
        operator: Any,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        inputs: Sequence[Tensor],
        output: Tensor,
        *,
        decomposes: bool,
    ) -> list[Tensor]:
        """Return the numbers of an operator's first outputs, as far as they are known."""
        rule = _RULES.get(name) or (Tracer._pointwise if torch.Tag.pointwise in operator.tags else None)
        is_unbatched = name in _CONVOLUTIONS and inputs[0].ndim < inputs[1].ndim
        if rule is not None and inputs and not is_unbatched:
            names = (argument.name for argument in operator._schema.arguments)
            operation = Operation(operator, dict(zip(names, args), **kwargs), inputs, output)
            # A rule fails for rare overloads, and where indices have no values, as on the meta device. That must not
            # stop the model; the tokens are reported as lost.
            with contextlib.suppress(RuntimeError, IndexError, TypeError):
                return [rule(self, operation).expand(output.shape)]
        elif decomposes and (_COMPOSITE in operator.py_kernels or is_composite(operator)):
            with self.switched(True):  # in inference mode, operators such as `reshape` arrive whole
                twins = tensors_in([operator._op_dk(_COMPOSITE, *args, **kwargs)])
            return [self.shadows.read(twin) for twin in twins if storage_of(twin) is not None]
        return []

    def start(self, tensor: Tensor, argument: object, grid: Sequence[int] = ()) -> None:
        """Number the elements of a clip, or flat tokens. `grid` gives the frames, rows and columns of those."""
        shape, device = list(tensor.shape), self.shadows.constant(OUTSIDE, tensor).device
        if tensor.ndim > 3:
            box = [shape[0], *[1] * (5 - tensor.ndim), *shape[1:]] if tensor.ndim < 6 else [-1, *shape[-4:]]
        else:
            shape[-1] = 1 if tensor.is_floating_point() else shape[-1]
            box = [shape[0] if tensor.ndim == 3 else 1, 1, *(grid or (1, 1, -1))]
        box = list(torch.empty(shape, device="meta").view(box).shape)
        kind: Any = "elements" if tensor.ndim > 3 else "grid" if grid else "flat"
        like = Source(kind=kind, clip=self.sources.new_clip(argument), size=box)
        self.shadows.write(tensor, self.sources.number_box(like, box, device).view(shape))

    def _start_unflattened(self, view: Tensor) -> None:
        """Make a grid of flat tokens that the model views as [frames,] rows and columns, before or after channels."""
        shadow = self.shadows.of(view)
        if view.ndim < 4 or shadow is None or shadow.source is None or shadow.source.kind != "flat":
            return
        source, numbers = shadow.source, unexpanded(self.shadows.read(view))
        dims = [dim for dim, length in enumerate(numbers.shape) if length > 1]
        has_items = numbers.numel() > source.shape[COLUMN] and numbers.shape[dims[0]] == source.shape[ITEM]
        items, dims = (source.shape[ITEM], dims[1:]) if has_items else (1, dims)
        if len(dims) not in (2, 3) or dims != [*range(dims[0], dims[-1] + 1)] or dims[-1] < view.ndim - 2:
            return
        sides = [1, *(view.shape[dim] for dim in dims)][-3:]
        first = int(numbers.min())
        if first < source.first or not (numbers.flatten().diff() == 1).all():
            return
        key, box = (first, items, *sides), (items, 1, *sides)
        if key not in self._unflattened:  # queries and keys may be viewed one after the other
            like = Source(kind="grid", clip=self.sources.new_clip(source.clip.argument), size=box)
            self._unflattened[key] = self.sources.number_box(like, box, numbers.device)
        self.shadows.write(view, self._unflattened[key].view(numbers.shape), shadow.layer)

    def _start_unpatchified(self, tensor: Tensor, view: Tensor) -> None:
        """Make a finer grid where a view merges a part of the channels into rows and columns, as in a pixel shuffle."""
        shadow = self.shadows.of(tensor)
        if tensor.ndim >= max(5, view.ndim + 2) and shadow is not None and shadow.source is not None:
            numbers = self.sources.refined(compact(self.shadows.read(tensor)), tensor.shape)
            if numbers is not None:
                self.shadows.write(tensor, numbers, shadow.layer)

    def tokens(self, tensor: Tensor) -> Tensor:
        """Return the number of each row of a tensor, with the length 1 where they repeat."""
        return self.sources.tokens(compact(self.shadows.read(tensor)))

    def product(self, left: Tensor, right: Tensor) -> Tensor:
        """Return the numbers of a matrix product: the tokens in the left rows, or else those in the right columns."""
        rows, columns = compact(self.shadows.read(left)), compact(self.shadows.read(right))
        has_rows = rows.shape[-1] == 1 and rows.shape[-2:-1] != (1,)
        has_columns = columns.ndim > 1 and columns.shape[-2] == 1 and columns.shape[-1] > 1
        if not has_rows and (has_columns or (self.shadows.of(left) is None and columns.ndim > 1)):
            return self.sources.tokens(columns.mT)[..., None, :]
        return self.sources.tokens(rows)[..., None]

    def _multiply(self, operation: Operation) -> Tensor:
        return self.product(*operation.inputs[-2:])

    def _linear(self, operation: Operation) -> Tensor:
        return self.tokens(operation.inputs[0])[..., None]

    def _keep(self, operation: Operation) -> Tensor:
        return self.shadows.read(operation.inputs[0])

    def _copy(self, operation: Operation) -> Tensor:
        return self.shadows.read(operation.inputs[1])

    def _create(self, operation: Operation) -> Tensor:
        return self.shadows.constant(OUTSIDE, operation.output)

    def _blank(self, operation: Operation) -> Tensor:
        shadow = self.shadows.of(operation.inputs[0])
        return self.shadows.constant(BLANK if shadow and shadow.source else OUTSIDE, operation.output)

    def _embed(self, operation: Operation) -> Tensor:
        return self.shadows.read(operation.inputs[1])[..., None]

    def _pointwise(self, operation: Operation) -> Tensor:
        """Take the numbers of the largest operand, and of equal ones those of the residual stream, which is oldest."""

        def rank(tensor: Tensor) -> tuple[Any, ...]:
            shadow = self.shadows.of(tensor)
            if shadow is None or shadow.source is None:
                return 1, -unexpanded(tensor).numel(), shadow is None
            return 0, -unexpanded(tensor).numel(), self.sources.rank(shadow.source), shadow.born

        (first_rank, first), *others = sorted(((rank(x), x) for x in operation.inputs), key=lambda pair: pair[0])
        numbers = unexpanded(self.shadows.read(first))
        for other_rank, other in others:
            if other_rank[:2] == first_rank[:2] == (0, first_rank[1]) and numbers.min() < 0:
                numbers = torch.where(numbers < 0, unexpanded(self.shadows.read(other)), numbers)
        return numbers

    def _move(self, operation: Operation) -> Tensor:
        """Run the operator on the numbers."""
        arguments = {name: value for name, value in operation.arguments.items() if name != "out"}
        for name, value in arguments.items():
            if name not in _DATA:
                self.depends_on_values |= any(self.shadows.of(index) for index in tensors_in([value]))
            elif isinstance(value, Tensor):
                arguments[name] = self.shadows.read(value).to(self.shadows.constant(OUTSIDE, operation.output))
            else:
                arguments[name] = [*map(self.shadows.read, value)] if isinstance(value, (list, tuple)) else OUTSIDE
        name = operation.operator.overloadpacket.__name__.rstrip("_").replace("_add", "_copy").replace("_impl", "")
        operator = getattr(torch.ops.aten, _OUT_OF_PLACE.get(name, name))
        if "index_put" in name:
            return operator(arguments["self"], arguments["indices"], arguments["values"])
        return operator(*arguments.values())

    def _where(self, operation: Operation) -> Tensor:
        """A condition that derives from the input chooses between values; any other chooses between tokens."""
        if self.shadows.of(operation.inputs[0]) or len(operation.inputs) < 3:
            return self._pointwise(operation._replace(inputs=[*operation.inputs[1:], operation.inputs[0]]))
        chosen, other = (unexpanded(self.shadows.read(x)) for x in operation.inputs[1:])
        numbers = torch.where(unexpanded(operation.inputs[0]), chosen, other)
        return torch.where(numbers < 0, torch.maximum(chosen, other), numbers)

    def _pad(self, operation: Operation) -> Tensor:
        tensor, amounts = operation.inputs[0], list(operation.arguments.values())[1]
        pairs = enumerate(zip_strict(amounts[::2], amounts[1::2]))
        padding = {tensor.ndim - 1 - index: pair for index, pair in pairs if any(pair)}
        numbers = compact(self.shadows.read(tensor))
        if (continued := self.sources.padded(numbers, padding) if padding else numbers) is not None:
            return continued
        if "constant" not in operation.operator.name():
            return self._move(operation)
        shape = [length if dim in padding else -1 for dim, length in enumerate(tensor.shape)]
        return torch.constant_pad_nd(numbers.expand(shape), amounts, OUTSIDE)

    def _unfold(self, operation: Operation) -> Tensor:
        image, *options = operation.arguments.values()
        return operation.operator(self.shadows.read(image).double() - OUTSIDE, *options).long() + OUTSIDE

    def _reduce(self, operation: Operation) -> Tensor:
        tensor, dims = operation.inputs[0], operation.arguments.get("dim")
        if len(operation.inputs) > 1:  # `max` of two tensors
            return self._pointwise(operation)
        dims = [dims] if isinstance(dims, int) else dims
        if not dims or len(dims) >= tensor.ndim:
            return self.shadows.constant(LOST, tensor)
        numbers = compact(self.shadows.read(tensor)).movedim(dims, list(range(-len(dims), 0))).flatten(-len(dims))
        numbers = self.sources.tokens(numbers)
        for dim in sorted(dim % tensor.ndim for dim in dims) if operation.output.ndim == tensor.ndim else ():
            numbers = numbers.unsqueeze(dim)
        return numbers

    def _convolve(self, operation: Operation) -> Tensor:
        """Keep the tokens if the size stays and they are distinct, and otherwise start the grid of the output."""
        tensor, output = operation.inputs[0], operation.output
        tokens = self.tokens(tensor.movedim(1, -1)).expand(len(tensor), *tensor.shape[2:])
        source = self.sources.of(int(tokens.max()))
        is_placed = source is not None and (source.kind == "grid" or tensor.ndim == 3) and tokens.min() >= 0
        if is_placed and tensor.shape[2:] == output.shape[2:] and tokens.unique().numel() == tokens.numel():
            return tokens[:, None]
        if tensor.ndim == 3:
            clip = source.clip if source else self.sources.new_clip(id(operation.inputs[1]))
            box = (len(output), 1, 1, 1, output.shape[2])
            return self.sources.number_box(Source(kind="flat", clip=clip, size=box), box, tokens.device)[:, 0, 0]
        strides = [*operation.arguments.get("stride", [1])] * 3
        is_transposed = operation.arguments.get("transposed") or "transpose" in operation.operator.name()
        scales = [stride if is_transposed else 1 / stride for stride in strides[: tensor.ndim - 2]]
        return self._new_grid(operation, tokens, scales)

    def _resample(self, operation: Operation) -> Tensor:
        tensor, output = operation.inputs[0], operation.output
        if tensor.ndim not in (4, 5) or tensor.ndim != output.ndim:
            return self.shadows.constant(LOST, output)
        tokens = self.tokens(tensor.movedim(1, -1)).expand(len(tensor), *tensor.shape[2:])
        if tokens.max() < 0:  # such as a position embedding
            return tokens.min()
        scales = [new / old for new, old in zip_strict(output.shape[2:], tensor.shape[2:])]
        return self._new_grid(operation, tokens, scales)

    def _new_grid(self, operation: Operation, tokens: Tensor, scales: Sequence[float]) -> Tensor:
        shape, argument = operation.output.shape[2:], id(operation.inputs[:2][-1])
        if len(shape) == 3:
            return self.sources.resampled(tokens, shape, scales, argument)[:, None]
        return self.sources.resampled(tokens[:, None], (1, *shape), (1, *scales), argument)


def _names(text: str, rule: Callable[[Tracer, Operation], Tensor]) -> dict[str, Callable[[Tracer, Operation], Tensor]]:
    return dict.fromkeys(text.split(), rule)


_OUT_OF_PLACE = {"scatter_copy": "scatter", "_index_put": "index_put", "_unsafe_index": "index"}
_CONVOLUTIONS = _names(
    "convolution conv1d conv2d conv3d conv_transpose1d conv_transpose2d conv_transpose3d cudnn_convolution",
    Tracer._convolve,
)
_RULES = {
    **_CONVOLUTIONS,
    **_names("mm bmm addmm baddbmm matmul", Tracer._multiply),
    **_names("linear linear_dynamic linear_dynamic_fp16 int_mm scaled_mm weight_int8pack_mm", Tracer._linear),
    **_names("copy", Tracer._copy),
    **_names("embedding", Tracer._embed),
    **_names("where", Tracer._where),
    **_names("im2col", Tracer._unfold),
    **_names("complex polar floor_divide rsub", Tracer._pointwise),
    **_names("zeros_like", Tracer._blank),
    **_names("ones_like full_like new_zeros new_ones new_full fill zero", Tracer._create),
    **_names("rand_like randn_like normal uniform bernoulli", Tracer._create),
    **_names("mean sum prod var std var_mean std_mean amax amin max min linalg_vector_norm norm", Tracer._reduce),
    **_names("constant_pad_nd reflection_pad1d reflection_pad2d reflection_pad3d", Tracer._pad),
    **_names("replication_pad1d replication_pad2d replication_pad3d", Tracer._pad),
    **_names(
        "cat stack roll flip repeat index unsafe_index index_select gather take masked_select masked_scatter index_put "
        "index_put_impl index_copy index_add scatter scatter_add slice_scatter select_scatter channel_shuffle",
        Tracer._move,
    ),
    **_names(
        "clone to_copy masked_fill dropout native_dropout softmax safe_softmax log_softmax layer_norm group_norm "
        "rms_norm fused_rms_norm native_layer_norm native_group_norm native_batch_norm native_batch_norm_legit "
        "native_batch_norm_legit_no_training cudnn_batch_norm gelu silu mish elu leaky_relu prelu_kernel hardtanh "
        "hardswish hardsigmoid softplus threshold cumsum",
        Tracer._keep,
    ),
    **_names(
        "nearest2d nearest3d nearest_exact2d nearest_exact3d bilinear2d bicubic2d trilinear3d avg_pool2d avg_pool3d "
        "bilinear2d_aa bicubic2d_aa max_pool2d max_pool3d max_pool2d_with_indices max_pool3d_with_indices "
        "pixel_shuffle pixel_unshuffle grid_sampler_2d grid_sampler_3d cudnn_grid_sampler deform_conv2d",
        Tracer._resample,
    ),
}
"""The rule of each operator, by its name without underscores at the ends and without `upsample_` or `adaptive_`."""
