"""The exception for errors that the user can fix, and the text of others."""

import contextlib
from collections.abc import Iterator


class UserError(ValueError):
    """Invalid input: the message names the value and says what to do.

    The command line prints it as one line and exits with status 2. Other exceptions are reported as unexpected.
    """


def one_line(error: BaseException, max_length: int | None = None) -> str:
    """Return the message of an error without line breaks, truncated to `max_length` characters."""
    return " ".join(str(error).split())[:max_length]


@contextlib.contextmanager
def prefixed(where: object) -> Iterator[None]:
    """Turn a ValueError of a block into a UserError that begins with `where`, such as the file that was read."""
    try:
        yield
    except ValueError as error:
        raise UserError(f"{where}: {error}") from error
