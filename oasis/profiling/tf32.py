"""Read the TF32 setting, on any version of torch."""

from __future__ import annotations

import os

from ..core.versions.pytorch import allows_tf32


def tf32_operators() -> str:
    """Return the operators that may now round float32 to TF32 on a GPU, in words; "" if none may."""
    if os.environ.get("NVIDIA_TF32_OVERRIDE") == "0":  # cuDNN and cuBLAS obey it, whatever torch asks of them
        return ""
    allowed = allows_tf32(is_convolution=True), allows_tf32(is_convolution=False)
    return " and ".join(name for name, is_allowed in zip(("convolutions", "matrix products"), allowed) if is_allowed)
