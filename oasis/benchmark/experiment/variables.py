"""`${NAME}` in the methods of an experiment: it keeps secrets and the folders of this machine out of the file."""

import os
import re
import shlex
from collections import defaultdict
from dataclasses import dataclass, field

from oasis.core.files import redaction
from oasis.errors import UserError

_VARIABLE = re.compile(r"(\$?)\$\{([A-Z_][A-Z_\d]*)\}")
"""With a second dollar sign, it is plain text."""


def escaped(text: str) -> str:
    """Return a text in which nothing counts as a variable."""
    return _VARIABLE.sub(lambda match: f"{match[1]}$${{{match[2]}}}", text)


def variables_in(text: str) -> list[str]:
    """Return the names of the variables that a text needs."""
    return [name for is_escaped, name in _VARIABLE.findall(text) if not is_escaped]


def expanded(text: str, *, is_command: bool = False) -> str:
    """Return a text with the values of its variables. In a command, a value stays within its argument.

    Raises:
        UserError: If a variable is not set.
    """
    values = {**os.environ, "PWD": os.getcwd()}
    if missing := [name for name in variables_in(text) if name not in values]:
        raise UserError(f"the experiment needs the environment variable {missing[0]}; set it, and run it again")
    if is_command and any(shlex.quote(values[name]) != values[name] for name in variables_in(text)):
        return redaction.join([expanded(word) for word in _words(text)])
    return _VARIABLE.sub(lambda match: match[0][1:] if match[1] else values[match[2]], text)


@dataclass
class Secrets:
    """Hides the secrets of one experiment. Different values get different variables."""

    _originals: defaultdict[str, list[str]] = field(default_factory=lambda: defaultdict(list))

    def hidden(self, text: str, *, is_command: bool = False) -> str:
        """Return a text with variables in place of its secrets, of the working directory and of the home folder."""
        words = _words(text) if is_command else [text]
        safe = list(map(self._distinct, words, redaction.hide_secrets(words)))
        if safe != words:
            text = redaction.join(safe) if is_command else safe[0]
        for name, folder in (("PWD", os.getcwd()), ("HOME", os.path.expanduser("~"))) if is_command else ():
            if folder != os.sep:
                text = re.sub(rf"(?<![\w./}}-]){re.escape(folder)}(?![^/\s'\"])", f"${{{name}}}", text)
        return text

    def _distinct(self, word: str, safe: str) -> str:
        if not (added := set(variables_in(safe)) - set(variables_in(word))):
            return word  # `hide_secrets` may have changed its quotes
        originals = self._originals[safe]
        originals += [] if word in originals else [word]
        for name in added if originals.index(word) else ():
            safe = safe.replace(f"${{{name}}}", f"${{{name}_{originals.index(word) + 1}}}")
        return safe


def _words(command: str) -> list[str]:
    try:
        return shlex.split(command)
    except ValueError as error:
        raise UserError(f"the command {command!r} cannot be parsed ({error}); check its quotes") from error
