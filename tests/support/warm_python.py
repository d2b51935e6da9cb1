"""A stand-in for `python` that forks a server which has already imported the large libraries. That saves 6 s a start.

`started_server` yields the path of the stand-in. A fork gets its arguments, folder, environment and open files, and the
stand-in ends with the fork's exit status or signal. If the stand-in is killed, so is the fork. The server imports the
modules in `$WARM_IMPORTS`. Tests of start-up, resource limits or the tree of processes need the real `python`.

The probe starts in a fork as it does in a new interpreter, but finds those modules imported. So tests of a script that
lacks one of them, or has its own package of that name, need the real `python` too.
"""

from __future__ import annotations  # the Pythons of old scripts run this file, too

import atexit
import contextlib
import fcntl
import gc
import importlib
import marshal
import os
import runpy
import select
import shlex
import signal
import socket
import subprocess
import sys
import types
import weakref
from collections.abc import Iterator, Mapping
from typing import Any

LIBRARIES = (
    *("torch", "torch._dynamo", "torch.distributed.fsdp", "torch.utils.flop_counter", "torchvision"),
    *("pandas", "scipy.stats", "matplotlib.figure", "matplotlib.backends.backend_pdf", "seaborn"),
    *("av", "jaxtyping", "jinja2", "onnx", "psutil", "requests", "yaml"),
)
OASIS = (
    *("oasis.cli", "oasis.benchmark.api", "oasis.benchmark.methods.python", "oasis.heads.profile.pipeline"),
    *(
        "oasis.networks.loading.onnx_model",
        "oasis.redundancy.api",
        "oasis.profiling.scripts.cost_table",
        "oasis.score.scoring",
    ),
    *("oasis.train.run", "oasis.upscaling.run", "einops._torch_specific"),
)
"""The modules of the main commands, and what they import late."""
MAX_FILES = 64


