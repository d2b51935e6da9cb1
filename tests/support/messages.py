"""Check what a message is about without pinning its wording."""

import contextlib
import logging
import re
from collections.abc import Iterator

import pytest

from oasis.core.progress import logger
from oasis.errors import UserError


def assert_mentions(message: str, facts: str) -> None:
    """Assert that a message contains each of the space-separated `facts`: options, paths, values or keywords.

    Order and case do not matter. A fact must start a word, and a number must be complete: "4" is not in "4.5" or "48".
    """
    __tracebackhide__ = True
    missing = [fact for fact in facts.split() if not re.search(_pattern(fact), message, re.IGNORECASE)]
    assert not missing, f"{missing} not in {message!r}"


def _pattern(fact: str) -> str:
    start = r"(?<![^\W_])" if fact[0].isalnum() else ""
    end = r"(?!\.?\d)" if fact[-1].isdigit() else ""
    return start + re.escape(fact) + end


@contextlib.contextmanager
def raises_about(facts: str, error: type[Exception] = UserError) -> Iterator[None]:
    """Expect an exception whose message mentions `facts`."""
    with pytest.raises(error) as raised:
        yield
    assert_mentions(str(raised.value), facts)


@contextlib.contextmanager
def logged() -> Iterator[list[str]]:
    """Collect the lines of progress that a block logs."""
    lines: list[str] = []
    handler = logging.Handler()
    handler.emit = lambda record: lines.append(record.getMessage())
    logger.addHandler(handler)
    try:
        yield lines
    finally:
        logger.removeHandler(handler)
