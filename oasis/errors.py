"""The exception for errors that the user can fix, and the text of others."""

from __future__ import annotations

import contextlib
import difflib
import warnings
from collections.abc import Iterable, Iterator


class UserError(ValueError):
    """Invalid input: the message names the value and says what to do.

    The command line prints it as one line and exits with status 2. Other exceptions are reported as unexpected.
    """


def one_line(error: BaseException, max_length: int | None = None) -> str:
    """Return the message of an error without line breaks, truncated to `max_length` characters."""
    return " ".join(str(error).split())[:max_length]


def suggest_word(word: str, choices: Iterable[str]) -> str:
    """Return " (did you mean ...?)" with the closest known word, or "" if none is close."""
    by_name = {choice.lstrip("-"): choice for choice in choices}  # their dashes would make all options similar
    matches = difflib.get_close_matches(word.lstrip("-"), by_name, n=1)
    return f" (did you mean {by_name[matches[0]]}?)" if matches else ""


@contextlib.contextmanager
def prefixed(where: object) -> Iterator[None]:
    """Turn a ValueError of a block into a UserError that begins with `where`, such as the file that was read."""
    try:
        yield
    except ValueError as error:
        raise UserError(f"{where}: {error}") from error


@contextlib.contextmanager
def errors_as_warnings(what: str) -> Iterator[None]:
    """Turn any error in the block into a warning that names the output (`what`) that was skipped."""
    try:
        yield
    except Exception as error:  # a failed figure must not discard days of measurements
        warnings.warn(
            f"{what} could not be made ({type(error).__name__}: {error}). Other results are not affected.", stacklevel=3
        )
