"""Convert and validate the values of command-line arguments.

This happens during parsing, so that invalid values are rejected before anything slow is imported.
"""

import contextlib
import functools
import os
import re
from collections.abc import Callable, Sequence
from fractions import Fraction
from pathlib import Path
from typing import Any, Literal, overload

from oasis import data
from oasis.attention.patterns import parse_pattern
from oasis.benchmark.methods.script_spec import is_script
from oasis.core.files import check_file_or_folder, existing_path
from oasis.core.runs.user_code import split_reference
from oasis.data import cards
from oasis.data.weights import WEIGHTS
from oasis.errors import UserError, suggest_word
from oasis.model.configs import MODELS

DTYPES = ("float32", "bfloat16", "float16")
PUBLISHED_NETWORKS = ("bicubic", *(name for name, weight in WEIGHTS.items() if weight.network))
"""Names of published networks that `oasis upscale --model` takes."""


@overload
def parse_sizes(option: str, text: str, count: Literal[2]) -> tuple[int, int]: ...
@overload
def parse_sizes(option: str, text: str, count: Literal[3]) -> tuple[int, int, int]: ...
def parse_sizes(option: str, text: str, count: int) -> tuple[int, ...]:
    """Parse `count` positive integers separated by "x"."""
    parts = text.split("x")
    if len(parts) != count or not all(part.isdecimal() and int(part) > 0 for part in parts):
        example = "x".join(["16"] * count)
        raise UserError(f"{option} is {text!r}; expected {count} positive integers separated by 'x', such as {example}")
    return tuple(int(part) for part in parts)


def parse_output_path(text: str, *, folder: bool) -> Path:
    """Return an output path. Raises UserError if a file exists where a folder is needed, or vice versa."""
    check_file_or_folder(Path(text), folder=folder)
    return Path(text)


def parse_clips(text: str) -> str:
    """Return the name of built-in clips or an existing path."""
    if text not in data.BUILTIN and not Path(text).exists():
        raise FileNotFoundError(f"{text}: no such file or folder, and not one of {', '.join(data.BUILTIN)}")
    return text


def parse_model(text: str, others: Sequence[str] = ()) -> str:
    """Return the name of an OASIS model or one of `others`, an existing path, or `diffusers:` and an existing path."""
    names = (*MODELS, *others)
    if text.startswith("diffusers:"):
        existing_path(text.removeprefix("diffusers:"))
    elif text not in names and not Path(text).exists():
        allowed = f"{', '.join(names)}, or the path of a model"
        raise UserError(f"model {text!r} is unknown{suggest_word(text, names)}; allowed: {allowed}")
    return text


def parse_any_model(text: str) -> str:
    """Check anything that `oasis.networks.loader` takes, without importing torch or user code."""
    if (parts := split_reference(text)) is not None:
        if parts[0].endswith(".py"):
            existing_path(Path(parts[0]).expanduser())
        return text
    try:
        return parse_model(text, PUBLISHED_NETWORKS)
    except UserError as error:
        raise UserError(f"{error}, or your own code as file.py:Name") from None


def parse_model_or_script(text: str) -> str:
    """Check a model as `parse_any_model` does, unless it is a recipe or a command with placeholders."""
    if os.path.isfile(text):  # it may be a trace, which needs no torch
        return text
    return text if is_script(text) else ARGUMENT_PARSERS["NETWORK"](text)


def parse_pattern_names(text: str) -> tuple[str, ...]:
    """Parse comma-separated names of attention patterns."""
    names = tuple(text.split(","))
    for name in names:
        parse_pattern(name)
    return names


def check_rule(text: str) -> str:
    """Return a routing rule as typed, if it can be parsed."""
    from oasis.routing.rules import parse_rule

    parse_rule(text)
    return text


def parse_network_names(text: str) -> tuple[str, ...]:
    """Parse comma-separated names of networks."""
    return tuple(dict.fromkeys(parse_model(name.strip(), PUBLISHED_NETWORKS) for name in text.split(",")))


def parse_time(text: str) -> float:
    """Parse seconds or [HH:]MM:SS, and return seconds."""
    if not re.fullmatch(r"(\d+:){0,2}\d+(\.\d+)?", text):
        raise UserError(f"{text!r} is not a valid time; pass seconds or [HH:]MM:SS, such as 1:23")
    return functools.reduce(lambda before, part: 60 * before + float(part), text.split(":"), 0.0)


def parse_dtype(text: str) -> str:
    """Return torch's name of a dtype."""
    if text not in DTYPES:
        suggestion = suggest_word(text, DTYPES)
        raise UserError(f"{text!r} is not a supported dtype{suggestion}; choose one of {', '.join(DTYPES)}")
    return text


def parse_frame_rate(text: str) -> Fraction:
    """Return frames per second, a number or a fraction."""
    with contextlib.suppress(ValueError, ZeroDivisionError):
        if (rate := Fraction(text)) > 0:
            return rate
    raise UserError(f"{text!r} is not a valid frame rate; pass a positive number, such as 25 or 30000/1001")


def parse_numbers(text: str, maximum: float) -> tuple[float, ...]:
    """Parse comma-separated numbers from 0 to `maximum`."""
    with contextlib.suppress(ValueError):
        numbers = tuple(map(float, text.split(",")))
        if all(0 <= number <= maximum for number in numbers):
            return numbers
    raise UserError(f"{text!r} is invalid; expected comma-separated numbers from 0 to {maximum:g}")


def parse_routing(text: str) -> Path | str:
    """Return the path of a routing.json, or "none"."""
    return text if text == "none" else existing_path(text)


ARGUMENT_PARSERS: dict[str, Callable[[str], Any]] = {
    **dict.fromkeys(("IN", "PATH", "FILE", "FOLDER", "BASE", "FAST"), existing_path),
    **dict.fromkeys(("OUT", "WORK"), functools.partial(parse_output_path, folder=True)),
    **dict.fromkeys(("OUT.csv", "OUT.json"), functools.partial(parse_output_path, folder=False)),
    "PLACE": Path,
    **dict.fromkeys(("N", "INT"), int),
    "NUMBER": float,
    "DTYPE": parse_dtype,
    "FPS": parse_frame_rate,
    "TIME": parse_time,
    "TIMESTEPS": functools.partial(parse_numbers, maximum=1000),
    "RATIOS": functools.partial(parse_numbers, maximum=1),
    "CARD": cards.load,
    "CLIPS": parse_clips,
    "MODEL": functools.partial(parse_model, others=("dat-light",)),  # the published network whose heads are studied
    "NETWORK": parse_any_model,
    "MODEL_OR_SCRIPT": parse_model_or_script,
    "NETWORKS": parse_network_names,
    "PATTERNS": parse_pattern_names,
    "ROUTING": parse_routing,
    "RULE": check_rule,
}
"""Converters by metavar in `Parser.add_usage`. Other metavars stay strings. N must be at least 1."""
