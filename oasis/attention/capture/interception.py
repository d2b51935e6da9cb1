"""Detect attention among the torch functions that a forward pass calls.

Attention is `scaled_dot_product_attention`, a softmax between two matrix products, or a fused kernel of another
package. A `TorchFunctionMode` intercepts all three.
"""

from __future__ import annotations

import functools
import re
import string
import sys
import warnings
from collections.abc import Callable, Mapping, Sequence
from types import FrameType, FunctionType
from typing import Any, NamedTuple, Protocol

import torch
from torch import Tensor, nn
from torch._ops import OpOverload, OpOverloadPacket
from torch.overrides import TorchFunctionMode, _get_current_function_mode_stack

from ...core.versions import zip_strict
from ...errors import UserError
from ..kernels.masked import MASKED
from ..observing import observing
from ..positions.locator import Locator
from ..positions.tokens import Tokens
from ..tensors import tensors_in
from .fused.calls import KernelCall, Segment, fused_attention
from .fused.interception import operator_call, unread_kernel
from .omissions import CUSTOM_OPERATOR

_ATTENTION_OPERATOR = re.compile(r"attn|attention", re.IGNORECASE)
INPUTS = ("input", "x", "a", "x1")
"""Keywords of torch's first argument, with the NumPy spellings that it accepts."""
OPERANDS = (*INPUTS, "tensors", "query", "key", "value", "other", "x2", "mat1", "batch1", "mat2", "batch2", "weight")
"""Keywords of tensor arguments, in the order in which torch's signatures have them."""


class AttentionListener(Protocol):
    """The interface of `Watcher` that `AttentionMode` reports to."""

    name: str
    """The name of the model's class."""
    locator: Locator

    def show(self, query: Tensor, key: Tensor, value: Tensor, compute: Callable[[], Tensor], **fields: Any) -> Any:
        """Receive an attention call, and return a replacement for its output, if any."""

    def declared_tokens(self) -> Sequence[Tokens] | Tokens | str | None:
        """Return the layout that the user declared for the running module, or one for each of its sequences."""

    def finish_layer(self) -> None:
        """Pass on the calls that are buffered."""

    def leave_out(self, reason: str) -> None:
        """Note that the running module attends in a way that cannot be shown."""


class Refusal:
    """A listener for module calls outside the watched forward pass, whose attention would run unchanged."""

    def __init__(self, name: str) -> None:
        self.name, self.locator = name, Locator(nn.Module(), ())

    def show(self, *_: Any, **__: Any) -> Any:
        """Raise UserError."""
        raise UserError(
            f"this watched or routed {self.name} attends inside an observer, or in a second thread while its forward "
            "pass waits; call it after the running forward pass has returned, or use a separate copy of the model"
        )

    declared_tokens = finish_layer = leave_out = show


def active_listeners() -> list[AttentionListener]:
    """Return those that see the torch functions of this thread now, outermost first."""
    return [mode.watcher for mode in _get_current_function_mode_stack() if isinstance(mode, AttentionMode)]


