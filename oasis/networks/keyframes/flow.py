"""Optical flow between LQ frames by pyramidal Lucas-Kanade, in torch, so that it runs on the device of the model."""

import functools
from collections.abc import Sequence
from typing import NamedTuple

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.networks.keyframes.device import pick

MIN_SIDE = 8
"""The coarsest level has at least this many rows and columns."""
ITERATIONS = (1, 1, 2)
"""At full size, at half size, and at all coarser levels."""
PRIOR = 1.0
"""Where the squared gradient is below this many squared levels, the flow is that of the surroundings."""
_SMALL = 100
"""Up to this side, two matrix products resample faster than many small operations."""


class Level(NamedTuple):
    """Frames at one size: grey levels, their gradients, and the inverse structure tensor of windows at half size."""

    image: Float[Tensor, "n 1 h w"]
    gradient: Float[Tensor, "n 2 h w"]
    inverse: Float[Tensor, "n 2 2 rows columns"]


def blur(images: Float[Tensor, "n c h w"]) -> Float[Tensor, "n c h w"]:
    """Filter with the weights 1, 2, 1 in both directions. Sums of slices are faster than a convolution here."""
    padded = F.pad(images, (1, 1, 1, 1), mode="replicate")
    rows = torch.add(padded[..., :-2, :] + padded[..., 2:, :], padded[..., 1:-1, :], alpha=2)
    return torch.add(rows[..., :-2] + rows[..., 2:], rows[..., 1:-1], alpha=2).mul_(1 / 16)


def halve(images: Float[Tensor, "n c h w"]) -> Float[Tensor, "n c rows columns"]:
    """Return the means of 2x2 pixels; an odd last row or column is left out."""
    height, width = images.shape[2] // 2 * 2, images.shape[3] // 2 * 2
    rows = images[..., 0:height:2, :] + images[..., 1:height:2, :]
    return (rows[..., 0:width:2] + rows[..., 1:width:2]).mul_(0.25)


def window_means(images: Float[Tensor, "n c h w"]) -> Float[Tensor, "n c rows columns"]:
    """Return weighted means over windows of 6x6 pixels, at half size."""
    return blur(halve(images))


def _wide_means(images: Float[Tensor, "n c h w"]) -> Float[Tensor, "n c rows columns"]:
    """Return `blur(window_means(images))`."""
    if max(images.shape[2:]) > _SMALL:
        return blur(window_means(images))
    rows, columns = (_averaging(side, images.device) for side in images.shape[2:])
    return rows.T @ (images @ columns)


@functools.lru_cache(maxsize=64)
@torch.inference_mode(False)
def _averaging(length: int, device: torch.device) -> Float[Tensor, "length half"]:
    impulses = torch.eye(length, dtype=torch.float32, device=device)[:, None, None].expand(-1, 1, 2, -1)
    return blur(window_means(impulses))[:, 0, 0]


@functools.lru_cache(maxsize=64)
@torch.inference_mode(False)
def _enlarging(length: int, new_length: int, device: torch.device) -> Float[Tensor, "length new_length"]:
    impulses = torch.eye(length, dtype=torch.float32, device=device)[None, None]
    return F.interpolate(impulses, (length, new_length), mode="bilinear")[0, 0]


def enlarge(images: Float[Tensor, "n c rows columns"], size: Sequence[int]) -> Float[Tensor, "n c h w"]:
    """Interpolate linearly to a height and width."""
    if max(size) <= _SMALL:
        rows, columns = (_enlarging(old, new, images.device) for old, new in zip(images.shape[2:], size, strict=True))
        return rows.T @ (images @ columns)
    return F.interpolate(images, tuple(size), mode="bilinear")


def pyramid(grey: Float[Tensor, "n 1 h w"]) -> list[Level]:
    """Return what `estimate_flow` needs of some frames, from the finest level to the coarsest."""
    levels: list[Level] = []
    while not levels or min(grey.shape[2:]) >= MIN_SIDE:
        grey = blur(grey)  # aliasing does not move with the content
        padded = F.pad(grey, (1, 1, 1, 1), mode="replicate")
        differences = padded[..., 1:-1, 2:] - padded[..., 1:-1, :-2], padded[..., 2:, 1:-1] - padded[..., :-2, 1:-1]
        gradient = torch.cat(differences, 1).mul_(0.5)
        products = torch.cat([gradient.square(), gradient[:, :1] * gradient[:, 1:]], 1)
        xx, yy, xy = _wide_means(products).unbind(1)
        xx, yy = xx + PRIOR, yy + PRIOR
        inverse = torch.stack([yy, -xy, -xy, xx], 1) / (xx * yy - xy * xy)[:, None]
        levels.append(Level(grey, gradient, inverse.unflatten(1, (2, 2))))
        grey = halve(grey)
    return levels


def estimate_flow(levels: Sequence[Level], frames: Sequence[int], keys: Sequence[int]) -> Float[Tensor, "n 2 h w"]:
    """Return for each pixel of some frames where it lies in a key frame, as an offset (x, y) in pixels."""
    coarse = levels[0].image.new_zeros(len(frames), 2, *levels[-1].inverse.shape[3:])
    for depth, level in reversed(list(enumerate(levels))):
        image, gradient, inverse = (pick(values, frames) for values in level)
        key = pick(level.image, keys)
        coarse = 2 * enlarge(coarse, inverse.shape[3:])
        for _ in range(ITERATIONS[min(depth, len(ITERATIONS) - 1)]):
            # Each window solves for its whole flow, not for an update, which keeps the field smooth.
            flow = enlarge(coarse, image.shape[2:])
            target = image - warp(key, flow, outside=image)
            target.addcmul_(gradient[:, :1], flow[:, :1]).addcmul_(gradient[:, 1:], flow[:, 1:])
            sums = _wide_means(gradient * target).add_(blur(coarse), alpha=PRIOR)
            coarse = torch.addcmul(inverse[:, 0] * sums[:, :1], inverse[:, 1], sums[:, 1:])
    return enlarge(coarse, levels[0].image.shape[2:])


def warp(
    images: Float[Tensor, "n c h w"],
    flow: Float[Tensor, "n 2 h w"],
    mode: str = "bilinear",
    outside: Float[Tensor, "n c h w"] | None = None,
) -> Float[Tensor, "n c h w"]:
    """Sample images along a flow. Where it leaves them, take the pixel of `outside`, or else repeat their borders."""
    centres, pixel = _grid(*flow.shape[2:], flow.device)
    grid = torch.addcmul(centres, flow, pixel)
    warped = F.grid_sample(images, grid.permute(0, 2, 3, 1), mode, "border", align_corners=False)
    if outside is None:
        return warped
    across, down = grid.abs_().add_(pixel, alpha=0.25).split(1, dim=1)
    return warped.lerp_(outside, torch.maximum(across, down).ge_(1))


@functools.lru_cache(maxsize=32)
@torch.inference_mode(False)
def _grid(height: int, width: int, device: torch.device) -> tuple[Float[Tensor, "2 h w"], Float[Tensor, "2 1 1"]]:
    """Return the centres of all pixels and the size of one, in the coordinates of `grid_sample`."""
    pixel = torch.tensor([2 / width, 2 / height], dtype=torch.float32, device=device)[:, None, None]
    sides = (torch.arange(side, dtype=torch.float32, device=device) for side in (width, height))
    return (torch.stack(torch.meshgrid(*sides, indexing="xy")) + 0.5) * pixel - 1, pixel
