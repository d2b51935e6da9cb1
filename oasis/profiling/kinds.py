"""Sort operators and GPU kernels into a few kinds, by their names."""

from __future__ import annotations

import functools
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Literal

from .names import lineage

CONVOLUTION = "convolution"
PRODUCT = "matrix product"
ATTENTION = "attention"
NORMALISATION = "normalisation"
ELEMENTWISE = "elementwise"
"""All other arithmetic, including reductions, interpolation and warping."""
COPIES = "copies"
"""Operators that only allocate, move or convert data."""
FUSED = "fused"
"""The kernels that torch.compile generates."""
OTHER = "other"
"""Time in no operator: Python, other libraries, and a GPU that waits."""
NO_KERNELS = "torch.profiler reported no GPU kernels, as happens if CUPTI cannot start"
"""Why a time is not split. Without kernels, the profiler has only the time that it took to launch them."""
HOST = "host"
"""In an estimate: the time in which the GPU waits for launches, for operators on the CPU, and for activations."""
TRANSFERS = "weight transfers"
"""In an estimate: the time in which weights move between the host and the GPU."""
KINDS = (CONVOLUTION, PRODUCT, ATTENTION, NORMALISATION, ELEMENTWISE, COPIES, FUSED, HOST, TRANSFERS, OTHER)
FUSABLE = (NORMALISATION, ELEMENTWISE, COPIES)
"""Passes over memory, which fused kernels and other layouts shorten without a change to the model."""

AttentionKind = Literal["routable", "sparse", "other keys", "explicit", "text", "autoencoder"]
"""A routing makes only the first kind cheaper: self-attention over video tokens in a dense, fused kernel."""
NOT_ROUTABLE: dict[str, str] = {
    "sparse": "runs in a sparse kernel already",
    "other keys": "reads other keys than its own tokens (a prompt, a cache or other frames)",
    "explicit": "computes all its scores itself",
    "text": "does not depend on the frames",
    "autoencoder": "is in the autoencoder, which is not routed",
}
"""Why each other kind gains nothing, as the end of a sentence about attention."""
AUTOENCODER = re.compile("vae|autoencoder", re.IGNORECASE)
"""Is found in the name or the class of an autoencoder, whose heads are neither profiled nor routed by default."""

_DATA_MOVEMENT = frozenset(
    """
    _local_scalar_dense _reshape_alias _to_copy _unsafe_index _unsafe_view alias arange as_strided cat chunk clone
    col2im concat constant_pad_nd contiguous copy detach embedding empty empty_like empty_strided expand eye fill
    flatten flip full full_like gather im2col index index_put _index_put_impl index_select item lift_fresh linspace mT
    narrow new_empty new_full new_ones new_zeros ones ones_like pad permute pixel_shuffle pixel_unshuffle
    reflection_pad2d reflection_pad3d repeat repeat_interleave replication_pad2d replication_pad3d reshape resize roll
    scalar_tensor select set slice split squeeze stack t to transpose type_as unbind unflatten unsqueeze view zero
    zeros zeros_like
    """.split()  # noqa: SIM905
)
_PATTERNS = {
    FUSED: r"^(triton|cpp)_\w*fused|compiled",
    ATTENTION: r"attention|attn|softmax|flash|fmha|attend_tiles",
    CONVOLUTION: r"conv(?!er)",
    PRODUCT: r"mm(_v2|_activation|_for_cpu)?$|mv$|dot$|gem[mv]|matmul|einsum|(?<![a-z])linear(?!1d)|rnn|lstm|gru",
    NORMALISATION: r"norm(?!al)",
    COPIES: r"^mem(cpy|set)",
}
_KERNEL_PATTERNS = {
    FUSED: r"^triton_",
    ATTENTION: r"attention|attn|softmax|flash|fmha|sdpa|attend_tiles",
    CONVOLUTION: r"conv(?!er)|implicit_?gemm|fprop|[dw]grad|winograd|[sh]\d*cudnn|nchwtonhwc|nhwctonchw|(im|vol)2col",
    PRODUCT: r"gem[mv]|matmul|nvjet|cublas|rnn|lstm|gru",
    NORMALISATION: r"norm(?!al)|bn_fw|rowwisemoments",
    COPIES: r"^mem(cpy|set)|copy|fillfunctor|index_?(elementwise|select|put)|gather|_pad",
    ELEMENTWISE: r"elementwise|reduce|at::native",
}
"""The first match counts: cuDNN's attention is also an "fprop", and its convolutions are also a "gemm"."""
_EXPENSIVE = re.compile(
    r"(?<!c10d)(?<!c10d_functional)::(?!\w*quant)"  # collectives only move data
    r"|fft|rnn|lstm|gru|linalg(?!_vector_norm|_cross|_check|__?powsum)|cdist|conv|attention|mm$|linear$"
    r"|(?<!prelu_)kernel"
)


@functools.lru_cache(maxsize=4096)
def kind_of(name: str) -> str:
    """Return the kind of an operator."""
    name = re.sub(r"^aten::|_$", "", name)
    if name in _DATA_MOVEMENT:
        return COPIES
    return next((kind for kind, pattern in _PATTERNS.items() if re.search(pattern, name.lower())), ELEMENTWISE)


@functools.lru_cache(maxsize=4096)
def kind_of_kernel(name: str) -> str:
    """Return the kind of a GPU kernel that no operator launched, as in a CUDA graph. An unknown one is `OTHER`."""
    return next((kind for kind, pattern in _KERNEL_PATTERNS.items() if re.search(pattern, name.lower())), OTHER)


def is_norm(module_class: type) -> bool:
    """Return whether the modules of a class are norms, which are often written out in elementwise operators."""
    return kind_of(module_class.__name__) == NORMALISATION


def within_norm(kind: str) -> str:
    """Return the kind that an operator has within a norm."""
    return NORMALISATION if kind in (ELEMENTWISE, COPIES) else kind


def expensive_operators(uncounted: Iterable[str]) -> list[str]:
    """Return the uncounted operators that may be a large part of the work."""
    return list(filter(is_expensive, uncounted))


@functools.lru_cache(maxsize=4096)
def is_expensive(name: str) -> bool:
    """Return whether an operator may be a large part of the work."""
    return _EXPENSIVE.search(name) is not None


def seconds_by_kind(split: Mapping[str, Mapping[str, float]]) -> dict[str, dict[str, float]]:
    """Return the seconds of each module by kind with its children, from those without them. The root is ""."""
    sums: dict[str, dict[str, float]] = defaultdict(lambda: dict.fromkeys(KINDS, 0.0))
    for module, times in split.items():
        for name in lineage(module)[::-1]:
            for kind, time in times.items():
                sums[name][kind] += time
    return dict(sums)
