"""Read the records of one process into a `Run`, and follow what each storage holds from step to step."""

from __future__ import annotations

import contextlib
import gc
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from oasis.profiling.names import joined, lineage
from oasis.profiling.trace import records, steps
from oasis.profiling.trace.multiply_adds import summed_products
from oasis.profiling.trace.records import EXPORT, NONE, Caller, Line, Operator

WEIGHT_OPERANDS = {"convolution": (1, 2), "cudnn_convolution": (1,), "addmm": (0, 2), "mm": (1,)}
"""The positions of the weight and the bias among the operands of a layer."""
_UNREPEATABLE = frozenset((records.NONDETERMINISTIC, records.UNINITIALISED, records.OPAQUE))


def read_run(journal: Iterable[records.Record]) -> steps.Run:
    """Read some records. Raises LookupError or ValueError if they refer to something that they lack."""
    reader = _Reader()
    with paused_collector():
        for record in journal:
            _READERS[type(record)](reader, record)
        _find_computed_weights(reader.run)
        for step in summed_products(reader.run):
            step.is_multiply_add = True
            step.module = _charged_module(step)
    reader.run.opaque_steps.sort(key=lambda step: step.index)
    return reader.run


@dataclass
class _Frame:
    """A call that has not returned, with its running modules."""

    call: steps.Call
    modules: tuple[str, ...]
    running: list[tuple[steps.ModuleCall, bool]] = field(default_factory=list)


@dataclass
class _ThreadState:
    """The open calls of a thread, and the search for attention that is written out."""

    frames: list[_Frame]
    product: tuple[int, int] = (0, 0)
    """The elements and the FLOPs of the last matrix product."""
    scores: tuple[int, int] | None = None
    """The elements and the FLOPs of a matrix product to which a softmax was applied."""

    def attention_flops(self, operator: Operator) -> int:
        """Follow an operator. Attention is a fused kernel, or a softmax between two matrix products."""
        flops = operator.flops or 0
        if operator.attention or "attention" in operator.name:
            return flops
        if operator.name in ("_softmax", "_safe_softmax") and operator.results[0].elements == self.product[0]:
            self.scores = self.product
        elif operator.name in ("bmm", "baddbmm", "mm") and operator.results:
            scores, self.scores = self.scores, None
            self.product = operator.results[0].elements, flops
            if scores and any(operand.elements == scores[0] for operand in operator.operands):
                return scores[1] + flops
        return 0


