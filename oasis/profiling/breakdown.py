"""Split the time of a call by module and by kind of operator, with torch.profiler.

The profiler slows small operators down, so this belongs in a run of its own, and never gives a total time.
"""

from __future__ import annotations

import contextlib
import functools
import os
import threading
import warnings
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.profiler import ProfilerActivity

from ..core.observer.patching import patched
from ..core.versions.pytorch import is_dynamo_compiling, module_call, nanoseconds_of
from . import kinds
from .compiling import compilations, keep_from_compiler

MODULE = "module: "
NORM = "norm: "
"""The prefixes of labels. The second is for norms, which are often written out in elementwise operators."""
LEFT_OUT = "left out"
"""The label of a block whose time belongs to no module."""
Split = dict[str, dict[str, float]]
"""The seconds of each module by kind, without those of its children."""
_WHOLE = (kinds.CONVOLUTION, kinds.PRODUCT, kinds.ATTENTION, kinds.NORMALISATION)
"""Operators of these kinds keep the time of the operators that they call."""
_FAST_ATTENTION = "aten::_native_multi_head_attention"
_PROJECTIONS = ("aten::linear", "aten::matmul", "aten::mm", "aten::addmm")


class Event(NamedTuple):
    """A label, an operator or a GPU kernel, with its times in nanoseconds.

    `number` identifies an operator. For a kernel, it is that of the operator that launched it.
    """

    name: str
    start: int
    end: int
    thread: int = 0
    number: int = 0
    is_kernel: bool = False


def label(name: str) -> contextlib.AbstractContextManager[Any]:
    """Return a block whose time belongs to the module of this name."""
    return _range(MODULE + name)


_range: Any = getattr(torch._C._profiler, "_RecordFunctionFast", torch.profiler.record_function)


class ModuleProfiler:
    """Profiles calls while it is `installed`. Hooks would not do, because torch's layers then leave their fast path."""

    def __init__(self) -> None:
        self._labels: dict[int, str] = {}
        self._one_at_a_time = threading.Lock()

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Label the calls of modules for a block."""
        original = module_call()
        labels = self._labels

        @functools.wraps(original)
        def call(module: nn.Module, /, *args: Any, **kwargs: Any) -> Any:
            if is_dynamo_compiling() or id(module) not in labels:
                return original(module, *args, **kwargs)
            with _range(labels[id(module)]):
                return original(module, *args, **kwargs)

        keep_from_compiler(call)
        with patched(nn.Module, {"__call__": call}):
            yield

    def profile(self, call: Callable[[], Any], name: str, root: nn.Module | None) -> tuple[Any, list[Event]]:
        """Return the result of a call and its events. There are none if it compiled, or if a profiler was running.

        Args:
            call: What is profiled.
            name: Its label.
            root: The module whose children are labelled, with their names below `name`.
        """
        if torch._C._autograd._profiler_enabled() or not self._one_at_a_time.acquire(blocking=False):
            return call(), []
        compiled = compilations()
        gpus = gpus_in_use()
        for gpu in gpus:
            torch.cuda.synchronize(gpu)
        try:
            self._labels.update(_labels_of(root, name) if root is not None else {})
            with profiling() as profile, _range(self._labels.pop(id(root), MODULE + name)):
                result = call()
                for gpu in gpus:
                    torch.cuda.synchronize(gpu)
        finally:
            self._labels.clear()
            self._one_at_a_time.release()
        return result, list(_events_of(profile)) if compiled == compilations() else []


def gpus_in_use() -> list[int]:
    """Return the GPUs on which this process has had tensors. Waiting for any other would take some of its memory."""
    gpus = range(torch.cuda.device_count() if torch.cuda.is_initialized() else 0)
    return list(filter(torch.cuda.max_memory_allocated, gpus))


def profile_module(call: Callable[[], Any], root: nn.Module) -> list[Event]:
    """Return the events of a call that runs a module. A compiled module may first have to compile again."""
    profiler = ModuleProfiler()
    with profiler.installed():
        return profiler.profile(call, "", root)[1] or profiler.profile(call, "", root)[1]


@contextlib.contextmanager
def profiling(**options: Any) -> Iterator[Any]:
    """Run torch's profiler for a block, without its log."""
    os.environ.setdefault("KINETO_LOG_LEVEL", "6")
    activities = [ProfilerActivity.CPU]
    if torch.cuda.is_initialized():
        activities.append(ProfilerActivity.CUDA)
    with contextlib.ExitStack() as stack:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            profile = stack.enter_context(torch.profiler.profile(activities=activities, **options))
        yield profile


def _labels_of(root: nn.Module, prefix: str) -> dict[int, str]:
    modules = root.named_modules(prefix=prefix)
    return {id(module): (NORM if kinds.is_norm(type(module)) else MODULE) + name for name, module in modules}


