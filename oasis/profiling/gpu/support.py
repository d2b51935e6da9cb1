"""What torch can do on a GPU: the backends that it has there, and the operators that it refuses.

The rules are those of torch's `Convolution.cpp` and `sdp_utils.cpp`, and the checks in its CUDA kernels.
"""

import math
import re
from collections.abc import Callable
from typing import NamedTuple

from oasis.profiling.gpu.kernels import SCORES_IN_FLOAT32, has_channels_last
from oasis.profiling.trace.records import ATTENTION, CUDNN, EFFICIENT, FLASH, GPU, MATH, Operator

MAX_INDEX = 2**31 - 1
"""The most elements of a tensor in a kernel with 32-bit indices."""
AMPERE = 8.0
_NEWEST = (99, 0)
_NEEDS_AMPERE = re.compile("flash_attn|sageatt|block_sparse_attn")
"""Matches the attention kernels of other packages that have no code for older GPUs."""


class Platform(NamedTuple):
    """The compute capability of a GPU, and the release of torch that uses it; () stands for the newest."""

    capability: float = AMPERE
    torch: tuple[int, ...] = ()

    def is_before(self, *release: int) -> bool:
        """Return whether its torch is older than a release."""
        return (self.torch or _NEWEST) < release

    def lacks_dtype_of(self, operator: Operator) -> bool:
        """Return whether an operator computes in bfloat16, which the GPU can only emulate."""
        return self.capability < AMPERE and operator.operands[0].dtype == "bfloat16"


def _has_huge_sample(operator: Operator) -> bool:
    return any(math.prod(x.shape[1:]) > MAX_INDEX for x in (operator.operands[0], *operator.results))


def _is_3d_in_16_bits(operator: Operator) -> bool:
    image, weight = operator.operands[:2]
    return weight.ndim == 5 and image.itemsize == 2 and math.prod(weight.shape[2:]) > 1


_LACKS_BACKEND: tuple[tuple[str, Callable[[Operator, Platform], bool]], ...] = (
    (FLASH, lambda operator, platform: platform.capability < AMPERE),
    (EFFICIENT, lambda operator, platform: platform.lacks_dtype_of(operator)),
    (CUDNN, lambda operator, platform: platform.lacks_dtype_of(operator)),
    (CUDNN, lambda operator, platform: platform.is_before(2, 7) and _has_huge_sample(operator)),  # needs cuDNN 9.3
    (CUDNN, lambda operator, platform: platform.torch == (2, 9) and _is_3d_in_16_bits(operator)),  # pytorch#166643
)


def on_platform(operator: Operator, platform: Platform) -> Operator:
    """Return an operator with only those backends among its traits that it has on a platform."""
    lacking = {
        name for name, is_lacking in _LACKS_BACKEND if name in operator.traits and is_lacking(operator, platform)
    }
    traits = [trait for trait in operator.traits if trait not in lacking]
    if MATH in traits and not platform.is_before(2, 5):
        traits.append(SCORES_IN_FLOAT32)
    return operator._replace(traits=tuple(traits))


def has_no_kernel(operator: Operator, platform: Platform) -> bool:
    """Return whether an operator is attention that cannot run on a platform."""
    if operator.name == ATTENTION:
        return {FLASH, EFFICIENT, MATH}.isdisjoint(on_platform(operator, platform).traits)
    if not operator.attention or platform.capability >= AMPERE:
        return False
    is_of_xformers = "memory_efficient_attention" in operator.name
    return bool(_NEEDS_AMPERE.search(operator.name)) or (is_of_xformers and platform.lacks_dtype_of(operator))


def _is_native_depthwise(operator: Operator) -> bool:
    """Return whether a convolution runs in torch's own depthwise kernel, and never in cuDNN's."""
    image, weight = operator.operands[:2]
    is_depthwise = image.ndim == 4 and operator.option("groups") == (image.shape[1],) != (1,)
    return is_depthwise and image.dtype != "float16" and not (has_channels_last(image) or has_channels_last(weight))


def _is_wide_channels_last(operator: Operator) -> bool:
    return has_channels_last(operator.operands[0]) and operator.operands[0].shape[1] >= 16


class _IndexLimit(NamedTuple):
    """A kernel with 32-bit indices: whether they cover its output too, until which release, and when it is used."""

    covers_output: bool = False
    lifted_in: tuple[int, int] = (100, 0)
    applies_to: Callable[[Operator], bool] = lambda operator: True


_INDEX_LIMITS = {
    **dict.fromkeys(("reflection_pad1d", "reflection_pad2d", "reflection_pad3d", "replication_pad2d"), _IndexLimit()),
    "replication_pad1d": _IndexLimit(lifted_in=(2, 4)),
    "upsample_nearest1d": _IndexLimit(covers_output=True),
    "upsample_nearest3d": _IndexLimit(covers_output=True, lifted_in=(2, 7)),
    "upsample_bilinear2d": _IndexLimit(covers_output=True, lifted_in=(2, 16), applies_to=_is_wide_channels_last),
    "_adaptive_avg_pool2d": _IndexLimit(applies_to=lambda operator: has_channels_last(operator.operands[0])),
    "convolution": _IndexLimit(covers_output=True, lifted_in=(2, 10), applies_to=_is_native_depthwise),
}
"""A limit counts as lifted from the first release in whose library the check was found to be gone."""


def elements_under_limit(operator: Operator, platform: Platform) -> int:
    """Return the elements of an operator's largest tensor to which `MAX_INDEX` applies, or 0 if there is none."""
    limit = _INDEX_LIMITS.get(operator.name)
    if limit is None or not platform.is_before(*limit.lifted_in) or not limit.applies_to(operator):
        return 0
    tensors = (operator.operands[0], *(operator.results if limit.covers_output else ()))
    return max((tensor.elements for tensor in tensors if tensor.device == GPU), default=0)