class _Reader:
    def __init__(self) -> None:
        self.run = steps.Run()
        self._numbered: dict[type, list[Any]] = defaultdict(list)
        self._unknown = steps.Storage(0, records.PLACEHOLDER, 0)
        """Stands for the memory of all tensors without a storage, such as sparse ones."""
        self._live = {NONE: self._unknown}
        self._is_new: set[steps.Storage] = set()
        self._owners: dict[int, dict[int, list[str]]] = defaultdict(dict)
        self._single: dict[int, steps.Weights] = {}
        self._captured: dict[int, list[steps.Call]] = defaultdict(list)
        outside = steps.Call(Caller(key="outside", kind="function"))
        self._threads: dict[int, _ThreadState] = defaultdict(lambda: _ThreadState([_Frame(outside, ("",))]))
        self._thread = self._threads[0]

    def number(self, record: Any) -> None:
        self._numbered[type(record)].append(record)

    def versions(self, record: records.Versions) -> None:
        self.run.torch = record.torch

    def module(self, record: records.Module) -> None:
        self.number(record)
        self.run.modules[record.tree].append(record)
        for weight in record.weights:
            self._owners[record.tree].setdefault(self.run.weights[weight].number, []).append(record.name)

    def weight(self, record: records.Weight) -> None:
        self.run.weights[record.number] = record
        self._single.setdefault(record.number, frozenset([record.number]))

    def allocate(self, record: records.Allocate) -> None:
        if storage := self._live.get(record.storage):
            storage.bytes = max(storage.bytes, record.bytes)
        else:
            storage = self._live[record.storage] = steps.Storage(record.bytes, record.device, len(self.run.steps))
            storage.first_moment = len(self.run.moments)
            self.run.storages.append(storage)
            self._is_new.add(storage)
        if record.origin:
            self._set_origin(storage, record)

    def _set_origin(self, storage: steps.Storage, record: records.Allocate) -> None:
        storage.origin = record.origin
        if record.origin == records.PARAMETER:
            storage.weights = self._single[record.weight]
        elif record.origin == records.BUFFER:
            storage.buffer = self.run.weights[record.weight].number
        if record.origin in (records.OUTSIDE, records.CHECKPOINT):
            storage.is_shared = record.origin == records.OUTSIDE
        if record.origin == records.OUTSIDE:
            storage.dependence = self._dependence_of_new_values()
        elif record.origin == records.ARGUMENT:
            storage.dependence = steps.Dependence.INPUT
        elif not (storage.writer and storage.writer.call.module_calls):  # a module may keep its state in a buffer
            storage.dependence = steps.Dependence.CONSTANT

    def _dependence_of_new_values(self) -> steps.Dependence:
        """Values from outside, and random ones, are the input. Within a module, they may as well be a table."""
        frame = self._thread.frames[-1]
        return steps.Dependence.UNKNOWN if frame.running or frame.call.caller.is_loading else steps.Dependence.INPUT

    def free(self, record: records.Free) -> None:
        storage = self._live.pop(record.storage)
        storage.freed = len(self.run.steps)
        storage.end_moment = len(self.run.moments)

    def held(self, record: records.Held) -> None:
        holders = tuple(self._numbered[records.Holder][number] for number in record.holders)
        self._live[record.storage].holders += ((len(self.run.moments), holders),)

    def snapshot(self, record: records.Snapshot) -> None:
        self.run.snapshots.append(
            steps.Snapshot(len(self.run.moments), self._numbered[Line][record.line], record.switch)
        )
        self.run.moments.append(len(self.run.steps))

    def thread(self, record: records.Thread) -> None:
        self._thread = self._threads[record.number]

    def call(self, record: records.Call) -> None:
        caller = self._numbered[Caller][record.caller]
        frames = self._thread.frames
        compiled = (frame.call.caller.key for frame in frames if frame.call.caller.kind == "compiled")
        call = steps.Call(caller, record.signature, within=next(compiled, ""), owners=self._owners[record.tree])
        if caller.kind == "graph":
            for captured in self._captured[record.graph]:
                captured.repeats += 1
                captured.within = caller.key
        elif record.graph != NONE:
            call.repeats = 0
            self._captured[record.graph].append(call)
        self.run.calls.append(call)
        frames.append(_Frame(call, (caller.path,)))

    def return_(self, _: records.Return) -> None:
        if len(self._thread.frames) > 1:  # a forked process returns from the calls of its parent
            self._thread.frames.pop()

    def enter(self, record: records.Enter) -> None:
        frame = self._thread.frames[-1]
        module = self._numbered[records.Module][record.module]
        name = joined(frame.call.caller.path, module.name)
        start = len(self.run.steps)
        argument = None if record.storage == NONE else self._value(record.storage, record.shape)
        frame.call.module_calls.append(steps.ModuleCall(name, range(start, start), argument))
        frame.running.append((frame.call.module_calls[-1], module.is_norm))
        frame.modules += (name,)

    def leave(self, record: records.Leave) -> None:
        frame = self._thread.frames[-1]
        if not frame.running:
            return
        call, _ = frame.running.pop()
        frame.modules = frame.modules[:-1]
        call.steps = range(call.steps.start, len(self.run.steps))
        call.returned = [(self._live[number], self._live[number].writer) for number in record.storages]
        if record.shape is not None:
            call.output = self._value(record.storages[0], record.shape)

    def _value(self, storage: int, shape: tuple[int, ...]) -> steps.Value:
        writer = self._live[storage].writer
        return steps.Value(None if writer is None else writer.index, shape)

    def use(self, record: records.Use) -> None:
        self._thread.frames[-1].call.used += [self.run.weights[weight].number for weight in record.weights]

    def mask(self, record: records.Mask) -> None:
        self.run.kept_pairs[record.kernel, record.rule] += record.kept
        self.run.masked_pairs[record.kernel, record.rule] += record.pairs

    def saving(self, record: records.Saving) -> None:
        self._thread.frames[-1].call.saved_flops += record.flops

    def assumption(self, record: records.Assumption) -> None:
        self.run.assumptions[record.kind].append(self._numbered[Line][record.line])

    def execute(self, record: records.Execute) -> None:
        operator = self._numbered[Operator][record.operator]
        if (len(record.operands), len(record.offsets), len(record.results)) != (
            len(operator.operands),
            len(operator.operands),
            len(operator.results),
        ):
            raise ValueError(f"{operator.name} has another number of tensors than of layouts")
        frame = self._thread.frames[-1]
        operands = tuple(map(self._live.__getitem__, record.operands))
        weights = []
        for storage, weight in zip(operands, record.weights, strict=True):
            if weight != NONE:
                storage.weights = self._single[weight]
            weights.append(storage.weights)
        step = steps.Step(
            index=len(self.run.steps),
            operator=operator,
            line=self._numbered[Line][record.line],
            user_line=self._numbered[Line][record.user_line],
            call=frame.call,
            modules=frame.modules,
            module=frame.modules[-1],
            operands=operands,
            offsets=record.offsets,
            weights=tuple(weights),
            writers=tuple(storage.writer for storage in operands),
            results=tuple(map(self._live.__getitem__, record.results)),
            is_in_norm=bool(frame.running) and frame.running[-1][1],
        )
        self._unknown.weights = steps.NO_WEIGHTS
        if frame.call.caller.kind != "module" and record.results:
            written = zip(record.operands, record.weights, strict=True)
            step.overwrites_weight = any(weight != NONE and storage in record.results for storage, weight in written)
        self._note_unknown_code(step)
        self._follow_values(step)
        if operator.flops:
            step.module = _charged_module(step)
        step.attention_flops = self._thread.attention_flops(operator)
        self.run.moments.append(step.index)
        self.run.steps.append(step)
        frame.call.steps.append(step)

    def _note_unknown_code(self, step: steps.Step) -> None:
        """Note where code whose reads and writes are not recorded runs, or gets hold of a storage."""
        operator = step.operator
        if operator.name == EXPORT:
            step.operands[0].is_shared |= any(operator.option("shares_memory"))
            return
        if records.BACKWARD in operator.traits:
            self.run.backward = self.run.backward or step
        if records.OPAQUE in operator.traits:
            self.run.opaque_steps.append(step)
        ignores_bias = operator.name in ("addmm", "baddbmm")  # with beta=0, it is usual to pass an empty one
        for storage in step.reads[1 if ignores_bias else 0 :] if step.call.caller.kind == "module" else ():
            writer = storage.writer
            is_unwritten = writer and records.UNINITIALISED in writer.operator.traits and not storage.origin
            if writer and is_unwritten and storage.bytes and not storage.weights and storage not in step.results:
                storage.dependence = steps.Dependence.UNKNOWN  # only an extension's kernel can have filled it
                self.run.opaque_steps.append(writer)

    def _follow_values(self, step: steps.Step) -> None:
        """Pass the weights and the dependence of a step's sources on to its results."""
        sources = self._sources_of(step)
        step.dependence = self._dependence_of(step.operator, sources)
        weights = _weights_behind(step, sources)
        step.is_on_weights = step.computes_weights = step.overwrites_weight or bool(weights)
        is_function = step.operator.reads_first_operand and _UNREPEATABLE.isdisjoint(step.operator.traits)
        step.is_repeatable = is_function and bool(sources) and not any(storage.is_shared for storage in sources)
        for storage in step.results:
            if storage in self._is_new and storage not in step.operands:
                storage.maker = step
            storage.writer = step
            storage.dependence = steps.Dependence.CONSTANT if step.overwrites_weight else step.dependence
            if not (step.overwrites_weight or storage is self._unknown):
                storage.weights = weights
        self._is_new.clear()

    def _dependence_of(self, operator: Operator, sources: list[steps.Storage]) -> steps.Dependence:
        """Return the dependence of an operator's results. Other code may have changed a storage that it shares."""
        levels = [storage.dependence for storage in sources]
        if records.OPAQUE in operator.traits or any(x.is_shared and not x.weights for x in sources):
            levels.append(steps.Dependence.UNKNOWN)
        if records.NONDETERMINISTIC in operator.traits:
            levels.append(self._dependence_of_new_values())
        return max(levels, default=steps.Dependence.CONSTANT)

    def _sources_of(self, step: steps.Step) -> list[steps.Storage]:
        """Return the storages whose values go into the results of a step, and take the others out of its sources."""
        sources = list(step.reads)
        for storage, layout in zip(step.results, step.operator.results, strict=True):
            keeps_old_values = storage is self._unknown or (storage.writer and layout.bytes < storage.bytes)
            if keeps_old_values and storage not in sources:
                step.writers += (storage.writer,)
                if storage.weights or storage.dependence:  # the zeros of padding leave a weight a weight
                    sources.append(storage)
        if step.operands and step.operands[0] not in sources:
            step.weights = (steps.NO_WEIGHTS, *step.weights[1:])
            step.writers = (None, *step.writers[1:])
        return sources


