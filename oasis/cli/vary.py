"""The option --vary."""

import re
from collections.abc import Sequence

from oasis.errors import UserError

OPTION = """
    --vary LIST...  NAME=A,B runs each value in place of {NAME}; repeat it for all combinations. An empty value turns
                    a switch off, as in TILE=,--tile. Write \\, for a comma within a value
"""


def parse_lists(texts: Sequence[str]) -> dict[str, list[str]]:
    """Return the values of each --vary by its name. Raises UserError if one is malformed or repeated."""
    lists: dict[str, list[str]] = {}
    for text in texts:
        name, has_values, values = text.partition("=")
        if not (has_values and values and name.isidentifier()):
            raise UserError(f"--vary is {text!r:.80}; write a name and its values, as in --vary TILE=256,512")
        if name in lists:
            raise UserError(f"--vary {name} is given twice; list all its values in one, separated by commas")
        listed = (value.strip().replace("\\,", ",") for value in re.split(r"(?<!\\),", values))
        lists[name] = list(dict.fromkeys(listed))
    return lists
