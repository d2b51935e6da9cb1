"""Run some spans of a script under torch.profiler, for their time by module and by kind of operator."""

from __future__ import annotations

import contextlib
from collections import Counter
from typing import Any

from ....attention.capture.wrappers import unwrap
from ... import breakdown
from .reporting import Settings, read_input, report
from .spans import Call, Meter, Span


class KindMeter(Meter):
    """Profiles the calls that the job's input "samples" names: by callee and signature, their label and numbers."""

    is_active = True

    def __init__(self, settings: Settings, undo: contextlib.ExitStack) -> None:
        self._settings = settings
        self._samples = read_input(settings, "samples")
        self._calls = Counter[str]()
        self._profiler = breakdown.ModuleProfiler()
        undo.enter_context(self._profiler.installed())

    def __call__(self, span: Span, call: Call) -> Any:
        """Make a call, and report its split if it is a sample."""
        if span.is_nested and span.kind == "module":
            with self.untimed():
                return call()
        group = span.group
        if self.graph is not None or span.is_nested or group not in self._samples:
            return call()
        label, numbers = self._samples[group]
        self._calls[group] += 1
        if self._calls[group] - 1 not in numbers:
            return call()
        result, events = self._profiler.profile(call, label, None if span.module is None else unwrap(span.module))
        if events:
            trace = list(breakdown.trace_events(events)) if self._settings.get("trace") else []
            seconds, has_kernels = breakdown.split_time(events), breakdown.has_kernels(events)
            report(self._settings, "split", group=group, seconds=seconds, has_kernels=has_kernels, trace=trace)
        return result

    def untimed(self) -> contextlib.AbstractContextManager[None]:
        """Label a block, so that the split leaves it out."""
        return breakdown.label(breakdown.LEFT_OUT)