def _events_of(profile: Any) -> Iterator[Event]:
    for event in profile.profiler.kineto_results.events():
        name = event.name()
        start, end = nanoseconds_of(event)
        launcher = event.linked_correlation_id()
        if event.device_type() == torch._C._autograd.DeviceType.CPU:
            if not launcher:  # otherwise it is a call of the CUDA runtime
                yield Event(name, start, end, event.start_thread_id(), event.correlation_id())
        elif not getattr(event, "is_user_annotation", bool)():
            yield Event(name, start, end, event.device_index(), launcher, is_kernel=True)


class _Scope(NamedTuple):
    """An event, with the module and the kind that its own time belongs to."""

    event: Event
    module: str
    kind: str
    is_in_norm: bool

    def enter(self, event: Event) -> "_Scope":
        """Return the scope of an event within this one."""
        if self.module == LEFT_OUT:
            return self._replace(event=event)
        if event.name.startswith((MODULE, NORM)):
            return _Scope(event, event.name.partition(": ")[2], kinds.OTHER, event.name.startswith(NORM))
        is_projection = self.event.name == _FAST_ATTENTION and event.name in _PROJECTIONS
        if self.kind in _WHOLE and not is_projection:
            return self._replace(event=event)
        kind = kinds.kind_of(event.name)
        if kind == kinds.ELEMENTWISE and "::" not in event.name:  # a range that is no operator
            kind = self.kind
        return self._replace(event=event, kind=kinds.within_norm(kind) if self.is_in_norm else kind)

    def kind_of(self, kernel: Event) -> str:
        """Return the kind of a kernel that was launched here: that of its operator, or else that of its name."""
        if self.kind != kinds.OTHER:
            return self.kind
        kind = kinds.kind_of_kernel(kernel.name)
        return kinds.within_norm(kind) if self.is_in_norm else kind


def has_kernels(events: Iterable[Event]) -> bool:
    """Return whether the profiler reported any work of a GPU."""
    return any(event.is_kernel for event in events)


def split_time(events: Sequence[Event]) -> Split:
    """Return the seconds of one profiled call. If it used a GPU, they are those of its kernels, and its idle time."""
    seconds = defaultdict[str, dict[str, float]](lambda: defaultdict(float))
    kernels = [event for event in events if event.is_kernel]
    scopes: dict[int, _Scope] = {}
    for scope, parent in _nested(event for event in events if not event.is_kernel):
        scopes.setdefault(scope.event.number, scope)
        if parent is None or not kernels:
            seconds[scope.module][scope.kind] += _seconds(scope.event)
        if parent is not None and not kernels:
            seconds[parent.module][parent.kind] -= _seconds(scope.event)
    for kernel in kernels:
        whole = next(iter(scopes.values()))
        scope = scopes.get(kernel.number, whole)
        seconds[scope.module][scope.kind_of(kernel)] += _seconds(kernel)
        seconds[whole.module][whole.kind] -= _seconds(kernel)
    seconds.pop(LEFT_OUT, None)
    return {module: {kind: max(time, 0.0) for kind, time in times.items()} for module, times in seconds.items()}


def without_overhead(split: Split, seconds: float, root: str = "") -> Split:
    """Return the split of calls on a GPU with the idle time that they have without the profiler.

    The profiler delays the launches of kernels, which keeps the GPU waiting, but hardly slows the kernels.

    Args:
        split: The result of `split_time`, or a sum of several.
        seconds: The time of the same calls without the profiler.
        root: The label of the calls.
    """
    own = {**split[root], kinds.OTHER: 0.0}
    split = {**split, root: own}
    busy = sum(sum(times.values()) for times in split.values())
    own[kinds.OTHER] = max(seconds - busy, 0.0)
    return split


def _nested(events: Iterable[Event]) -> Iterator[tuple[_Scope, _Scope | None]]:
    """Yield each event within the first label, in that label's thread, with the event around it."""
    stack: list[_Scope] = []
    for event in sorted(events, key=lambda event: (event.start, -event.end)):
        if not stack and event.name.startswith((MODULE, NORM)):
            stack.append(_Scope(event, "", kinds.OTHER, False).enter(event))
            yield stack[0], None
        elif stack and event.thread == stack[0].event.thread and event.end <= stack[0].event.end:
            while stack[-1].event.end < event.end:
                stack.pop()
            stack.append(stack[-1].enter(event))
            yield stack[-1], stack[-2]


def _seconds(event: Event) -> float:
    return (event.end - event.start) / 1e9


def trace_events(events: Iterable[Event]) -> Iterator[dict[str, Any]]:
    """Yield events in the trace format of Perfetto and Chrome."""
    for event in events:
        is_label = event.name.startswith((MODULE, NORM))
        kind_of = kinds.kind_of_kernel if event.is_kernel else kinds.kind_of
        yield {
            "name": (event.name.partition(": ")[2] or "model") if is_label else event.name,
            "cat": "module" if is_label else kind_of(event.name),
            "ph": "X",
            "ts": event.start % 10**15 / 1e3,  # microseconds since 1970 would lose their fractions
            "dur": (event.end - event.start) / 1e3,
            "pid": os.getpid(),
            "tid": f"GPU {event.thread}" if event.is_kernel else event.thread,
        }
