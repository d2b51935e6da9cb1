"""Convert frames between NumPy, torch and the range of networks."""

import numpy as np
import torch
from jaxtyping import Float, Shaped, UInt8, UInt16
from numpy import ndarray
from torch import Tensor

from oasis.errors import UserError


def frames_to_tensor(pixels: Shaped[ndarray, "*t h w 3"]) -> Shaped[Tensor, "*t 3 h w"]:
    """Convert one or more frames from NumPy to torch. NumPy copies: torch's threads would wait for busy cores."""
    return torch.from_numpy(np.ascontiguousarray(np.moveaxis(pixels, -1, -3)))


def to_network(frames: UInt8[Tensor, "t 3 h w"] | UInt16[Tensor, "t 3 h w"]) -> Float[Tensor, "t 3 h w"]:
    """Map 0..255, or 0..65535 of 16 bits, to float32 in [-1, 1]."""
    return frames.to(torch.float32) / (torch.iinfo(frames.dtype).max / 2) - 1


def from_network(
    frames: Float[Tensor, "t 3 h w"], dtype: torch.dtype = torch.uint8
) -> UInt8[Tensor, "t 3 h w"] | UInt16[Tensor, "t 3 h w"]:
    """Map [-1, 1] to 0..255 (0..65535 for `torch.uint16`), clamped and rounded.

    ValueError if a number is not finite, which no pixel could show.
    """
    if not frames.sum(dtype=torch.float32).isfinite() and not frames.isfinite().all():  # a sum is quicker
        raise UserError("the frames contain NaN or infinity; if the network runs in half precision, try float32")
    top = torch.iinfo(dtype).max
    levels = frames.to(torch.float32) + 1  # changed in place: a frame can be large
    return levels.mul_(top / 2).clamp_(0, top).round_().to(dtype)
