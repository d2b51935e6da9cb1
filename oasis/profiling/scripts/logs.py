"""Find a script's own error in what it printed."""

import re
from collections import deque
from collections.abc import Iterator
from pathlib import Path

LAST_LINES = 3
_EXCEPTION = r"^(\[rank\d+\]: )?[\w.]*(Error|Exception)\b"
_LAUNCHER_ERRORS = ("ChildFailedError", "CalledProcessError", "SignalException", "Exception ignored")
_LINE_LENGTH = 500


def lines_in_log(log: Path, pattern: str) -> Iterator[str]:
    """Yield the lines of a log in which a regular expression is found. An empty one finds none."""
    with log.open(encoding="utf-8", errors="replace") as lines:
        yield from (line.strip()[:_LINE_LENGTH] for line in lines if pattern and re.search(pattern, line))


def last_error(log: Path) -> str:
    """Return the error of `describe_log`, without the paths of files."""
    parts = describe_log(log).rpartition(" (full log: ")[0].split(" | ")
    return " | ".join(part for part in parts if not part.startswith('File "'))


def describe_log(log: Path) -> str:
    """Return a script's error, its last lines, and the path of its log.

    Under torchrun, the error is the first: later ones are of ranks that lost their peer, and the launcher's summary.
    """
    errors = [line for line in lines_in_log(log, _EXCEPTION) if not any(name in line for name in _LAUNCHER_ERRORS)]
    if any(lines_in_log(log, "ChildFailedError")):
        of_ranks = [line for line in errors if line.startswith("[rank")]
        shown = of_ranks[:1] or errors[-1:] or list(lines_in_log(log, r"error: |failed \(exitcode"))[:1]
    else:
        last = deque(lines_in_log(log, r"\S"), maxlen=LAST_LINES)
        shown = [*(line for line in errors[-1:] if line not in last), *last]
    return f"{' | '.join(shown) or 'nothing'} (full log: {log})"
