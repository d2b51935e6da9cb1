"""The TF32 policy: what OASIS calls float32 is computed in IEEE float32, on every device.

On Ampere and newer GPUs, cuDNN by default rounds the operands of float32 convolutions to TF32, which has a 10-bit
mantissa. That error of about 1e-3 exceeds the tolerance of exact comparisons. Inference, metrics and comparisons
therefore turn it off. Training does not, nor does the timing of a method: users run it under torch's default.
"""

import contextlib
from collections.abc import Iterator
from typing import Any

import torch


def disable_tf32() -> None:
    """Compute float32 convolutions and matrix products in full precision from now on, in the whole process."""
    # torch has two APIs for this, and raises an error on reading if they disagree, so both are set.
    torch.backends.cudnn.allow_tf32 = False
    torch.set_float32_matmul_precision("highest")
    for operator in _operators():
        operator.fp32_precision = "ieee"


@contextlib.contextmanager
def exact_float32() -> Iterator[None]:
    """Turn TF32 and autocast off in a block or a decorated function, and restore the caller's settings afterwards."""
    precisions = [operator.fp32_precision for operator in _operators()]
    cudnn_allows_tf32, matmul_precision = True, "highest"  # torch's defaults
    with contextlib.suppress(RuntimeError):  # unreadable after the caller has used `fp32_precision`
        cudnn_allows_tf32 = torch.backends.cudnn.allow_tf32
    with contextlib.suppress(RuntimeError):
        matmul_precision = torch.get_float32_matmul_precision()
    disable_tf32()
    try:
        with _without_autocast():
            yield
    finally:
        torch.backends.cudnn.allow_tf32 = cudnn_allows_tf32
        torch.set_float32_matmul_precision(matmul_precision)
        for operator, precision in zip(_operators(), precisions, strict=True):
            operator.fp32_precision = precision


@contextlib.contextmanager
def default_dtypes() -> Iterator[None]:
    """Undo the caller's autocast and default dtype in a block or a decorated function, as a new process has them."""
    dtype = torch.get_default_dtype()
    torch.set_default_dtype(torch.float32)
    try:
        with _without_autocast():
            yield
    finally:
        torch.set_default_dtype(dtype)


@contextlib.contextmanager
def _without_autocast() -> Iterator[None]:
    with torch.autocast("cpu", enabled=False), torch.autocast("cuda", enabled=False):
        yield


def _operators() -> list[Any]:
    backends: Any = torch.backends
    if not hasattr(backends.cudnn, "conv"):  # the light package runs on versions of torch that have only the older API
        return []
    return [backends.cudnn.conv, backends.cudnn.rnn, backends.cuda.matmul, backends.mkldnn.conv, backends.mkldnn.matmul]
