"""Hand traced token positions from one run of a script to the next, as JSON, so that a timed run need not trace."""

import dataclasses
import hashlib
import json
from collections.abc import Hashable, Iterator, Mapping, MutableMapping
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from oasis.attention.patterns.grid import Grid
from oasis.attention.positions.locate import Location
from oasis.attention.positions.records import Record
from oasis.attention.positions.tokens import Axes, Cache, Positions, Tokens
from oasis.scripts.inside.reporting import Settings, report

_CLASSES: dict[str, Any] = {kind.__name__: kind for kind in (Axes, Cache, Grid, Location, Positions, Tokens)}


class StoredPositions(MutableMapping[Hashable, Record]):
    """The records of a `Locator`. It begins with those of `settings["positions"]`, and reports new ones."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        stored = json.loads(Path(settings["positions"]).read_text(encoding="utf-8"))
        self._records: dict[Hashable, Record] = {digest: _decode(record) for digest, record in stored.items()}

    def __getitem__(self, key: Hashable) -> Record:
        return self._records[_digest(key)]

    def __setitem__(self, key: Hashable, record: Record) -> None:
        self._records[_digest(key)] = record
        if self._settings["job"] == "count":
            report(self._settings, "positions", key=_digest(key), record=_encode(record))

    def __delitem__(self, key: Hashable) -> None:
        del self._records[_digest(key)]

    def __iter__(self) -> Iterator[Hashable]:
        return iter(self._records)

    def __len__(self) -> int:
        return len(self._records)


def _digest(key: Hashable) -> str:
    return key if isinstance(key, str) else hashlib.sha256(repr(key).encode()).hexdigest()


def _encode(value: Any) -> Any:
    if isinstance(value, Tensor):
        return {"tensor": value.tolist(), "dtype": str(value.dtype).removeprefix("torch."), "on": str(value.device)}
    if type(value).__name__ in _CLASSES:
        names = value._fields if isinstance(value, tuple) else [field.name for field in dataclasses.fields(value)]  # type: ignore[attr-defined]
        return {"class": type(value).__name__, "fields": {name: _encode(getattr(value, name)) for name in names}}
    if isinstance(value, Mapping):
        return {"items": [_encode(item) for item in value.items()]}
    return [_encode(item) for item in value] if isinstance(value, list | tuple) else value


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
