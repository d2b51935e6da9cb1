"""`${NAME}` in the methods of an experiment: it keeps secrets and the folders of this machine out of the file."""

import itertools
import os
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field

from oasis.benchmark.experiment import folders
from oasis.core.files import redaction
from oasis.errors import UserError

_VARIABLE = re.compile(r"(\$?)\$\{([A-Z_][A-Z_\d]*)\}")
"""With a second dollar sign, it is plain text."""
_STRING = re.compile(r"""(?:(\w+)["']?\s*[=:]\s*)?(["'])((?:(?!\2)[^\\]|\\.)*)\2""")
"""A string among the arguments of a model, and its keyword."""


def escaped(text: str) -> str:
    """Return a text in which nothing counts as a variable."""
    return _VARIABLE.sub(lambda match: f"{match[1]}$${{{match[2]}}}", text)


def variables_in(text: str) -> list[str]:
    """Return the names of the variables that a text needs."""
    return [name for is_escaped, name in _VARIABLE.findall(text) if not is_escaped]


def known() -> dict[str, str]:
    """Return the values of all variables that are set."""
    return {**os.environ, **folders.known(), "PWD": os.getcwd()}


def expanded(text: str, *, is_command: bool = False, secrets: Mapping[str, str] | None = None) -> str:
    """Return a text with the values of its variables, or of `secrets`. In a command, a value stays within its argument.

    Raises:
        UserError: If a variable is not set.
    """
    folders.require(text)
    values = {**known(), **(secrets or {})}
    if missing := [name for name in variables_in(text) if name not in values]:
        raise UserError(f"the experiment needs the environment variable {missing[0]}; set it, and run it again")
    if is_command and any(shlex.quote(values[name]) != values[name] for name in variables_in(text)):
        return redaction.join([expanded(word, secrets=secrets) for word in words_of(text)])
    return _VARIABLE.sub(lambda match: match[0][1:] if match[1] else values[match[2]], text)


@dataclass
class Secrets:
    """Hides the secrets and folders in the methods of one experiment. `values` has the secrets by their variables."""

    values: dict[str, str] = field(default_factory=dict)

    def hidden(self, text: str) -> str:
        """Return an argument, or a value of --vary, with variables in place of its secrets and folders."""
        return _without_folders(redaction.without_secrets(text, self._variable))

    def hidden_command(self, command: str) -> str:
        """Return a command with variables in place of its secrets and folders. All else stays as it was typed."""
        words = words_of(command)
        portable = list(map(_without_folders, redaction.hide_secrets(words, self._variable)))
        return command if portable == words else redaction.join(portable)

    def hidden_model(self, source: str) -> str:
        """Return `file.py:Name(arguments)` likewise. Of Python's arguments, only a string can be a secret or a path."""

        def hidden_string(match: re.Match[str]) -> str:
            name, quote, value = match.groups("")
            safe = self._variable(name, value) if redaction.is_secret(name, value) else self.hidden(value)
            return match[0].removesuffix(value + quote) + safe + quote

        location, bracket, arguments = source.partition("(")
        return location + bracket + _STRING.sub(hidden_string, arguments)

    def _variable(self, name: str, value: str) -> str:
        """Return a variable that stands for nothing else, in the experiment or in this environment."""
        (first,) = variables_in(redaction.placeholder(name))
        value = expanded(value) if "$${" in value else value
        names = itertools.chain([first], (f"{first}_{number}" for number in itertools.count(2)))
        free = next(one for one in names if self.values.get(one, os.environ.get(one, value)) == value)
        self.values[free] = value
        return f"${{{free}}}"


def _without_folders(word: str) -> str:
    if (folder := os.getcwd()) != os.sep:
        word = re.sub(rf"(?<![\w./}}$-]){re.escape(folder)}(?![^/\s'\":])", "${PWD}", word)
    return folders.hidden(word)


def words_of(command: str) -> list[str]:
    """Return the arguments of a command. Raises UserError if a quote is not closed."""
    try:
        return shlex.split(command)
    except ValueError as error:
        raise UserError(f"the command {command!r} cannot be parsed ({error}); check its quotes") from error
