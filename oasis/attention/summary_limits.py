"""The kinds of attention that cannot have summary keys, and the error that says so."""

from __future__ import annotations

import torch
from torch import Tensor

from ..core.versions.pytorch import is_fake
from ..errors import UserError

CAUSAL = "is causal, and a summary would leak the future"
CACHED = "attends to cached keys, or to other tokens than its queries"
SLICED = "takes its queries in slices"
WRITTEN_OUT = "computes its own scores instead of calling scaled_dot_product_attention"
MASK_BY_QUERY = "has a mask or position bias that differs between queries, such as a causal one"
_checked: set[tuple[str, torch.Size]] = set()


def refusal(module: str, reason: str) -> UserError:
    """Return the error for an attention module that cannot have a summary."""
    return UserError(
        f"summary keys are not supported: {module or 'the model'} {reason}; use patterns without a summary"
    )


def check_mask(module: str, mask: Tensor, backend: str) -> None:
    """Raise UserError unless a mask "#b #heads #queries keys" is the same for all queries, as one for padding is.

    A compiled or exported program makes the check when it runs, because tracing sees no values. So does a GPU after a
    module's first call with a mask of this shape, because the host would have to wait for the result.
    """
    if backend not in ("folded", "triton"):
        raise refusal(module, f"has a mask, which needs the attention backend 'folded' instead of {backend!r}")
    if mask.shape[2] == 1 or mask.is_meta:
        return
    is_shared = (mask == mask[:, :, :1]).all()
    if is_fake(mask) or (mask.is_cuda and (module, mask.shape) in _checked):
        torch._assert_async(is_shared, str(refusal(module, MASK_BY_QUERY)))
    elif not is_shared:
        raise refusal(module, MASK_BY_QUERY)
    elif mask.is_cuda:
        _checked.add((module, mask.shape))
