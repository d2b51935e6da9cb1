"""Turn exceptions into messages and exit statuses, and show tracebacks on request."""

import contextlib
import functools
import io
import json
import os
import sys
import traceback
import warnings
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any

from oasis.cli.packages import describe_missing
from oasis.core.options import OptionError
from oasis.errors import UserError

DEBUG_VARIABLE = "OASIS_DEBUG"
BAD_INPUT = 2
INTERNAL_ERROR = 70
"""EX_SOFTWARE of sysexits.h. Python's status for a crash is 1, which here means that a result is negative."""
_INPUT_ERRORS = (UserError, OSError, UnicodeError, json.JSONDecodeError)
_PARSER_MODULES = ("av.error", "pandas.errors")
"""Modules whose ValueErrors describe a malformed file. They are named, because importing them is slow."""


def exit_status(run: Callable[[], int | None]) -> int:
    """Call `run` and return its exit status, printing warnings and exceptions to stderr as one line each.

    Returns:
        The result of `run` (0 for None), 2 for invalid input or an interrupt, and 70 for an unexpected exception.
        A plain ValueError is reported as unexpected but gives 2, because libraries also raise it for invalid input.
    """
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # file names need not be UTF-8
        sys.stdout.reconfigure(line_buffering=True)  # a log file shows the plan before a long run, not after it
    with warnings.catch_warnings():
        warnings.showwarning = functools.partial(_print_warning, set())
        try:
            status = int(run() or 0)
            print(end="", flush=True)
            return status
        except BrokenPipeError:  # the reader of our output, such as `head`, has exited
            nowhere = os.open(os.devnull, os.O_WRONLY)
            os.dup2(nowhere, sys.stdout.fileno())  # else Python reports the error again at exit
            return 141  # as after SIGPIPE
        except (Exception, KeyboardInterrupt) as error:
            _print_traceback_if_debugging(error)
            expected = _describe_expected(error)
            _print_message("error", _describe_unexpected(error) if expected is None else expected)
            return BAD_INPUT if expected is not None or isinstance(error, ValueError) else INTERNAL_ERROR


class ClipBatch:
    """The clips of one command. If there are several, a clip that fails does not stop the others."""

    def __init__(self, clips: Collection[Path]) -> None:
        self.clips, self.failed = clips, dict[Path, str]()

    @contextlib.contextmanager
    def catch_failure(self, clip: Path) -> Iterator[None]:
        """Record an exception that the block raises. With a single clip, let it propagate."""
        try:
            yield
        except Exception as error:  # any kind: the other clips may be hours of work
            if len(self.clips) == 1:
                raise
            _print_traceback_if_debugging(error)
            # Only the message is stored: the traceback would keep the clip's tensors alive.
            self.failed[clip] = _describe_expected(error) or _describe_unexpected(error)

    def status(self) -> int:
        """Print which clips failed and why, and return the exit status: 1 if any failed."""
        for clip, message in self.failed.items():
            _print_message("error", message if str(clip) in message else f"{clip}: {message}")
        if self.failed:
            count = f"{len(self.failed)} of {len(self.clips)}"
            _print_message("error", f"{count} clips failed; run the same command to retry them")
        return 1 if self.failed else 0


def _describe_expected(error: BaseException) -> str | None:
    """Return the message for an error that the user can fix, or None for any other."""
    if isinstance(error, KeyboardInterrupt):
        return "stopped; no partly written file was left behind"
    if isinstance(error, ModuleNotFoundError):  # the light package leaves dependencies out on purpose
        with contextlib.suppress(ModuleNotFoundError):
            return describe_missing(error)
    if isinstance(error, OptionError):
        return f"--{error.name.replace('_', '-')} {error.problem}"
    if isinstance(error, OSError) and error.filename and error.strerror:
        return f"{error.filename}: {error.strerror}"
    is_from_parser = isinstance(error, ValueError) and type(error).__module__ in _PARSER_MODULES
    return str(error) if is_from_parser or isinstance(error, _INPUT_ERRORS) else None


def _describe_unexpected(error: BaseException) -> str:
    frame = traceback.extract_tb(error.__traceback__)[-1]
    advice = "the traceback is above" if _is_debugging() else "add --debug or set OASIS_DEBUG=1 for the traceback"
    return (
        f"unexpected {type(error).__name__}: {error} (raised at {Path(frame.filename).name}:{frame.lineno}). "
        f"This may be a bug in OASIS; {advice}."
    )


def _is_debugging() -> bool:
    return os.environ.get(DEBUG_VARIABLE, "").lower() not in ("", "0", "false", "no", "off")


def _print_traceback_if_debugging(error: BaseException) -> None:
    if _is_debugging():
        traceback.print_exception(error)


def _print_message(kind: str, message: str) -> None:
    print(f"{kind}:", " ".join(message.split()), file=sys.stderr)


def _print_warning(emitted: set[str], message: Warning | str, *_: Any, **__: Any) -> None:
    """Print a warning once. Python forgets which it has shown whenever any library changes the filters."""
    if str(message) not in emitted:
        emitted.add(str(message))
        _print_message("warning", str(message))
