"""`${NAME}` in the methods of an experiment: it keeps secrets and the folders of this machine out of the file."""

import os
import re
import shlex
from collections import defaultdict
from dataclasses import dataclass, field

from oasis.benchmark.experiment import folders
from oasis.core.files import redaction
from oasis.errors import UserError

_VARIABLE = re.compile(r"(\$?)\$\{([A-Z_][A-Z_\d]*)\}")
"""With a second dollar sign, it is plain text."""
_ASSIGNMENT = re.compile(r"([A-Z_][A-Z_\d]*)=(?![\d.,]{0,15}$)([^{]+)")
"""Its value is no number, and has no placeholder or variable."""
_SETTING = re.compile(r"\w*PATH|(?:CUDA|OMP|PYTHON|PYTORCH|TORCH)\w*")
"""The variables that are known to hold no secret."""


def escaped(text: str) -> str:
    """Return a text in which nothing counts as a variable."""
    return _VARIABLE.sub(lambda match: f"{match[1]}$${{{match[2]}}}", text)


def variables_in(text: str) -> list[str]:
    """Return the names of the variables that a text needs."""
    return [name for is_escaped, name in _VARIABLE.findall(text) if not is_escaped]


def known() -> dict[str, str]:
    """Return the values of all variables that are set."""
    return {**os.environ, **folders.known(), "PWD": os.getcwd()}


def expanded(text: str, *, is_command: bool = False) -> str:
    """Return a text with the values of its variables. In a command, a value stays within its argument.

    Raises:
        UserError: If a variable is not set.
    """
    folders.require(text)
    values = known()
    if missing := [name for name in variables_in(text) if name not in values]:
        raise UserError(f"the experiment needs the environment variable {missing[0]}; set it, and run it again")
    if is_command and any(shlex.quote(values[name]) != values[name] for name in variables_in(text)):
        return redaction.join([expanded(word) for word in _words(text)])
    return _VARIABLE.sub(lambda match: match[0][1:] if match[1] else values[match[2]], text)


@dataclass
class Secrets:
    """Hides the secrets of one experiment. Different values get different variables."""

    _originals: defaultdict[str, list[str]] = field(default_factory=lambda: defaultdict(list))

    def hidden(self, text: str) -> str:
        """Return a text with variables in place of its secrets."""
        return self._distinct(text, redaction.hide_secrets([text])[0])

    def hidden_command(self, command: str) -> str:
        """Return a command with variables in place of its secrets, its variables' values and this machine's folders."""
        words = _words(command)
        safe = map(self._distinct, words, map(_without_value, redaction.hide_secrets(words)))
        portable = list(map(_without_folders, safe))
        return command if portable == words else redaction.join(portable)

    def _distinct(self, word: str, safe: str) -> str:
        if not (added := set(variables_in(safe)) - set(variables_in(word))):
            return word  # `hide_secrets` may have changed its quotes
        originals = self._originals[safe]
        originals += [] if word in originals else [word]
        for name in added if originals.index(word) else ():
            safe = safe.replace(f"${{{name}}}", f"${{{name}_{originals.index(word) + 1}}}")
        return safe


def _without_value(word: str) -> str:
    match = _ASSIGNMENT.fullmatch(word)
    if not match or _SETTING.fullmatch(match[1]) or os.path.lexists(match[2]):
        return word
    return f"{match[1]}={redaction.placeholder(match[1])}"


def _without_folders(word: str) -> str:
    for name, folder in (("PWD", os.getcwd()), ("HOME", os.path.expanduser("~"))):
        if folder != os.sep:
            word = re.sub(rf"(?<![\w./}}-]){re.escape(folder)}(?![^/\s'\":])", f"${{{name}}}", word)
    return folders.hidden(word)


def _words(command: str) -> list[str]:
    try:
        return shlex.split(command)
    except ValueError as error:
        raise UserError(f"the command {command!r} cannot be parsed ({error}); check its quotes") from error
