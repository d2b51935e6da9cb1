"""Replace the attributes of an object for a block, safely across threads."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Mapping
from typing import Any

KERNEL_TRAMPOLINE = "<intercepted by OASIS>"
"""The file name of the code that replaces that of a kernel. It runs in the kernel's module, but is ours."""
_patching = threading.RLock()
_patches: dict[tuple[int, str], dict[object, Any]] = {}
"""For each patched attribute its original value, and then that of each block that has not ended."""
_INHERITED = object()  # stands for the original value of an attribute that only the class has, such as a method


@contextlib.contextmanager
def patched(owner: object, replacements: Mapping[str, Any]) -> Iterator[None]:
    """Replace attributes of an object for a block. The blocks of several threads may end in any order."""
    token = object()
    try:
        with _patching:
            for name, value in replacements.items():
                _patches.setdefault((id(owner), name), {None: vars(owner).get(name, _INHERITED)})[token] = value
                setattr(owner, name, value)
        yield
    finally:
        with _patching:
            for name in replacements:
                if values := _patches.get((id(owner), name)):
                    values.pop(token, None)
                    if (value := next(reversed(values.values()))) is _INHERITED:
                        delattr(owner, name)
                    else:
                        setattr(owner, name, value)
                    if len(values) == 1:
                        del _patches[id(owner), name]
