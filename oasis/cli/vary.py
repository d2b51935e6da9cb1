"""The option --vary, which fills `{NAME}` in a command with each of some values."""

import itertools
import math
import re
from collections.abc import Mapping, Sequence

from oasis.cli.values import suggest_word
from oasis.core.files.redaction import clean_text
from oasis.errors import UserError

OPTION = """
    --vary LIST...  NAME=A,B runs the command with each value in place of {NAME}; repeat it for all combinations. An
                    empty value turns a switch off, as in TILE=,--tile. Write \\, for a comma within a value
"""
MAX_SETTINGS = 64
_RESERVED = re.compile(r"(input|output)\w*|weights|scale|gpus")
"""The placeholders that OASIS fills itself."""
Setting = Mapping[str, str]


def parse_lists(texts: Sequence[str], commands: Sequence[str]) -> dict[str, list[str]]:
    """Return the values of each --vary by its name.

    Raises:
        UserError: If one is malformed or repeated, or if none of the commands has its placeholder.
    """
    lists: dict[str, list[str]] = {}
    placeholders = re.findall(r"\{(\w+)\}", " ".join(commands))
    for text in texts:
        name, has_values, values = text.partition("=")
        if not (has_values and values and name.isidentifier()):
            raise UserError(f"--vary is {text!r:.80}; write a name and its values, as in --vary TILE=256,512")
        if _RESERVED.fullmatch(name):
            raise UserError(f"--vary {name} names a placeholder that OASIS fills; choose another name")
        if name in lists:
            raise UserError(f"--vary {name} is given twice; list all its values in one, separated by commas")
        if name not in placeholders:
            raise UserError(f"--vary {name} has no {{{name}}} in the command{suggest_word(name, placeholders)}; add it")
        listed = (value.strip().replace("\\,", ",") for value in re.split(r"(?<!\\),", values))
        lists[name] = list(dict.fromkeys(listed))
    return lists


def settings_of(lists: Mapping[str, Sequence[str]], repeats: int = 1) -> list[Setting]:
    """Return all combinations of some values. Raises UserError if they are too many, each run `repeats` times."""
    count = repeats * math.prod(map(len, lists.values()))
    if count > MAX_SETTINGS:
        raise UserError(f"--vary asks for {count:,} settings, but the limit is {MAX_SETTINGS}; list fewer values")
    return [dict(zip(lists, values, strict=True)) for values in itertools.product(*lists.values())]


def filled(command: str, setting: Setting) -> str:
    """Return a command with the values of a setting in place of their names. Other placeholders stay."""
    return re.sub(r"\{(\w+)\}", lambda match: setting.get(match[1], match[0]), command).strip()


def shown(setting: Setting, lists: Mapping[str, Sequence[str]]) -> Setting:
    """Return a setting without secrets and outside paths. Values that then look alike get their place in the list."""
    cleaned = {name: clean_text(value) for name, value in setting.items()}
    for name, text in cleaned.items():
        if list(map(clean_text, lists[name])).count(text) > 1:
            cleaned[name] = f"{text} {lists[name].index(setting[name]) + 1}"
    return cleaned


def describe(setting: Setting) -> str:
    """Return a setting as "TILE=256, FAST off"."""
    return ", ".join(f"{name}={value}" if value else f"{name} off" for name, value in setting.items())
