"""A Python that has imported the large libraries once, and forks for every command: that saves six seconds each.

`warm_python.py SOCKET` serves until its input ends. `warm_python.py SOCKET python ARGUMENTS` stands for `python
ARGUMENTS`: the fork gets its folder, environment and streams, and it ends with the fork's status. Nothing of OASIS is
imported beforehand.
"""

import atexit
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import sys

LIBRARIES = ("torch", "torchvision", "pandas", "scipy.stats", "matplotlib.figure", "seaborn", "av")


def ask(address: str, arguments: list[str]) -> int:
    """Let the server run `python ARGUMENTS` in place of this process, and return the exit status."""
    with socket.socket(socket.AF_UNIX) as server:
        server.connect(address)
        socket.send_fds(server, [b"."], [0, 1, 2])
        request = {"arguments": arguments, "folder": os.getcwd(), "environment": dict(os.environ)}
        server.sendall(json.dumps(request).encode() + b"\n")
        return int(server.makefile().readline())


def serve(address: str) -> socket.socket:
    """Fork for every client, and tell it the exit status. Only forks return, each with its client."""
    for name in LIBRARIES:
        importlib.import_module(name)
    gc.freeze()
    clients: dict[int, socket.socket] = {}
    with socket.create_server(address, family=socket.AF_UNIX) as listener:
        os.write(1, b"ready\n")
        while sys.stdin not in (waiting := select.select([listener, sys.stdin], [], [], 0.05)[0]):
            if waiting:
                client, _ = listener.accept()
                if (pid := os.fork()) == 0:
                    return client
                clients[pid] = client
            _answer_finished(clients)
    for pid in clients:
        os.kill(pid, signal.SIGKILL)
    raise SystemExit


def _answer_finished(clients: dict[int, socket.socket]) -> None:
    for pid in list(clients):
        finished, result = os.waitpid(pid, os.WNOHANG)
        if finished:
            status = os.waitstatus_to_exitcode(result)
            with clients.pop(pid) as client:
                client.sendall(b"%d\n" % (status if status >= 0 else 128 - status))


def run_as_python(client: socket.socket) -> None:
    """Take over a client's streams, folder and environment, and do what Python does with its arguments."""
    for number, stream in enumerate(socket.recv_fds(client, 1, 3)[1]):
        os.dup2(stream, number)
        os.close(stream)
    with client, client.makefile() as lines:
        request = json.loads(lines.readline())
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    first, *others = request["arguments"]
    if first == "-m":
        sys.path[0] = os.getcwd()
        sys.argv = others
        runpy.run_module(others[0], run_name="__main__", alter_sys=True)
    elif first.startswith("-"):
        os.execv(sys.executable, [sys.executable, first, *others])
    else:
        sys.path[0] = os.path.dirname(os.path.realpath(first))
        sys.argv = [first, *others]
        runpy.run_path(os.path.abspath(first), run_name="__main__")


class Ending:
    """Ends a fork after all else that runs at exit, without the second that it takes to dismantle the libraries."""

    status = 1

    def end(self) -> None:
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
        os._exit(self.status)


if __name__ == "__main__":
    if len(sys.argv) > 2:
        sys.exit(ask(sys.argv[1], sys.argv[3:]))
    ending = Ending()
    atexit.register(ending.end)
    try:
        run_as_python(serve(sys.argv[1]))
        ending.status = 0
    except SystemExit as stop:
        if stop.code is None or isinstance(stop.code, int):
            ending.status = int(stop.code or 0)
        raise
