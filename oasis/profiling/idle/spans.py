"""Find the steps at which each storage is held although nothing needs it.

The first rule in `Usages` that applies to a storage decides. No rule covers the steps up to the last one at which
unknown code may have touched it.
"""

import functools
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from oasis.profiling.gpu.estimate import Scope
from oasis.profiling.idle.stages import Stages, weights_in
from oasis.profiling.trace import records
from oasis.profiling.trace.records import AUTOCAST, AUTOGRAD, GPU
from oasis.profiling.trace.steps import Dependence, Step, Storage

NEVER_READ, HELD, PARTLY_READ, IDLE_WEIGHTS = "never read", "held after the last read", "partly read", "idle weights"
CONVERTED = "converted after the upload"
KINDS = (NEVER_READ, HELD, PARTLY_READ, IDLE_WEIGHTS, CONVERTED)
NEXT_CLIP, LONGER_CLIP, OTHER_INPUT = "by the next clip", "by a longer clip", "perhaps by another input"
MAYBE_NEXT_CLIP = "perhaps by the next clip"
"""When idle memory is needed again."""
CAST_WEIGHTS, SAVED_FOR_BACKWARD, CHECKPOINT = "cast weights", "saved for backward", "checkpoint"
"""The causes of idle memory that have advice of their own."""
SMALL_PART = 0.25
"""A tensor is partly read once all later steps together touch at most this share of it."""


class Span(NamedTuple):
    """Some bytes of a storage are idle at some steps. Negative bytes are the copy that is needed to free the rest.

    Attributes:
        last_read: The last step that reads the storage.
        needed_again: When it is needed after this run, or "" if never.
        is_weight: Whether it holds parameters or a buffer that were loaded, and not computed by the model.
        cause: Why it is held, or "" if that is not known.
        unit: The stage that would move idle weights, if they are the model's.
    """

    storage: Storage
    kind: str
    steps: range
    bytes: int
    last_read: Step | None
    needed_again: str = ""
    is_weight: bool = False
    cause: str = ""
    unit: str = ""


@dataclass(eq=False, slots=True)
class Usage:
    """What a run does with one storage.

    Attributes:
        life: The steps at which it is alive, and unknown code cannot touch it any more.
        touches: The steps that have it as an operand or a result.
        reads: Those that read its values.
    """

    storage: Storage
    life: range
    touches: list[Step] = field(default_factory=list)
    reads: list[Step] = field(default_factory=list)

    @property
    def is_fully_known(self) -> bool:
        """Whether no unknown code runs while it is alive."""
        return self.life.start == self.storage.born

    @property
    def after_last_touch(self) -> range:
        """The rest of its life."""
        return range(max([self.life.start, *(step.index + 1 for step in self.touches[-1:])]), self.life.stop)

    @property
    def is_loaded(self) -> bool:
        """See `is_loaded`."""
        return is_loaded(self.storage)

    @property
    def source(self) -> object:
        """The place that made or loaded it, or None if that is not known."""
        step = self.storage.maker or next((x for x in self.touches if _is_part_of_loading(x, self.storage)), None)
        return step and (step.line, step.call.caller.part, step.module)

    @property
    def uses(self) -> list[Step]:
        """The steps that need weights on their device: all but those that load them, or take them off the GPU."""
        return [
            step
            for step in self.touches
            if self.storage in step.operands and not (step.overwrites_weight or _sends_to_host(step))
        ]

    def span(self, kind: str, steps: range, needed_again: str = "", **fields: object) -> Span:
        """Return a span in which the whole storage is idle."""
        span = Span(self.storage, kind, steps, self.storage.bytes, next(reversed(self.reads), None), needed_again)
        return span._replace(**fields)  # type: ignore[arg-type]


