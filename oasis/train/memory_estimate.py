"""Estimate the disk space, memory and /dev/shm that a run needs, and check them before it starts."""

import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import torch

from oasis.model.configs import SPATIAL_STRIDE, TEMPORAL_STRIDE, OasisConfig
from oasis.model.oasis import network_without_values
from oasis.runs import limits
from oasis.runs.limits import free_disk as free_disk
from oasis.train.dataset import batches_ahead
from oasis.train.parallel import Processes
from oasis.train.stages import CropSize, Stage

SHARED_MEMORY = Path("/dev/shm")
"""Loader workers pass batches through it. A container has 64 MB by default."""
_FLOAT = 4


class WeightBytes(NamedTuple):
    """Bytes of a stage's weights: on the device with gradients, Adam's moments and their average, and in state.pt."""

    device: int
    state: int


def weight_bytes(config: OasisConfig, stage: Stage) -> WeightBytes:
    """Return the memory and checkpoint size of a stage's weights, in float32."""
    model = network_without_values(config)
    decoder, transformer = (sum(weight.numel() for weight in part.parameters()) for part in (model.vae, model.dit))
    trained = {"decoder": decoder, "transformer": transformer, "all": decoder + transformer}[stage.trains]
    state = _FLOAT * (sum(tensor.numel() for tensor in model.state_dict().values()) + 3 * trained)
    return WeightBytes(device=state + _FLOAT * trained, state=state)


def disk_bytes(config: OasisConfig, stages: Sequence[Stage]) -> int:
    """Return a run's peak disk usage: two checkpoints, since the new one is written before the old is removed."""
    return 2 * max(weight_bytes(config, stage).state for stage in stages)


def latent_numbers(config: OasisConfig, size: CropSize) -> int:
    """Return the number of elements in the latents of one crop."""
    frames = (size.frames - 1) // TEMPORAL_STRIDE + 1
    return config.vae.channels * frames * (size.height // SPATIAL_STRIDE) * (size.width // SPATIAL_STRIDE)


def batch_bytes(config: OasisConfig, stage: Stage, *, stored_latents: bool) -> int:
    """Return the bytes of a stage's largest batch."""

    def numbers(size: CropSize) -> int:
        lq = 3 * size.pixels // config.scale**2
        clean = 3 * size.pixels if stage.compares_pixels or not stored_latents else 0
        latents = latent_numbers(config, size) if stored_latents else 0
        motion = 3 * size.pixels if "warped" in stage.losses else 0
        return size.batch * (lq + clean + latents + motion)

    return _FLOAT * max(map(numbers, stage.sizes))


def free_memory(device: str) -> int:
    """Return the free bytes of a device's memory."""
    return limits.available_memory() if device == "cpu" else torch.cuda.mem_get_info(device)[0]


def shortages(config: OasisConfig, stages: Sequence[Stage], folder: Path, processes: Processes) -> list[str]:
    """Return a message for each resource that is certain to be insufficient for a new run."""
    weights = max(weight_bytes(config, stage) for stage in stages)
    sharing = processes.world if processes.parallel == "fsdp" else 1
    needs = [
        (f"the disk of {folder}", "two training checkpoints", disk_bytes(config, stages), free_disk(folder)),
        (
            f"the memory of {processes.device}",
            "the weights, gradients and optimiser state",
            weights.device // sharing,
            free_memory(processes.device),
        ),
    ]
    if processes.device != "cpu":
        needs.append(("the main memory", "the tensors of a checkpoint", weights.state, limits.available_memory()))
    return [
        f"{resource} has {gigabytes(free)} free, but {what} need {gigabytes(needed)}"
        for resource, what, needed, free in needs
        if needed > free
    ]


def loader_processes(batch: int, processes: Processes) -> int:
    """Return the number of loader workers that the cores and half of /dev/shm allow, for `batch` bytes per batch.

    Training on the CPU needs all cores itself, and gets one.
    """
    max_workers = 1 if processes.device == "cpu" else max(1, limits.available_cpus() // processes.world)
    if not SHARED_MEMORY.is_dir():
        return max_workers
    budget = free_disk(SHARED_MEMORY) // 2
    return next(
        (count for count in range(max_workers, 0, -1) if batch * (count * batches_ahead(count) + 1) <= budget), 0
    )


def warn_of_shared_memory(stage: Stage, batch: int) -> None:
    """Warn that a stage loads its data in the main process, because /dev/shm is too small."""
    warnings.warn(
        f"stage {stage.name}: {SHARED_MEMORY} has only {gigabytes(free_disk(SHARED_MEMORY))} free, too little for "
        f"batches of {gigabytes(batch)}, so data is loaded in the main process, which is slower; increase it, for "
        "example with docker run --shm-size 8g",
        stacklevel=2,
    )


def gigabytes(count: float) -> str:
    """Return a number of bytes as text, in GB."""
    return f"{count / 1e9:.0f} GB" if count >= 1e10 else f"{count / 1e9:.2g} GB"
