"""Show a recorder what torch runs: operators, fused kernels, and the values that leave PyTorch."""

from __future__ import annotations

import contextlib
import functools
import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import ModuleType
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode

from ...attention.capture.fused.calls import KernelCall, fused_attention
from ...attention.capture.fused.interception import operator_call, unread_kernel
from ...attention.capture.interception import without_override
from ...attention.observing import IS_OBSERVING
from ...attention.tensors import tensors_in
from ...core.observer.patching import patched
from ...core.versions.pytorch import is_composite
from ...errors import UserError
from .. import formulas
from ..trace.records import ATTENTION, CPU, EFFICIENT, EXPORT, FLASH, LITERAL, OUTSIDE
from .arguments import UNKNOWN_ARGUMENTS, Arguments, layout_of
from .autograd import with_saved_tensors
from .masks import kind_of_kernel, kind_of_lengths
from .meta_device import FROM_DATA, holds_meta, is_view, needs_values
from .recorder import Recorder

CallOpener = Callable[[str], "contextlib.AbstractContextManager[Any]"]
TRITON = "triton.runtime.jit"
METADATA = frozenset(
    ("__get__", "size", "dim", "numel", "stride", "element_size", "is_floating_point", "is_contiguous")
)
"""Frequent torch functions that compute nothing."""
_COMPOSITE = torch._C.DispatchKey.CompositeImplicitAutograd
_RMS_NORMS = [getattr(owner, "rms_norm") for owner in (torch, F) if hasattr(owner, "rms_norm")]  # noqa: B009
_SEQUENCE_LENGTHS = ("cu_seqlens_q", "cu_seqlens_k", "seqused_q", "seqused_k")
_SHARES_MEMORY = frozenset(
    ("numpy", "__array__", "__dlpack__", "data_ptr", "untyped_storage", "storage", "__reduce_ex__", "share_memory_")
)
"""The methods after which other code may read a tensor at any time."""
_COPIES_VALUES = frozenset(
    ("tolist", "item", "__float__", "__int__", "__bool__", "__index__", "__format__", "__repr__")
)
_READS_ALL = ("numpy", "__array__", "tolist")


@contextlib.contextmanager
def recording_thread(recorder: Recorder, open_call: CallOpener | None = None) -> Iterator[None]:
    """Record what this thread computes within the calls of a recorder.

    `open_call` gets the name of each operator that runs outside them, and returns the block of a call for it.
    """
    with _Functions(recorder), _Operators(recorder, open_call):
        yield


def above_other_modes(recorder: Recorder) -> contextlib.AbstractContextManager[Any]:
    """Return a block in which the recorder sees real operators before the program's own dispatch modes rewrite them."""
    return _Operators(recorder) if torch._C._len_torch_dispatch_stack() > 1 else contextlib.nullcontext()


