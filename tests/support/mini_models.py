"""A network of a few thousand random weights as a checkpoint, moving clips, and what stands in for CUDA graphs."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from oasis.attention.patterns import GLOBAL, window
from oasis.model.checkpoint import save
from oasis.model.configs import DiTConfig, OasisConfig, VAEConfig
from oasis.model.loading import build, route
from oasis.model.oasis import Oasis
from oasis.routing import FRAME, RoutingTable

SMALL = VAEConfig(kind="small", channels=6, width=8, blocks=1)
WAN = VAEConfig(kind="wan", channels=16, width=2, blocks=1)


def network(*, layers: int = 2, heads: int = 2, seed: int = 0, vae: VAEConfig = SMALL) -> Oasis:
    """Return x4 upscaling by heads that look sharply at random places, so that routing shows in the pixels."""
    sizes: dict[str, Any] = dict(
        in_channels=48, out_channels=vae.channels, dim=12 * heads, heads=heads, layers=layers, ffn_dim=32
    )
    dit = DiTConfig(**sizes, patch=(1, 1, 1), text_dim=8, text_len=4, freq_dim=8)
    config = OasisConfig(name="little", scale=4, dit=dit, vae=vae, timestep=399.0, prompt_tokens=3, skip=True)
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        model = build(config)
    state = model.state_dict()
    for name in state:
        if name.endswith("self_attention.query_norm.weight"):
            state[name].mul_(4)
    state["skip.residual_std"].mul_(4)
    return model


def routed_network() -> Oasis:
    """Return a network of two layers whose heads look at frames, windows or everything."""
    model, patterns = network(layers=2, heads=4), {"G": GLOBAL, "F": FRAME, "W": window(2, 2)}
    route(model, RoutingTable(model="little", weights_sha256="", patterns=patterns, layers=("GFWG", "WWGF")), None)
    model.requires_grad_(False).fold_constants()
    return model


def checkpoint(folder: Path, *, trained: bool = True, **changes: Any) -> Path:
    """Write a network into `folder` and return it."""
    save(network(**changes), folder, trained=trained)
    return folder


def trainable_checkpoint(folder: Path) -> Path:
    """Write a network with the tiny model's name into `folder`; a preset trains only the model of its name."""
    config = checkpoint(folder) / "config.json"
    config.write_text(json.dumps(json.loads(config.read_text()) | {"name": "oasis-tiny"}))
    return folder


def moving(frames: int, height: int, width: int, *, seed: int = 0) -> Tensor:
    """Return coarse noise that moves one pixel to the right with every frame, uint8 "t 3 h w"."""
    generator = torch.Generator().manual_seed(seed)
    coarse = torch.rand((1, 3, 2 + height // 4, 2 + (width + frames) // 4), generator=generator)
    size = (height, width + frames)
    wide = torch.nn.functional.interpolate(coarse, size=size, mode="bicubic", align_corners=False).clamp(0, 1)
    return torch.stack(
        [(255 * wide[0, :, :, frames - t : frames - t + width]).round().to(torch.uint8) for t in range(frames)]
    )


def called_again(function: Callable[[], Any], device: torch.device, pool: Any) -> tuple[Callable[[], None], Any, Any]:
    """Stand in for a capture: a replay is the same call on the same inputs, written over the same output."""
    function()
    output = function()

    def replay() -> None:
        for old, new in zip(tree_leaves(output), tree_leaves(function()), strict=True):
            if old is not new:
                old.copy_(new)

    return replay, output, pool or object()


def parameter_counts(model: Oasis) -> dict[str, int]:
    """Return the parameters (and stored constants) of each part of the transformer, then of what is around it.

    `transformer` is the sum of the parts before it; `total` counts everything once.
    """
    dit, blocks = model.dit, model.dit.blocks
    parts: dict[str, list[nn.Module | Tensor]] = {
        "patch embedding": [dit.patch_embedding],
        "text embedding": [dit.text_embedding],
        "time embedding": [dit.time_embedding],
        "self-attention": [block.self_attention for block in blocks],
        "cross-attention": [part for block in blocks for part in (block.cross_norm, block.cross_attention)],
        "mlp": [block.mlp for block in blocks],
        "modulation": [block.modulation for block in blocks],
        "head": [dit.head],
    }
    counts = {name: sum(map(_size, part)) for name, part in parts.items()}
    counts["transformer"] = sum(counts.values())
    around = {
        "prompt": _size(model.prompt),
        "skip": 0 if model.skip is None else _size(model.skip),
        "decoder": _size(model.vae),
    }
    return counts | around | {"total": counts["transformer"] + sum(around.values())}


def _size(part: nn.Module | Tensor) -> int:
    return part.numel() if isinstance(part, Tensor) else sum(tensor.numel() for tensor in part.state_dict().values())
