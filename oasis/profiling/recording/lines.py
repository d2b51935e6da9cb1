"""Find the line of the model's code that is running, and name its file without an absolute path."""

from __future__ import annotations

import functools
import os
import sys
import sysconfig
from pathlib import PurePath
from types import FrameType

from ...core.observer.patching import KERNEL_TRAMPOLINE
from ..trace.records import Line

_BETWEEN = (
    "torch.",
    "triton.",
    "contextlib.",
    "copy.",
    "_oasis.",
    "oasis.profiling.",
    "oasis.core.observer.",
    "oasis.attention.capture.",
    "oasis.attention.positions.",
)
"""The Python modules between a line of the model and its operator."""
_STANDARD_LIBRARY = sysconfig.get_paths()["stdlib"]
_SKIPPED, _LIBRARY, _USER, _LAUNCHER = range(4)
_NO_LINE = Line("", 0)
_OWNERS: dict[str, tuple[int, str]] = {KERNEL_TRAMPOLINE: (_SKIPPED, "")}
"""Whose code each file is, and its name in a trace."""


@functools.lru_cache(maxsize=None)
def _classify(module: str, path: str) -> tuple[int, str]:
    """Return whose code a file is, and its name."""
    if f"{module}.".startswith(_BETWEEN):
        return _SKIPPED, ""
    parts = PurePath(os.path.abspath(path)).parts
    is_installed = not {"site-packages", "dist-packages"}.isdisjoint(parts) or path.startswith((_STANDARD_LIBRARY, "<"))
    relative = os.path.relpath(path)
    if is_installed or relative.startswith(os.pardir) or module.startswith("oasis."):
        depth = len(module.split("."))
        if parts[-1] == "__init__.py":
            depth += 1
        relative = "/".join(parts[1:][-depth:])
    if module.startswith("oasis.cli"):
        return _LAUNCHER, relative
    return _LIBRARY if is_installed or module.startswith("oasis.") else _USER, relative


def _owner_of(frame: FrameType) -> tuple[int, str]:
    path = frame.f_code.co_filename
    if path in _OWNERS:
        return _OWNERS[path]
    owner = _classify(str(frame.f_globals.get("__name__")), path)
    if not path.startswith("<"):  # code without a file has the same name in every module
        _OWNERS[path] = owner
    return owner


def line_of(frame: FrameType, number: int) -> Line | None:
    """Return a line of a frame, or None if the frame does not run the model's code."""
    owner, file = _owner_of(frame)
    return None if owner == _SKIPPED else Line(file, number, frame.f_code.co_name)


def is_users(frame: FrameType) -> bool:
    """Return whether a frame runs the user's code, and not that of an installed package."""
    return _owner_of(frame)[0] == _USER


def running_lines() -> tuple[Line, Line]:
    """Return the innermost line outside torch, and the innermost outside all installed packages, or else the first."""
    innermost = _NO_LINE
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        owner, file = _OWNERS.get(frame.f_code.co_filename) or _owner_of(frame)
        if owner == _LAUNCHER:
            break
        if owner == _USER:
            line = Line(file, frame.f_lineno, frame.f_code.co_name)
            return line if innermost is _NO_LINE else innermost, line
        if owner == _LIBRARY and innermost is _NO_LINE:
            innermost = Line(file, frame.f_lineno, frame.f_code.co_name)
        frame = frame.f_back
    return innermost, innermost


def running_line() -> Line:
    """Return the innermost line outside torch."""
    return running_lines()[0]
