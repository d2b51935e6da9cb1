"""Run user code in fresh processes without importing torch each time.

A server process imports torch once and forks a child for every call. It runs no operator and no user code itself, so
every child starts clean and may initialize CUDA. `multiprocessing`'s fork server is not used because it imports the
caller's ``__main__`` again, which would require a main guard in every script that calls `oasis.bench`.
"""

import atexit
import contextlib
import os
import pickle
import signal
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, TypeVar

import torch

from oasis.core.runs import allocator
from oasis.core.runs.formatting import format_duration
from oasis.core.runs.user_code import describe_bug, describe_error
from oasis.errors import UserError

T = TypeVar("T")
_BOOTSTRAP = (
    "import sys; sys.path[:] = sys.argv[2:]; "
    "import oasis.benchmark.methods.python, oasis.benchmark.methods.isolation as server; "
    "server.serve(int(sys.argv[1]))"
)


@dataclass(frozen=True)
class _Call:
    """A pickled function with its arguments, and the caller's process state."""

    pickled: bytes
    folder: str
    environment: dict[str, str]
    path: list[str]
    threads: int
    log: str


class _Client:
    """The server process, which is started on first use, and the child that it currently runs."""

    def __init__(self) -> None:
        self.server: subprocess.Popen[bytes] | None = None
        self.resident: Hashable | None = None
        self.child: int | None = None
        self.last_output = ""

    def call(self, request: _Call, keep: Hashable | None, time_limit: float | None) -> Any:
        if keep is None or keep != self.resident:
            self.release()
        if self.server is None or self.server.poll() is not None:
            self._start()
        try:
            if self.child is None:
                self.connection.send(None)
                self.child = self.connection.recv()
            self.connection.send(request)
            if not self.connection.poll(time_limit):
                raise TimeoutError
            reply = self.connection.recv()
        except BaseException:
            self.close()
            raise
        if isinstance(reply, int):  # the exit status from the server, instead of the child's answer
            self.child = self.resident = None
            return reply
        self.resident = keep
        if keep is None:
            self.release()
        return reply

    def release(self) -> None:
        if self.child is None:
            return
        self.child = self.resident = None
        try:
            if not self.connection.poll():  # else it has already exited
                self.connection.send(None)
            self.connection.recv()
        except (EOFError, OSError):
            self.close()

    def close(self) -> None:
        if self.child is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.child, signal.SIGKILL)
        if self.server is not None:
            self.connection.close()
            self.server.kill()
            self.server.wait()
        self.server = self.child = self.resident = None

    def _start(self) -> None:
        self.connection, theirs = Pipe()
        self.child = None
        environment = os.environ | {"PYTORCH_NVML_BASED_CUDA_CHECK": "1"}  # after the usual check, forks lose CUDA
        environment["OBJC_DISABLE_INITIALIZE_FORK_SAFETY"] = "YES"  # else macOS may abort a forked child
        with theirs:
            self.server = subprocess.Popen(
                [sys.executable, "-c", _BOOTSTRAP, str(theirs.fileno()), *filter(None, sys.path)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                env=environment,
            )


_client = _Client()
_is_child = False
atexit.register(_client.close)


def call_isolated(
    context: str,
    function: Callable[..., T],
    *arguments: Any,
    keep: Hashable | None = None,
    time_limit: float | None = None,
) -> T:
    """Call a function in a fresh process, and copy what it printed to stderr.

    Args:
        context: The start of the error message if the process crashes.
        function: An importable function. Its arguments and its result must be picklable.
        *arguments: Passed to the function.
        keep: Consecutive calls with the same key share one process, until `release`.
        time_limit: The seconds after which the process is ended.

    Returns:
        The function's result.

    Raises:
        UserError: If the function raises an exception, or the process dies or exceeds the time limit.
        ValueError: If the exception looks like a bug in OASIS.
    """
    with tempfile.NamedTemporaryFile(prefix="oasis-", suffix=".log") as log:
        pickled = pickle.dumps((function, arguments))
        request = _Call(pickled, os.getcwd(), dict(os.environ), sys.path, torch.get_num_threads(), log.name)
        try:
            reply = _client.call(request, keep, time_limit)
        except TimeoutError:
            problem = f"its process was ended after {format_duration(time_limit or 0)}"
            reply = None, UserError(f"{context}: {problem}; raise --timeout if it needs longer")
        output = Path(log.name).read_text(errors="replace")
    if output != _client.last_output:  # every fresh process repeats the same warnings
        sys.stderr.write(output)
    _client.last_output = output
    if isinstance(reply, int):
        how = f"was killed by {signal.Signals(-reply).name}" if reply < 0 else f"exited with status {reply}"
        cause = ", probably out of memory" if reply == -signal.SIGKILL else ""
        raise UserError(f"{context}: its process {how}{cause}")
    result, error = reply
    if error is not None:
        raise error
    return result


def release() -> None:
    """End the process that `call_isolated` was asked to keep, which frees its memory."""
    _client.release()


def is_child() -> bool:
    """Return whether this is a process that `call_isolated` has started."""
    return _is_child


def serve(descriptor: int) -> None:
    """Fork a child whenever the client asks, and report the child's exit status. Runs in the server process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the client handles Ctrl-C and then ends these processes
    allocator.keep_freed_memory()  # as for the networks that run in the benchmark's own processes
    connection = Connection(descriptor)
    os.set_inheritable(descriptor, False)
    with contextlib.suppress(EOFError, OSError):
        while True:
            connection.recv()
            if not (child := os.fork()):
                _answer_calls(connection)
            connection.send(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))


def _answer_calls(connection: Connection) -> None:
    global _is_child
    _is_child = True
    status = 1
    try:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        connection.send(os.getpid())
        while (request := connection.recv()) is not None:
            connection.send(_answer(request))
        status = 0
    finally:
        os._exit(status)


def _answer(request: _Call) -> tuple[Any, ValueError | None]:
    os.chdir(request.folder)
    os.environ.clear()
    os.environ.update(request.environment)
    sys.path[:] = request.path
    torch.set_num_threads(request.threads)
    with open(request.log, "ab") as log:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(log.fileno(), stream.fileno())
    try:
        function, arguments = pickle.loads(request.pickled)
        return function(*arguments), None
    except Exception as error:
        return None, _picklable(error)
    finally:
        sys.stdout.flush()
        sys.stderr.flush()


def _picklable(error: Exception) -> ValueError:
    """Replace an exception by one that the client can unpickle: it cannot import the classes of user code."""
    if bug := describe_bug(error):
        copy = ValueError(bug)  # reported as unexpected, but like a UserError it fails only one clip
    else:
        copy = UserError(str(error) if isinstance(error, OSError | ValueError) else describe_error(error))
    copy.add_note(f"In the child process:\n{''.join(traceback.format_exception(error))}")  # shown by --debug
    return copy