def _weights_behind(step: steps.Step, sources: list[steps.Storage]) -> steps.Weights:
    """Return the weights from which a step computes its results, or none if it reads anything else too."""
    if not sources or not all(storage.weights for storage in sources):
        return steps.NO_WEIGHTS
    if len(sources) == 1:
        return sources[0].weights
    return steps.NO_WEIGHTS.union(*step.weights, *(storage.weights for storage in sources))


def _find_computed_weights(run: steps.Run) -> None:
    """Of the steps on weights alone, keep `computes_weights` for those whose results no step uses as data."""
    for step in reversed(run.steps):
        if step.computes_weights:
            step.attention_flops = 0
        elif any(step.weights) and step.operator.name != EXPORT:
            of_layer = WEIGHT_OPERANDS.get(step.operator.name, ())
            for position, writer in enumerate(step.writers):
                if writer and position not in of_layer and writer.call.module_calls:
                    writer.computes_weights = False


def _charged_module(step: steps.Step) -> str:
    """Return the running module, or its layer whose weight is used without a call, as in `F.linear(x, weight)`."""
    running = step.modules[-1]
    for weights in step.weights:
        if len(weights) == 1 and (names := step.call.owners_of(min(weights))):
            return next((name for name in names if running in lineage(name)), running)
    return running


_READERS: dict[type, Any] = {
    **dict.fromkeys((Line, Operator, Caller, records.Holder), _Reader.number),
    records.Versions: _Reader.versions,
    records.Module: _Reader.module,
    records.Weight: _Reader.weight,
    records.Allocate: _Reader.allocate,
    records.Free: _Reader.free,
    records.Execute: _Reader.execute,
    records.Use: _Reader.use,
    records.Call: _Reader.call,
    records.Return: _Reader.return_,
    records.Enter: _Reader.enter,
    records.Leave: _Reader.leave,
    records.Thread: _Reader.thread,
    records.Mask: _Reader.mask,
    records.Saving: _Reader.saving,
    records.Assumption: _Reader.assumption,
    records.Held: _Reader.held,
    records.Snapshot: _Reader.snapshot,
}


@contextlib.contextmanager
def paused_collector() -> Iterator[None]:
    """Pause the garbage collector, which would walk through the millions of objects of a trace again and again."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
