"""The logger for progress and notes. Its lines go to stderr, above any progress bar."""

import contextlib
import logging
import sys
from collections.abc import Iterator

from tqdm import tqdm


class _AboveBars(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        tqdm.write(record.getMessage(), file=sys.stdout if record.name in _on_stdout else sys.stderr)


_on_stdout: list[str] = []
logger = logging.getLogger("oasis.progress")
logger.addHandler(_AboveBars())
logger.setLevel(logging.INFO)
logger.propagate = False


@contextlib.contextmanager
def on_stdout(child: logging.Logger) -> Iterator[None]:
    """Print the lines of a child of `logger` to stdout in a block, because they are part of a command's answer."""
    _on_stdout.append(child.name)
    try:
        yield
    finally:
        _on_stdout.remove(child.name)
