"""Run a command to its end, and leave none of its processes behind if the user interrupts it."""

import contextlib
import functools
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import psutil

from oasis.core.observer.reports import VARIABLE
from oasis.profiling.scripts import read_only

GRACE_SECONDS = 3
"""How long interrupted processes get to end by themselves."""
_ECHO_SECONDS = 0.2


def run_to_end(
    arguments: Sequence[str],
    folder: Path,
    environment: Mapping[str, str],
    log: Path,
    *,
    echo: bool = False,
    writable: Sequence[Path] = (),
) -> int:
    """Run a command whose `environment` starts the probe, and return its exit status.

    Args:
        arguments: The command line.
        folder: Where it runs.
        environment: From `oasis.core.observer.launch.environment`.
        log: The file for all that it prints.
        echo: Also copy that to stderr.
        writable: If given, the only folders into which it can write. The first is for temporary files.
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
            if echo:
                _echo_until_end(process, printed)
            return process.wait()
        except BaseException:
            _end_all(process, environment[VARIABLE])
            raise


def _echo_until_end(process: subprocess.Popen[bytes], printed: BinaryIO) -> None:
    while process.returncode is None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(_ECHO_SECONDS)
        sys.stderr.buffer.write(printed.read())
        sys.stderr.flush()


def _end_all(process: subprocess.Popen[bytes], settings: str) -> None:
    """End a process and all that it started. Those that have lost their parent still have this run's `settings`."""
    started = {other for other in psutil.process_iter() if _settings_of(other) == settings}
    with contextlib.suppress(psutil.Error):
        if process.poll() is None:
            first = psutil.Process(process.pid)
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
        process.wait()


def _settings_of(process: psutil.Process) -> str | None:
    with contextlib.suppress(psutil.Error):
        return process.environ().get(VARIABLE)
    return None
