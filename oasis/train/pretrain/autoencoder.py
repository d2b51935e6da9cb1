"""Train a small AutoencoderKLWan to reconstruct video crops: first its linear core, then the whole network."""

from pathlib import Path
from typing import Any

import numpy as np
import torch
from einops import rearrange, reduce
from jaxtyping import Float
from torch import Tensor

from oasis.model.configs import VAEConfig
from oasis.model.wan_decoder import WAN_MEAN, WAN_STD
from oasis.train.dataset import ClipCrops
from oasis.train.pretrain.linear import train_kernels
from oasis.train.pretrain.muon import descend
from oasis.train.stages import CropSize

SIZES = (
    CropSize(batch=4, frames=5, height=32, width=32),
    CropSize(batch=3, frames=9, height=32, width=32),
    CropSize(batch=2, frames=5, height=48, width=48),
    CropSize(batch=1, frames=17, height=40, width=40),
)
"""Used in turn: many crops for colour, long ones for the causal convolutions, large ones for interior pixels."""
IMAGES = CropSize(batch=200, frames=1, height=64, width=64)
"""The training images of the linear core."""
LEARNING_RATE = 2e-5
KL_WEIGHT = 1e-6
_CONSTANT = 30.0
"""Constant value of one channel before the last norm of each half; without it, the norm discards brightness."""
_SMALL_GAIN = 0.02
"""Gain of the last norm, small enough for the next SiLU to be linear. Residual branches start with it too."""


@torch.no_grad()
def new_autoencoder(config: VAEConfig) -> Any:
    """Return an AutoencoderKLWan initialised near the identity, with an encoder that averages over time."""
    from diffusers import AutoencoderKLWan  # slow to import

    vae: Any = AutoencoderKLWan(base_dim=config.width, z_dim=config.channels, num_res_blocks=config.blocks)
    for name, weight in vae.named_parameters():
        if name.endswith(".bias") or name.endswith((".conv2.weight", ".proj.weight")):  # ends of residual branches
            weight.zero_()
        elif name.endswith(".norm2.gamma"):
            weight.fill_(_SMALL_GAIN)
        elif name.endswith(".weight") and not name.endswith((".conv1.weight", ".to_qkv.weight")):
            _initialise_as_identity(weight, name)
    for half, last in ((vae.encoder, vae.encoder.mid_block), (vae.decoder, vae.decoder.up_blocks[-1])):
        last.resnets[-1].conv2.bias[-1] = _CONSTANT
        half.norm_out.gamma.fill_(_SMALL_GAIN * _CONSTANT / len(half.norm_out.gamma) ** 0.5)
        half.norm_out.gamma[-1] = 0
        half.conv_out.weight *= 2 / _SMALL_GAIN  # the slope of the SiLU is one half
    vae.quant_conv.weight[config.channels :] = 0
    vae.quant_conv.bias[config.channels :] = -12.0  # logarithms of the latents' variances
    return vae


def _initialise_as_identity(weight: Tensor, name: str) -> None:
    """Make a convolution the identity; one that halves the frames takes means, one that doubles them repeats them."""
    weight.zero_()
    identity = torch.eye(*weight.shape[:2])
    if ".time_conv." not in name:
        present = weight[:, :, -1] if weight.ndim == 5 else weight
        present[..., present.shape[-2] // 2, present.shape[-1] // 2] = identity
    elif name.startswith("encoder."):
        weight[:, :, 1:, 0, 0] = identity[..., None] / 2
    else:
        weight[:, :, -1, 0, 0] = torch.eye(weight.shape[1]).repeat(2, 1)


def train_resampling(vae: Any, crops: ClipCrops, steps: int, seed: int) -> None:
    """Train only the spatial downsampling and upsampling convolutions of a new VAE, skipping the other layers."""
    halving = [block.resample[1] for block in vae.encoder.down_blocks if hasattr(block, "resample")]
    doubling = [block.upsamplers[0].resample[1] for block in vae.decoder.up_blocks[:-1]]
    images = draw_clips(crops, IMAGES, np.random.default_rng((seed, 3)))[:, :, 0]
    widths = [min(layer.out_channels, vae.config.z_dim) for layer in halving]
    kernels = train_kernels(images, widths, steps, seed)
    with torch.no_grad():
        for layer, kernel in zip((*halving, *doubling), kernels, strict=True):
            layer.weight.zero_()
            layer.weight[: len(kernel), : kernel.shape[1]] = kernel


def draw_clips(crops: ClipCrops, size: CropSize, generator: np.random.Generator) -> Float[Tensor, "b 3 t h w"]:
    """Draw clean crops in [-1, 1]; half get permuted colour channels, since a few videos cover few colours."""
    clips = []
    for _ in range(size.batch):
        frames, _ = crops.draw_crop(size, generator)
        clips.append(frames[..., generator.permutation(3)] if generator.random() < 0.5 else frames)
    return rearrange(torch.from_numpy(np.stack(clips)), "b t h w c -> b c t h w") / 127.5 - 1


def train_autoencoder(vae: Any, crops: ClipCrops, steps: int, seed: int, state_file: Path) -> list[float]:
    """Train by the absolute error of pixels and a little KL divergence; return the loss of every step."""

    def loss_of_step(step: int) -> Tensor:
        generator = np.random.default_rng((seed, 0, step))
        clips = draw_clips(crops, SIZES[step % len(SIZES)], generator)
        posterior = vae.encode(clips).latent_dist
        latents = posterior.sample(torch.Generator().manual_seed(int(generator.integers(2**31))))
        divergence = (posterior.mean.square() + posterior.var - 1 - posterior.logvar).mean() / 2
        return (vae.decode(latents).sample - clips).abs().mean() + KL_WEIGHT * divergence

    return descend(vae, loss_of_step, steps, LEARNING_RATE, state_file)


@torch.no_grad()
def give_statistics_of_wan(vae: Any, latents: Float[Tensor, "b c t h w"]) -> Float[Tensor, "b c t h w"]:
    """Rescale a VAE's latents to the mean and spread of Wan2.1's, and return the given ones normalised.

    The map is folded into the two convolutions around the latents, so clips are reconstructed as before.
    """
    mean = reduce(latents, "b c t h w -> c", "mean")
    std = latents.std(dim=(0, 2, 3, 4))
    gain = torch.tensor(WAN_STD) / std
    shift = torch.tensor(WAN_MEAN) - gain * mean
    channels = len(mean)
    writer, reader = vae.quant_conv, vae.post_quant_conv
    writer.weight[:channels] *= rearrange(gain, "c -> c 1 1 1 1")
    writer.bias[:channels] = gain * writer.bias[:channels] + shift
    writer.bias[channels:] += 2 * gain.log()
    reader.weight /= rearrange(gain, "c -> 1 c 1 1 1")
    reader.bias -= reader.weight.flatten(1) @ shift
    return (latents - mean[:, None, None, None]) / std[:, None, None, None]
