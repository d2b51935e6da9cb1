"""Infrastructure for runs: result caches (`store`), worker processes (`dist`, `torchrun`) and timing.

Ray listens on all interfaces unless `dist` starts it.
"""

import json
import platform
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