class AttentionMode(TorchFunctionMode):
    """Intercepts the torch functions of a forward pass to detect attention."""

    def __init__(self, watcher: AttentionListener) -> None:
        super().__init__()
        self.watcher = watcher
        self.product: tuple[Tensor, Tensor] | None = None
        """The left and the transposed right side of the last matrix product."""
        self.softmax: tuple[Tensor, Tensor, Tensor] | None = None
        """The same for the last softmax over a product, and its scores, until values follow."""

    def __torch_function__(self, function: Callable, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        """Call a function, by its own handler if it has one."""
        if (call := operator_call(function, args, kwargs)) is not None:
            function, args, kwargs = fused_attention, (*call.operands, call), {}
        self._check_readable(function, sys._getframe(1))
        if (handler := HANDLERS.get(getattr(function, "__name__", ""))) is None:
            return function(*args, **kwargs or {})
        return handler(self, function, *args, **_in_signature_order(kwargs or {}))

    def _check_readable(self, function: Callable[..., Any], frame: FrameType) -> None:
        """Raise UserError inside a kernel that was not recognised, and note operators that hide their attention."""
        kernel, is_known = unread_kernel(function, frame)
        if is_known and function is not fused_attention:
            raise UserError(
                f"{self.watcher.name} computes attention with {kernel}, whose queries and keys cannot be intercepted; "
                "switch the model to torch's scaled_dot_product_attention, or to a plain, packed or variable-length "
                "kernel of FlashAttention, SageAttention or xformers"
            )
        if kernel and _ATTENTION_OPERATOR.search(kernel):
            self.watcher.leave_out(f"{CUSTOM_OPERATOR}: {kernel}")
        if isinstance(function, (OpOverload, OpOverloadPacket)) and _ATTENTION_OPERATOR.search(str(function)):
            self.watcher.leave_out(f"{CUSTOM_OPERATOR}: {function}")

    def attend(
        self,
        function: Callable[..., Tensor],
        query: Tensor,
        key: Tensor,
        value: Tensor,
        attn_mask: Tensor | None = None,
        dropout_p: float = 0.0,
        is_causal: bool = False,
        scale: float | None = None,
        enable_gqa: bool = False,
    ) -> Tensor:
        """Handle a call of `scaled_dot_product_attention`."""
        options: dict[str, Any] = {} if scale is None else {"scale": scale}  # pass on only what the model passed
        options |= {"enable_gqa": True} if enable_gqa else {}
        call = functools.partial(function, query, key, value, attn_mask, dropout_p, is_causal, **options)
        fields: dict[str, Any] = {"mask": attn_mask, "causal": is_causal, "scale": scale or query.shape[-1] ** -0.5}
        return self._report(query, key, value, call, dropout=dropout_p, **fields)

    def run_kernel(
        self, function: Callable[..., Any], query: Tensor, key: Tensor, value: Tensor, call: KernelCall
    ) -> Any:
        """Handle a call of another package's kernel. The sequences that it packs are shown one after the other."""
        segments, locator = self._segments(call), self.watcher.locator
        with locator.untraced():
            result = self._show_segments(call, segments, functools.cache(lambda: function(query, key, value, call)))
        locator.attended(tensors_in([result])[0], call.operands[0])
        return result

    def _show_segments(self, call: KernelCall, segments: Sequence[Segment], compute: Callable[[], Any]) -> Any:
        outputs = [self._show_segment(call, segment, compute, len(segments) > 1) for segment in segments]
        replaced = [(segment, x) for segment, x in zip_strict(segments, outputs) if x is not None]
        if call.options.keys() & {"score_mod", "block_mask"}:
            self.watcher.finish_layer()  # its functions may read state that the model changes next
        if not replaced:
            return compute()
        result = call.blank_result() if len(replaced) == len(segments) else compute()
        if result is None:
            with observing():  # only for the form of its result
                result = compute()
        if len(tensors_in([result])) > 1:
            warnings.warn(
                f"{call.name} also returns its log-sum-exp, which stays that of the unchanged attention. The kernel "
                "still runs on all heads, so no time is saved.",
                stacklevel=1,
            )
        output = tensors_in([result])[0].clone()
        for segment, replacement in replaced:
            part = call.part_of(output, segment)
            part.copy_(replacement.reshape(part.shape))
        return output if isinstance(result, Tensor) else (output, *result[1:])

    def _segments(self, call: KernelCall) -> list[Segment]:
        """Return the sequences of a call as the declared layout describes them: one by one, as a batch, or as one."""
        declared = self.watcher.declared_tokens()
        if isinstance(declared, Tokens) and len(call.spans) > 1 and call.spans[-1][0].stop == declared.count:
            return [call.joined()]
        return call.segments(batched=not isinstance(declared, list))

    def _show_segment(self, call: KernelCall, segment: Segment, compute: Callable[[], Any], is_packed: bool) -> Any:
        fields = dict(segment.as_torch or {"score_rows": functools.partial(_scores_of_rows, segment)})
        query, key, value = segment.query, segment.key, segment.value
        if call.token_axis == 1 and call.operands[0].ndim == 3:  # the heads are in the batch axis
            query, key, value = query[:, 0], key[:, 0], value[:, 0]
            fields["mask"] = None if fields.get("mask") is None else fields["mask"][:, 0]
        fields |= {"scale": segment.scale, "dropout": call.options.get("dropout_p", 0.0), "is_packed": is_packed}
        return self.watcher.show(query, key, value, lambda: call.part_of(tensors_in([compute()])[0], segment), **fields)

    def normalise(self, function: Callable[..., Tensor], *args: Any, **kwargs: Any) -> Tensor:
        """Keep the scores of a softmax over the last product."""
        output = function(*args, **kwargs)
        if self.product is not None:
            query, key = self.product
            scores = args[0] if args else next(iter(kwargs.values()))
            axis = args[1] if len(args) > 1 else kwargs.get("dim", kwargs.get("axis", 0))
            if scores.shape[-2:] == (query.shape[-2], key.shape[-2]) and axis in (-1, scores.ndim - 1):
                self.softmax = query, key, scores
        return output

    def multiply(self, function: Callable[..., Tensor], *args: Any, **kwargs: Any) -> Tensor:
        """Report the attention that a matrix product completes, or else remember the product's factors."""
        call = functools.partial(function, *args, **kwargs)
        factors = tensors_in([*args, *(value for name, value in kwargs.items() if name in OPERANDS)])[-2:]
        products = _products_of_einsum(*args) if function.__name__ == "einsum" else _products(*factors)
        if self.softmax is not None:
            query, key, scores = self.softmax
            for left, right, axes in products:
                if left.shape[-2:] == scores.shape[-2:] and left.numel() == scores.numel():
                    self.softmax = None
                    output = self._report(query, key, right, call, axes, logits=scores, scale=1.0)
                    return output if kwargs.get("out") is None else kwargs["out"].resize_as_(output).copy_(output)
        for left, right, axes in products:
            if axes == sorted(axes):
                self.product = left, right.mT
        return call()

    def _report(
        self,
        query: Tensor,
        key: Tensor,
        value: Tensor,
        call: Callable[[], Tensor],
        axes: Sequence[int] = (),
        **fields: Any,
    ) -> Tensor:
        """Report an attention call to the watcher. `axes` permutes its output, if that is not laid out as "... n e"."""
        compute, locator = functools.cache(call), self.watcher.locator
        is_moved = list(axes) != sorted(axes)

        def in_order(output: Tensor) -> Tensor:
            return output.permute([axes.index(axis) for axis in range(len(axes))]) if is_moved else output

        with locator.untraced():
            output = self.watcher.show(query, key, value, lambda: in_order(compute()), **fields)
            if output is None:
                output = compute()
            else:
                output = output.reshape(*query.shape[:-1], value.shape[-1])
                output = output.permute(*axes).contiguous() if is_moved else output
        locator.attended(in_order(output), query, value)
        return output

    def read_values(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Report values that leave torch without an operator, which the tracer would not see."""
        self.watcher.locator.tracer.note_read(args)
        return function(*args, **kwargs)

    def project_and_attend(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Run the function behind `nn.MultiheadAttention` so that its inner calls are intercepted."""
        with self:
            return without_override(function)(*args, **kwargs)


HANDLERS: Mapping[str, Callable[..., Any]] = {
    "scaled_dot_product_attention": AttentionMode.attend,
    "fused_attention": AttentionMode.run_kernel,
    **dict.fromkeys(("softmax", "special_softmax"), AttentionMode.normalise),
    **dict.fromkeys(("matmul", "__matmul__", "linalg_matmul", "bmm", "baddbmm", "einsum"), AttentionMode.multiply),
    **dict.fromkeys(("tolist", "numpy", "__array__", "__dlpack__"), AttentionMode.read_values),
    "multi_head_attention_forward": AttentionMode.project_and_attend,
}
"""The handler of each intercepted torch function, by name."""


def _scores_of_rows(segment: Segment, rows: Tensor) -> Tensor:
    """Return the scores of some queries. Hidden keys are lowered by `MASKED`, as under a mask for torch's kernel."""
    products = segment.products(rows)
    scores = segment.modify(products, rows)
    return torch.where(scores.isneginf(), products + MASKED, scores)


def _in_signature_order(kwargs: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return keyword arguments with the operands first, in the order in which they would be passed by position."""
    return {**{name: kwargs[name] for name in OPERANDS if name in kwargs}, **kwargs} if len(kwargs) > 1 else kwargs


class Product(NamedTuple):
    """A matrix product, "... n i" by "... i m", and for each axis of the function's output which one of these it is."""

    left: Tensor
    right: Tensor
    axes: list[int]


def _products(left: Tensor, right: Tensor) -> list[Product]:
    """Return the product of two batches of matrices, and the same transposed; nothing for other factors."""
    if right.ndim < 3 or left.ndim < 2:
        return []
    *batch, row, column = range(max(left.ndim, right.ndim))
    return [Product(left, right, [*batch, row, column]), Product(right.mT, left.mT, [*batch, column, row])]


def _products_of_einsum(equation: Any, *operands: Any) -> list[Product]:
    """Return the matrix product that an einsum stands for, and the same transposed; nothing for other sums."""
    if not isinstance(equation, str):
        return []
    if operands and isinstance(operands[0], (list, tuple)):
        operands = tuple(operands[0])
    inputs, _, output = _without_ellipsis(equation.replace(" ", ""), operands).partition("->")
    sides = list(zip(inputs.split(","), operands))
    if len(sides) != 2 or len(output) < 3:
        return []
    product = _product_of_sides(sides[0], sides[1], output)
    transposed = _product_of_sides(sides[1], sides[0], output)
    return [] if product is None or transposed is None else [product, transposed]


def _without_ellipsis(equation: str, operands: Sequence[Tensor]) -> str:
    """Return an einsum's equation with unused letters for the axes that "..." stands for."""
    inputs, arrow, output = equation.partition("->")
    unused = "".join(letter for letter in string.ascii_letters if letter not in equation)
    terms = inputs.split(",")
    counts = [operand.ndim - len(term.replace("...", "")) for term, operand in zip(terms, operands)]
    shared = unused[: max(counts, default=0)]
    terms = [term.replace("...", shared[len(shared) - count :]) for term, count in zip(terms, counts)]
    return ",".join(terms) + arrow + output.replace("...", shared)


def _product_of_sides(first: tuple[str, Tensor], second: tuple[str, Tensor], output: str) -> Product | None:
    """Return the matrix product of two operands, each with the letters of its axes; None if it is not one."""
    (letters, left), (others, right) = first, second
    batch = "".join(letter for letter in output if letter in letters and letter in others)
    row = "".join(set(letters) - set(others))
    column = "".join(set(others) - set(letters))
    inner = "".join(set(letters) & set(others) - set(output))
    in_order = [letter for letter in letters if letter in batch] == list(batch)
    if not in_order or [len(row), len(column), len(inner)] != [1, 1, 1] or {*batch, row, column} != set(output):
        return None
    return Product(
        torch.einsum(f"{letters}->{batch}{row}{inner}", left),
        torch.einsum(f"{others}->{batch}{inner}{column}", right),
        [f"{batch}{row}{column}".index(letter) for letter in output],
    )


@functools.cache
def without_override(function: FunctionType) -> FunctionType:
    """Return a copy of a torch function that bypasses `__torch_function__` dispatch."""
    names = {**function.__globals__, "has_torch_function": lambda _: False}
    return FunctionType(function.__code__, names, function.__name__, function.__defaults__, function.__closure__)
