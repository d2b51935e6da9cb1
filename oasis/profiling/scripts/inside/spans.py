"""A call that a script makes to torch, with names that are the same in every run and every process."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import sys
from collections.abc import Iterator, Mapping, Sequence
from types import FrameType
from typing import Any, Callable, Literal, NamedTuple

import torch
from torch import Tensor, nn

from .parts import NOT_THE_SCRIPT, STARTS_WORKERS, ModulePlace

Call = Callable[[], Any]
Kind = Literal["module", "function", "compiled", "graph"]


class Caller(NamedTuple):
    """Where a script makes a call.

    Attributes:
        key: A hash of the callee and of all lines on the call stack.
        line: The function and line of the call itself.
    """

    key: str
    line: str


class Span(NamedTuple):
    """One call of a module, a torch function, a compiled function or a CUDA graph.

    Attributes:
        name: The name of the module or function.
        signature: The shapes, dtypes and devices of its tensor arguments.
        is_nested: Whether it is made within another span.
    """

    kind: Kind
    name: str
    caller: Caller
    signature: str
    module: nn.Module | None = None
    location: ModulePlace | None = None
    args: Sequence[Any] = ()
    is_nested: bool = False

    @property
    def callee(self) -> str:
        """Names what is called, from whichever caller. A torch function is another callee on each line."""
        return f"{self.name} in {self.caller.line}" if self.kind == "function" else self.name

    @property
    def group(self) -> str:
        """Names the calls of one callee with the same shapes."""
        return f"{self.callee} {self.signature}"

    def description(self) -> dict[str, Any]:
        """Return the fields that every job reports."""
        fields = {"caller": self.caller.key, "callee": self.callee, "signature": self.signature, "span": self.kind}
        if self.location is None:
            return {**fields, "part": self.name if self.kind != "function" else ""}
        return {**fields, "part": self.location.part}


class Meter:
    """Measures spans. This base class only runs them.

    Attributes:
        graph: The CUDA graph that is being captured.
        captures: How many captures have begun.
    """

    is_active = False
    graph: Any = None
    captures = 0

    def __call__(self, span: Span, call: Call) -> Any:
        """Make the call of a span, and return its result."""
        return call()

    def in_thread(self) -> contextlib.AbstractContextManager[None]:
        """Return the block in which each thread of the script runs."""
        return contextlib.nullcontext()

    def untimed(self) -> contextlib.AbstractContextManager[None]:
        """Return a block for our own work within a span."""
        return contextlib.nullcontext()

    def replacing(self, flops: int) -> contextlib.AbstractContextManager[None]:
        """Return the block in which a routing computes an attention layer that has this many FLOPs if it is dense."""
        return contextlib.nullcontext()

    def uncompiled(self, span: Span) -> contextlib.AbstractContextManager[None]:
        """Return the block in which a compiled function runs as plain Python, so that its calls are spans."""
        return contextlib.nullcontext()

    def begin_capture(self, graph: Any) -> None:
        """Note that calls are now recorded into a CUDA graph, and do not run."""
        self.graph = graph
        self.captures += 1

    def end_capture(self) -> None:
        """Note that calls run again."""
        self.graph = None


def current_caller(name: str) -> Caller | None:
    """Return the caller of the running call; None while torch imports its compiler, which tries out every operator."""
    lines = []
    is_in_worker = False
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        function, module = frame.f_code.co_name, str(frame.f_globals.get("__name__"))
        if function == "<module>" and module.startswith("torch."):
            return None
        is_in_worker = is_in_worker or module in STARTS_WORKERS
        if not (is_in_worker or module.startswith(NOT_THE_SCRIPT)):
            lines.append((function, frame.f_lineno))
        frame = frame.f_back
    return _caller(name, tuple(lines))


def caller_of(name: str, frames: Sequence[FrameType]) -> Caller:
    """Return the caller of a call from some frames, the innermost first."""
    return _caller(name, tuple((frame.f_code.co_name, frame.f_lineno) for frame in frames))


@functools.lru_cache(maxsize=2**14)
def _caller(name: str, lines: tuple[tuple[str, int], ...]) -> Caller:
    key = hashlib.sha256(repr((name, lines)).encode()).hexdigest()[:16]
    return Caller(key, "{}:{}".format(*lines[0]) if lines else "")


def signature_of(arguments: Any) -> str:
    """Describe the tensors among some arguments."""
    with torch._C.DisableTorchFunction():
        tensors = (x for x in _tensors(arguments) if not (x.is_nested or torch.nn.parameter.is_lazy(x)))
        return " ".join(f"{tuple(x.shape)}{x.dtype}@{x.device.type}" for x in tensors)


def _tensors(value: Any, depth: int = 4) -> Iterator[Tensor]:
    if isinstance(value, Tensor):
        yield value
    elif depth and isinstance(value, (list, tuple, dict)):
        for item in value.values() if isinstance(value, Mapping) else value[:16]:
            yield from _tensors(item, depth - 1)
