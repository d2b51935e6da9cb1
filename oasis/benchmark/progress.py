"""The messages of a run. While a step takes long, they keep saying what it is. Nothing here needs torch."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from oasis.core.runs.formatting import format_duration

PLANNING_SECONDS = 5.0
"""The longest silence before the plan is printed."""
WORKING_SECONDS = 120.0
"""The longest silence afterwards, when one job may take minutes."""


class Progress:
    """Passes lines on to `log`, and adds one whenever a `step` has been silent for too long."""

    def __init__(self, log: Callable[[str], Any]) -> None:
        self._log = log
        self._last_line = time.monotonic()
        self._steps: list[tuple[str, float, float]] = []
        """What is being done, since when, and the longest silence; the innermost step is the last."""

    def __call__(self, line: str) -> None:
        """Print a line."""
        self._last_line = time.monotonic()
        self._log(line)

    @contextlib.contextmanager
    def step(self, doing: str, *, is_planning: bool = True) -> Iterator[None]:
        """Name what a block does, as in "reading the clips". Steps may be nested."""
        is_over = threading.Event()
        watcher = threading.Thread(target=self._watch, args=(is_over,), daemon=True)
        self._steps.append((doing, time.monotonic(), PLANNING_SECONDS if is_planning else WORKING_SECONDS))
        if is_outermost := len(self._steps) == 1:
            watcher.start()
        try:
            yield
        finally:
            if is_outermost:
                is_over.set()
                watcher.join()
            self._steps.pop()

    def _watch(self, is_over: threading.Event) -> None:
        while not is_over.wait(PLANNING_SECONDS / 10):
            doing, started, silence = self._steps[-1]
            if (now := time.monotonic()) >= self._last_line + silence:
                with contextlib.suppress(OSError):  # the run itself reports a closed pipe
                    self(doing if now < started + silence else f"still {doing} ({format_duration(now - started)})")
