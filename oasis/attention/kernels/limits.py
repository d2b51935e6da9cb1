"""The restrictions of fused kernels: the versions of torch that have them, and the shapes that they take on CUDA."""

from __future__ import annotations

from collections.abc import Callable
from typing import Optional

import torch
import torch.nn.functional as F
from torch import Tensor

from ...core.versions import zip_strict
from ...errors import UserError

WIDTH_STEP = 8
"""Widths of heads must be multiples of this."""
FLASH_WIDTH = 256
"""The widest head of the flash kernel; the memory-efficient one takes all."""
MAX_BATCH = 65_535
"""Items of a batch, such as windows, that one launch can have."""
ScaledAttention = Callable[[Tensor, Tensor, Tensor, Optional[Tensor], float], tuple[Tensor, ...]]
"""Attention on q, k, v "b heads n d", a mask and a scale, which returns its output and perhaps more, each "b ..."."""


def require_torch(version: str, feature: str) -> None:
    """Raise UserError if the installed torch is older than the version that a feature needs."""
    if torch.__version__ < version:  # torch's version string compares as a version
        raise UserError(
            f"{feature} needs torch {version} or later, but {torch.__version__} is installed; upgrade torch, or use "
            "the default attention backend"
        )


def is_within_limits(q: Tensor, k: Tensor, v: Tensor) -> bool:
    """Return whether fused kernels take these tensors as they are."""
    return q.shape[-1] % WIDTH_STEP == 0 and len(q) <= MAX_BATCH and all(x.stride(-1) == 1 for x in (q, k, v))


def attend_within_limits(
    attention: ScaledAttention, q: Tensor, k: Tensor, v: Tensor, mask: Tensor | None
) -> tuple[Tensor, ...]:
    """Call `attention` with zero-padded head dimensions, splitting batches that are too large for one launch."""
    width = q.shape[-1]
    if not is_within_limits(q, k, v):
        q, k, v = (F.pad(x, (0, -width % WIDTH_STEP)).contiguous() for x in (q, k, v))
    by_item = mask is not None and mask.ndim == 4 and len(mask) > 1
    parts = []
    for start in range(0, len(q), MAX_BATCH):
        items = slice(start, start + MAX_BATCH)
        batch_mask = mask[items] if mask is not None and by_item else mask
        parts.append(attention(q[items], k[items], v[items], batch_mask, width**-0.5))
    out, *others = parts[0] if len(parts) == 1 else map(torch.cat, zip_strict(*parts))
    return out[..., :width], *others
