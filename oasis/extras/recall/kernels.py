"""Run a user's attention kernel and measure its error against dense attention."""

import math
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.errors import UserError
from oasis.extras.recall.functions import UserFunction
from oasis.heads import AttentionCall

ALLOWED = (
    "MODULE:NAME, a function that takes q, k and v of shape (batch, heads, tokens, channels) and returns the output "
    "in the same layout"
)


def run(kernel: UserFunction, call: AttentionCall) -> Float[Tensor, "b heads n e"]:
    """Run the kernel on an attention call. Raises `UserError` if it fails or returns an invalid result."""
    if call.logits is not None:
        raise UserError(
            f"{call.module}: computes its attention scores explicitly, so a kernel on q, k and v cannot replace it; "
            "switch the model to scaled_dot_product_attention"
        )
    result = kernel(call.module, call.query, call.key, call.value, **_options(call))
    output = result[0] if isinstance(result, tuple) and result else result  # kernels may also return the log-sum-exp
    expected = (*call.query.shape[:3], call.value.shape[-1])
    if not isinstance(output, Tensor) or output.shape != expected or not output.is_floating_point():
        actual = f"{output.dtype} {tuple(output.shape)}" if isinstance(output, Tensor) else f"a {type(output).__name__}"
        raise UserError(
            f"{kernel.title} returned {actual}; expected floats of shape {expected} (batch, heads, tokens, channels)"
        )
    return output.to(call.query.device)


def errors(call: AttentionCall, output: Float[Tensor, "b heads n e"]) -> dict[str, Float[Tensor, "heads"]]:
    """Return per-head relative errors over all queries, against dense attention in at least float32.

    `kernel_error` is the kernel's error, and is not finite if its output is not. `rounding` is the error of PyTorch's
    dense attention in the input precision.
    """
    precision = torch.promote_types(call.query.dtype, torch.float32)
    options = _options(call)
    rounded = F.scaled_dot_product_attention(call.query, call.key, call.value, **options)
    if call.mask is not None and call.mask.is_floating_point():
        options["attn_mask"] = call.mask.to(precision)
    query, key, value = (tensor.to(precision) for tensor in (call.query, call.key, call.value))
    with torch.autocast(query.device.type, enabled=False):
        exact = F.scaled_dot_product_attention(query, key, value, **options)
    length = _length(exact).clamp(min=torch.finfo(precision).tiny)
    return {"kernel_error": _length(output - exact) / length, "rounding": _length(rounded - exact) / length}


def _length(vectors: Float[Tensor, "b heads n e"]) -> Float[Tensor, "heads"]:
    return torch.linalg.vector_norm(vectors, dim=(0, 2, 3)).cpu()


def _options(call: AttentionCall) -> dict[str, Any]:
    """Return the arguments of `scaled_dot_product_attention` for a call, other than q, k and v."""
    options: dict[str, Any] = {}
    if call.mask is not None:
        options["attn_mask"] = call.mask
    if call.causal:
        options["is_causal"] = True
    if not math.isclose(call.scale, call.query.shape[-1] ** -0.5, rel_tol=1e-6):
        options["scale"] = call.scale
    return options