class Usages:
    """The usage of each storage on a run's device, and the facts about the whole run that the rules need."""

    def __init__(self, scope: Scope, stages: Stages) -> None:
        run = scope.run
        self.scope = scope
        self.stages = stages
        self.of: dict[Storage, Usage] = {}
        device = run.device
        for storage in (storage for storage in scope.storages if storage.device == device and storage.bytes):
            opaque = run.last_opaque_step(storage)
            end = len(run.steps) if storage.freed is None else storage.freed
            self.of[storage] = Usage(storage, range(opaque.index + 1 if opaque else storage.born, end))
        for step in run.steps:
            for storage in self.of.keys() & {*step.operands, *step.results}:
                self.of[storage].touches.append(step)
                if storage in step.reads and not _is_part_of_loading(step, storage):
                    self.of[storage].reads.append(step)
        in_model = [step.index for step in run.steps if scope.part_of(step) is not None] or [0]
        self._model = range(in_model[0], in_model[-1] + 1)
        self._has_input = run.has_input
        self._returned = {x for call in run.calls for module in call.module_calls[:1] for x, _ in module.returned}
        self._used_unseen = {weight for call in run.calls for weight in call.used}
        read = [usage for usage in self.of.values() if usage.reads]
        self._lines_with_reads = {usage.source for usage in read}
        self._checkpoints = {usage.source for usage in read if _only_fills_weights(usage)}

    def spans(self) -> list[Span]:
        """Return when the storages are idle."""
        spans: list[Span] = []
        for usage in self.of.values():
            if not self.is_reachable_from_outside(usage):
                found = self._spans_of_weight(usage) if usage.is_loaded else self._spans_of_tensor(usage)
                spans += (span for span in found if span.steps and span.bytes)
        return spans

    def _spans_of_weight(self, usage: Usage) -> Iterable[Span]:
        if not usage.is_fully_known:  # unknown code may need it, in this clip and in the next
            return ()
        if not usage.uses:
            return self.unused_weight(usage)
        if not self.is_copied_weight(usage):
            return self.weight_between_stages(usage)
        return self.converted_weight(usage) if self.is_converted_after_upload(usage) else self.copied_weight(usage)

    def _spans_of_tensor(self, usage: Usage) -> Iterable[Span]:
        if self.is_interface_of_module(usage):
            return ()
        if self.is_checkpoint(usage):
            return self.checkpoint(usage)
        if usage.storage.maker is None:  # no operator made it
            return ()
        if self.scope.run.backward is not None and self.is_kept_by_autograd(usage):  # the backward pass needs it
            return ()
        if self.is_cached_by_autocast(usage):
            return self.cached_cast(usage)
        if self.is_kept_by_autograd(usage):
            return self.saved_tensor(usage)
        if not usage.reads:
            return self.unread_tensor(usage)
        return self.overwritten_state(usage) if self.is_overwritten_at_last(usage) else self.read_tensor(usage)

    @functools.cached_property
    def shared_weights(self) -> dict[str, Step]:
        """The units that cannot move, each with a step outside it that needs one of its weights or a cast of it."""
        steps: dict[str, Step] = {}
        for usage in (usage for usage in self.of.values() if usage.is_loaded or self.is_cached_by_autocast(usage)):
            for unit in self.stages.holders_of(usage.storage) - steps.keys():
                outside = (step for step in self._uses_in_model(usage) if self.stages.running_unit(step) != unit)
                if step := next(outside, None):
                    steps[unit] = step
        return steps

    def _uses_in_model(self, usage: Usage) -> list[Step]:
        return [step for step in usage.uses if self.scope.part_of(step) is not None]

    # The conditions of the rules

    def is_reachable_from_outside(self, usage: Usage) -> bool:
        """It shares its memory, or holds weights that a kernel reads where no operator shows them."""
        return usage.storage.is_shared or not self._used_unseen.isdisjoint(usage.storage.weights)

    def is_copied_weight(self, usage: Usage) -> bool:
        """It was loaded, and only served to compute other weights outside all modules."""
        is_only_copied = all(step.is_on_weights and step.call.caller.kind != "module" for step in usage.uses)
        return is_only_copied and not self._uses_in_model(usage)

    def is_converted_after_upload(self, usage: Usage) -> bool:
        """It came from the host, and was only converted to a narrower dtype, which then took its place."""
        if not (_is_upload(usage.storage) and len(usage.uses) == 1):
            return False
        (use,) = usage.uses
        is_replaced = usage.life.stop <= use.index + 2
        return is_replaced and use.operator.name == "_to_copy" and use.results[0].bytes < usage.storage.bytes

    def is_interface_of_module(self, usage: Usage) -> bool:
        """It is an input or a result of the recorded module, or what that keeps for its next call."""
        return not self.scope.is_script and (usage.storage.freed is None or usage.storage in self._returned)

    def is_checkpoint(self, usage: Usage) -> bool:
        """It was loaded together with tensors that are copied into the model, and is used for nothing else."""
        return _only_fills_weights(usage) and usage.source in self._checkpoints

    def is_cached_by_autocast(self, usage: Usage) -> bool:
        """Autocast made it from a weight."""
        return bool(usage.storage.weights) and AUTOCAST in usage.touches[0].operator.traits

    def is_kept_by_autograd(self, usage: Usage) -> bool:
        """Autograd recorded an operator that made or read it."""
        return any(AUTOGRAD in step.operator.traits for step in usage.touches)

    def is_overwritten_at_last(self, usage: Usage) -> bool:
        """It is a state whose last values are not read."""
        return usage.touches[-1] is not usage.reads[-1] and usage.storage in usage.touches[-1].results

    # The spans of the rules

    def unused_weight(self, usage: Usage) -> Iterator[Span]:
        """It need not be loaded."""
        yield usage.span(NEVER_READ, usage.life, OTHER_INPUT, is_weight=True, last_read=None)

    def copied_weight(self, usage: Usage) -> Iterator[Span]:
        """It can be deleted."""
        after_uses = range(usage.uses[-1].index + 1, usage.life.stop)
        yield usage.span(HELD, after_uses, OTHER_INPUT, is_weight=True, last_read=usage.uses[-1])

    def converted_weight(self, usage: Usage) -> Iterator[Span]:
        """The narrow copy could have been uploaded instead."""
        (use,) = usage.uses
        excess = usage.storage.bytes - use.results[0].bytes
        yield usage.span(CONVERTED, range(usage.life.start, use.index), is_weight=True, bytes=excess)
        yield usage.span(CONVERTED, range(use.index, usage.life.stop), is_weight=True)

    def weight_between_stages(self, usage: Usage) -> Iterator[Span]:
        """It can move with the unit that holds and uses it, or between the calls of a metric."""
        uses = usage.uses
        if in_model := self._uses_in_model(usage):
            unit = self.stages.running_unit(in_model[0])
            if unit in self.shared_weights or unit not in self.stages.holders_of(usage.storage):
                return
            others = (step for step in uses if self.scope.part_of(step) is None)
            busy = [*self.stages.intervals_of(unit), *(range(step.index, step.index + 1) for step in others)]
        elif any(step.call.caller.kind == "module" for step in uses):
            unit = ""
            busy = [range(call.steps[0].index, call.steps[-1].index + 1) for call in {step.call for step in uses}]
        else:
            return
        for gap in _gaps(usage.life, busy):
            yield usage.span(IDLE_WEIGHTS, gap, NEXT_CLIP, is_weight=True, last_read=uses[-1], unit=unit)

    def checkpoint(self, usage: Usage) -> Iterator[Span]:
        """It need not be on the GPU at all, and on the CPU it can be deleted."""
        yield usage.span(HELD, usage.life if usage.storage.device == GPU else usage.after_last_touch, cause=CHECKPOINT)

    def cached_cast(self, usage: Usage) -> Iterator[Span]:
        """Without the cache, it would be made again for each call of its layer."""
        busy = [range(step.index, step.index + 1) for step in usage.touches]
        for gap in _gaps(usage.life, busy):
            yield usage.span(HELD, gap, cause=CAST_WEIGHTS)

    def saved_tensor(self, usage: Usage) -> Iterator[Span]:
        """Without autograd, it would be freed, unless the next clip needs it."""
        if self._need_of_next_clip(usage) == NEXT_CLIP:
            yield from self.read_tensor(usage) if usage.reads else ()
        else:
            yield usage.span(HELD, usage.after_last_touch, cause=SAVED_FOR_BACKWARD)

    def unread_tensor(self, usage: Usage) -> Iterator[Span]:
        """It need not be kept. If the same line made others that were read, it is the state of the last chunk."""
        is_state = usage.source in self._lines_with_reads
        needed_again = self._need_of_next_clip(usage) and MAYBE_NEXT_CLIP
        kind = NEVER_READ if usage.is_fully_known else HELD
        yield usage.span(kind, usage.after_last_touch, needed_again or (LONGER_CLIP if is_state else ""))

    def overwritten_state(self, usage: Usage) -> Iterator[Span]:
        """The last chunk need not write it."""
        needed_again = MAYBE_NEXT_CLIP if self._need_of_next_clip(usage) else LONGER_CLIP
        yield usage.span(NEVER_READ, usage.after_last_touch, needed_again)

    def read_tensor(self, usage: Usage) -> Iterator[Span]:
        """It can be freed after its last read, and most of it as soon as only a small part is read."""
        storage, needed_again = usage.storage, self._need_of_next_clip(usage)
        last_whole, part = _last_whole_touch(storage, usage.touches)
        if not part or last_whole.index < usage.life.start:
            yield usage.span(HELD, usage.after_last_touch, needed_again)
            return
        start = last_whole.index
        of_rest = {NEXT_CLIP: LONGER_CLIP}.get(needed_again, needed_again)
        if not (last_whole is storage.maker and self._is_constant(storage)):  # a table can be made smaller
            yield usage.span(PARTLY_READ, range(start, start + 1), of_rest, bytes=-part)
            start += 1
        yield usage.span(PARTLY_READ, range(start, usage.life.stop), of_rest, bytes=storage.bytes - part)
        yield usage.span(HELD, usage.after_last_touch, needed_again, bytes=part)

    def _need_of_next_clip(self, usage: Usage) -> str:
        """Return whether a further clip would read a tensor. Only one that outlives the model's last step can be."""
        storage = usage.storage
        if not (self.scope.is_script and storage.is_alive_at(self._model.stop)):
            return ""
        if self._is_constant(storage):
            return NEXT_CLIP
        is_state = bool(storage.maker and storage.maker.call.module_calls) and storage not in self._returned
        may_be_table = storage.dependence < Dependence.INPUT or storage.born < self._model.start
        return MAYBE_NEXT_CLIP if is_state or may_be_table else ""

    def _is_constant(self, storage: Storage) -> bool:
        return self._has_input and storage.dependence == Dependence.CONSTANT


