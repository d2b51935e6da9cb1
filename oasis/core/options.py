"""Options as the fields of a dataclass, each with its check. The command line, Python and files share them."""

import contextlib
import operator
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from oasis.errors import UserError

_SWITCHES = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


class OptionError(UserError):
    """An invalid value. Each interface can spell the `name` in its own way, before the `problem`."""

    def __init__(self, name: str, problem: str) -> None:
        super().__init__(name, problem)
        self.name = name
        self.problem = problem

    def __str__(self) -> str:
        return f"{self.name} {self.problem}"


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

    def check(self, **values: Any) -> None:
        """Raise OptionError for an invalid value. None stands for an option that was not given."""
        for name, value in values.items():
            if value is not None:
                self.checked(name, value)

    def from_text(self, value: Any) -> Any:
        """Return what a text stands for. Anything else is left for `checked` to judge."""
        with contextlib.suppress(KeyError, ValueError):
            return self.parse(value) if isinstance(value, str) else value
        return value


def option(kind: Kind, default: Any = None, *, usage: str = "", group: str = "", is_stored: bool = True) -> Any:
    """Return the field of a dataclass.

    Args:
        kind: What values it takes.
        default: Its value if it is not given.
        usage: Its flag and its help, as `oasis.cli.parser.Parser.add_usage` reads them.
        group: The part of the help that has it; see `usage_of`.
        is_stored: False if it changes no result, and so is left out of an experiment's file.
    """
    metadata = {"kind": kind, "default": default, "usage": usage, "group": group}
    if isinstance(default, dict):
        return field(default_factory=lambda: default, compare=is_stored, metadata=metadata)
    return field(default=default, compare=is_stored, metadata=metadata)


def usage_of(record: Any, group: str = "") -> str:
    """Return the flags and the help of a group of options."""
    return "\n".join(entry.metadata["usage"] for entry in fields(record) if entry.metadata.get("group") == group)


def check_options(record: Any) -> None:
    """Convert the options of a frozen dataclass in place. Raises OptionError."""
    for entry in fields(record):
        if entry.metadata and (value := getattr(record, entry.name)) is not entry.metadata["default"]:
            object.__setattr__(record, entry.name, entry.metadata["kind"].checked(entry.name, value))


def require(value: Any, is_valid: object) -> Any:
    """Return a value for `Kind.convert`, or raise ValueError."""
    if not is_valid:
        raise ValueError
    return value


def integer(minimum: int, maximum: int | None = None) -> Kind:
    """Return the kind of the integers in a range."""

    def convert(value: Any) -> int:
        number = operator.index(require(value, not isinstance(value, bool)))
        return require(number, minimum <= number <= (number if maximum is None else maximum))

    limits = f"of at least {minimum}" if maximum is None else f"from {minimum} to {maximum}"
    return Kind(f"an integer {limits}", convert, int)


def matching(pattern: str, expected: str) -> Kind:
    """Return the kind of the texts that match a regular expression."""
    return Kind(expected, lambda text: require(text, re.fullmatch(pattern, text)))


def one_of(*words: str) -> Kind:
    """Return the kind of some words."""
    return Kind(f"one of {', '.join(words)}", lambda word: require(word, word in words))


def _texts(value: Any) -> tuple[str, ...]:
    items = (value,) if isinstance(value, str) else tuple(require(value, not isinstance(value, Mapping)))
    return require(items, all(isinstance(item, str) for item in items))


def _names(value: Any) -> tuple[str, ...]:
    return tuple(filter(None, (name.strip() for text in _texts(value) for name in text.split(","))))


def _device(name: Any) -> Any:
    import torch

    with contextlib.suppress(AttributeError, RuntimeError):
        if (kind := torch.device(name or "cpu").type) in ("cpu", "meta") or getattr(torch, kind).is_available():
            return name
    raise ValueError


COUNT = integer(1)
WHOLE = integer(0)
DEVICE = Kind("a device of this machine, as in --device cpu", _device)
ENGINE = one_of("local", "ray")
TEXT = Kind("a string", lambda text: require(text, isinstance(text, str)))
TEXTS = Kind("a string or a list of strings", _texts)
NAMES = Kind("a string or a list of strings", _names)
"""Texts, which commas may separate too."""
PATH = Kind("a path", lambda path: Path(require(path, path != "")))
SWITCH = Kind("true or false", lambda on: bool(require(on, on in (True, False))), lambda text: _SWITCHES[text.lower()])
