"""Sweeps: fill `{NAME}` in a text with each of some values."""

import itertools
import math
import re
from collections.abc import Iterable, Mapping, Sequence

from oasis.core.files.redaction import clean_text
from oasis.errors import UserError, suggest_word

MAX_SETTINGS = 64
_PLACEHOLDER = re.compile(r"(?<!\$)\{(\w+)\}")
_RESERVED = re.compile(r"(input|output)\w*|weights|scale|gpus|clip")
"""The placeholders that OASIS fills itself."""
Setting = Mapping[str, str]
Lists = Mapping[str, Sequence[str]]
"""The values of each name."""


def placeholders(text: str) -> list[str]:
    """Return the names of all placeholders in a text."""
    return _PLACEHOLDER.findall(text)


def check_names(names: Iterable[str], texts: Iterable[str]) -> None:
    """Raise UserError if a name is reserved, or if none of the texts has its placeholder."""
    present = placeholders(" ".join(texts))
    for name in names:
        if _RESERVED.fullmatch(name):
            raise UserError(f"--vary {name} names a placeholder that OASIS fills; choose another name")
        if name not in present:
            raise UserError(f"--vary {name} has no {{{name}}} to fill{suggest_word(name, present)}; add it")


def settings_of(lists: Lists, repeats: int = 1) -> list[Setting]:
    """Return all combinations of some values. Raises UserError if they are too many, each run `repeats` times."""
    count = repeats * math.prod(map(len, lists.values()))
    if count > MAX_SETTINGS:
        raise UserError(f"--vary asks for {count:,} settings, but the limit is {MAX_SETTINGS}; list fewer values")
    return [dict(zip(lists, values, strict=True)) for values in itertools.product(*lists.values())]


def lists_for(texts: Iterable[str], lists: Lists) -> Lists:
    """Return the lists whose placeholders occur in some texts."""
    present = placeholders(" ".join(texts))
    return {name: values for name, values in lists.items() if name in present}


def filled(text: str, setting: Setting) -> str:
    """Return a text with the values of a setting in place of their names. Other placeholders stay."""
    return _PLACEHOLDER.sub(lambda match: setting.get(match[1], match[0]), text).strip()


def shown(setting: Setting, lists: Lists) -> Setting:
    """Return a setting without secrets and outside paths. Values that then look alike get their place in the list."""
    cleaned = {name: clean_text(value) for name, value in setting.items()}
    for name, text in cleaned.items():
        if list(map(clean_text, lists[name])).count(text) > 1:
            cleaned[name] = f"{text} {lists[name].index(setting[name]) + 1}"
    return cleaned


def describe(setting: Setting) -> str:
    """Return a setting as "TILE=256, FAST off"."""
    return ", ".join(f"{name}={value}" if value else f"{name} off" for name, value in setting.items())
