"""Record every operator of a module or a script, on real tensors or on shapes.

A fused attention kernel of another package is one operator, which is counted from its arguments.

A module that computes outside PyTorch declares the cost of a call with a method ``external_cost(*inputs)``, which
returns an object like `oasis.networks.loading.onnx_graph.GraphCost`.
"""

from __future__ import annotations

import contextlib
import math
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Literal

import torch
from torch import Tensor, nn
from torch.nn.modules import module as module_hooks

from ...attention.observing import IS_OBSERVING
from ...attention.positions.state import reachable_tensors
from ...attention.tensors import CAST_FROM, is_backward_pass
from ...core.observer.patching import patched
from ...core.versions.pytorch import ALWAYS_CALL, HAS_FAST_PATH_SWITCH, RELEASE, WeakIdKeyDictionary
from ...errors import UserError
from .. import formulas
from ..trace import records
from ..trace.records import GPU, NONE, OTHER_THREAD, OUTSIDE, PARAMETER, PLACEHOLDER, Operator
from .arguments import UNKNOWN_ARGUMENTS, Arguments, arguments_of, layout_of
from .autograd import is_tracked
from .device import Device, cuda_switches
from .journaling import CallRecorder, Frame
from .lines import running_lines
from .masks import Masks
from .meta_device import is_view
from .snapshots import Snapshots
from .storages import LiveStorage, Storages, components_of
from .weights import Weight

Phase = Literal["model", "kernel", "hidden"]
"""Whose operators run. Those within a kernel are not recorded, and hidden ones do not even reach the device."""
_CONVERSIONS = frozenset(("", "to", "type", "type_as", "half", "bfloat16"))
"""The torch functions by which a program itself converts a tensor. Within any other, autocast does."""
_TO_NUMPY = ("numpy", "__array__")


class _ThreadState(threading.local):
    phase: Phase = "model"
    attention = ""
    """The kind of the attention kernel whose steps are running."""
    function = ""
    """The name of the running torch function."""
    origin = OUTSIDE
    """That of the tensors that appear within this function without an operator."""
    flops = 0
    """The FLOPs so far."""


class _InPhase:
    """Sets the phase of a thread for a block. It is entered for every operator, and a generator would be slower."""

    def __init__(self, thread: _ThreadState, phase: Phase, guard: Any = None) -> None:
        self._thread = thread
        self._phase = phase
        self._guard = guard

    def __enter__(self) -> None:
        self._previous = self._thread.phase
        self._thread.phase = self._phase
        if self._guard is not None:
            self._guard.__enter__()

    def __exit__(self, *error: Any) -> None:
        self._thread.phase = self._previous
        if self._guard is not None:
            self._guard.__exit__(*error)


