"""Where the operators of a recording run."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from ...core.versions.pytorch import allows_tf32
from ..trace.records import CPU, CUDNN, EFFICIENT, FLASH, GPU, MATH, PLACEHOLDER, TF32


class Device:
    """Runs operators on real tensors. Subclasses compute only shapes, or look at the results."""

    autocast: Any = None
    """The `oasis.profiling.gpu.autocast.Autocast` of a device to which torch does not apply its own."""
    fuses_rms_norm = False

    def __init__(self, *, counts_meta: bool = True) -> None:
        """Without `counts_meta`, meta tensors take no memory, as the placeholders of offloaded weights do not."""
        self._device_of_meta = CPU if counts_meta else PLACEHOLDER

    def execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the result of one operator."""
        return func(*args, **kwargs)

    def device_of(self, tensor: Tensor) -> str:
        """Return the device of a tensor in the trace."""
        if tensor.is_meta:
            return self._device_of_meta
        return GPU if tensor.is_cuda else CPU

    def with_values(self, tensor: Tensor) -> Tensor:
        """Return the values of a tensor if they are known, and otherwise the tensor."""
        return tensor

    def forget(self, tensor: Tensor) -> None:
        """Note that unknown values were written into a tensor."""

    def read(self, tensor: Tensor) -> None:
        """Prepare a tensor whose values the program is about to read."""

    def check_external(self, module: nn.Module) -> None:
        """Raise an error if a module that computes outside PyTorch cannot run here."""

    def attention_backends(self, query: Tensor, key: Tensor, value: Tensor, *args: Any, **kwargs: Any) -> list[str]:
        """Return the backends that some GPU could use for torch's attention on meta tensors."""
        return [FLASH, EFFICIENT, MATH]


class NeedsValues(RuntimeError):
    """The model read a value from a tensor that has none."""


def cuda_switches(*, is_convolution: bool) -> Iterator[str]:
    """Yield the backends that torch's switches allow for a convolution or a product."""
    if allows_tf32(is_convolution):
        yield TF32
    if is_convolution and torch.backends.cudnn.enabled:
        yield CUDNN
