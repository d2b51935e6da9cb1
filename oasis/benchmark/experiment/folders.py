"""Folders outside the project, which an experiment names `${FOLDER_...}`. The machine that wrote it remembers them."""

import contextlib
import os
import re
from pathlib import Path

from oasis.core import files
from oasis.errors import UserError

PREFIX = "FOLDER_"
_VARIABLE = re.compile(rf"(?<!\$)\$\{{({PREFIX}[A-F\d]{{8}})\}}(/[^\s/'\":]+)?")
_FOLDER = re.compile(r"""(?<![\w./}~$-])(?:/[^\s/'":{$]+)+(?=/)""")
_ON_EVERY_MACHINE = ("/bin", "/dev", "/usr/bin")


def _memory() -> Path:
    return files.weights_folder() / ".folders"


def known() -> dict[str, str]:
    """Return the folders by their variables. The environment overrides what this machine remembers."""
    remembered = {path.name: os.fsdecode(path.read_bytes()) for path in _memory().glob(f"{PREFIX}*")}
    return remembered | {name: value for name, value in os.environ.items() if name.startswith(PREFIX)}


def _variable_for(folder: str) -> str:
    if folder in (os.sep, *_ON_EVERY_MACHINE):
        return folder.rstrip(os.sep)
    name = next((name for name, value in known().items() if value == folder), None)
    if name is None:
        name = PREFIX + files.sha256_of_text(folder)[:8].upper()
        with contextlib.suppress(OSError):  # the run then says that the variable is needed
            _memory().mkdir(parents=True, exist_ok=True)
            files.write_bytes(_memory() / name, os.fsencode(folder))
    return f"${{{name}}}"


def hidden_path(path: str) -> str:
    """Return a path with a variable for its folder, if it is absolute. Placeholders stay."""
    if not os.path.isabs(path):
        return path
    folder = os.path.dirname(path.rstrip(os.sep).partition("{")[0]) or os.sep
    return _variable_for(folder) + os.sep + path.removeprefix(folder).lstrip(os.sep)


def hidden(word: str) -> str:
    """Return an argument of a command with a variable for the folder of each absolute path in it."""
    name, slash, rest = word.partition(os.sep)
    if name[-1:] in ("", "=") and os.path.isdir(os.path.dirname(slash + rest)):  # it may have any characters
        word = name + hidden_path(slash + rest)
    return _FOLDER.sub(lambda match: _variable_for(match[0]), word)


def restored(text: str) -> str:
    """Return a text with the folders in place of their variables.

    Raises:
        UserError: If this machine does not know a folder.
    """
    require(text)
    return _VARIABLE.sub(lambda match: known()[match[1]] + (match[2] or ""), text)


def require(text: str) -> None:
    """Raise a `UserError` if a text needs a folder that this machine does not know."""
    for name, content in _VARIABLE.findall(text):
        if name not in known():
            what = f"the folder that holds {content.lstrip('/')!r}"
            raise UserError(f"the experiment needs {what}; set the environment variable {name} to its absolute path")
