"""Intercept everything that a script asks of torch directly, and pass each such call to the job as a `Span`.

Counting and timing see the same spans, so what is counted can be timed. Within a span, the script runs untouched.
"""

from __future__ import annotations

import contextlib
import functools
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol

import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from ....attention.observing import IS_OBSERVING
from ....core.versions.pytorch import (
    SEES_OPERATORS,
    WeakIdKeyDictionary,
    dispatch_modes,
    is_dynamo_compiling,
    module_call,
)
from ....errors import UserError
from ...compiling import keep_from_compiler
from ..part_names import PartChoice
from .parts import ModulePlace, PartFinder
from .reporting import Settings, read_input, report
from .spans import Call, Kind, Meter, Span, current_caller, signature_of

_METADATA = frozenset(
    """
    __get__ __set__ __len__ __hash__ size dim numel stride element_size is_floating_point is_complex is_contiguous
    device requires_grad_ _set_grad_enabled _parse_to _has_compatible_shallow_copy_type
    """.split()  # noqa: SIM905
)
"""Frequent torch functions that compute nothing."""


class Handler(Protocol):
    """A job's work around one call of a module. It is neither counted nor timed."""

    def __call__(self, location: ModulePlace, module: nn.Module, call: Call) -> Any:
        """Make the call, and return its result."""


class _ThreadState(threading.local):
    is_inside = False
    apart: frozenset[int] = frozenset()
    """The modules within the running one that are spans of their own, because they are left out."""
    tracers: Sequence[Any] = ()