class _Operators(TorchDispatchMode):
    supports_higher_order_operators = True

    def __init__(self, recorder: Recorder, open_call: CallOpener | None = None) -> None:
        super().__init__()
        self.recorder = recorder
        self._open_call = open_call

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return os.environ.get("TORCHDYNAMO_DISABLE") != "1"  # skipping imports the compiler, which takes seconds

    @property
    def allows_other_operators(self) -> bool:
        return self.recorder.allows_other_operators

    def __torch_dispatch__(
        self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        recorder = self.recorder
        if self._open_call and recorder.frame is None and recorder.is_in_program and not is_view(func):
            with self._open_call(formulas.name_of(func)):
                return self._dispatch(func, args, kwargs or {})
        return self._dispatch(func, args, kwargs or {})

    def _dispatch(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        recorder = self.recorder
        if not recorder.is_recording or func.namespace in ("prim", "profiler"):
            is_in_kernel = recorder.thread.phase == "kernel" and not IS_OBSERVING.get()
            return recorder.device.execute(func, args, kwargs) if is_in_kernel else func(*args, **kwargs)
        # In inference mode, functions such as conv2d and linear arrive whole.
        if (autocast := recorder.device.autocast) and autocast.applies_to(func, args):
            with self:
                return autocast.call(func, func, args, kwargs)
        if is_composite(func) and not formulas.has_formula(func):
            with self:
                return func._op_dk(_COMPOSITE, *args, **kwargs)
        return recorder.run_operator(func, args, kwargs)


class _Functions(TorchFunctionMode):
    """Sees what is lost on the way to the operators: attention with its masks, and reads of values."""

    def __init__(self, recorder: Recorder) -> None:
        super().__init__()
        self.recorder = recorder

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        recorder = self.recorder
        name = getattr(func, "__name__", "")
        if name in METADATA or not recorder.is_recording:
            return func(*args, **kwargs)
        thread = recorder.thread
        outer = thread.function, thread.origin
        thread.function, thread.origin = name, LITERAL if _has_only_literals(func, args) else OUTSIDE
        try:
            return self._call(func, name, args, kwargs)
        finally:
            thread.function, thread.origin = outer

    def _call(self, func: Any, name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        recorder = self.recorder
        if func is fused_attention:
            kernel_call = args[3]
            return self._run_kernel(kernel_call, lambda: func(*args))
        if (call := operator_call(func, args, kwargs)) is not None:
            return self._run_kernel(call, call.dispatch)
        self._note_unread_kernel(func, args)
        if func is F.scaled_dot_product_attention:
            return self._run_attention(*args, **kwargs)
        if func is F.multi_head_attention_forward:
            with self:
                return without_override(func)(*args, **kwargs)
        if func in _RMS_NORMS and recorder.device.fuses_rms_norm and args and args[0].is_meta:
            return self._run_rms_norm(*args, **kwargs)
        if name in _SHARES_MEMORY or name in _COPIES_VALUES:
            _export(recorder, args[0], name)
        return func(*args, **kwargs)

    def _note_unread_kernel(self, func: Any, args: Sequence[Any]) -> None:
        kernel, is_known = unread_kernel(func, sys._getframe(3))
        if kernel:
            with self.recorder.hidden():
                if is_known or layout_of(args[0], CPU).holds_features:
                    self.recorder.record(f"kernel in {kernel}", None, UNKNOWN_ARGUMENTS if is_known else Arguments())

    def _run_kernel(self, call: KernelCall, run: Callable[[], Any]) -> Any:
        """Run a fused attention kernel of another package, and count it from its arguments."""
        recorder = self.recorder
        with recorder.hidden():
            is_meta = call.operands[0].is_meta
            if is_meta and call.blank_result() is None and "::" not in call.name:
                raise needs_values(f"calls {call.name}, which needs values")
            for option in call.options.keys() & _SEQUENCE_LENGTHS:
                call.options[option] = recorder.device.with_values(call.options[option])
            try:
                name, flops, kind = call.name, recorder.masks.count_kernel(call), str(kind_of_kernel(call))
            except UserError:  # its arguments cannot be read
                name, flops, kind = f"attention in {call.name}", None, ""
        with recorder.in_phase("kernel"):
            output = call.blank_result() if is_meta else None
            output = run() if output is None else with_saved_tensors(output, call.operands)
        with recorder.hidden():
            others = [x for key, x in call.options.items() if key not in ("q", "k", "v", "qkv", "kv")]
            recorder.record(name, flops, Arguments([*call.operands, *tensors_in(others)], tensors_in([output])), kind)
        return output

    def _run_attention(self, query: Tensor, key: Tensor, value: Tensor, *args: Any, **kwargs: Any) -> Tensor:
        """Run torch's attention. On meta tensors, that would store all scores even where a GPU has a fused kernel."""
        recorder = self.recorder
        if query.is_nested:
            return F.scaled_dot_product_attention(query, key, value, *args, **kwargs)
        args = (query, key, value, *args)
        if recorder.device.autocast:
            args, kwargs = recorder.device.autocast.cast_arguments(ATTENTION, args, kwargs)
            query, key, value = args[:3]
        with recorder.hidden():
            recorder.masks.note_dense(*args, **kwargs)
            kind = kind_of_lengths(query, key)
            operands = tensors_in([*args, *kwargs.values()])
            backends = recorder.device.attention_backends(*args, **kwargs) if holds_meta(operands) else []
            if FLASH in backends or EFFICIENT in backends:
                output = with_saved_tensors(_blank_attention(query, value), operands)
                arguments = Arguments(operands, [output], traits=tuple(backends))
                recorder.record(ATTENTION, formulas.attention_flops(operands, [output]), arguments, kind)
                return output
        recorder.thread.attention = kind
        try:
            return F.scaled_dot_product_attention(*args, **kwargs)
        finally:
            recorder.thread.attention = ""

    def _run_rms_norm(self, x: Tensor, normalized_shape: Sequence[int], weight: Any = None, eps: Any = None) -> Tensor:
        """Record `torch.rms_norm` as the one kernel that it is on CUDA."""
        (x, weight), _ = self.recorder.device.autocast.cast_arguments("rms_norm", (x, weight), {})
        with self.recorder.hidden():
            output = x.clone(memory_format=torch.contiguous_format)  # which keeps the traced positions of tokens
            operands = tensors_in([x, weight])
            output = with_saved_tensors(output, operands)
            options = (("normalized_shape", tuple(normalized_shape)),)
            self.recorder.record("rms_norm", None, Arguments(operands, [output], options))
        return output


def _has_only_literals(func: Any, args: Sequence[Any]) -> bool:
    """Return whether the tensors that a torch function makes without an operator come from Python's numbers."""
    if func not in FROM_DATA or not args:
        return func is Tensor.__getitem__ or func is Tensor.__setitem__
    data = args[-1]
    while isinstance(data, (list, tuple, range)) and data:
        data = data[0]
    return isinstance(data, (int, float, complex))


def _export(recorder: Recorder, tensor: Tensor, method: str) -> None:
    """Record that a method hands the values of a tensor, or its memory, to other code."""
    with recorder.hidden():
        if method in _READS_ALL:
            recorder.device.read(tensor)
        options = (("shares_memory", (int(method in _SHARES_MEMORY),)),)
        recorder.record(EXPORT, None, Arguments([tensor], options=options))


@contextlib.contextmanager
def recording_dlpack(recorder: Recorder) -> Iterator[None]:
    """Record the calls of `to_dlpack` in a block. No mode sees them, so it is replaced wherever it was imported."""
    original = torch._C._to_dlpack

    def to_dlpack(tensor: Tensor, *args: Any, **kwargs: Any) -> Any:
        if recorder.is_in_program:
            _export(recorder, tensor, "__dlpack__")
        return original(tensor, *args, **kwargs)

    with contextlib.ExitStack() as undo:
        for module in list(sys.modules.values()):
            if type(module) is ModuleType and vars(module).get("to_dlpack") is original:
                undo.enter_context(patched(module, {"to_dlpack": to_dlpack}))
        yield


def _blank_attention(query: Tensor, value: Tensor) -> Tensor:
    """Return a meta tensor with the shape and the memory layout of a fused kernel's output."""
    if query.shape[-1] == value.shape[-1] and query.stride(-1) == 1:
        return torch.empty_like(query, device="meta")
    return query.new_empty((*query.shape[:-1], value.shape[-1]), device="meta")


def recording_triton(
    recorder: Recorder, open_call: CallOpener | None = None
) -> contextlib.AbstractContextManager[None]:
    """Return a block in which the launches of Triton kernels are recorded. On shapes, they are not run.

    What such a kernel does is not known, so it is taken to read and write all its tensors. See `recording_thread`
    for `open_call`.
    """
    interface = getattr(sys.modules.get(TRITON), "KernelInterface", None)
    if interface is None:
        return contextlib.nullcontext()
    with_grid = interface.__getitem__

    def launch(kernel: Any, grid: Any, /, *args: Any, **kwargs: Any) -> Any:
        if not recorder.is_in_program:
            return with_grid(kernel, grid)(*args, **kwargs)
        tensors = tensors_in([*args, *kwargs.values()])
        with recorder.in_phase("hidden"):
            result = None if any(tensor.is_meta for tensor in tensors) else with_grid(kernel, grid)(*args, **kwargs)
        while hasattr(kernel, "fn"):  # an autotuner holds the kernel, which holds the Python function
            kernel = kernel.fn
        name = f"triton::{kernel.__name__}"
        with open_call(name) if open_call and recorder.frame is None else contextlib.nullcontext(), recorder.hidden():
            for tensor in tensors:
                recorder.device.forget(tensor)
            flops = formulas.registered_flops(name, [*args, *kwargs.values()], [])
            recorder.record(name, flops, Arguments(tensors, tensors))
        return result

    return patched(interface, {"__getitem__": lambda kernel, grid: functools.partial(launch, kernel, grid)})
