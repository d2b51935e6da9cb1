"""Wan's VAE encoder, which turns HR clips into the latent targets of training. Not used at inference."""

from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from einops import rearrange
from jaxtyping import Float, Float32, UInt8
from torch import Tensor, nn

from oasis.data.video.tensors import to_network
from oasis.errors import UserError
from oasis.model.checkpoint import Naming, load_vae_half, read_published
from oasis.model.configs import SPATIAL_STRIDE, TEMPORAL_STRIDE, WAN_1_3B, OasisConfig, VAEConfig
from oasis.model.wan_decoder import WAN_MEAN, WAN_STD


class WanEncoder(nn.Module):
    """The encoder half of diffusers' AutoencoderKLWan, frozen; `read_encoder` returns one with weights."""

    def __init__(self, config: VAEConfig) -> None:
        super().__init__()
        from diffusers import AutoencoderKLWan  # slow to import

        if config.channels != len(WAN_MEAN):
            raise UserError(f"the Wan encoder produces {len(WAN_MEAN)} latent channels, got channels={config.channels}")
        vae: Any = AutoencoderKLWan(base_dim=config.width, z_dim=config.channels, num_res_blocks=config.blocks)
        self.encoder = vae.encoder
        self.quant_conv = vae.quant_conv
        self.number_of_caches = vae._cached_conv_counts["encoder"]
        self.eval().requires_grad_(False)

    @property
    def device(self) -> torch.device:
        """The device that it computes on."""
        return self.quant_conv.weight.device

    @torch.no_grad()
    def encode(self, clip: Float[Tensor, "b 3 f y x"]) -> Float[Tensor, "b c t h w"]:
        """Return normalised latents (means, not samples) of a clip in [-1, 1] of 4k+1 frames, sides multiples of 8.

        The first frame is encoded alone, then four at a time with cached activations, as in the official code. The
        official code drops an incomplete last group; this method raises UserError instead.
        """
        frames, height, width = clip.shape[2:]
        if (frames - 1) % TEMPORAL_STRIDE or height % SPATIAL_STRIDE or width % SPATIAL_STRIDE:
            raise UserError(
                f"the Wan encoder needs 4k+1 frames and sides that are multiples of 8, got {frames} frames of "
                f"{width}x{height}"
            )
        cache: list[Tensor | str | None] = [None] * self.number_of_caches
        groups = [clip[:, :, :1], *clip[:, :, 1:].split(TEMPORAL_STRIDE, dim=2)] if frames > 1 else [clip]
        hidden = [self.encoder(group, feat_cache=cache, feat_idx=[0]) for group in groups]
        means = self.quant_conv(torch.cat(hidden, dim=2)).chunk(2, dim=1)[0].to(clip.dtype)
        mean, std = (means.new_tensor(values)[:, None, None, None] for values in (WAN_MEAN, WAN_STD))
        return (means - mean) / std

    def encode_frames(self, frames: UInt8[np.ndarray, "t y x 3"]) -> Float32[np.ndarray, "c t4 h8 w8"]:
        """Return the normalised latents of clean frames; a CUDA device multiplies in bfloat16, as in training."""
        clip = to_network(rearrange(torch.from_numpy(frames), "t y x c -> t c y x"))
        with torch.autocast(self.device.type, torch.bfloat16, enabled=self.device.type == "cuda"):
            latents = self.encode(rearrange(clip, "t c y x -> 1 c t y x").to(self.device))
        return latents[0].float().cpu().numpy()


def encoder_config(config: OasisConfig) -> VAEConfig:
    """Return the sizes of the VAE whose latents a network predicts; a fast decoder reads those of Wan2.1."""
    return config.vae if config.vae.kind == "wan" else WAN_1_3B.vae


def read_encoder(path: Path, config: VAEConfig = WAN_1_3B.vae, names: Naming | None = None) -> WanEncoder:
    """Return the encoder of a Wan VAE from its file; `names`: the tensors' naming, detected by default."""
    encoder = WanEncoder(config)
    read_published(path, names, partial(load_vae_half, encoder, "encoder"))
    return encoder
