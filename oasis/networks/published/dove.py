"""DOVE (Chen et al., NeurIPS 2025, arXiv 2505.16239): one-step video super-resolution with CogVideoX1.5.

Pre- and postprocessing follow inference_script.py (zhengchen1999/DOVE@ad649cc) with the options of its published
commands. That script truncates to 8 bits instead of rounding, so its files are half a level darker.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float
from torch import Tensor

from oasis.core import files
from oasis.core.runs.sections import section
from oasis.errors import UserError
from oasis.model.tiling import Tiling
from oasis.networks.base import SCALE, PublishedNetwork
from oasis.networks.pipelines.cogvideox import CogVideoX
from oasis.networks.pipelines.loading import DTYPES, DiffusersOptions, find_snapshot, load_pipeline, read_config
from oasis.networks.stack.capabilities import Capabilities

LARGEST_TILE = (97, 192, 336)
"""Frames, rows and columns of the input; the authors advise less than 1360x768 pixels of output and 100 frames."""
TIMESTEP = 399.0
SEED = 42
"""Seed for sampling the latents, matching the official script on the first clip of a run."""
PROMPT = Path("prompt_embeddings", f"{files.sha256_of_text('')}.safetensors")
"""Path of the empty prompt's embedding, relative to the parent of the weights folder, as in the official code."""


class Dove(PublishedNetwork):
    """Upscales a clip fourfold; every frame sees all others. The published weights take 12 GB in bfloat16."""

    prompt: Tensor

    def __init__(
        self, transformer: Any, vae: Any, scheduler: Any, prompt: Float[Tensor, "1 l e"], weights_sha256: str
    ) -> None:
        super().__init__("dove", SCALE, transformer)
        self.weights_sha256 = weights_sha256
        self.vae = vae
        self.scheduler = scheduler
        self.vae.enable_tiling()  # mixes tiles, so it changes pixels; the published results were made with it
        self.register_buffer("prompt", prompt)

    @property
    def capabilities(self) -> Capabilities:
        """What the network can do, and how its authors run it."""
        return self._declare(is_tiled=True, is_scored_whole=True, prefers_bfloat16=True, seed=SEED)

    def tiling(self, height: int, width: int) -> Tiling:
        """Return the largest tiles that its authors advise."""
        frames, rows, columns = LARGEST_TILE
        return Tiling.of(frames, min(rows, height), min(columns, width))

    @torch.no_grad()
    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale a clip in [-1, 1] of any length and size by a factor of 4."""
        t, h, w = lq.shape[2:]
        with section("encoder"):
            latents = self._encode(_enlarge(lq).to(self.prompt.dtype))
        with section("dit"):
            latents = self._denoise(latents)
        with section("decoder"):
            clip = self.vae.decode(latents / self.vae.config.scaling_factor).sample
        return clip[:, :, :t, : SCALE * h, : SCALE * w].float().clamp_(-1, 1)

    def _encode(self, clip: Float[Tensor, "1 3 t y x"]) -> Float[Tensor, "1 c f i j"]:
        generator = torch.Generator(clip.device).manual_seed(SEED)
        return self.vae.encode(clip).latent_dist.sample(generator) * self.vae.config.scaling_factor

    def _denoise(self, latents: Float[Tensor, "1 c f i j"]) -> Float[Tensor, "1 c f i j"]:
        inputs = CogVideoX(self.network, self.vae, {}).arguments(latents, latents, self.prompt, TIMESTEP)
        noised = inputs["hidden_states"]
        velocity = self.network(**inputs, return_dict=False)[0]
        # The clean latents are sqrt(a) * noised - sqrt(1 - a) * velocity. `get_velocity` computes this when the two are
        # passed as noise and sample.
        clean = self.scheduler.get_velocity(velocity, noised, inputs["timestep"])
        clean = rearrange(clean, "b f c i j -> b c f i j")
        return clean[:, :, -latents.shape[2] :]  # drop the padding of the first patch


def _enlarge(lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 f y x"]:
    return F.interpolate(_pad(lq), scale_factor=(1, SCALE, SCALE), mode="trilinear")


def _pad(lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 f i j"]:
    """Repeat the last frame up to 8k+1 frames, and pad the bottom and right with black to multiples of 16."""
    t, h, w = lq.shape[2:]
    longer = torch.cat([lq, lq[:, :, -1:].expand(-1, -1, -(t - 1) % 8, -1, -1)], dim=2)
    return F.pad(longer, (0, -w % 16, 0, -h % 16), value=-1.0)


def has_architecture(config: Mapping[str, Any]) -> bool:
    """Return whether the configuration of a transformer is that of DOVE, which CogVideoX1.5 shares."""
    return config.get("_class_name") == "CogVideoXTransformer3DModel" and config.get("patch_size_t") == 2


def published_options(folder: Path) -> DiffusersOptions | None:
    """Return the options with which DOVE runs its transformer, or None if a pipeline's folder is not DOVE's.

    Only the weights tell DOVE from CogVideoX1.5, and DOVE's authors keep both beside the file `PROMPT`. So a folder
    counts as DOVE's if it is named so, or if it lies beside that file and is not named after CogVideoX.
    """
    config = find_snapshot(folder) / "transformer" / "config.json"
    if not config.is_file() or not has_architecture(read_config(config)):
        return None
    folder, prompt = folder.absolute(), _find_prompt(folder)
    name = (folder.parents[1] if folder.parent.name == "snapshots" else folder).name.lower()
    if "dove" in name or (prompt and "cogvideo" not in name):
        return DiffusersOptions(timestep=TIMESTEP, clean=True, prompt_embeds=prompt, enlarge=True)
    return None


def _find_prompt(folder: Path) -> Path | None:
    path = folder.absolute().parent / PROMPT
    return path if path.is_file() else None


def load(folder: Path, dtype: str = "bfloat16") -> Dove:
    """Read the published folder, with transformer/, vae/ and scheduler/ as diffusers writes them.

    The empty prompt is read from `PROMPT` beside the folder, else text_encoder/ and tokenizer/ embed it, which takes 19
    GB of memory. UserError and FileNotFoundError name the file that is missing or does not fit.
    """
    from diffusers import CogVideoXDPMScheduler

    folder = Path(folder).absolute()
    if not has_architecture(read_config(folder / "transformer" / "config.json")):
        raise UserError(
            f"{folder}: not a DOVE checkpoint, which needs a CogVideoXTransformer3DModel with patch_size_t 2"
        )
    prompt = _find_prompt(folder)
    if not prompt and not (folder / "text_encoder").is_dir():
        raise FileNotFoundError(
            f"{folder.parent / PROMPT}: no such file, and {folder} has no text_encoder/; DOVE needs one of them for "
            "its prompt embedding"
        )
    parts = load_pipeline(folder, DiffusersOptions(timestep=TIMESTEP, dtype=dtype, prompt_embeds=prompt))
    scheduler = CogVideoXDPMScheduler.from_config(dict(parts.family.scheduler))
    vae = parts.family.vae.to(DTYPES[dtype])
    return Dove(parts.transformer, vae, scheduler, parts.prompt.embedding, parts.weights_sha256)
