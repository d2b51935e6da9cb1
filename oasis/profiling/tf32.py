"""Read the TF32 setting, on any version of torch."""

from __future__ import annotations

import os

import torch


def tf32_operators() -> str:
    """Return the operators that may now round float32 to TF32 on a GPU, in words; "" if none may."""
    if os.environ.get("NVIDIA_TF32_OVERRIDE") == "0":  # cuDNN and cuBLAS obey it, whatever torch asks of them
        return ""
    cudnn, matmul = torch.backends.cudnn, torch.backends.cuda.matmul
    if hasattr(cudnn, "conv"):  # the older attributes raise an error once these have been set
        allowed = cudnn.conv.fp32_precision == "tf32", matmul.fp32_precision == "tf32"
    else:
        allowed = cudnn.allow_tf32, matmul.allow_tf32
    return " and ".join(name for name, is_allowed in zip(("convolutions", "matrix products"), allowed) if is_allowed)
