"""Watch the attention of a script's model from its first call on, without knowing beforehand which part attends."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Iterator
from types import FunctionType
from typing import Any

from torch import nn

from ....attention.calls import Observer
from ....attention.capture.watching import Watcher, watcher_of
from ....attention.capture.wrappers import unwrap
from ....attention.positions.locator import Locator
from ....core.versions.pytorch import WeakIdKeyDictionary
from ...kinds import AUTOENCODER
from ...names import joined
from .parts import ModulePlace
from .reporting import Settings, report
from .spans import Call

_SIDE_PART = re.compile(rf"{AUTOENCODER.pattern}|text_?encoder", re.IGNORECASE)
"""Parts that are not watched unless they are named. Tracing a VAE would take more memory than running it."""
_ATTENTION = re.compile(r"attn|attention|softmax", re.IGNORECASE)


class _PartWatcher(Watcher):
    """A watcher that gives up, instead of raising an error, if its part turns out to have no attention."""

    def _check_forward(self, path: str) -> None:
        if self.calls or self.min_layers:
            super()._check_forward(path)
        elif not path:
            self.stop()


class WatchingHandler(ABC):
    """A job that watches some modules of each part. By default these are the parts that may attend, or `--part`."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._watched: Any = WeakIdKeyDictionary()
        """For each part that was called, the names of its watched modules within it."""
        self._reported: set[object] = set()

    def __call__(self, location: ModulePlace, module: nn.Module, call: Call) -> Any:
        """Make a call, with its part watched."""
        model = location.model()
        if model is None:
            return call()
        if model not in self._watched:
            self._watched[model] = list(self._start(location.model_name, model))
        result = call()
        for path in self._watched[model]:
            if watcher := watcher_of(unwrap(model.get_submodule(path))):
                self.after_call(joined(location.model_name, path), watcher)
        return result

    def _start(self, name: str, model: nn.Module) -> Iterator[str]:
        if "_call_impl" in vars(model):  # it is watched through an ancestor
            return
        self.report_once("part", part=name, type=type(unwrap(model)).__name__)
        for path in self.choose(name, model):
            module = unwrap(model.get_submodule(path))
            for earlier in filter(None, map(watcher_of, module.modules())):
                earlier.stop()
            watcher = _PartWatcher(module, self.observer_for(joined(name, path), module))
            watcher.locator = self.locator_for(module) or watcher.locator
            watcher.locator.traces_every_pass = True
            watcher.start()
            yield path

    def choose(self, name: str, model: nn.Module) -> list[str]:
        """Return the modules of a part that are to be watched."""
        wanted = self.settings.get("part")
        if not wanted:
            return [""] if may_attend(name, model) else []
        names = {path: (joined(name, path), type(module).__name__) for path, module in model.named_modules()}
        return [path for path, (full, kind) in names.items() if kind == wanted or f".{wanted}." in f".{full}."][:1]

    @abstractmethod
    def observer_for(self, name: str, module: nn.Module) -> Observer:
        """Return the observer of a module that is about to be watched."""

    def locator_for(self, module: nn.Module) -> Locator | None:
        """Return what finds the token positions of a watched module, if not the usual tracing."""
        return None

    def after_call(self, name: str, watcher: Watcher) -> None:  # noqa: B027
        """Act after a call of a watched part: of the whole, or of one of its submodules."""

    def report_once(self, kind: str, **fields: str) -> None:
        """Report an entry, unless this process has done so."""
        if (key := (kind, *fields.items())) not in self._reported:
            self._reported.add(key)
            report(self.settings, kind, **fields)


def may_attend(name: str, model: nn.Module) -> bool:
    """Return whether a part is worth tracing: it has linear layers, or code that mentions attention."""
    if _SIDE_PART.search(f"{name} {type(unwrap(model)).__name__}"):
        return False
    kinds = {type(module) for module in model.modules()}
    return any(issubclass(kind, nn.Linear) or any(map(_ATTENTION.search, _words_of(kind))) for kind in kinds)


def _words_of(kind: type) -> Iterator[str]:
    yield kind.__name__
    for base in kind.__mro__:
        for function in vars(base).values():
            if isinstance(function, FunctionType):
                yield from function.__code__.co_names
