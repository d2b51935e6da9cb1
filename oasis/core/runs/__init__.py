"""Infrastructure for runs: result caches (`store`), worker processes (`dist`, `torchrun`) and timing.

Ray listens on all interfaces unless `dist` starts it.
"""

import contextlib
import json
import os
import platform
from collections.abc import Iterator, Mapping
from typing import Any

from oasis.core import files


def device_name(device: str) -> str:
    """Return the name of the hardware behind "cpu" or "cuda"."""
    if device == "cpu":
        return f"CPU ({platform.machine()})"
    import torch  # imported lazily: most readers of a run do not need torch

    return str(torch.cuda.get_device_name())


def hash_of_values(**parts: Any) -> str:
    """Return a cache key: the SHA-256 of all values that a record depends on."""
    return files.sha256_of_text(json.dumps(parts, sort_keys=True))


@contextlib.contextmanager
def with_variables(variables: Mapping[str, str]) -> Iterator[None]:
    """Set environment variables for a block, and for the processes that it starts."""
    before = {name: os.environ[name] for name in variables if name in os.environ}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables.keys() - before.keys():
            os.environ.pop(name, None)
        os.environ.update(before)
