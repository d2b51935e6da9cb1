"""The kinds of values that the options of a benchmark take. The command line, Python and the file share them."""

import contextlib
import operator
import os
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from oasis.benchmark.leaderboard import latex_table
from oasis.core import vary
from oasis.errors import UserError
from oasis.routing import RoutingTable
from oasis.score import custom_metrics, registry

DEFAULT_METRICS = "default"
"""Among the metrics, it stands for those of each dataset's protocol."""
_SWITCHES = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


class OptionError(UserError):
    """An invalid value. Each interface can spell the `name` in its own way, before the `problem`."""

    def __init__(self, name: str, problem: str) -> None:
        super().__init__(f"{name} {problem}")
        self.name = name
        self.problem = problem


@dataclass(frozen=True)
class Kind:
    """A kind of value.

    Attributes:
        expected: What an error asks for.
        convert: Returns the value in its usual type, or raises TypeError or ValueError.
        parse: Reads the value from text, or raises ValueError or KeyError.
        record: The dataclass of a value that has options of its own.
        each: That of each value in a mapping of names.
    """

    expected: str
    convert: Callable[[Any], Any]
    parse: Callable[[str], Any] = str
    record: type | None = None
    each: type | None = None

    def checked(self, name: str, value: Any) -> Any:
        """Return a value in its usual type. Raises OptionError."""
        try:
            return self.convert(value)
        except (TypeError, ValueError) as error:
            detail = f"is invalid: {error}" if isinstance(error, UserError) else ""
            raise OptionError(name, detail or f"is {value!r:.80}; it must be {self.expected}") from error

    def from_text(self, value: Any) -> Any:
        """Return what a text stands for. Anything else is left for `checked` to judge."""
        with contextlib.suppress(KeyError, ValueError):
            return self.parse(value) if isinstance(value, str) else value
        return value


def option(kind: Kind, default: Any = None, *, is_stored: bool = True) -> Any:
    """Return the field of a dataclass. One that is not stored in the experiment's file changes no result."""
    return field(default_factory=lambda: default, compare=is_stored, metadata={"kind": kind, "default": default})


def kinds_of(record: Any) -> dict[str, Kind]:
    """Return the kinds of the stored options of a dataclass."""
    return {entry.name: entry.metadata["kind"] for entry in fields(record) if entry.metadata and entry.compare}


def given_options(record: Any) -> dict[str, Any]:
    """Return the stored options of a dataclass that differ from their defaults."""
    defaults = {entry.name: entry.metadata.get("default") for entry in fields(record)}
    return {name: value for name in kinds_of(record) if (value := getattr(record, name)) != defaults[name]}


def check_options(record: Any) -> None:
    """Convert the options of a frozen dataclass in place. Raises OptionError."""
    for entry in fields(record):
        if entry.metadata and (value := getattr(record, entry.name)) is not entry.metadata["default"]:
            object.__setattr__(record, entry.name, entry.metadata["kind"].checked(entry.name, value))


def _require(value: Any, is_valid: object) -> Any:
    if not is_valid:
        raise ValueError
    return value


def integer(minimum: int, maximum: int | None = None) -> Kind:
    """Return the kind of the integers in a range."""

    def convert(value: Any) -> int:
        number = operator.index(_require(value, not isinstance(value, bool)))
        return _require(number, minimum <= number <= (number if maximum is None else maximum))

    limits = f"of at least {minimum}" if maximum is None else f"from {minimum} to {maximum}"
    return Kind(f"an integer {limits}", convert, int)


def matching(pattern: str, expected: str) -> Kind:
    """Return the kind of the texts that match a regular expression."""
    return Kind(expected, lambda text: _require(text, re.fullmatch(pattern, text)))


def one_of(*words: str) -> Kind:
    """Return the kind of some words."""
    return Kind(f"one of {', '.join(words)}", lambda word: _require(word, word in words))


def nested(record: type) -> Kind:
    """Return the kind of a dataclass."""
    expected = f"a mapping with the keys {', '.join(kinds_of(record))}"
    return Kind(expected, lambda value: _require(value, isinstance(value, record)), record=record)


def variable(kind: Kind) -> Kind:
    """Return a kind that also takes a text with a placeholder of --vary, which is checked when it is filled."""

    def convert(value: Any) -> Any:
        return value if isinstance(value, str) and vary.placeholders(value) else kind.convert(value)

    return Kind(kind.expected, convert, kind.parse)


def _texts(value: Any) -> tuple[str, ...]:
    items = (value,) if isinstance(value, str) else tuple(_require(value, not isinstance(value, Mapping)))
    return _require(items, all(isinstance(item, str) for item in items))


def _names(value: Any) -> tuple[str, ...]:
    return tuple(filter(None, (name.strip() for text in _texts(value) for name in text.split(","))))


def _metrics(value: Any) -> tuple[str, ...]:
    """Check the names of metrics. Custom ones are left to `BenchRequest.resolved_metrics`, which runs their code."""
    pieces = _names(value)
    words = [word for piece in pieces if ":" not in piece for word in registry.split_words(piece)]
    for word in words:
        if word != DEFAULT_METRICS and (registry.is_metric(word) or not custom_metrics.is_custom(word)):
            registry.parse_names(word)
    return pieces


def _routings(value: Any) -> tuple[RoutingTable | str, ...]:
    items = value if isinstance(value, list | tuple) else [value]
    return tuple(item if isinstance(item, RoutingTable) else os.fspath(_require(item, item)) for item in items)


def _lists(value: Any) -> dict[str, tuple[str, ...]]:
    def listed(values: Any) -> tuple[str, ...]:
        items = values if isinstance(values, Iterable) and not isinstance(values, str) else [values]
        scalars = [_require(item, isinstance(item, str | int | float)) for item in items]
        return tuple(dict.fromkeys(map(str, _require(scalars, scalars))))

    pairs = _require(value, isinstance(value, Mapping)).items()
    return {_require(name, str.isidentifier(name)): listed(values) for name, values in pairs}


TEXT = Kind("a string", lambda text: _require(text, isinstance(text, str)))
TEXTS = Kind("a string or a list of strings", _texts)
NAMES = Kind("a string or a list of strings", _names)
"""Texts, which commas may separate too."""
INPUTS = Kind(NAMES.expected, lambda names: ",".join(_names(names)))
METRICS = Kind(NAMES.expected, _metrics)
PATH = Kind("a path", lambda path: Path(_require(path, path != "")))
SWITCH = Kind("true or false", lambda on: bool(_require(on, on in (True, False))), lambda text: _SWITCHES[text.lower()])
LISTS = Kind("a mapping of names to lists of values, such as {RATIO: [0.25, 0.5]}", _lists)
ROUTINGS = Kind("a routing.json, HEADS.csv:RULE, 'none', a RoutingTable, or a list of these", _routings)
DTYPE = variable(one_of("float32", "bfloat16", "float16"))
TILE = variable(matching(r"whole|[1-9]\d*(x[1-9]\d*){2}", "frames x height x width, such as 17x180x320, or whole"))
CITATION = matching(latex_table.CITATION, "a BibTeX key, such as chan2021basicvsr")
