"""Hand traced token positions from one run of a script to the next, as JSON, so that a timed run need not trace."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import itertools
import os
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from ....attention.capture.numbering import TIMES
from ....attention.observing import observing
from ....attention.patterns.grid import Grid
from ....attention.positions.locate import Location
from ....attention.positions.locator import Locator
from ....attention.positions.state import reachable_tensors
from ....attention.positions.tokens import Axes, Cache, Positions, Tokens
from ....errors import UserError
from .reporting import Settings, read_input, report

SAMPLED_CALLS = 8
SAMPLED_VALUES = 256
_CLASSES: dict[str, Any] = {kind.__name__: kind for kind in (Axes, Cache, Grid, Location, Positions, Tokens)}


class RecordingLocator(Locator):
    """Traces as usual, and reports the location of every attention call."""

    def __init__(self, model: nn.Module, settings: Settings) -> None:
        super().__init__(model, TIMES)
        self._settings = settings
        self._reported: set[str] = set()
        self._last = deque[tuple[Location, str]](maxlen=1024)

    def locate(self, path: str, query: Tensor, key: Tensor, value: Tensor) -> Location:
        """Return and report the location of a module's next attention call."""
        location = super().locate(path, query, key, value)
        digest = next((digest for other, digest in self._last if other is location), None) or self._report(location)
        report(self._settings, "located", process=os.getpid(), call=_name_of(path, query, key), location=digest)
        return location

    def _report(self, location: Location) -> str:
        with self.tracer.unobserved():
            encoded = _encode(location)
        digest = hashlib.sha256(repr(encoded).encode()).hexdigest()[:16]
        self._last.append((location, digest))
        if digest not in self._reported:
            self._reported.add(digest)
            report(self._settings, "location", key=digest, location=encoded)
        return digest


class ReplayingLocator(Locator):
    """Never traces. Each call gets the locations that it had in the counting run, in their order, clip after clip."""

    def __init__(self, model: nn.Module, settings: Settings) -> None:
        super().__init__(model, TIMES)
        stored = read_input(settings, "positions")
        with torch.inference_mode(False):
            locations = {key: _decode(encoded) for key, encoded in stored["locations"].items()}
        self._recorded = {name: itertools.cycle(map(locations.get, keys)) for name, keys in stored["calls"].items()}
        self._no_clip = torch.empty(0)

    @property
    def clip(self) -> Tensor:
        """Nothing, because routing does not look at the input."""
        return self._no_clip

    @contextlib.contextmanager
    def visit(self, path: str, module: nn.Module, arguments: Mapping[str, Any]) -> Iterator[list[Any]]:
        """Run a pass."""
        yield []

    def before_module(self, module: nn.Module, inputs: Sequence[Tensor]) -> None:
        """Do nothing."""

    def after_module(self, module: nn.Module, inputs: Sequence[Tensor], output: Any) -> None:
        """Do nothing."""

    def locate(self, path: str, query: Tensor, key: Tensor, value: Tensor) -> Any:
        """Return the location of a module's next attention call. Raises UserError if it was not recorded."""
        if (name := _name_of(path, query, key)) not in self._recorded:
            raise UserError(
                f"the attention call {name} did not occur when the script was counted, so it cannot be timed with a "
                "routing; seed the script, so that it does the same work in every run"
            )
        return next(self._recorded[name])


class OutputSamples:
    """Reports some values of the first outputs of each routed module, to compare a replay with its trace."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._calls = Counter[str]()

    def add(self, name: str, output: Any) -> None:
        """Note the output of a call."""
        self._calls[name] += 1
        tensor = next(reachable_tensors([output]), None) if self._calls[name] <= SAMPLED_CALLS else None
        if tensor is None or tensor.is_meta or not tensor.is_floating_point():
            return
        with observing():
            values = tensor.detach().flatten()[:: tensor.numel() // SAMPLED_VALUES | 1].float().nan_to_num().tolist()
        report(self._settings, "output", call=f"{name} {self._calls[name]} {tuple(tensor.shape)}", values=values)


def _name_of(path: str, query: Tensor, key: Tensor) -> str:
    return f"{path} {tuple(query.shape)} {tuple(key.shape)}"


def _encode(value: Any) -> Any:
    if isinstance(value, Tensor):
        return {"tensor": value.tolist(), "dtype": str(value.dtype).removeprefix("torch."), "on": str(value.device)}
    if type(value).__name__ in _CLASSES:
        names = value._fields if isinstance(value, tuple) else [field.name for field in dataclasses.fields(value)]  # type: ignore[attr-defined]
        return {"class": type(value).__name__, "fields": {name: _encode(getattr(value, name)) for name in names}}
    if isinstance(value, Mapping):
        return {"items": [_encode(item) for item in value.items()]}
    return [_encode(item) for item in value] if isinstance(value, (list, tuple)) else value


def _decode(value: Any) -> Any:
    if isinstance(value, list):
        return tuple(map(_decode, value))
    if not isinstance(value, dict):
        return value
    if "tensor" in value:
        return torch.tensor(value["tensor"], dtype=getattr(torch, value["dtype"]), device=value["on"])
    if "class" in value:
        return _CLASSES[value["class"]](**{name: _decode(field) for name, field in value["fields"].items()})
    return dict(map(_decode, value["items"]))
