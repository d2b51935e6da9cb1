"""Choose the attention kernels of a run, once, so that all its processes and a resumed run compute alike."""

import logging
from itertools import islice
from typing import Any

import torch
from torch import Tensor

from oasis.attention.kernels import choice, sdpa, triton
from oasis.attention.kernels.folded import fastest_backends
from oasis.attention.patterns import GLOBAL
from oasis.attention.patterns.grid import Grid
from oasis.core.observer.patching import patched
from oasis.core.progress import logger
from oasis.data.video.source import upright_frames
from oasis.data.video.tensors import frames_to_tensor, to_network
from oasis.model.dit import Tokens
from oasis.model.tiling import Tiling, latent_grid
from oasis.model.unshuffle import pad_clip
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.stack.tiles import retry_in_smaller_tiles
from oasis.routing import Pattern
from oasis.upscaling.job import Job


def fastest_kernels(model: Any, job: Job) -> dict[Pattern, str]:
    """Time the attention kernels on the largest tile of a clip; return the fastest for each pattern of the model.

    The dense kernels are timed on random input. With the default backend, the Triton kernels then compete with them on
    the clip's own first frames, and the outcome is logged. Nothing is timed for published networks, or if the
    backend makes no dense calls. The peak of memory is reset afterwards.
    """
    if not capabilities_of(model).is_oasis:
        return {}
    layers = model.dit.patterns
    if model.dit.backend in ("varlen", triton.NAME):  # only their global heads are dense calls
        dense = (tuple(pattern for pattern in patterns if pattern == GLOBAL) for patterns in layers)
        layers = tuple(filter(None, dense))
    elif model.dit.backend not in ("folded", "ordered"):
        return {}
    frames = min(job.tiling.frames, len(job.times))
    is_routed = any(pattern != GLOBAL for patterns in layers for pattern in patterns)

    def time_kernels(tiling: Tiling) -> dict[Pattern, str]:
        size = (frames, min(tiling.height, job.source.height), min(tiling.width, job.source.width))
        latents = latent_grid(size, model.config.scale, model.config.dit.patch)
        grid = model.dit.grid((latents.t, latents.h, latents.w))
        kernels = fastest_backends(layers, grid, model.config.dit.head_dim, model.prompt)
        if model.dit.backend != "folded" or not is_routed or not choice.may_try_triton(model.prompt.detach()):
            return kernels
        with sdpa.use_backends(kernels):
            verdicts = _try_triton(model, _central_tile(job, size).to(model.device, model.dtype), grid)
        logger.info(choice.describe(verdicts))
        return kernels | {pattern: triton.NAME for pattern, verdict in verdicts.items() if verdict.use_triton}

    failed_at = f"{job.source.path}: out of memory"
    # Do not log smaller tiles here: the run itself will report them.
    kernels, _ = retry_in_smaller_tiles(time_kernels, job.tiling, model, failed_at, level=logging.DEBUG)
    if model.prompt.is_cuda:
        torch.cuda.empty_cache()
        torch.cuda.reset_peak_memory_stats(model.prompt.device)
    return kernels


def _central_tile(job: Job, size: tuple[int, int, int]) -> Tensor:
    """Return the centre of a clip's first frames as the network takes it; corners are often black."""
    frames, height, width = size
    top, left = (job.source.height - height) // 2, (job.source.width - width) // 2
    tiles = (frame[top : top + height, left : left + width].copy() for frame in upright_frames(job.source))
    pixels = torch.stack([frames_to_tensor(tile) for tile in islice(tiles, frames)])
    return to_network(pixels).transpose(0, 1)[None]


@torch.no_grad()
def _try_triton(model: Any, lq: Tensor, grid: Grid) -> dict[Pattern, choice.Verdict]:
    """Run the transformer once in this process, with a trial for each pattern in the layer that uses it most."""
    dit, padded = model.dit, pad_clip(lq, model.scale, model.config.dit.patch)
    local = dict.fromkeys(pattern for patterns in dit.patterns for pattern in patterns if pattern != GLOBAL)
    layer_of = {p: max(range(len(dit.patterns)), key=lambda layer: dit.patterns[layer].count(p)) for p in local}
    verdicts: dict[Pattern, choice.Verdict] = {}

    def run_trials(layer: int, q: Tensor, k: Tensor, v: Tensor) -> None:
        tried = [pattern for pattern in local if layer_of[pattern] == layer]
        verdicts.update(choice.run_trials(q, k, v, dit.patterns[layer], grid, None, tried))

    with patched(dit, {"make_tokens": Tokens}):
        model.latents(padded, probe=run_trials)
    return verdicts
