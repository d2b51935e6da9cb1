"""Run a command to its end, and leave none of its processes behind if it or OASIS is interrupted or killed."""

import contextlib
import functools
import math
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import psutil

from oasis.core.observer.reports import VARIABLE
from oasis.core.progress import logger
from oasis.core.runs.formatting import format_duration
from oasis.errors import UserError
from oasis.profiling.scripts import read_only

GRACE_SECONDS = 3
"""How long interrupted processes get to end by themselves."""
SILENT_SECONDS = 120
"""A command that has printed nothing for so long is reported, and again whenever that time has doubled."""
_POLL_SECONDS = 0.2


def run_to_end(
    arguments: Sequence[str],
    folder: Path,
    environment: Mapping[str, str],
    log: Path,
    *,
    echo: bool = False,
    writable: Sequence[Path] = (),
    time_limit: float | None = None,
) -> int:
    """Run a command whose `environment` starts the probe, and return its exit status.

    Args:
        arguments: The command line.
        folder: Where it runs.
        environment: From `oasis.core.observer.launch.environment`.
        log: The file for all that it prints.
        echo: Also copy that to stderr.
        writable: If given, the only folders into which it can write. The first is for temporary files.
        time_limit: The seconds after which it is ended.

    Raises:
        UserError: If it exceeds the time limit.
    """
    if writable:
        environment = {**environment, **read_only.variables(writable[0])}
    log.write_bytes(b"")
    with log.open("ab") as stream, log.open("rb") as printed:
        start: Callable[[], subprocess.Popen[Any]] = functools.partial(
            subprocess.Popen,
            arguments,
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=stream,
            stderr=stream,
        )
        process = read_only.call(start, [*writable, log]) if writable else start()  # /dev/stderr leads to the log
        try:
            with _guarded(process.pid, environment[VARIABLE]):
                return _wait(process, printed, log, echo=echo, time_limit=time_limit or math.inf)
        except BaseException:
            try:
                _end_all(process.pid if process.poll() is None else None, environment[VARIABLE])
            finally:
                process.wait()
            raise


def _wait(process: subprocess.Popen[bytes], printed: BinaryIO, log: Path, *, echo: bool, time_limit: float) -> int:
    """Wait for the end of a process, and report its silences. A thread notices that end at once, for exact times."""
    waiter = threading.Thread(target=process.wait, daemon=True)
    waiter.start()
    started = last_output = time.monotonic()
    silence = SILENT_SECONDS
    while True:
        waiter.join(_POLL_SECONDS)
        has_ended, now = not waiter.is_alive(), time.monotonic()
        if text := printed.read():
            last_output, silence = now, SILENT_SECONDS
        if text and echo:
            sys.stderr.buffer.write(text)
            sys.stderr.flush()
        if has_ended:
            return process.returncode
        if now > started + time_limit:
            problem = f"the command was ended after {format_duration(time_limit)} (full log: {log})"
            raise UserError(f"{problem}; raise --timeout if it needs longer")
        if now > last_output + silence:
            logger.info(
                f"the command (process {process.pid}) has printed nothing for {format_duration(silence)}; see {log}"
            )
            silence *= 2


@contextlib.contextmanager
def _guarded(pid: int, settings: str) -> Iterator[None]:
    """End a command if this process dies within a block. A shell waits for our end of a pipe to close."""
    arguments = ["/bin/sh", "-c", 'read line; exec "$@"', "sh", sys.executable, "-m", __name__, str(pid), settings]
    quiet = subprocess.DEVNULL
    with subprocess.Popen(
        arguments, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True
    ) as guard:
        try:
            yield
        finally:
            guard.kill()


def _end_all(pid: int | None, settings: str) -> None:
    """End a process and all that it started. Those that have lost their parent still have this run's `settings`."""
    started = {other for other in psutil.process_iter() if _settings_of(other) == settings}
    with contextlib.suppress(psutil.Error):
        if pid:
            first = psutil.Process(pid)
            started |= {first, *first.children(recursive=True)}
    try:
        for other in started:
            with contextlib.suppress(psutil.Error):
                other.terminate()
        psutil.wait_procs(list(started), GRACE_SECONDS)
    finally:  # also after a second Ctrl-C
        for other in started:
            with contextlib.suppress(psutil.Error):
                other.kill()


def _settings_of(process: psutil.Process) -> str | None:
    with contextlib.suppress(psutil.Error):
        return process.environ().get(VARIABLE)
    return None


if __name__ == "__main__":
    _end_all(int(sys.argv[1]), sys.argv[2])
