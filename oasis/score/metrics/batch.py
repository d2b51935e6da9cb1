"""Frames on their way to a device, and helpers for arithmetic that is the same on a CPU and on a GPU.

On a GPU nothing here waits for the device. That rules out `torch.tensor(..., device=...)`, `float(...)` and masks as
indices in the work on a frame.
"""

from collections.abc import Sequence
from functools import cached_property

import numpy as np
import torch
from jaxtyping import Float32, Shaped
from numpy import ndarray
from torch import Tensor

Pixels = Shaped[Tensor, "n h w 3"]
"""RGB in 0..255: uint8, or float32 for frames of more than 8 bits."""
STRIP_PIXELS = 82_000
"""Pixels that a CPU processes at a time, so that temporary tensors stay in its cache."""


class Batch:
    """Frames of one size and type. Any thread may stack them; the first use of `pixels` sends them to the device."""

    def __init__(self, frames: Sequence[Shaped[ndarray, "h w 3"]], device: str) -> None:
        self._device = device
        if device == "cpu" and len(frames) == 1:  # needs no copy
            self._staged = torch.from_numpy(np.require(frames[0], requirements=["C", "W"]))[None]
            return
        dtype = torch.uint8 if frames[0].dtype == np.uint8 else torch.float32
        self._staged = torch.empty(len(frames), *frames[0].shape, dtype=dtype, pin_memory=device.startswith("cuda"))
        np.stack(frames, out=self._staged.numpy())

    @cached_property
    def pixels(self) -> Pixels:
        """The frames on the device. torch reuses their pinned memory only after the copy has ended."""
        return vars(self).pop("_staged").to(self._device, non_blocking=True)


def row_strips(height: int, width: int, device: torch.device) -> list[slice]:
    """Divide the rows of an image into the parts that a device processes at a time."""
    step = max(1, STRIP_PIXELS // width // 16) * 16 if device.type == "cpu" else height
    return [slice(top, min(top + step, height)) for top in range(0, height, step)]


def weighted_sum(rgb: Shaped[Tensor, "*n 3"], weights: Sequence[float] | ndarray) -> Shaped[Tensor, "*n"]:
    """Return a weighted sum of the channels, in their type."""
    (red, green, blue), (of_red, of_green, of_blue) = rgb.unbind(-1), np.asarray(weights).tolist()
    return (red * of_red).add_(green, alpha=of_green).add_(blue, alpha=of_blue)


def grey(rgb: Shaped[Tensor, "*n 3"]) -> Float32[Tensor, "*n"]:
    """Return `pixels.rgb_to_grey` of 8-bit levels. Every step is exact in float32."""
    return weighted_sum(rgb.float(), np.array([9798, 19235, 3735]) / 2**15).add_(0.5).floor_()


def unit_range(pixels: Shaped[Tensor, "*shape"]) -> Float32[Tensor, "*shape"]:
    """Map 0..255 to [0, 1]. Given a Python number, CUDA would multiply by its reciprocal, and round otherwise."""
    return pixels.float() / pixels.new_full((), 255, dtype=torch.float32)


def as_images(pixels: Pixels) -> Float32[Tensor, "n 3 h w"]:
    """Return frames as networks take them, in [0, 1]."""
    return unit_range(pixels).permute(0, 3, 1, 2)
