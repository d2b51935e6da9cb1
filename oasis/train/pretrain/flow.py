"""A small WanTransformer3DModel, trained by flow matching on latents of videos."""

from pathlib import Path
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float
from torch import Tensor, nn
from tqdm import trange

from oasis.model.configs import TIMESTEPS, DiTConfig
from oasis.train.dataset import ClipCrops
from oasis.train.pretrain.autoencoder import draw_clips
from oasis.train.pretrain.muon import descend
from oasis.train.stages import CropSize

PIECE = CropSize(batch=1, frames=17, height=160, width=160)
"""Size of the pieces that are encoded once; batches are cropped from their latents."""
CROPS = ((10, 3, 12), (3, 5, 16), (10, 3, 12), (2, 5, 20))
"""Crops in a batch, their latent frames, and their side in latents; taken in turn."""
LEARNING_RATE = 3e-3


def new_transformer(config: DiTConfig) -> Any:
    """Return an untrained WanTransformer3DModel of these sizes that reads latents, and begins with an output of 0."""
    from diffusers import WanTransformer3DModel  # slow to import

    transformer: Any = WanTransformer3DModel(
        patch_size=config.patch,
        num_attention_heads=config.heads,
        attention_head_dim=config.head_dim,
        in_channels=config.out_channels,
        out_channels=config.out_channels,
        text_dim=config.text_dim,
        freq_dim=config.freq_dim,
        ffn_dim=config.ffn_dim,
        num_layers=config.layers,
        eps=config.eps,
    )
    nn.init.zeros_(transformer.proj_out.weight)
    for block in transformer.blocks:
        nn.init.constant_(block.attn1.norm_q.weight, 2.0)  # from 1, heads stay near uniform for hundreds of steps
    return transformer


@torch.no_grad()
def encode_pieces(vae: Any, crops: ClipCrops, count: int, seed: int) -> Float[Tensor, "b c t h w"]:
    """Return the latents of pieces of clips, in the VAE's own scale."""
    generator = np.random.default_rng((seed, 1))
    pieces = (draw_clips(crops, PIECE, generator) for _ in trange(count, desc="latents", unit="piece"))
    return torch.cat([vae.encode(piece).latent_dist.mode() for piece in pieces])


def train_transformer(
    transformer: Any, latents: Float[Tensor, "b c t h w"], steps: int, seed: int, state_file: Path
) -> list[float]:
    """Teach the velocity, noise minus clean latents, at logit-normal shares of noise; return the loss of every step.

    The prompt is empty: all its tokens are zeros, so one of them stands for all.
    """

    def loss_of_step(step: int) -> Tensor:
        generator = np.random.default_rng((seed, 2, step))
        count, frames, side = CROPS[step % len(CROPS)]
        clean = torch.stack([_crop(latents, frames, side, generator) for _ in range(count)])
        noise = torch.from_numpy(generator.standard_normal(clean.shape, dtype=np.float32))
        sigma = torch.from_numpy(generator.standard_normal(count, dtype=np.float32)).sigmoid()
        noisy = torch.lerp(clean, noise, rearrange(sigma, "b -> b 1 1 1 1"))
        prompt = torch.zeros(count, 1, transformer.config.text_dim)
        return F.mse_loss(transformer(noisy, TIMESTEPS * sigma, prompt).sample, noise - clean)

    return descend(transformer, loss_of_step, steps, LEARNING_RATE, state_file)


def _crop(
    latents: Float[Tensor, "b c t h w"], frames: int, side: int, generator: np.random.Generator
) -> Float[Tensor, "c frames side side"]:
    """Crop a random square from a piece, starting at its first latent frame, which is encoded differently."""
    piece = latents[int(generator.integers(len(latents)))]
    top, left = (int(generator.integers(length - side + 1)) for length in piece.shape[2:])
    return piece[:, :frames, top : top + side, left : left + side]
