"""Select, time and prefer torch's `scaled_dot_product_attention` backends, per pattern."""

from __future__ import annotations

import contextlib
import functools
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager

import torch
import torch.nn.functional as F

from ...core.versions.pytorch import is_compiling, sdpa_kernel
from ..patterns import Pattern
from .limits import require_torch
from .timing import median_seconds

PLAIN = "sdpa"
"""On the CPU torch chooses the kernel itself."""
_MATH = "sdpa-math"
_CUDA = {
    "sdpa-flash": "FLASH_ATTENTION",
    "sdpa-cudnn": "CUDNN_ATTENTION",
    "sdpa-efficient": "EFFICIENT_ATTENTION",
    _MATH: "MATH",
}
NAMES = (PLAIN, *_CUDA)
FUSED = tuple(name for name in _CUDA if name != _MATH)
"""Those that never hold all scores."""
_backend_of_pattern: Mapping[Pattern, str] | None = None


@functools.cache
def fix_kernel_order() -> None:
    """Trigger torch's one-time initialisation of its CUDA kernel priority order.

    If the first call happened inside `prefer_backend`, torch would override the preferred order and keep a different
    one afterwards. The process would then round differently from one that had timed the kernels first.
    """
    if torch.cuda.is_available():
        F.scaled_dot_product_attention(*torch.zeros(3, 1, 1, 8, 64, device="cuda", dtype=torch.bfloat16))


def prefer_backend(name: str) -> AbstractContextManager[None]:
    """Let torch's attention use this backend, and others only where it cannot run (a mask, a dtype)."""
    if name == PLAIN:
        return contextlib.nullcontext()
    if not is_compiling():
        require_torch("2.6", f"preferring the kernel {name!r}")
        fix_kernel_order()
    return sdpa_kernel([_CUDA[name], *(other for other in _CUDA.values() if other != _CUDA[name])], set_priority=True)


@contextlib.contextmanager
def force_backend(name: str) -> Iterator[None]:
    """Let scaled_dot_product_attention use this backend; RuntimeError from torch where it cannot run."""
    with contextlib.nullcontext() if name == PLAIN else sdpa_kernel([_CUDA[name]]), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # torch warns why, one line for each reason, and then raises
        yield


@contextlib.contextmanager
def use_backends(kernels: Mapping[Pattern, str]) -> Iterator[None]:
    """Fix the kernels of the default backend until the block ends.

    A pattern that is named gets one of `NAMES` for its dense calls, or "triton". For all others torch chooses a dense
    kernel, so an empty mapping rules out the Triton kernels.
    """
    global _backend_of_pattern
    previous, _backend_of_pattern = _backend_of_pattern, kernels
    try:
        yield
    finally:
        _backend_of_pattern = previous


def given_backends() -> Mapping[Pattern, str] | None:
    """Return the kernels of the innermost `use_backends`, or None outside it."""
    return _backend_of_pattern


def prefer_backend_of_pattern(pattern: Pattern) -> AbstractContextManager[None]:
    """Prefer the backend that `use_backends` names for a pattern; without one torch chooses."""
    name = _backend_of_pattern.get(pattern) if _backend_of_pattern else None
    return prefer_backend(name) if name in NAMES else contextlib.nullcontext()


def fastest_backend(call: Callable[[], object], device: torch.device) -> str:
    """Return the dense backend with which a call is the fastest; the one that holds all scores only if no other runs.

    Where none runs, torch's error for the last one is raised, such as that of its memory.
    """
    if device.type != "cuda":
        return PLAIN
    seconds = {}
    for name in FUSED:
        with contextlib.suppress(RuntimeError), force_backend(name):
            seconds[name] = median_seconds(call, device)
    if not seconds:
        with force_backend(_MATH):
            call()
    return min(seconds, key=seconds.__getitem__) if seconds else _MATH
