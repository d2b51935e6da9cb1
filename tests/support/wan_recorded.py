"""Recorded outputs of the official Wan2.1 code, for parity tests that run in a plain clone.

Source: Wan-Video/Wan2.1 at 9737cba, `WanModel` and `WanVAE_` in float32 on a CPU. Weights and inputs are random, and
seeded by their official names, so a tensor that we map to the wrong name also changes the output.
wan_recorded.safetensors holds 256 values of each output. `python tests/support/wan_recorded.py ../shared/golden`
writes it again from the full reference outputs.
"""

import json
import math
import sys
import zlib
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import load_file, save_file
from torch import Tensor

from oasis.model.configs import DiTConfig, VAEConfig

FILE = Path(__file__).with_suffix(".safetensors")
SAMPLES = 256
REAL_SIZE = pytest.param("real_dims", marks=pytest.mark.slow)
"""The case with the widths of the published model, whose tens of millions of weights take seconds to draw."""


def dit_config(
    channels: int, dim: int, heads: int, layers: int, ffn: int, text: tuple[int, int], freq: int
) -> DiTConfig:
    return DiTConfig(
        **{"in_channels": channels, "out_channels": 16, "dim": dim, "heads": heads, "layers": layers, "ffn_dim": ffn},
        **{"patch": (1, 2, 2), "text_len": text[0], "text_dim": text[1], "freq_dim": freq},
    )


DIT = {  # seed, configuration, latent frames x height x width, timestep and prompt length of each clip
    "base": (1001, dit_config(16, 96, 4, 3, 192, (16, 32), 32), (3, 8, 12), ((999.0, 5), (250.0, 16))),
    "odd_head": (1002, dit_config(20, 64, 2, 2, 152, (20, 24), 48), (5, 6, 10), ((399.25, 7),)),
    "real_dims": (1003, dit_config(16, 1536, 12, 1, 8960, (512, 4096), 256), (2, 6, 8), ((999.0, 9),)),
}
VAE = {  # seed, configuration, latent height x width
    "base": (2001, VAEConfig(kind="wan", channels=16, width=6, blocks=2), (4, 6)),
    "one_res_block": (2002, VAEConfig(kind="wan", channels=16, width=6, blocks=1), (3, 5)),
    "real_dims": (2003, VAEConfig(kind="wan", channels=16, width=96, blocks=2), (2, 3)),
}


def noise(name: str, shape: Sequence[int], seed: int) -> Tensor:
    """Draw float64 normal noise from NumPy's legacy generator, whose stream is frozen."""
    return torch.from_numpy(np.random.RandomState(zlib.crc32(name.encode()) ^ seed).standard_normal(tuple(shape)))


def weight(name: str, shape: Sequence[int], seed: int) -> Tensor:
    """Draw the tensor with this official name. No tensor is zero, so every part of the network affects the output."""
    values = noise(name, shape, seed)
    if len(shape) > 1 and not name.endswith("gamma"):
        gain = 0.35 if name == "decoder.head.2.weight" else 1.0
        return (values * (gain / math.sqrt(math.prod(shape[1:])))).float()
    return (0.1 * values + name.endswith(("gamma", "weight"))).float()


def sample(tensor: Tensor) -> Tensor:
    """Return the recorded positions of an output."""
    positions = np.random.RandomState(0).permutation(tensor.numel())[:SAMPLES]
    return tensor.flatten()[positions]


def outputs(case: str) -> dict[str, Tensor]:
    """Return the recorded values of a case, such as "wan_dit/base", by name."""
    return {name.rpartition("/")[2]: x for name, x in load_file(FILE).items() if name.startswith(f"{case}/")}


def record(golden: Path) -> None:
    values = {}
    for case in (*(f"wan_dit/{name}" for name in DIT), *(f"wan_vae/{name}" for name in VAE)):
        for name, tensor in load_file(golden / case / "outputs.safetensors").items():
            if not name.startswith(("rope_", "latent_", "diffusers_")):
                values[f"{case}/{name}"] = sample(tensor)
    config = json.loads((golden / "wan_vae/base/config.json").read_text())
    for name in ("mean", "std"):
        values[f"latents/{name}"] = torch.tensor(config[f"latents_{name}"], dtype=torch.float64)
    save_file(values, FILE)


if __name__ == "__main__":
    record(Path(sys.argv[1]))
