"""Save a Wan model in both layouts of the Wan2.1 release: diffusers and official."""

import json
from pathlib import Path
from typing import Any

import torch

from oasis.core import files
from oasis.model import tensors
from oasis.model.checkpoint import official_vae_name, translate_dit_name
from oasis.model.configs import TIMESTEPS, OasisConfig
from oasis.model.oasis import network_without_values

WEIGHTS = "diffusion_pytorch_model.safetensors"


def write_diffusers(folder: Path, transformer: Any, vae: Any) -> None:
    """Write transformer/, vae/ and scheduler/ of a WanPipeline without a text encoder, in float16."""
    from diffusers import FlowMatchEulerDiscreteScheduler  # slow to import

    scheduler: Any = FlowMatchEulerDiscreteScheduler
    parts = {"transformer": transformer, "vae": vae, "scheduler": scheduler(num_train_timesteps=TIMESTEPS)}
    index: dict[str, Any] = {"_class_name": "WanPipeline", "text_encoder": [None, None], "tokenizer": [None, None]}
    for name, part in parts.items():
        part.save_config(folder / name)
        index[name] = ["diffusers", type(part).__name__]
    for name in ("transformer", "vae"):
        tensors.write_file(folder / name / WEIGHTS, parts[name].state_dict(), torch.float16)
    files.write_text(folder / "model_index.json", json.dumps(index, indent=2) + "\n")


def write_official(folder: Path, diffusers: Path, config: OasisConfig) -> None:
    """Write the weights of a folder of diffusers under the names, and in the files, of Wan-Video/Wan2.1."""
    dit = config.dit
    folder.mkdir(parents=True, exist_ok=True)
    diffusers_state = tensors.read(diffusers / "transformer")
    renamed = {
        translate_dit_name(name, "official"): diffusers_state[translate_dit_name(name, "diffusers")]
        for name in network_without_values(config).dit.state_dict()
    }
    tensors.write_file(folder / WEIGHTS, renamed, torch.float16)
    vae = {
        official_vae_name(name, config.vae.blocks): tensor for name, tensor in tensors.read(diffusers / "vae").items()
    }
    with files.replacing_file(folder / "Wan2.1_VAE.pth") as temporary, open(temporary, "wb") as file:
        torch.save(vae, file)
    official_config = {
        "_class_name": "WanModel",
        "model_type": "t2v",
        "dim": dit.dim,
        "ffn_dim": dit.ffn_dim,
        "freq_dim": dit.freq_dim,
        "in_dim": dit.out_channels,
        "out_dim": dit.out_channels,
        "num_heads": dit.heads,
        "num_layers": dit.layers,
        "text_dim": dit.text_dim,
        "text_len": dit.text_len,
        "eps": dit.eps,
    }
    files.write_text(folder / "config.json", json.dumps(official_config, indent=2) + "\n")
