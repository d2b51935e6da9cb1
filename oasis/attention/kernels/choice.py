"""Decide for which patterns the default backend uses the Triton kernels: where they are right and faster on this GPU.

Inside `sdpa.use_backends` the choice is given. Elsewhere, each pattern has a trial on the real input at its first use.
The environment variable `OASIS_TRITON=0` rules the kernels out.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import torch
from torch import Tensor

from ...core.versions.pytorch import HAS_CUSTOM_OPERATORS
from ...errors import UserError, one_line
from ..patterns import GLOBAL, Pattern
from ..patterns.grid import Grid
from . import sdpa, triton
from .biased import Bias
from .cache import is_traced
from .head_groups import head_index, heads_by_pattern
from .masked import Heads
from .timing import median_seconds

TOLERANCE = 0.02
"""The largest norm of the difference from torch's output, relative to that output's: a few roundings of bfloat16."""
MARGIN = 1.1
"""The speed-up that the Triton kernels need, so that noise does not decide between kernels of equal speed."""


class Verdict(NamedTuple):
    """Whether the Triton kernels won a trial, and why."""

    use_triton: bool
    reason: str


_verdicts: dict[tuple[object, ...], Verdict] = {}


def may_try_triton(x: Tensor) -> bool:
    """Return whether the default backend considers the Triton kernels for a tensor.

    It does not while operators are traced or counted, because tracers and FLOP counters cannot see into the kernels.
    """
    if not (x.is_cuda and HAS_CUSTOM_OPERATORS) or is_traced(x) or os.environ.get("OASIS_TRITON") == "0":
        return False
    is_watched = torch._C._len_torch_dispatch_stack() or torch._C._are_functorch_transforms_active()
    if is_watched or torch.jit.is_tracing():  # type: ignore[attr-defined]
        return False
    return triton.machine_refusal(x.device, triton.compute_dtype(x)) is None


def triton_patterns(
    q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid, bias: Bias | None
) -> list[Pattern] | None:
    """Return the patterns of a call that the Triton kernels compute, or None if these are not considered at all.

    A verdict holds for inputs of about the same size. No trial runs while a CUDA graph is captured.
    """
    if (given := sdpa.given_backends()) is not None:
        return [pattern for pattern in patterns if given.get(pattern) == triton.NAME] or None
    if not may_try_triton(q):
        return None
    size = q.device, triton.compute_dtype(q), q.shape[3], len(q).bit_length(), q.shape[2].bit_length(), bias is None
    local = [pattern for pattern in dict.fromkeys(patterns) if pattern.kind != GLOBAL.kind]
    possible = [pattern for pattern in local if triton.call_refusal(q, k, v, pattern, bias) is None]
    untried = [pattern for pattern in possible if (pattern, size) not in _verdicts]
    if untried and not torch.cuda.is_current_stream_capturing():
        verdicts = run_trials(q, k, v, patterns, grid, bias, untried)
        _verdicts.update({(pattern, size): verdict for pattern, verdict in verdicts.items()})
        logging.getLogger("oasis").warning(describe(verdicts))  # the lowest level that is shown by default
    known = [pattern for pattern in possible if (pattern, size) in _verdicts]
    return [pattern for pattern in known if _verdicts[pattern, size].use_triton] if possible else None


def run_trials(
    q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], grid: Grid, bias: Bias | None, tried: Collection[Pattern]
) -> dict[Pattern, Verdict]:
    """Compare the Triton kernels with torch's on the heads of each pattern in `tried`: first values, then time."""
    q, k, v = triton.autocast_inputs(q, k, v)
    verdicts = {}
    for pattern, heads in heads_by_pattern(patterns).items():
        if pattern in tried:
            index = head_index(heads, q)
            part = None if bias is None else bias.of_heads(index)
            verdicts[pattern] = _trial(q[:, index], k[:, index], v[:, index], pattern, grid, part)
    return verdicts


def describe(verdicts: Mapping[Pattern, Verdict]) -> str:
    """Return one line that says which kernels compute each pattern, and why."""
    parts = (
        f"{pattern.name} runs on {'Triton' if verdict.use_triton else 'torch'} ({verdict.reason})"
        for pattern, verdict in verdicts.items()
    )
    return f"routed attention: {'; '.join(parts)}"


def relative_error(result: Tensor, expected: Tensor) -> float:
    """Return the norm of the difference of two outputs, relative to that of the second; NaN unless both are finite."""
    difference, size = (torch.linalg.vector_norm(x, dtype=torch.float32) for x in (result - expected, expected))
    return float(difference / size.clamp(min=1e-30))


def _trial(q: Heads, k: Heads, v: Heads, pattern: Pattern, grid: Grid, bias: Bias | None) -> Verdict:
    with_torch = partial(triton.attend_with_torch, q, k, v, pattern, grid, bias)
    with_triton = partial(triton.triton, q, k, v, (pattern,) * q.shape[1], grid, bias)
    expected = with_torch()
    try:
        error = relative_error(with_triton(), expected)
        if not error <= TOLERANCE:
            return Verdict(False, f"Triton's output differs by {error:.1%}")
        seconds = median_seconds(with_triton, q.device)
    except (UserError, torch.cuda.OutOfMemoryError) as failure:
        return Verdict(False, one_line(failure, 300))
    speed = median_seconds(with_torch, q.device) / seconds
    return Verdict(speed > MARGIN, f"Triton is {speed:.2f} times as fast")
