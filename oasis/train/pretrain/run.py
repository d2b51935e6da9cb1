"""`oasis pretrain`: train a miniature Wan on videos and save it in both published layouts."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import fmean

import torch

from oasis.core import files
from oasis.core.files.backups import keeping_replaced
from oasis.core.options import WHOLE
from oasis.core.runs.store import Store
from oasis.model import tensors
from oasis.model.configs import WAN_SMALL
from oasis.train.dataset import ClipCrops
from oasis.train.pretrain import autoencoder, flow, layouts
from oasis.train.videos import hashes_of_videos, read_videos

RECORD = "pretraining.json"
CORE_STEPS = 50
"""Training steps of the VAE's linear core per step of the full VAE."""


@dataclass(frozen=True, kw_only=True)
class PretrainingRequest:
    """Training steps of the VAE and the transformer, and the number of clip `pieces` encoded for the latter."""

    videos: Path
    vae_steps: int = 60
    steps: int = 1200
    pieces: int = 120
    seed: int = 2026

    def __post_init__(self) -> None:
        WHOLE.check(seed=self.seed)


def pretrain(request: PretrainingRequest, out: Path) -> list[Path]:
    """Train on the CPU, and return OUT/diffusers and OUT/official; an interrupted run resumes from its last minute."""
    crops = ClipCrops(read_videos(request.videos), "moderate")
    crops.check([flow.PIECE])
    settings = asdict(request) | {"videos": hashes_of_videos(request.videos)}
    with Store(out).opened(settings) as store:
        torch.manual_seed(request.seed)
        vae = autoencoder.new_autoencoder(WAN_SMALL.vae)
        autoencoder.train_resampling(vae, crops, CORE_STEPS * request.vae_steps, request.seed)
        vae_losses = autoencoder.train_autoencoder(vae, crops, request.vae_steps, request.seed, out / "autoencoder.pt")

        def write_latents(path: Path) -> None:
            encoded = flow.encode_pieces(vae, crops, request.pieces, request.seed)
            tensors.write_file(path, {"latents": encoded}, torch.float32)

        latents = tensors.read(store.file("latents.safetensors", write_latents))["latents"]
        normalised = autoencoder.give_statistics_of_wan(vae, latents)
        torch.manual_seed(request.seed)
        transformer = flow.new_transformer(WAN_SMALL.dit)
        losses = flow.train_transformer(transformer, normalised, request.steps, request.seed, out / "transformer.pt")
        last = {"vae": round(fmean(vae_losses[-100:]), 4), "transformer": round(fmean(losses[-100:]), 4)}
        with keeping_replaced(out, [out / "diffusers", out / "official"]):
            with files.replacing_folder(out / "diffusers") as folder:
                layouts.write_diffusers(folder, transformer, vae)
                files.write_text(folder / RECORD, json.dumps(settings | {"last_losses": last}, indent=2) + "\n")
            with files.replacing_folder(out / "official") as folder:
                layouts.write_official(folder, out / "diffusers", WAN_SMALL)
    return [out / "diffusers", out / "official"]
