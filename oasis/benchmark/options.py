"""The options of an experiment's file, and the kinds of values that only a benchmark takes."""

import os
from collections.abc import Iterable, Mapping
from dataclasses import fields
from typing import Any

from oasis.benchmark.leaderboard import cells
from oasis.core import vary
from oasis.core.options import NAMES, Kind, matching, one_of, require
from oasis.routing import RoutingTable
from oasis.score import registry

DEFAULT_METRICS = "default"
"""Among the metrics, it stands for those of each dataset's protocol."""


def kinds_of(record: Any) -> dict[str, Kind]:
    """Return the kinds of the stored options of a dataclass."""
    return {entry.name: entry.metadata["kind"] for entry in fields(record) if entry.metadata and entry.compare}


def given_options(record: Any) -> dict[str, Any]:
    """Return the stored options of a dataclass that differ from their defaults."""
    defaults = {entry.name: entry.metadata.get("default") for entry in fields(record)}
    return {name: value for name in kinds_of(record) if (value := getattr(record, name)) != defaults[name]}


def nested(record: type) -> Kind:
    """Return the kind of a dataclass."""
    expected = f"a mapping with the keys {', '.join(kinds_of(record))}"
    return Kind(expected, lambda value: require(value, isinstance(value, record)), record=record)


def variable(kind: Kind) -> Kind:
    """Return a kind that also takes a text with a placeholder of --vary, which is checked when it is filled."""

    def convert(value: Any) -> Any:
        return value if isinstance(value, str) and vary.placeholders(value) else kind.convert(value)

    return Kind(kind.expected, convert, kind.parse)


def _metrics(value: Any) -> tuple[str, ...]:
    """Check the names of metrics. Custom ones are left to `BenchRequest.resolved_metrics`, which runs their code."""
    from oasis.score import custom_metrics  # every command imports this module

    pieces = NAMES.convert(value)
    words = [word for piece in pieces if ":" not in piece for word in registry.split_words(piece)]
    for word in words:
        if word != DEFAULT_METRICS and (registry.is_metric(word) or not custom_metrics.is_custom(word)):
            registry.parse_names(word)
    return pieces


def _routings(value: Any) -> tuple[RoutingTable | str, ...]:
    items = value if isinstance(value, list | tuple) else [value]
    return tuple(item if isinstance(item, RoutingTable) else os.fspath(require(item, item)) for item in items)


def _lists(value: Any) -> dict[str, tuple[str, ...]]:
    def listed(values: Any) -> tuple[str, ...]:
        items = values if isinstance(values, Iterable) and not isinstance(values, str) else [values]
        scalars = [require(item, isinstance(item, str | int | float)) for item in items]
        return tuple(dict.fromkeys(map(str, require(scalars, scalars))))

    pairs = require(value, isinstance(value, Mapping)).items()
    return {require(name, str.isidentifier(name)): listed(values) for name, values in pairs}


INPUTS = Kind(NAMES.expected, lambda names: ",".join(NAMES.convert(names)))
METRICS = Kind(NAMES.expected, _metrics)
LISTS = Kind("a mapping of names to lists of values, such as {RATIO: [0.25, 0.5]}", _lists)
ROUTINGS = Kind("a routing.json, HEADS.csv:RULE, 'none', a RoutingTable, or a list of these", _routings)
DTYPE = variable(one_of("float32", "bfloat16", "float16"))
TILE = variable(matching(r"whole|[1-9]\d*(x[1-9]\d*){2}", "frames x height x width, such as 17x180x320, or whole"))
CITATION = matching(cells.CITATION, "a BibTeX key, such as chan2021basicvsr")
