"""Estimate the disk space, memory and /dev/shm that a run needs, and check them before it starts."""

import math
import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import torch

from oasis.core.runs import limits
from oasis.core.runs.limits import free_disk
from oasis.core.runs.placement import GPU_WORKER_BYTES, WORKER_BYTES
from oasis.model.configs import SPATIAL_STRIDE, TEMPORAL_STRIDE, OasisConfig
from oasis.model.oasis import network_without_values
from oasis.train.dataset import batches_ahead
from oasis.train.parallel import SINGLE_PROCESS, Processes
from oasis.train.stages import CropSize, Stage

SHARED_MEMORY = Path("/dev/shm")
"""Loader workers pass batches through it. A container has 64 MB by default."""
_FLOAT = 4
_MAX_FORKED_BYTES = 10**9


class WeightBytes(NamedTuple):
    """Bytes of a stage's weights: on the device with gradients, Adam's moments and their average, and in state.pt."""

    device: int
    state: int


def weight_bytes(config: OasisConfig, stage: Stage, processes: Processes = SINGLE_PROCESS) -> WeightBytes:
    """Return the memory in one process and the checkpoint size of a stage's weights, in float32."""
    model = network_without_values(config)
    decoder, transformer = (sum(weight.numel() for weight in part.parameters()) for part in (model.vae, model.dit))
    trained = {"decoder": decoder, "transformer": transformer, "all": decoder + transformer}[stage.trains]
    frozen = sum(tensor.numel() for tensor in model.state_dict().values()) - trained
    buckets = trained if processes.world > processes.shards else 0  # in which DDP exchanges gradients
    device = frozen + 5 * trained // processes.shards + buckets
    return WeightBytes(device=_FLOAT * device, state=_FLOAT * (frozen + 4 * trained))


def host_bytes(config: OasisConfig, processes: Processes, device_bytes: int) -> int:
    """Estimate the RAM of all processes of a host, each of which holds up to `device_bytes` on its device.

    Each process loads the whole model before it shards it or moves it to its GPU. Saving and resuming add nothing.
    """
    weights = sum(tensor.nbytes for tensor in network_without_values(config).state_dict().values())
    if processes.device == "cpu":
        return processes.per_host * (WORKER_BYTES + max(weights, device_bytes))
    return processes.per_host * (GPU_WORKER_BYTES + weights)


def disk_bytes(config: OasisConfig, stages: Sequence[Stage]) -> int:
    """Return a run's peak disk usage: two checkpoints, since the new one is written before the old is removed."""
    return 2 * max(weight_bytes(config, stage).state for stage in stages)


def latent_shape(config: OasisConfig, size: CropSize) -> tuple[int, int, int, int]:
    """Return the channels, frames, rows and columns of the latents of one crop."""
    frames = (size.frames - 1) // TEMPORAL_STRIDE + 1
    return config.vae.channels, frames, size.height // SPATIAL_STRIDE, size.width // SPATIAL_STRIDE


def latent_numbers(config: OasisConfig, size: CropSize) -> int:
    """Return the number of elements in the latents of one crop."""
    return math.prod(latent_shape(config, size))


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


def shortages(
    config: OasisConfig, stages: Sequence[Stage], folder: Path, processes: Processes, step_bytes: int | None = None
) -> list[str]:
    """Return a message for each resource that is insufficient for a new run.

    `step_bytes` is the estimated peak on one device. Without it, only what the run is certain to need counts.
    """
    weights = max(weight_bytes(config, stage, processes).device for stage in stages)
    tensors = "the tensors of a step" if step_bytes else "the weights, gradients and optimiser state"
    device = processes.device
    needs = [(f"the disk of {folder}", "two training checkpoints", disk_bytes(config, stages), free_disk(folder))]
    if device != "cpu":
        needs.append((f"the memory of {device}", tensors, step_bytes or weights, free_memory(device)))
    if step_bytes:
        on_host = host_bytes(config, processes, step_bytes)
        needs.append(("the main memory", "the processes of a host", on_host, free_memory("cpu")))
    elif device == "cpu":
        needs.append(("the main memory", tensors, processes.per_host * weights, free_memory("cpu")))
    return [
        f"{resource} has {gigabytes(free)} free, but {what} need {gigabytes(needed)}"
        for resource, what, needed, free in needs
        if needed > free
    ]


def may_fork_loader(config: OasisConfig, stage: Stage, device: str) -> bool:
    """Return whether loader workers pay off. On a CPU, a fork keeps the old values of all tensors that steps change."""
    return device != "cpu" or weight_bytes(config, stage).state < _MAX_FORKED_BYTES


def loader_processes(batch: int, processes: Processes) -> int:
    """Return the number of loader workers that the cores and half of /dev/shm allow, for `batch` bytes per batch.

    Training on the CPU needs all cores itself, and gets one.
    """
    max_workers = 1 if processes.device == "cpu" else max(1, limits.available_cpus() // processes.per_host)
    if not SHARED_MEMORY.is_dir():
        return max_workers
    budget = processes.hosts * free_disk(SHARED_MEMORY) // 2  # a host loads only its share of each batch
    fitting = (count for count in range(max_workers, 0, -1) if batch * (count * batches_ahead(count) + 1) <= budget)
    return next(fitting, 0)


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