class OutermostCalls:
    """Passes each span to the `meter`. Those of modules first go through the `handlers`."""

    def __init__(self, settings: Settings) -> None:
        self.handlers: list[Handler] = []
        self.meter = Meter()
        self.parts = PartFinder()
        self.thread = _ThreadState()
        self._settings = settings
        self._choice = PartChoice(**settings["parts"])
        self._repeats = frozenset(read_input(settings, "repeats") if settings.get("rounds") else ())
        self._apart: Any = WeakIdKeyDictionary()
        self._functions: Any = _Functions(self) if SEES_OPERATORS else None

    def install(self, undo: contextlib.ExitStack) -> None:
        """Intercept modules, torch functions, compiled functions and CUDA graphs, in all threads."""
        self.parts.install()
        self._intercept_modules()
        if not SEES_OPERATORS:
            return
        self._intercept_compiled_functions()
        self._intercept_graphs()
        self._intercept_torchscript()
        undo.enter_context(self.meter.in_thread())
        undo.enter_context(self._functions)
        run_thread = threading.Thread._bootstrap_inner  # type: ignore[attr-defined]

        def run_with_mode(thread: threading.Thread) -> None:
            with self.meter.in_thread(), self._functions:
                run_thread(thread)

        threading.Thread._bootstrap_inner = run_with_mode  # type: ignore[attr-defined]

    def _intercept_modules(self) -> None:
        """Replace `nn.Module.__call__`. Hooks would put every inner call on torch's slow path."""
        original = module_call()
        thread = self.thread

        @functools.wraps(original)
        def call(module: nn.Module, /, *args: Any, **kwargs: Any) -> Any:
            if is_dynamo_compiling() or (thread.is_inside and id(module) not in thread.apart):
                return original(module, *args, **kwargs)
            return self._run_module(module, functools.partial(original, module, *args, **kwargs), (args, kwargs))

        nn.Module.__call__ = call  # type: ignore[method-assign]

    def _intercept_compiled_functions(self) -> None:
        compile_ = torch.compile

        @functools.wraps(compile_)
        def compile_and_intercept(model: Any = None, **options: Any) -> Any:
            if model is None:
                return functools.partial(compile_and_intercept, **options)
            compiled = compile_(model, **options)
            wrapper: Any = nn.Module.__call__
            while hasattr(wrapper, "__wrapped__"):
                keep_from_compiler(wrapper)
                wrapper = wrapper.__wrapped__
            if self.thread.is_inside or isinstance(compiled, (nn.Module, type)):
                return compiled
            return self._as_span("compiled", f"{getattr(model, '__name__', type(model).__name__)}()", compiled)

        torch.compile = compile_and_intercept

    def _intercept_graphs(self) -> None:
        graphs: Any = torch.cuda.CUDAGraph
        begin, end = graphs.capture_begin, graphs.capture_end
        intercepted = set[type]()

        def capture_begin(graph: Any, *args: Any, **kwargs: Any) -> None:
            if (kind := type(graph)) not in intercepted:
                intercepted.add(kind)
                kind.replay = self._as_span("graph", "CUDA graph", kind.replay)
            self.meter.begin_capture(graph)
            begin(graph, *args, **kwargs)

        def capture_end(graph: Any, *args: Any, **kwargs: Any) -> None:
            try:
                end(graph, *args, **kwargs)
            finally:
                self.meter.end_capture()

        graphs.capture_begin, graphs.capture_end = capture_begin, capture_end

    def _intercept_torchscript(self) -> None:
        """Make a span of a scripted function or method, whose operators no function mode sees."""
        for kind in (torch._C.ScriptFunction, torch._C.ScriptMethod):
            kind.__call__ = self._as_span("function", "TorchScript", kind.__call__)  # type: ignore[method-assign]

    def _as_span(self, kind: Kind, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        thread = self.thread

        @functools.wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            if is_dynamo_compiling() or (thread.is_inside and kind != "graph"):
                return function(*args, **kwargs)
            return self.run_function(kind, name, function, args, kwargs)

        keep_from_compiler(call)
        return call

    def run_function(self, kind: Kind, name: str, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Make a call of anything but a module."""
        call = functools.partial(function, *args, **kwargs)
        is_nested = self.thread.is_inside
        with self.inside():
            if not self.meter.is_active or (caller := current_caller(name)) is None:
                return call()
            span = Span(kind, name, caller, signature_of((args, kwargs)), args=args, is_nested=is_nested)
            if kind != "compiled" or self._settings["compiles"]:
                return self._repeated(span, functools.partial(self.meter, span, call), (args, kwargs))

        def uncompiled() -> Any:
            with self.meter.uncompiled(span):
                return call()

        return self._repeated(span, uncompiled, (args, kwargs))

    def _repeated(self, span: Span | None, call: Call, arguments: Any) -> Any:
        """Make a call, and more of them if the job repeats it. Each finds its lists and dicts as the first did."""
        if self._repeats and span and not (span.is_nested or self.meter.graph) and span.group in self._repeats:
            given = [value for value in (*arguments[0], *arguments[1].values()) if type(value) in (list, dict)]
            contents = [value.copy() for value in given]
            for _ in range(self._settings["rounds"]):
                call()
                for value, content in zip(given, contents):
                    value.clear()
                    (value.update if type(value) is dict else value.extend)(content)
        return call()

    def _run_module(self, module: nn.Module, call: Call, arguments: Any) -> Any:
        is_nested = self.thread.is_inside
        with self.inside():
            location, span = self.parts.location_of(module), None
            if self.meter.is_active and (caller := current_caller(location.name)) is not None:
                self.thread.apart = frozenset() if is_nested else self._apart_from(module, location)
                span = Span("module", location.name, caller, signature_of(arguments), module, location, (), is_nested)
                call = functools.partial(self.meter, span, call)
            for handler in () if is_nested else reversed(self.handlers):
                call = functools.partial(handler, location, module, call)
            return self._repeated(span, call, arguments)

    def _apart_from(self, module: nn.Module, location: ModulePlace) -> frozenset[int]:
        """Return the submodules that are left out, unless the whole module is."""
        if module not in self._apart:
            modules = self.parts.original(module).named_modules(prefix=location.name)
            verdicts = {id(child): self._choice.leaves_out(name, type(child)) for name, child in modules}
            is_whole = next(iter(verdicts.values()))
            self._apart[module] = frozenset(() if is_whole else filter(verdicts.get, verdicts))
        return self._apart[module]

    @contextlib.contextmanager
    def inside(self) -> Iterator[None]:
        """Treat a block as one call. Our errors in it are reported, because the script may catch them."""
        thread = self.thread
        outer = thread.is_inside, thread.apart
        thread.is_inside = True
        try:
            with _without_mode(self._functions) if SEES_OPERATORS else contextlib.nullcontext(), self._tracing():
                yield
        except UserError as error:
            report(self._settings, "error", message=str(error))
            raise
        finally:
            thread.is_inside, thread.apart = outer

    @contextlib.contextmanager
    def _tracing(self) -> Iterator[None]:
        """Let the tracers that follow tokens from one block of a model to the next run only within spans.

        The end of an `inference_mode` block would otherwise disable all dispatch modes, or crash without them.
        """
        for tracer in self.thread.tracers:
            tracer.switch(True)
        self.thread.tracers = ()
        try:
            yield
        finally:
            modes = dispatch_modes()
            self.thread.tracers = [mode for mode in modes if getattr(mode, "is_between_passes", False)]
            for tracer in self.thread.tracers:
                tracer.switch(False)


class _Functions(TorchFunctionMode):
    """Sees the torch functions that a script calls outside its modules."""

    def __init__(self, calls: OutermostCalls) -> None:
        super().__init__()
        self._calls = calls

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        if is_dynamo_compiling():
            return func(*args, **(kwargs or {}))
        name = getattr(func, "__name__", "")
        if name in _METADATA or self._calls.thread.is_inside or IS_OBSERVING.get():
            return func(*args, **(kwargs or {}))
        return self._calls.run_function("function", name, func, args, kwargs or {})


@contextlib.contextmanager
def _without_mode(mode: TorchFunctionMode) -> Iterator[None]:
    """Take a mode off this thread's stack for a block. Under any mode, torch's layers leave their fast path."""
    with _function_modes() as modes:
        index = modes.index(mode) if mode in modes else None
        if index is not None:
            del modes[index]
    try:
        yield
    finally:
        if index is not None:
            with _function_modes() as modes:
                modes.insert(index, mode)


@contextlib.contextmanager
def _function_modes() -> Iterator[list[Any]]:
    """Yield this thread's function modes, the outermost first, and keep the changes to that list."""
    modes = [torch._C._pop_torch_function_stack() for _ in range(torch._C._len_torch_function_stack())][::-1]
    yield modes
    for mode in modes:
        torch._C._push_on_torch_function_stack(mode)
