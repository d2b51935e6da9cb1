"""The client of warm_python.py: `warm_client.py FOLDER ARGUMENTS...` stands in for `python ARGUMENTS...`.

It starts hundreds of times in a run, so it imports little. The Pythons of old scripts run it, too.
"""

import marshal
import os
import signal
import socket
import sys

IGNORED_OPTIONS = ("-u", "-B")


def ask(folder: str, *command_line: str) -> int:
    """Let the server in `folder` run a command line in place of this process, and return the exit status."""
    arguments = list(command_line)
    while arguments[0] in IGNORED_OPTIONS:
        del arguments[0]
    has_other_option = arguments[0].startswith("-") and arguments[0] not in ("-c", "-m")
    outlives_server = "multiprocessing.resource_tracker" in arguments[-1]
    if has_other_option or outlives_server:
        os.execv(sys.executable, [sys.executable, *command_line])
    numbers = [int(name) for name in os.listdir("/proc/self/fd") if os.path.lexists(f"/proc/self/fd/{name}")]
    request = {"arguments": arguments, "folder": os.getcwd(), "environment": dict(os.environ), "numbers": numbers}
    with socket.socket(socket.AF_UNIX) as server:
        server.connect(os.path.join(folder, "socket"))
        socket.send_fds(server, [b"."], numbers)
        server.sendall(marshal.dumps(request))
        status = int(server.makefile("rb").readline())
    if status < 0:
        if -status != signal.SIGKILL:
            signal.signal(-status, signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    return status


if __name__ == "__main__":
    sys.exit(ask(*sys.argv[1:]))
