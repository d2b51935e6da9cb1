"""Shrink the input of a backward pass until it fits into memory."""

import warnings
from collections.abc import Callable
from typing import TypeVar

from torch import Tensor

from oasis.core.runs import failures
from oasis.core.runs.gradients import OverLimit
from oasis.redundancy.options import MIN_SIDE

MAX_SAVED_BYTES = 2**30
"""Activations that one backward pass on a CPU may save; the hooks and the allocator need about as much again."""
_Result = TypeVar("_Result")


def on_largest_crop(function: Callable[[Tensor], _Result], lq: Tensor, shrink: float = 1.0) -> tuple[_Result, float]:
    """Call a function on a copy of the largest crop that fits into memory; also return the share of each side."""
    while True:
        height, width = (max(MIN_SIDE, round(shrink * side / 8) * 8) if shrink < 1 else side for side in lq.shape[3:])
        try:
            return function(lq[..., :height, :width].clone()), shrink
        except (MemoryError, RuntimeError) as error:
            if not failures.is_out_of_memory(error):
                raise
            if not isinstance(error, OverLimit):
                failures.note()
                warnings.warn("free memory limits the crops of the backward pass, and so the ranking", stacklevel=2)
            if max(height, width) <= MIN_SIDE:
                raise
        shrink *= 0.7
