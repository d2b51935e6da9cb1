"""An optional CPU kernel for attention with narrow heads, used for profiling only.

PyTorch's CPU kernel is built from general matrix products, which are inefficient at a head width of 24. `narrow.c` is
compiled with the system's C compiler (`$CC`, else `cc`) once per process. Without a compiler, callers use PyTorch.
"""

from __future__ import annotations

import ctypes
import functools
import os
import shlex
import subprocess
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import torch
from torch import Tensor

from ...core.versions.pytorch import cpu_capability
from ...errors import UserError
from ..tensors import Float

MAX_WIDTH = 64
"""Widest head that the kernel takes; the same as in narrow.c."""
MIN_PAIRS = 50_000_000
"""Query-key pairs of a layer from which compiling the kernel pays off."""
_MAX_MAGNITUDE = 1e18
"""No sum of `MAX_WIDTH` products of smaller numbers overflows float32."""
_FLAGS = ("-O3", "-march=native", "-ffp-contract=fast", "-shared", "-fPIC")
_COMPILING = threading.Lock()
_Kernel = Callable[..., None]


def is_faster(q: Tensor, k: Tensor, v: Tensor) -> bool:
    """Return whether the kernel takes these "b heads n d" tensors, is worth using for them, and can be compiled."""
    return _is_supported(q, k, v) and q.shape[:3].numel() * k.shape[2] >= MIN_PAIRS and load_kernel() is not None


def _is_supported(q: Tensor, k: Tensor, v: Tensor) -> bool:
    plain = all(type(x) is Tensor and x.is_cpu and x.dtype == torch.float32 and x.numel() for x in (q, k, v))
    same_heads = q.ndim == k.ndim == 4 and k.shape == v.shape and q.shape[:2] == k.shape[:2]
    return plain and same_heads and q.shape[3] == k.shape[3] <= MAX_WIDTH and _stays_finite(q, k, v)


def _stays_finite(q: Tensor, k: Tensor, v: Tensor) -> bool:
    """Return whether all inputs and scores are finite. The kernel clamps its exponents, which would hide a NaN."""
    return all(x.amin() > -_MAX_MAGNITUDE and x.amax() < _MAX_MAGNITUDE for x in (q, k, v))


def load_kernel() -> _Kernel | None:
    """Return the compiled kernel, or None on CPUs without AVX2 and where it cannot be compiled or loaded."""
    if cpu_capability() not in ("AVX2", "AVX512"):
        return None
    with _COMPILING:
        return _compile(os.environ.get("CC") or "cc")


@functools.cache
def _compile(compiler: str) -> _Kernel | None:
    try:
        with tempfile.TemporaryDirectory() as folder:
            library, source = Path(folder, "narrow.so"), Path(__file__).with_suffix(".c")
            command = [*shlex.split(compiler), *_FLAGS, str(source), "-o", str(library), "-lm"]
            subprocess.run(command, check=True, capture_output=True, timeout=120)
            kernel = ctypes.CDLL(str(library)).attend
    except (OSError, ValueError, subprocess.SubprocessError):
        return None
    kernel.argtypes, kernel.restype = [ctypes.c_void_p] * 5 + [ctypes.c_long] * 4, None
    return kernel


def narrow_attention(
    q: Float[Tensor, "b heads n d"], k: Float[Tensor, "b heads m d"], v: Float[Tensor, "b heads m d"]
) -> tuple[Float[Tensor, "b heads n d"], Float[Tensor, "b heads n"]]:
    """Compute attention without a mask or gradients. The result does not depend on the number of threads.

    Args:
        q: Queries, float32 on the CPU, at most `MAX_WIDTH` wide.
        k: Keys.
        v: Values of the same shape as the keys.

    Returns:
        The output, and the log-sum-exp of each query's scores.

    Raises:
        UserError: If the kernel does not take these tensors or is unavailable; check `is_faster` first.
    """
    kernel = load_kernel()
    if kernel is None or not _is_supported(q, k, v):
        raise UserError(f"the narrow kernel needs a C compiler, AVX2, and finite float32 heads of width <= {MAX_WIDTH}")
    out, lse = q.new_empty(q.shape), q.new_empty(q.shape[:3])
    tensors = [x.detach().contiguous().flatten(0, 1) for x in (q, k, v, out, lse)]

    def attend(*part: Tensor) -> None:
        kernel(*(x.data_ptr() for x in part), len(part[0]), q.shape[2], k.shape[2], q.shape[3])

    threads = min(torch.get_num_threads(), len(tensors[0]))
    if threads == 1:
        attend(*tensors)
    else:
        with ThreadPoolExecutor(threads) as pool:
            list(pool.map(attend, *(x.tensor_split(threads) for x in tensors)))
    return out, lse
