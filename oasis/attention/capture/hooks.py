"""Temporarily patch `_call_impl` of every submodule of a model, and restore it on exit.

The patch sees a module whoever calls it: the model's forward, a pipeline that runs blocks one by one, or gradient
checkpointing.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from torch import nn

from ...core.observer.patching import patched
from ...core.versions.pytorch import disable_compiler, hook_for_instances, is_dynamo_compiling, is_exporting, set_stance
from ...errors import UserError

PROCESSORS = "_oasis_processors"
"""Attribute of a model that is routed by attention processors instead of the hook."""
HOOK_LIMITS = (
    "this model is routed or watched through the generic hook, which runs in eager mode and cannot be exported or "
    "compiled as one graph. Call oasis.adapters.unroute first; route(..., method='processor') says whether it can "
    "be routed by attention processors instead"
)
_WAITING = ("threading", "selectors", "torch.autograd.graph")
"""Modules in which a thread waits for other threads."""
STALLED = 60.0
"""Seconds after which a thread that stays at any other instruction is taken to wait, too."""
Run = Callable[[str, nn.Module, Callable[..., Any], Sequence[Any], Mapping[str, Any]], Any]
"""Calls a module; it gets the module's name, the module, its own call, and the arguments by position and by name."""
_EAGER_LOCK = threading.Lock()
_eager_blocks: list[Any] = []


@dataclass(frozen=True, eq=False)
class CallPatcher:
    """Redirects every module call of `model` to `run`. `owner_of` returns the `owner`."""

    model: nn.Module
    run: Run
    owner: object

    def install(self, undo: contextlib.ExitStack) -> None:
        """Patch all calls until `undo` is closed."""
        undo.enter_context(patched(nn.Module, hook_for_instances()))
        for path, module in self.model.named_modules():
            # Not `forward`: offloading replaces that before and after every prompt.
            _replace(module, "_call_impl", PatchedCall(self, path, module, module._call_impl), undo)
            if getattr(module, "_compiled_call_impl", None) is not None:
                _replace(module, "_compiled_call_impl", None, undo)
        # Some call `model.forward` itself.
        _replace(self.model, "forward", PatchedCall(self, "", self.model, self.model.forward), undo)


class TurnLock:
    """Lets threads take turns, but never waits for a thread that may in turn be waiting for the caller."""

    def __init__(self) -> None:
        self._lock, self._thread = threading.Lock(), 0

    def acquire(self, patience: float) -> bool:
        """Return True with the lock, or False once its holder has waited for other threads for `patience` seconds."""
        position, since = None, 0.0
        while not self._lock.acquire(timeout=0.005):
            if self._thread == threading.get_ident():
                return False
            if (frame := sys._current_frames().get(self._thread)) is None:
                continue
            if position != (position := (frame, frame.f_lasti)):
                since = time.monotonic()
            if time.monotonic() - since >= (patience if frame.f_globals.get("__name__") in _WAITING else STALLED):
                return False
        self._thread = threading.get_ident()
        return True

    def release(self) -> None:
        """Pass the turn on."""
        self._thread = 0
        self._lock.release()


class PatchedCall:
    """Replaces the call of one module."""

    def __init__(self, patcher: CallPatcher, path: str, module: nn.Module, call: Callable[..., Any]) -> None:
        functools.update_wrapper(self, call)
        self.patcher = patcher
        self.path = path
        self.module = module
        self.call = call

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the module."""
        if not is_dynamo_compiling() and is_exporting():
            raise UserError(HOOK_LIMITS)
        return self.patcher.run(self.path, self.module, self.call, args, kwargs)

    @property
    def __code__(self) -> Any:
        """The code of the module's own call, which `torch.export` reads before it calls the model."""
        return inspect.unwrap(self.call).__code__

    def __reduce__(self) -> Any:
        """Raise UserError, because a copy would run with the weights of the original."""
        name = type(self.patcher.model).__name__
        raise UserError(
            f"this {name} cannot be copied or pickled while it is routed through the hook or watched; call "
            "oasis.adapters.unroute or leave the watch() block first"
        )


def _replace(module: nn.Module, name: str, value: PatchedCall | None, undo: contextlib.ExitStack) -> None:
    attributes = vars(module)  # compiled modules pass attributes on
    before = {name: attributes[name]} if name in attributes else {}

    def restore() -> None:
        if name in attributes and attributes[name] is value:
            del attributes[name]
            attributes.update(before)
        elif attributes.get("_old_forward") is value and value is not None:  # offloading keeps it there
            attributes["_old_forward"] = value.call

    attributes[name] = value
    undo.callback(restore)


def owner_of(model: nn.Module) -> object | None:
    """Return the owner of a model's patched calls; None if it is unpatched, or patched only through a parent."""
    patched = vars(model).get("_call_impl")
    if not isinstance(patched, PatchedCall) or patched.path:
        return None
    return patched.patcher.owner


@contextlib.contextmanager
def eager_mode() -> Iterator[None]:
    """Run compiled modules eagerly for a block. The compiler is slow to import, and is not imported for this."""
    if "torch._dynamo" not in sys.modules or set_stance is None:
        yield
        return
    with _EAGER_LOCK:
        _eager_blocks.append(set_stance("force_eager"))  # takes effect at once
    try:
        yield
    finally:
        with _EAGER_LOCK:  # the stance is global: whichever thread ends last restores the one that the first found
            _eager_blocks.pop().__exit__(None, None, None)


def uncompiled(function: Run) -> Run:
    """Return a function that the compiler leaves alone. It is slow to import, and a compiled model has done so."""
    if "torch._dynamo" not in sys.modules:
        return function
    return disable_compiler(function, HOOK_LIMITS)