class Recorder(CallRecorder):
    """Adds operators and their memory to the calls. `oasis.profiling.recording.modes` shows it what torch runs.

    Attributes:
        device: Runs the operators.
        steps: The number of operators so far.
        max_steps: The number at which a run that may never end is stopped by a UserError.
        snapshots: With `finds_holders`, records the variables that hold each storage.
        is_closed: Whether the recorded call has returned. Threads that outlive it are then left alone.
        allows_other_operators: See `oasis.model.memory.is_plain_inference`.
    """

    def __init__(
        self,
        device: Device | None = None,
        folder: str | None = None,
        describe: Callable[[Weight, Any], Any] | None = None,
        original: Callable[[nn.Module], nn.Module] | None = None,
        *,
        finds_holders: bool = False,
    ) -> None:
        """`original` returns the module that a wrapper or a replica stands for. See also `CallRecorder`."""
        self.device = device or Device()
        self.thread = _ThreadState()
        self.allows_other_operators = False
        self.max_steps = math.inf
        self.is_closed = False
        self._original = original
        self._finds_holders = finds_holders
        super().__init__(folder, describe)

    def restart(self) -> None:
        """Begin a new journal, as a forked process must."""
        super().restart()
        self.journal.add(records.Versions(RELEASE))
        self.steps = 0
        self.storages = Storages(self.journal, self.device)
        self.snapshots = Snapshots(self.journal, self.storages) if self._finds_holders else None
        self.masks = Masks(self.journal)
        self._external: Any = WeakIdKeyDictionary()

    def finish(self) -> None:
        """Write the last records, when the process ends."""
        with self.hidden(), self.journal.lock:
            if self.snapshots:
                self.snapshots.take()
            self.storages.record_freed()
            self.journal.add(records.Return())  # so that the file has the time of the end
            self.journal.flush()

    @property
    def is_recording(self) -> bool:
        """Whether the operators that run now are the program's own, within a call."""
        return bool(self._frames.stack) and not self.is_closed and self.is_in_program

    @property
    def is_in_program(self) -> bool:
        """Whether the program itself runs now, and not an operator, an observer, or the tracer of TorchScript."""
        return self.thread.phase == "model" and not IS_OBSERVING.get() and not torch._C._get_tracing_state()

    def in_phase(self, phase: Phase) -> _InPhase:
        """Return a block whose operators belong to a phase."""
        return _InPhase(self.thread, phase)

    def hidden(self) -> _InPhase:
        """Return a block for our own work, which no mode sees."""
        return _InPhase(self.thread, "hidden", torch._C.DisableTorchFunction())

    def track(self, tensors: Iterable[Tensor], origin: str = records.ARGUMENT) -> None:
        """Record the memory of tensors that exist already."""
        with self.hidden(), self.journal.lock:
            for tensor in tensors:
                self.storages.track(tensor, origin)

    def register_weights(self, module: nn.Module) -> list[tuple[Weight, Tensor | None]]:
        """Follow the parameters and buffers that a module itself holds now, and record their memory."""
        with self.hidden(), self.journal.lock:
            held = super().register_weights(module)
            for weight, tensor in held:
                if tensor is not None:
                    self.storages.track(tensor, weight.origin, weight.number)
        return held

    def run_operator(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run and record one of torch's operators."""
        with self.in_phase("kernel"):
            result = self.device.execute(func, args, kwargs)
        with self.hidden():
            name = formulas.name_of(func)
            if is_view(func) and name != "lift_fresh":
                is_weight = isinstance(args[0], nn.Parameter) or hasattr(args[0], CAST_FROM)
                if is_weight or name == "resize":  # a view no longer shows which weight it is
                    with self.journal.lock:
                        self._track_operand(args[0], is_applied=self._is_in_module())
                return result
            arguments = arguments_of(func, args, kwargs, result)
            if name == "topk":
                self.masks.note_selection(args[0], result[0])
            if arguments.operands or arguments.results:
                self.record(name, formulas.flops_of(func, args, kwargs, result), arguments, self.thread.attention)
            if further := [x for operand in arguments.operands for x in components_of(operand)[1:]]:
                self.record("alias", None, Arguments(further))  # as the indices of a sparse operand are read
        return result

    def record(self, name: str, flops: int | None, arguments: Arguments, attention: str = "") -> None:
        """Record an operator that has run. It must be called in a `hidden` block."""
        if self.steps >= self.max_steps:
            raise UserError(f"it was stopped after {self.steps:,} operators")
        journal = self.journal
        is_applied = bool(flops) or self._is_in_module()
        with journal.lock:
            self.storages.record_freed()
            tracked = [self._track_operand(operand, is_applied=is_applied) for operand in arguments.operands]
            written = [self.storages.track(result) for result in arguments.results]
            if written and all(storage.device == PLACEHOLDER for storage in written):
                return
            operator = Operator(
                name,
                flops,
                tuple(layout_of(x, storage.device) for x, (storage, _) in zip(arguments.operands, tracked)),
                tuple(layout_of(x, storage.device) for x, storage in zip(arguments.results, written)),
                arguments.options,
                arguments.scalars,
                (*arguments.traits, *self._traits_now(name, flops, arguments, written)),
                attention,
                arguments.reads_first_operand,
            )
            line, user_line = running_lines()
            step = records.Execute(
                journal.number_of(operator),
                journal.number_of(line),
                journal.number_of(user_line),
                tuple(storage.number for storage, _ in tracked),
                tuple(
                    0 if storage.number == NONE else int(operand.storage_offset())
                    for (storage, _), operand in zip(tracked, arguments.operands)
                ),
                tuple(weight for _, weight in tracked),
                tuple(storage.number for storage in written),
            )
            if self.snapshots:
                self._offer_snapshot(self.snapshots, operator, [storage for storage, _ in tracked], written)
            journal.add(step)
            self.steps += 1
            self.thread.flops += flops or 0

    def _offer_snapshot(
        self, snapshots: Snapshots, operator: Operator, operands: list[LiveStorage], results: list[LiveStorage]
    ) -> None:
        if operator.name == "lift_fresh":  # a loader may yet return it as a checkpoint; otherwise its first use counts
            return
        if not self._is_in_module():
            becomes_array = operator.name == records.EXPORT and self.thread.function in _TO_NUMPY
            crossing = (x for x in operands if becomes_array or (x.origin == OUTSIDE and x.holders is None))
            snapshots.at_border(sum(storage.bytes for storage in crossing), results)
        is_loading = operator.name == "_to_copy" and operands[0].weight != NONE
        if results and not is_loading:
            # Products have highs of their own, because their kernels add a workspace that is not known here.
            snapshots.at_operator(results, (self.frame and self.frame.tree.number, bool(operator.flops)))

    def _traits_now(
        self, name: str, flops: int | None, arguments: Arguments, written: Sequence[LiveStorage]
    ) -> Iterator[str]:
        """Yield the traits that an operator has by the state of torch."""
        if flops and any(storage.device == GPU for storage in written):
            yield from cuda_switches(is_convolution="conv" in name)
        if written and is_tracked(arguments.operands):
            yield records.AUTOGRAD
        if is_backward_pass():
            yield records.BACKWARD
        is_narrowed = name == "_to_copy" and arguments.results[0].element_size() < arguments.operands[0].element_size()
        if is_narrowed and self.thread.function not in _CONVERSIONS:
            yield records.AUTOCAST

    def _is_in_module(self) -> bool:
        frame = self.frame
        return frame is not None and bool(frame.running)

    def _track_operand(self, tensor: Tensor, *, is_applied: bool) -> tuple[LiveStorage, int]:
        """Return the storage of a tensor, and the number of the parameter that it is."""
        source = getattr(tensor, CAST_FROM, tensor)
        if isinstance(source, nn.Parameter):
            frame = self.frame
            weight: Weight | None = self.weights.of_parameter(source, frame.running if frame else ())
        else:
            weight = self.weights.known(source)
        if weight is None or weight.origin != PARAMETER:
            storage = self.storages.track(tensor, self.thread.origin if tensor.ndim else records.LITERAL)
            return storage, storage.weight if storage.origin == PARAMETER else NONE
        if is_applied:
            self.describe(weight, source)
        return self.storages.track(tensor, PARAMETER, weight.number), weight.number

    @contextlib.contextmanager
    def following_modules(self) -> Iterator[None]:
        """Record the calls of modules for a block, in all threads that are within a `call`."""
        with contextlib.ExitStack() as undo:
            undo.enter_context(module_hooks.register_module_forward_pre_hook(self._enter_module))
            undo.enter_context(module_hooks.register_module_forward_hook(self._leave_module, **ALWAYS_CALL))
            # The fused kernels of nn.MultiheadAttention and nn.TransformerEncoderLayer hide their products.
            if HAS_FAST_PATH_SWITCH:
                undo.enter_context(patched(torch.backends.mha, {"get_fastpath_enabled": lambda: False}))
            if swap := getattr(torch.utils, "swap_tensors", None):  # as `Module.to` moves quantised weights
                undo.enter_context(patched(torch.utils, {"swap_tensors": lambda *x: self.weights.swap(swap, *x)}))
            yield

    def _enter_module(self, called: nn.Module, args: Any) -> None:
        if (frame := self.frame) is None:
            if self._original is None and self.is_known(called):
                self.assume(OTHER_THREAD)
            return
        module = called if self._original is None else self._original(called)
        name = None
        if self.is_recording and isinstance(called, type(module)):  # a wrapper will call its module
            with self.hidden(), self.journal.lock:
                name = self._record_entry(frame, module, args)
        frame.running.append(called)
        frame.names.append(name)

    def _record_entry(self, frame: Frame, module: nn.Module, args: Any) -> str:
        name, number = self.name_of(frame, module)
        if len(args) == 1 and _is_plain_tensor(args[0]):
            self.journal.add(records.Enter(number, self.storages.track(args[0], OUTSIDE).number, tuple(args[0].shape)))
        else:
            self.journal.add(records.Enter(number))
        if packed := self.weights.packed_weight(module):  # its kernel may read the weights where no operator shows them
            self.use([(packed, None)])
        if is_external(module):
            self._record_external(module, args)
        return name

    def _record_external(self, module: Any, args: Any) -> None:
        self.device.check_external(module)
        cost = module.external_cost(*args)
        if module not in self._external:
            self._external[module] = self.weights.new(cost.parameters)
        self.use([(self._external[module], None)])
        for name, flops in cost.by_operator.items():
            self.record(name, flops, UNKNOWN_ARGUMENTS)
        for name, calls in cost.uncounted.items():
            for _ in range(calls):
                self.record(name, None, UNKNOWN_ARGUMENTS)

    def _leave_module(self, module: nn.Module, _: Any, output: Any) -> None:
        frame = self.frame
        # On torch 2.0, a module that raised an error has not been left.
        while frame is not None and any(module is other for other in frame.running):
            left = frame.running.pop()
            if frame.names.pop() is not None:
                self._record_exit(output if left is module else None)
            if left is module:
                return

    def _record_exit(self, output: Any) -> None:
        with self.hidden(), self.journal.lock:
            is_single = _is_plain_tensor(output)
            tensors = [output] if is_single else reachable_tensors([output])
            storages = tuple(self.storages.track(tensor, OUTSIDE).number for tensor in tensors)
            self.journal.add(records.Leave(storages, tuple(output.shape) if is_single else None))


def is_external(module: nn.Module) -> bool:
    """Return whether a module computes outside PyTorch, and declares its cost."""
    return hasattr(type(module), "external_cost")


def _is_plain_tensor(value: Any) -> bool:
    return isinstance(value, Tensor) and not value.is_nested
