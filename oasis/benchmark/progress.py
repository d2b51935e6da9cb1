"""The messages of a run. While a step takes long, they keep saying what it is. Nothing here needs torch."""

import contextlib
import logging
import threading
import time
from collections.abc import Iterator
from typing import NamedTuple

from oasis.core import progress
from oasis.core.runs.formatting import format_duration

PLANNING_SECONDS = 5.0
"""The longest silence before the plan is printed."""
WORKING_SECONDS = 120.0
"""The longest silence afterwards, when one job may take minutes."""


class _Step(NamedTuple):
    doing: str
    started: float
    longest_silence: float


class _LastLine(logging.Filter):
    logged = time.monotonic()

    def filter(self, record: logging.LogRecord) -> bool:
        self.logged = time.monotonic()
        return True


_steps: list[_Step] = []
_last_line = _LastLine()
logger = progress.logger.getChild("bench")
logger.addFilter(_last_line)


@contextlib.contextmanager
def step(doing: str, *, is_planning: bool = True) -> Iterator[None]:
    """Name what a block does, as in "reading the clips", whenever it is silent for too long. Steps may be nested."""
    is_over = threading.Event()
    watcher = threading.Thread(target=_watch, args=(is_over,), daemon=True)
    _steps.append(_Step(doing, time.monotonic(), PLANNING_SECONDS if is_planning else WORKING_SECONDS))
    if is_outermost := len(_steps) == 1:
        watcher.start()
    try:
        yield
    finally:
        if is_outermost:
            is_over.set()
            watcher.join()
        _steps.pop()


def _watch(is_over: threading.Event) -> None:
    while not is_over.wait(PLANNING_SECONDS / 10):
        doing, started, silence = _steps[-1]
        if (now := time.monotonic()) >= max(_last_line.logged, _steps[0].started) + silence:
            with contextlib.suppress(OSError):  # the run itself reports a closed pipe
                logger.info(doing if now < started + silence else f"still {doing} ({format_duration(now - started)})")
