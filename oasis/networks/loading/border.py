"""Networks without padding, such as waifu2x and SRCNN, whose output lacks a constant border."""

from collections.abc import Sequence

import torch.nn.functional as F
from torch import Tensor

from oasis.networks.spec import Convention


def add(frames: Tensor, convention: Convention) -> Tensor:
    """Repeat the edges of frames, so that the network's output covers all of them."""
    return F.pad(frames, (convention.margin,) * 4, mode="replicate") if convention.margin else frames


def trim(output: Tensor, convention: Convention) -> Tensor:
    """Cut off what is left of `add` in the output."""
    if not convention.lost_pixels:
        return output
    surplus = 2 * convention.margin * (convention.scale or 1) - convention.lost_pixels
    kept = slice((surplus + 1) // 2, -(surplus // 2) or None)
    return output[..., kept, kept]


def measure(side: int, square: Sequence[int], wide: Sequence[int]) -> tuple[int, int] | None:
    """Return the scale and the lost pixels, from the output shapes for a square input and for one twice as wide."""
    changed = [(narrow, broad) for narrow, broad in zip(square, wide, strict=False) if narrow != broad]
    if len(changed) != 1:
        return None
    narrow, broad = changed[0]
    scale, rest = divmod(broad - narrow, side)
    return (scale, scale * side - narrow) if not rest and scale * side > narrow else None
