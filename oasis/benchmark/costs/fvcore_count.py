"""Count FLOPs with fvcore, on any version of torch."""

import math
import warnings
from typing import Any

import torch
from torch import nn

from oasis.core.observer.patching import patched

_ATTENTION = "aten::scaled_dot_product_attention"


def flop_count_analysis(network: nn.Module, inputs: tuple[torch.Tensor, ...]) -> Any:
    """Return fvcore's `FlopCountAnalysis`.

    When it is imported, fvcore compiles two losses with `torch.jit.script`, which torch 2.16 no longer has; the counter
    needs neither.
    """
    with patched(torch.jit, {"script": lambda function: function}):
        from fvcore.nn import FlopCountAnalysis
    return FlopCountAnalysis(network, inputs)


def count_with_fvcore(network: nn.Module, size: tuple[int, int, int]) -> int:
    """Return the FLOPs of a network on a clip as fvcore counts them: 2 for each of its multiply-adds.

    Attention, for which it has no rule, is counted as dense products.
    """
    like = next(network.parameters(), torch.zeros(()))
    with warnings.catch_warnings(), torch.no_grad():
        warnings.simplefilter("ignore")  # tracing warns of every Python number
        analysis = flop_count_analysis(network, (like.new_zeros(1, 3, *size),))
        analysis.unsupported_ops_warnings(False).uncalled_modules_warnings(False)
        analysis.set_op_handle(_ATTENTION, _attention_multiply_adds)
        return round(2 * float(analysis.total()))


def _attention_multiply_adds(inputs: list[Any], outputs: list[Any]) -> int:
    """Return the multiply-adds of q k^T and p v in one dense attention call."""
    (*batch, n, d), (*_, m, _) = (value.type().sizes() for value in inputs[:2])
    return 2 * math.prod(batch) * n * m * d
