"""Write the spans of a script to its trace. Where operators cannot be seen, a called module uses all its weights."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import itertools
import os
import threading
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor, nn

from ....core.versions import zip_strict
from ....core.versions.pytorch import WeakIdKeyDictionary
from ...names import joined
from ...recording.journaling import CallRecorder, Frame
from ...recording.weights import Weight
from ...trace import records
from ...trace.records import NONE, Caller
from ..part_names import LOOSE, PartChoice, is_metric
from .parts import PartFinder, is_setup, module_of, script_frames
from .reporting import Settings
from .spans import Call, Meter, Span, caller_of

SAMPLED_VALUES = 64
"""The values of each weight by which two models of one class are told apart."""


class _Numbers:
    """Numbers objects without keeping them alive."""

    def __init__(self) -> None:
        self._numbers: Any = WeakIdKeyDictionary()
        self._count = itertools.count()

    def of(self, thing: object) -> int:
        if thing not in self._numbers:
            self._numbers[thing] = next(self._count)
        return self._numbers[thing]


class WeightDescriber:
    """Says which model holds a weight, so that `scripts.weights` can recognise it in other processes."""

    def __init__(self, parts: PartFinder) -> None:
        self._parts = parts
        self._models = _Numbers()
        self.variables: dict[int, str] = {}
        """The names of the models, which hold until the script goes on."""

    def __call__(self, weight: Weight, tensor: Tensor | None) -> records.Weight:
        """Return the record of a weight, with a sample of its values if it gets them."""
        record = records.Weight(weight.number, weight.size, sample="" if tensor is None else _sample_of(tensor))
        if weight.module is None or (module := weight.module()) is None:
            return record
        (_, root), *below = self._parts.lineage(module)
        model = self._models.of(root)
        if model not in self.variables:
            self.variables[model] = self._parts.name_of_root(root)
        name = joined(*(child for child, _ in below), weight.name)
        return record._replace(model=model, type=type(root).__name__, variable=self.variables[model], name=name)


class SpanRecorder(Meter):
    """Records each span as a call."""

    is_active = True

    def __init__(self, settings: Settings, parts: PartFinder, recorder: CallRecorder, describer: WeightDescriber):
        self.recorder = recorder
        self._parts = parts
        self._describer = describer
        self._choice = PartChoice(**settings["parts"])
        self._callers: dict[str, Caller] = {}
        self._graphs = _Numbers()
        os.register_at_fork(after_in_child=recorder.restart)
        self._name_weights_that_move()

    def __call__(self, span: Span, call: Call) -> Any:
        """Record one span."""
        with self._recording(span) as frame:
            self.before_call(span, frame)
            return call()

    def before_call(self, span: Span, frame: Frame) -> None:
        """Record what the operators of a span will not show."""
        assert frame.root is not None
        self.recorder.journal.add(records.Enter(self.recorder.name_of(frame, frame.root)[1]))
        self.recorder.use(self._weights_in(frame.root, span.name))

    def uncompiled(self, span: Span) -> contextlib.AbstractContextManager[Any]:
        """Return the block of a compiled function, whose spans are hidden when the script is timed."""
        return self._recording(span)

    def _recording(self, span: Span) -> contextlib.AbstractContextManager[Frame]:
        if span.caller.key not in self._callers:
            self._callers[span.caller.key] = self._describe_caller(span)
        self._describer.variables.clear()
        graph = span.args[0] if span.kind == "graph" else self.graph
        module = None if span.module is None else self._parts.original(span.module)
        number = NONE if graph is None else self._graphs.of(graph)
        return self.recorder.call(self._callers[span.caller.key], module, span.signature, number)

    def _describe_caller(self, span: Span) -> Caller:
        """Return the part of a caller, and what its stack tells. A function belongs to the module that calls it."""
        frames = list(script_frames())
        methods = [(index, owner) for index, owner in enumerate(map(module_of, frames)) if owner is not None]
        caller = Caller(
            span.caller.key,
            span.kind,
            span.callee,
            is_loading=any(map(is_setup, frames)),
            is_metric=any(is_metric(str(frame.f_globals.get("__name__"))) for frame in frames),
            is_nested=span.is_nested,
        )
        location = span.location
        if methods and not caller.is_loading:
            outermost = methods[-1][0]
            caller = caller._replace(method=caller_of(frames[outermost].f_code.co_name, frames[outermost + 1 :]).key)
            location = location or self._parts.look_up(methods[0][1])
            self.recorder.register_weights(methods[0][1])
        if location is None:
            function = next((frame.f_code.co_name for frame in frames if frame.f_code.co_name[0] != "<"), None)
            return caller._replace(part=f"{function}()" if function else LOOSE)
        caller = caller._replace(part=location.part, type=location.type, path=location.path, classes=location.classes)
        return caller._replace(is_metric=caller.is_metric or location.is_metric)

    def _weights_in(self, module: nn.Module, name: str) -> Iterator[tuple[Weight, Tensor | None]]:
        """Yield the weights below a module, except in submodules that are left out."""
        yield from self.recorder.register_weights(module)
        for child_name, child in module.named_children():
            if not self._choice.leaves_out(joined(name, child_name), type(child)):
                yield from self._weights_in(child, joined(name, child_name))

    def _name_weights_that_move(self) -> None:
        """Record whose weights `Module.to` moves, because a model that is never called may still fill the GPU."""
        apply = nn.Module._apply
        moving = threading.local()

        @functools.wraps(apply)
        def call(module: nn.Module, *args: Any, **kwargs: Any) -> Any:
            if getattr(moving, "is_inside", False):
                return apply(module, *args, **kwargs)
            self._describer.variables.clear()
            self.recorder.name_weights(module)
            moving.is_inside = True
            try:
                return apply(module, *args, **kwargs)
            finally:
                moving.is_inside = False

        nn.Module._apply = call  # type: ignore[assignment]


def _sample_of(tensor: Tensor) -> str:
    """Return a hash of some values of a weight; "" if it has none, or they are all equal and so tell nothing."""
    is_plain = not (tensor.is_quantized or tensor.is_sparse or hasattr(tensor, "__tensor_flatten__"))
    has_values = not tensor.is_meta and is_plain and tensor.numel() > 0
    if not has_values or (tensor.is_cuda and torch.cuda.is_current_stream_capturing()):
        return ""
    extent = sum((side - 1) * stride for side, stride in zip_strict(tensor.shape, tensor.stride()))
    stride = extent // SAMPLED_VALUES + 1
    values = tensor.detach().as_strided([extent // stride + 1], [stride]).cpu().tolist()
    return hashlib.sha256(repr(values).encode()).hexdigest()[:16] if len(set(values)) > 1 else ""