@contextlib.contextmanager
def started_server(
    folder: str, environment: Mapping[str, str], real: str = sys.executable
) -> Iterator[tuple[str, int]]:
    """Yield FOLDER/python, which stands in for the Python `real`, and the server's process id.

    `folder` must be short enough for a socket. The stand-in can be started at once, and waits for the server's imports.
    """
    python, script = os.path.join(folder, "python"), [os.path.abspath(__file__), folder]
    client = os.path.join(folder, "client")  # without ".py", or the benchmark takes the tests for a method's code
    os.symlink(os.path.join(os.path.dirname(os.path.abspath(__file__)), "warm_client.py"), client)
    with open(python, "w") as file:
        file.write(f'#!/bin/sh\nexec {shlex.join([real, "-IS", client, folder])} "$@"\n')
    os.chmod(python, 0o755)
    with subprocess.Popen(
        [real, *script], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as server:
        assert server.stdout.readline() == "ready\n"
        yield python, server.pid


def serve(folder: str) -> dict[str, Any]:
    """Fork for every client, and send it the exit status. Only forks return, each with its request."""
    clients: dict[int, socket.socket] = {}
    ended, signals = socket.socketpair()
    with socket.create_server(os.path.join(folder, "socket"), family=socket.AF_UNIX) as listener, ended, signals:
        os.write(1, b"ready\n")
        _import_modules()
        signals.setblocking(False)
        signal.set_wakeup_fd(signals.fileno())  # the end of a fork wakes the server
        signal.signal(signal.SIGCHLD, lambda *_: None)
        while sys.stdin not in (ready := select.select([listener, ended, sys.stdin, *clients.values()], [], [])[0]):
            if ended in ready:
                ended.recv(1024)
            _end_forks(clients, ready)
            if listener in ready and (request := _fork(listener.accept()[0], clients)):
                signal.set_wakeup_fd(-1)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return request
    for pid in clients:
        os.kill(pid, signal.SIGKILL)
    raise SystemExit


def _import_modules() -> None:
    gc.disable()
    for name in os.environ["WARM_IMPORTS"].split():
        importlib.import_module(name)
    for finalizer in weakref.finalize._registry:  # torch's would unregister its operators at the end of every fork
        finalizer.atexit = False
    gc.freeze()
    gc.enable()


def _fork(client: socket.socket, clients: dict[int, socket.socket]) -> dict[str, Any] | None:
    """Read a client's request and fork. The fork gets the request, the server None."""
    files = socket.recv_fds(client, 1, MAX_FILES)[1]
    request = None
    with client.makefile("rb") as stream, contextlib.suppress(EOFError):
        request = marshal.load(stream)
    if request is None:  # the client was killed meanwhile
        client.close()
    elif pid := os.fork():
        clients[pid] = client
    else:
        for item in (client, *clients.values()):
            item.close()
        return request | {"files": files}
    for file in files:
        os.close(file)
    return None


def _end_forks(clients: dict[int, socket.socket], closed: list[Any]) -> None:
    """Kill the forks whose clients are gone, and send the other clients the status of forks that have ended."""
    for pid, client in list(clients.items()):
        if client in closed:
            os.kill(pid, signal.SIGKILL)
        finished, result = os.waitpid(pid, 0 if client in closed else os.WNOHANG)
        if finished:
            with clients.pop(pid), contextlib.suppress(OSError):
                client.sendall(b"%d\n" % os.waitstatus_to_exitcode(result))


def take_over(request: dict[str, Any], python: str) -> None:
    """Adopt a client's open files, folder and environment; processes that the fork starts are warm, too."""
    import multiprocessing

    moved = [
        fcntl.fcntl(file, fcntl.F_DUPFD, max(request["numbers"] + request["files"]) + 1) for file in request["files"]
    ]
    for file in request["files"]:
        os.close(file)
    for index, number in enumerate(request["numbers"]):
        file = moved[index]
        os.dup2(file, number)
        os.close(file)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"], WARM_PYTHON_PID=str(os.getpid()))
    sys.path[1:1] = [os.path.abspath(item) for item in os.environ.get("PYTHONPATH", "").split(os.pathsep) if item]
    sys.stdout.reconfigure(line_buffering=True)
    sys.dont_write_bytecode = bool(os.environ.get("PYTHONDONTWRITEBYTECODE"))
    sys.modules["torch"].default_generator.seed()  # or all forks would draw the same numbers
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()
    sys.executable = python
    multiprocessing.set_executable(python)


def start_probe() -> None:
    """Import the probe's `sitecustomize` if it is on the path, and do not run the server's own a second time."""
    if not any(entry.endswith(os.path.join("observer", "startup")) for entry in sys.path):
        return
    own = sys.modules.pop("sitecustomize", None)
    folder = os.path.dirname(own.__file__) if own else None
    if folder != os.path.dirname(os.__file__):  # Debian has one in the standard library
        sys.path[:] = [entry for entry in sys.path if entry != folder]
    importlib.import_module("sitecustomize")


def run_as_python(first: str, *others: str) -> None:
    """Do what Python does with its arguments."""
    if first == "-c":
        sys.path[0], sys.argv = "", [first, *others[1:]]
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        exec(compile(others[0], "<string>", "exec"), vars(main))
    elif first == "-m":
        sys.path[0], sys.argv = os.getcwd(), list(others)
        runpy.run_module(others[0], run_name="__main__", alter_sys=True)
    else:
        sys.path[0], sys.argv = os.path.dirname(os.path.realpath(first)), [first, *others]
        runpy.run_path(os.path.abspath(first), run_name="__main__")


class Ending:
    """Ends a fork after all other exit handlers, without the second that it takes to unload the libraries."""

    status = 1

    def end(self) -> None:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError):  # it is closed
                stream.flush()
        os._exit(self.status)


def main(folder: str) -> None:
    ending = Ending()
    atexit.register(ending.end)
    try:
        request = serve(folder)
        take_over(request, os.path.join(folder, "python"))
        start_probe()
        run_as_python(*request["arguments"])
        ending.status = 0
    except SystemExit as stop:
        if stop.code is None or isinstance(stop.code, int):
            ending.status = int(stop.code or 0)
        raise


if __name__ == "__main__":
    main(sys.argv[1])