def is_loaded(storage: Storage) -> bool:
    """Return whether a storage holds parameters or a buffer, and no module computed it, as under autocast."""
    maker = storage.maker
    is_computed = maker is not None and maker.call.caller.kind == "module" and not _is_upload(storage)
    return bool(weights_in(storage)) and not is_computed


def _only_fills_weights(usage: Usage) -> bool:
    """Return whether a tensor from a file or the host is only copied into a model, as by `load_state_dict`."""
    is_loaded = usage.storage.origin == records.CHECKPOINT or _is_upload(usage.storage)
    copies = (step.operator.name == "copy" and step.call.caller.kind != "module" for step in usage.reads)
    return is_loaded and all(copies) and all(weights_in(step.results[0]) for step in usage.reads)


def _is_upload(storage: Storage) -> bool:
    maker = storage.maker
    return maker is not None and maker.operator.name == "_to_copy" and maker.operands[0].device != storage.device


def _sends_to_host(step: Step) -> bool:
    is_copy = step.operator.name in ("_to_copy", "copy")
    return is_copy and step.operands[-1].device == GPU and all(result.device != GPU for result in step.results)


def _is_part_of_loading(step: Step, storage: Storage) -> bool:
    """Return whether a loader takes hold of the memory of a checkpoint, which it has not yet returned."""
    return storage.origin == records.CHECKPOINT and any(step.operator.option("shares_memory"))


def _gaps(life: range, busy: Iterable[range]) -> Iterator[range]:
    """Yield the intervals of a lifetime that lie outside some others."""
    start = life.start
    for steps in sorted(busy, key=lambda steps: steps.start):
        yield range(start, min(steps.start, life.stop))
        start = max(start, steps.stop)
    yield range(start, life.stop)


def _last_whole_touch(storage: Storage, touches: Sequence[Step]) -> tuple[Step, int]:
    """Return the step after which only a small part of a storage is touched, and at most how many bytes that has."""
    views: dict[object, int] = {}
    part = 0
    for step in reversed(touches):
        if storage not in step.operands:
            return step, part
        for operand, offset, layout in zip(step.operands, step.offsets, step.operator.operands, strict=True):
            if operand is storage:
                views[offset, layout] = layout.bytes
        if storage in step.results or sum(views.values()) > SMALL_PART * storage.bytes:
            return step, part
        part = sum(views.values())
    return touches[0], part
