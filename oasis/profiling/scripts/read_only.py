"""Start a process that can write only to some paths. Linux's Landlock enforces that, for native code too."""

import ctypes
import os
import struct
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from oasis.errors import UserError

Result = TypeVar("Result")
_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_ASK_FOR_VERSION = _PATH_BENEATH = 1
_NO_NEW_PRIVILEGES = 38
_RIGHTS_BY_VERSION = (0x1FF2, 0x2000, 0x4000)
"""The first version controls writing, creating and removing; the second adds moving, and the third truncating."""
_RIGHTS_ON_FILES = 0x4002
"""Writing and truncating, which alone can be granted for a single file."""
_ALWAYS_WRITABLE = (Path("/dev"), Path("/proc"))
"""Processes need /dev/null, and worker processes need shared memory."""
_TEMPORARY = (
    "TMPDIR",
    "MPLCONFIGDIR",
    "TRITON_CACHE_DIR",
    "TORCHINDUCTOR_CACHE_DIR",
    "NUMBA_CACHE_DIR",
    "TORCH_EXTENSIONS_DIR",
)


def landlock_version() -> int:
    """Return the version of Landlock, or 0 if this system lacks it."""
    try:
        return _system_call(_CREATE_RULESET, 0, 0, _ASK_FOR_VERSION) if sys.platform == "linux" else 0
    except OSError:
        return 0


def variables(writable: Path) -> dict[str, str]:
    """Return the environment variables with which common libraries write nowhere else."""
    return dict.fromkeys(_TEMPORARY, str(writable)) | {"HF_HUB_OFFLINE": "1"}


def call(start: Callable[[], Result], writable: Sequence[Path]) -> Result:
    """Call a function in a restricted thread, whose processes inherit the restriction.

    Raises:
        UserError: If this system lacks Landlock.
    """
    if not landlock_version():
        raise UserError(
            "this run needs Landlock to keep the script's results out of your files, and this system lacks it; use "
            "Linux 5.13 or newer with Landlock enabled. Without --gpu, you can instead pass the command as --model "
            "'python infer.py {input} {output}'"
        )

    def restricted() -> Result:
        _restrict_thread(writable)
        return start()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(restricted).result()


def _restrict_thread(writable: Sequence[Path]) -> None:
    rights = sum(_RIGHTS_BY_VERSION[: landlock_version()])
    handled = struct.pack("=Q", rights)
    rules = _system_call(_CREATE_RULESET, handled, len(handled), 0)
    opened = [rules]
    try:
        for path in (*writable, *_ALWAYS_WRITABLE):
            opened.append(os.open(path, os.O_PATH))
            granted = rights if path.is_dir() else rights & _RIGHTS_ON_FILES
            _system_call(_ADD_RULE, rules, _PATH_BENEATH, struct.pack("=Qi", granted, opened[-1]), 0)
        ctypes.CDLL(None).prctl(_NO_NEW_PRIVILEGES, *map(ctypes.c_ulong, (1, 0, 0, 0)))
        _system_call(_RESTRICT_SELF, rules, 0)
    finally:
        for descriptor in opened:
            os.close(descriptor)


def _system_call(*arguments: int | bytes) -> int:
    converted = [ctypes.c_long(value) if isinstance(value, int) else value for value in arguments]
    result = ctypes.CDLL(None, use_errno=True).syscall(*converted)
    if result < 0:
        raise OSError(ctypes.get_errno(), f"Landlock: {os.strerror(ctypes.get_errno())}")
    return result
