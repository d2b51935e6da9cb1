"""The logger for progress and notes. Its lines go to stderr, above any progress bar."""

import logging
import sys

from tqdm import tqdm


class _AboveBars(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        tqdm.write(record.getMessage(), file=sys.stderr)


logger = logging.getLogger("oasis.progress")
logger.addHandler(_AboveBars())
logger.setLevel(logging.INFO)
logger.propagate = False
