"""Compute in float32 whatever the caller has set in torch, and without waiting for a GPU."""

import contextlib
from collections.abc import Iterable, Iterator

import torch
from torch import Tensor

from oasis.core.runs.precision import exact_float32

Scalar = float | Tensor
"""A number on a CPU. On other devices it stays a tensor, because reading it would stall them."""


@contextlib.contextmanager
def plain_float32(device: torch.device) -> Iterator[None]:
    """Turn off autocast, TF32, gradients and inference mode. Never yield inside the block."""
    with torch.inference_mode(False), torch.no_grad(), torch.autocast(device.type, enabled=False), exact_float32():
        yield


def scalar(value: Tensor) -> Scalar:
    """Return a tensor with one element as a `Scalar`."""
    return float(value) if value.is_cpu else value


def pick(frames: Tensor, numbers: Iterable[int]) -> Tensor:
    """Return `frames[numbers]` without uploading the numbers."""
    return torch.stack([frames[number] for number in numbers])
