"""Store a routing in the config of a diffusers or transformers model, where `save_pretrained` saves it."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from torch import nn

from oasis.attention.positions.tokens import Contents
from oasis.core.files.records import Field
from oasis.errors import UserError
from oasis.heads.weight_hash import is_transformers_model
from oasis.routing import RoutingTable

KEY = "_oasis_routing"
"""The entry of config.json. Both libraries keep an unknown entry that begins with an underscore, without a warning."""


@dataclass(frozen=True)
class RoutingSettings:
    """A routing table and the arguments of `route` that say how it applies to a model."""

    table: RoutingTable
    backend: str = "folded"
    tokens: Contents | None = None
    layers: Sequence[str] | None = None
    order: Sequence[int] | None = None

    def overridden(
        self, backend: str, tokens: Contents | None, layers: Sequence[str] | None, order: Sequence[int] | None
    ) -> "RoutingSettings":
        """Return these settings with the arguments of `route` that differ from their defaults."""
        overrides: dict[str, Any] = {"tokens": tokens, "layers": layers, "order": order}
        overrides["backend"] = None if backend == RoutingSettings.backend else backend
        return replace(self, **{name: value for name, value in overrides.items() if value is not None})

    def to_json(self) -> Any:
        """Return the entry of config.json; `tokens` is a list, because configs are saved with sorted keys."""
        entry = {
            "table": self.table.to_json(),
            "backend": self.backend,
            "tokens": list(self.tokens.items()) if isinstance(self.tokens, Mapping) else self.tokens,
            "layers": self.layers,
            "order": self.order,
        }
        return json.loads(json.dumps(entry, default=_plain))

    @classmethod
    def from_json(cls, data: Any) -> "RoutingSettings":
        """Read what `to_json` returns; UserError names the field that is invalid."""
        entries = Field(KEY, data).record(("table", "backend", "tokens", "layers", "order"))
        tokens, layers, order = (entries[name].value for name in ("tokens", "layers", "order"))
        return cls(
            RoutingTable.from_json(entries["table"].value),
            entries["backend"].text(),
            dict(tokens) if isinstance(tokens, list) else tokens,
            layers,
            order,
        )


def read(model: nn.Module) -> RoutingSettings:
    """Return the routing in a model's config; UserError if it has none."""
    entry = getattr(getattr(model, "config", None), KEY, None)
    if entry is None:
        raise UserError(
            f"this {type(model).__name__} was not saved with a routing; pass one: route(model, RoutingTable.load(path))"
        )
    return RoutingSettings.from_json(entry)


def write(model: Any, settings: RoutingSettings) -> None:
    """Record a routing in the config of a diffusers or transformers model; do nothing for other models."""
    if _is_diffusers_model(model):
        model.register_to_config(**{KEY: settings.to_json()})
    elif is_transformers_model(model):
        setattr(model.config, KEY, settings.to_json())


def erase(model: Any) -> None:
    """Remove the routing from a model's config."""
    if _is_diffusers_model(model):
        model._internal_dict = type(model.config)({name: value for name, value in model.config.items() if name != KEY})
    elif is_transformers_model(model):
        vars(model.config).pop(KEY, None)


def _is_diffusers_model(model: nn.Module) -> bool:
    return "_internal_dict" in vars(model) and hasattr(type(model), "register_to_config")


def _plain(value: Any) -> Any:
    """Convert what `json` does not know: tensors, arrays, ranges and paths."""
    if hasattr(value, "tolist"):
        return value.tolist()
    if isinstance(value, Mapping):
        return dict(value)
    return list(value) if isinstance(value, Sequence) else str(value)


def profiled_grid(table: RoutingTable) -> tuple[int, ...]:
    """Return the (frames, rows, columns) at which a table's heads were profiled, or () if it does not record them."""
    grid = table.probe.get("grid")
    is_grid = isinstance(grid, list | tuple) and len(grid) == 3 and all(type(side) is int for side in grid)
    return tuple(grid) if grid and is_grid else ()
