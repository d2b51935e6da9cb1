"""`oasis train --dry-run`: estimate the steps, time, memory and disk space of a run from tensor shapes."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from statistics import fmean

import torch
import torch.nn.functional as F

from oasis.core.runs.limits import free_disk
from oasis.core.runs.timing.rounds import StoppingRule, measure
from oasis.model import cost
from oasis.model.configs import WAN_1_3B, OasisConfig
from oasis.model.cost.operations import OperationCount, SumLevel, sums_by_level
from oasis.routing import RoutingTable
from oasis.train import memory_estimate
from oasis.train.encoder import encoder_config
from oasis.train.memory_estimate import gigabytes
from oasis.train.parallel import SINGLE_PROCESS, Processes
from oasis.train.rehearsal import peak_step_bytes
from oasis.train.stages import CropSize, Preset, Stage, sizes_of, sizes_without_pixels

UTILISATION = 0.4
"""Assumed share of a plain matrix product's speed that a whole step reaches."""
_VGG_FLOPS, _ENCODER_FLOPS = 0.61e6, 5.1e6  # forward, per pixel: VGG-16 features, Wan2.1's encoder


@dataclass(frozen=True, kw_only=True)
class Forecast:
    """A planned run. `crops` is the number of stored crops per size, or None if crops are cut during training."""

    preset: Preset
    stages: Sequence[Stage]
    table: RoutingTable | None
    crops: Mapping[str, int] | None
    processes: Processes = SINGLE_PROCESS

    @property
    def config(self) -> OasisConfig:
        """The network."""
        return self.preset.config

    @property
    def stored_latents(self) -> bool:
        """Whether batches include precomputed latents."""
        return self.crops is not None and self.config.vae.kind != "small"

    @cached_property
    def peak_bytes(self) -> dict[str, int]:
        """The peak memory on one device, by the name of the stage."""
        return {
            stage.name: peak_step_bytes(
                self.preset, stage, self.table, self.processes, stored_latents=self.stored_latents
            )
            for stage in self.stages
        }

    def step_flops(self, stage: Stage) -> float:
        """Return the mean FLOPs of a stage's steps."""
        return fmean(self._flops(stage, size) for size in stage.sizes)

    def _flops(self, stage: Stage, size: CropSize) -> float:
        config = self.config
        lq = (size.frames, size.height // config.scale, size.width // config.scale)
        sums = sums_by_level(cost.operations(config, lq, self.table))
        dit, decoder = (sums.get(SumLevel(phase), OperationCount()) for phase in ("dit", "decoder"))
        flops = 0.0
        if stage.trains != "decoder":  # forward, and backward for inputs and for weights; checkpoints: forward again
            flops += dit.executed * (4 if self.preset.checkpointing else 3)
        if stage.compares_pixels:
            flops += decoder.executed * (2 if stage.trains == "transformer" else 3)
        if "perceptual" in stage.losses and self.preset.features == "vgg16":
            flops += 3 * _VGG_FLOPS * size.pixels
        if "latent" in stage.losses and config.vae.kind != "small" and not self.stored_latents:
            flops += _ENCODER_FLOPS * (encoder_config(config).width / WAN_1_3B.vae.width) ** 2 * size.pixels
        return size.batch * flops

    def shard_bytes(self) -> int:
        """Return the shards' size in bytes: two LQ versions of each crop, float16 latents, and HR pixels if used."""
        without_pixels = sizes_without_pixels(self.stages) if self.stored_latents else ()
        total = 0
        for name, size in {size.name: size for size in sizes_of(self.stages)}.items():
            lq = 2 * 3 * size.pixels // self.config.scale**2
            clean = 0 if name in without_pixels else 3 * size.pixels
            latents = 2 * memory_estimate.latent_numbers(self.config, size) if self.stored_latents else 0
            total += (self.crops or {}).get(name, 0) * (lq + clean + latents)
        return total

    def lines(self, folder: Path, device: str, speed: float) -> Iterator[str]:
        """Yield a table of the stages, then required and available resources. See `matmul_speed` for `speed`."""
        name = "cpu" if device == "cpu" else torch.cuda.get_device_name(device)
        heads = "dense" if self.table is None else "routed"
        yield f"{self.config.name}, {heads}, {'bfloat16' if self.preset.bf16 else 'float32'}, on {name}"
        if self.processes.world > 1:
            yield f"{self.processes.world} processes with {self.processes.parallel.upper()}; memory is that of each"
        yield f"{'stage':12}{'steps':>8}  {'crops':18}{'each seen':>10}{'TFLOP/step':>12}{'hours':>10}{'memory':>10}"
        hours = 0.0
        repeats = repeats_per_crop(self.stages, self.crops or {})
        for stage in self.stages:
            flops = self.step_flops(stage)
            stage_hours = stage.steps * flops / (UTILISATION * speed * self.processes.world) / 3600
            hours += stage_hours
            memory = gigabytes(self.peak_bytes[stage.name])
            size = max(stage.sizes, key=lambda size: size.pixels)
            times = f"{repeats[size.name]:.1f}x" if size.name in repeats else "once"
            yield (
                f"{stage.name:12}{stage.steps:8,}  {f'{size.batch} of {size.name}':18}{times:>10}"
                f"{flops / 1e12:12.3g}{_hours(stage_hours):>10}{memory:>10}"
            )
        yield f"{'all':12}{sum(stage.steps for stage in self.stages):8,}{_hours(hours):>52}"
        yield from self._resource_lines(folder, device)
        yield (
            "Memory is estimated from a step on fake tensors. "
            f"Hours assume no time for communication, and {UTILISATION:.0%} of the "
            f"{speed / 1e12:.3g} TFLOP/s that a matrix product reached on this device just now."
        )

    def _resource_lines(self, folder: Path, device: str) -> Iterator[str]:
        shards = "" if self.crops is None else f", and {gigabytes(self.shard_bytes())} of shards"
        needed = gigabytes(memory_estimate.disk_bytes(self.config, self.stages))
        yield f"disk: {needed} for the run{shards}; {gigabytes(free_disk(folder))} are free"
        peak = max(self.peak_bytes.values())
        if device != "cpu":
            yield f"GPU memory: {gigabytes(peak)} on each; {gigabytes(memory_estimate.free_memory(device))} are free"
        host = gigabytes(memory_estimate.host_bytes(self.config, self.processes, peak))
        ranks = f" for the {self.processes.per_host} processes of a host" if self.processes.per_host > 1 else ""
        yield f"main memory: {host}{ranks}; {gigabytes(memory_estimate.free_memory('cpu'))} are free"
        batch = max(
            memory_estimate.batch_bytes(self.config, stage, stored_latents=self.stored_latents) for stage in self.stages
        )
        count = memory_estimate.loader_processes(batch, replace(self.processes, device=device))
        if not any(memory_estimate.may_fork_loader(self.config, stage, device) for stage in self.stages):
            count = 0
        yield f"{memory_estimate.SHARED_MEMORY}: batches of up to {gigabytes(batch)}; data loader workers: {count}"


def repeats_per_crop(stages: Sequence[Stage], crops: Mapping[str, int]) -> dict[str, float]:
    """Return how often each stored crop is drawn on average, by size name."""
    repeats = dict.fromkeys(crops, 0.0)
    for stage in stages:
        for size in stage.sizes:
            if size.name in crops:
                repeats[size.name] += stage.steps / len(stage.sizes) * size.batch / crops[size.name]
    return repeats


def matmul_speed(config: OasisConfig, device: str, bf16: bool) -> float:
    """Measure the FLOP/s of the first matrix product of the network's MLP, from the faster of a few runs."""
    rows = 512 if device == "cpu" else 32768
    dtype = torch.bfloat16 if bf16 else torch.float32
    tokens = torch.randn(rows, config.dit.dim, device=device, dtype=dtype)
    weight = torch.randn(config.dit.ffn_dim, config.dit.dim, device=device, dtype=dtype)
    rounds = StoppingRule(seconds=1.0, min_rounds=2)
    times = measure({"product": lambda: F.linear(tokens, weight)}, rounds, device=device)
    return 2 * rows * weight.numel() / times["product"].p20


def _hours(hours: float) -> str:
    if hours >= 100:
        return f"{hours:,.0f}"
    return f"{hours:.1f}" if hours >= 1 else f"{hours:.2g}"
