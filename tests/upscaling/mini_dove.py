"""DOVE's folder with a few thousand weights, each a function of its name and shape, and clips for it."""

import zlib
from pathlib import Path

import numpy as np
import torch
from diffusers import AutoencoderKLCogVideoX, CogVideoXDDIMScheduler, CogVideoXTransformer3DModel
from safetensors.torch import save_file
from torch import Tensor, nn

TEXT = (5, 6)
"""Tokens of the prompt and their width."""


def drawn(name: str, *shape: int) -> Tensor:
    """Return normal numbers that every version of numpy and torch draws alike."""
    return torch.from_numpy(np.random.RandomState(zlib.crc32(name.encode())).standard_normal(shape)).float()


def folder(root: Path) -> Path:
    """Write root/DOVE as published, and the embedded prompt beside it."""
    transformer = CogVideoXTransformer3DModel(
        num_attention_heads=3,
        attention_head_dim=16,
        in_channels=4,
        out_channels=4,
        time_embed_dim=8,
        text_embed_dim=TEXT[1],
        max_text_seq_length=TEXT[0],
        num_layers=2,
        patch_size_t=2,
        patch_bias=False,
        use_rotary_positional_embeddings=True,
    )
    vae = AutoencoderKLCogVideoX(
        block_out_channels=(4, 4, 4, 4),
        latent_channels=4,
        layers_per_block=1,
        norm_num_groups=2,
        scaling_factor=0.7,
        sample_height=96,  # tiles of 48x80 pixels
        sample_width=160,
    )
    for part, network in (("transformer", transformer), ("vae", vae)):
        fill(network)
        network.save_pretrained(root / "DOVE" / part)
    scheduler = CogVideoXDDIMScheduler(
        prediction_type="v_prediction", rescale_betas_zero_snr=True, snr_shift_scale=1.0, timestep_spacing="trailing"
    )
    scheduler.save_pretrained(root / "DOVE" / "scheduler")
    (root / "prompt_embeddings").mkdir()
    empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855.safetensors"
    save_file({"prompt_embedding": drawn("prompt", *TEXT)}, root / "prompt_embeddings" / empty)
    return root / "DOVE"


def fill(network: nn.Module) -> None:
    """Give every weight a value of its own, of a size that keeps activations as they are."""
    for name, tensor in network.named_parameters():
        noise = drawn(name, *tensor.shape)
        if tensor.ndim > 1:
            tensor.data = 0.5 * noise / tensor[0].numel() ** 0.5
        else:
            tensor.data = 0.1 * noise + float(name.endswith("weight"))


def clip(t: int, h: int, w: int) -> Tensor:
    """Return frames of noise, uint8."""
    values = np.random.RandomState(t).randint(0, 256, (t, 3, h, w))
    return torch.from_numpy(values.astype(np.uint8))
