"""Train the linear core of Wan's VAE on its own: three downsampling and three upsampling convolutions.

A step of it costs a thirtieth of one of the whole VAE.
"""

from collections.abc import Sequence

import numpy as np
import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float
from torch import Tensor
from tqdm import trange

from oasis.model.vae import principal_components
from oasis.train.initialisation import RIDGE, least_squares

Kernel = Float[Tensor, "_o _i 3 3"]
Images = Float[Tensor, "_b _c _h _w"]
BATCH, LEARNING_RATE = 4, 6e-3
INITIAL_RMS = 0.5
"""Initial RMS of every intermediate channel, roughly that of pixels."""


def train_kernels(images: Images, widths: Sequence[int], steps: int, seed: int) -> list[Kernel]:
    """Train with MSE, and return the downsampling kernels (`widths` channels), then the upsampling kernels."""
    halving, levels = _principal_kernels(images, widths)
    doubling = _least_squares_kernels(levels)
    kernels = [kernel.contiguous().requires_grad_() for kernel in (*halving, *doubling)]
    adam = torch.optim.Adam(kernels, betas=(0.9, 0.98))
    generator = np.random.default_rng((seed, 4))
    for step in trange(steps, desc="linear core", unit="step"):
        x = batch = images[generator.integers(len(images), size=BATCH)]
        for kernel in kernels[: len(widths)]:
            x = _halve(x, kernel)
        for kernel in kernels[len(widths) :]:
            x = _double(x, kernel)
        adam.zero_grad()
        torch.autograd.backward(F.mse_loss(x, batch))
        adam.param_groups[0]["lr"] = LEARNING_RATE * min((step + 1) / 20, 1 - step / steps)
        adam.step()
    return [kernel.detach() for kernel in kernels]


def _halve(x: Images, kernel: Kernel) -> Images:
    return F.conv2d(F.pad(x, (0, 1, 0, 1)), kernel, stride=2)


def _double(x: Images, kernel: Kernel) -> Images:
    return F.conv2d(F.interpolate(x, scale_factor=2), kernel, padding=1)


def _principal_kernels(images: Images, widths: Sequence[int]) -> tuple[list[Kernel], list[Images]]:
    """Return kernels that keep the principal components of 2x2 blocks, and the images at all their sizes."""
    kernels = []
    levels = [images]
    lengths = torch.ones(3)  # of each channel's unit in pixels, so that components are those of pixels
    for width in widths:
        blocks = rearrange(levels[-1] * lengths[:, None, None], "b c (h fh) (w fw) -> (b h w) (c fh fw)", fh=2, fw=2)
        axes = principal_components(blocks)[2].flip(1)[:, :width].float()
        kernel = rearrange(axes, "(c fh fw) o -> o c fh fw", fh=2, fw=2) * lengths[:, None, None]
        lengths = (blocks @ axes).square().mean(dim=0).sqrt().clamp(min=1e-3) / INITIAL_RMS
        kernels.append(F.pad(kernel / lengths[:, None, None, None], (0, 1, 0, 1)))
        levels.append(_halve(levels[-1], kernels[-1]))
    return kernels, levels


def _least_squares_kernels(levels: Sequence[Images]) -> list[Kernel]:
    """Return kernels that lead from the smallest size back to each larger one."""
    kernels = []
    decoded = levels[-1]
    for target in reversed(levels[:-1]):
        samples = (
            (F.unfold(image, 3, padding=1).T, rearrange(expected, "c h w -> (h w) c"))
            for image, expected in zip(F.interpolate(decoded, scale_factor=2), target, strict=True)
        )
        kernels.append(rearrange(least_squares(samples, RIDGE).weight.float(), "(c kh kw) o -> o c kh kw", kh=3, kw=3))
        decoded = _double(decoded, kernels[-1])
    return kernels
