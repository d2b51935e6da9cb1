"""An observer that keeps Python code from changing the permissions, owners and times of files, as Landlock does not."""

from __future__ import annotations

import errno
import os
import sys
from typing import Any

_EVENTS = {"os.chmod": 2, "os.chown": 3, "os.utime": 3, "os.setxattr": None, "os.removexattr": None}
"""The audit events, each with the position of its argument `dir_fd`."""


def install(settings: dict[str, Any]) -> None:
    """Refuse such changes outside the folders that the settings call "writable"."""
    writable = tuple(os.path.join(folder, "") for folder in (*settings["writable"], "/dev"))

    def check(event: str, arguments: tuple[Any, ...]) -> None:
        if event not in _EVENTS:
            return
        path, position = arguments[0], _EVENTS[event]
        folder = -1 if position is None else arguments[position]
        name = f"/proc/self/fd/{path}" if isinstance(path, int) else os.fsdecode(path)
        if folder is not None and folder >= 0:
            name = os.path.join(f"/proc/self/fd/{folder}", name)
        if not os.path.join(os.path.realpath(name), "").startswith(writable):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), name)

    sys.addaudithook(check)
