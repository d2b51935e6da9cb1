"""Estimate the peak memory of a training step by running it on fake tensors, which have shapes but no values."""

import warnings

import torch
from torch import Tensor, nn
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.utils._python_dispatch import _disable_current_modes

from oasis.model.configs import OasisConfig
from oasis.model.dit import DiT
from oasis.model.layers import rotary_table
from oasis.model.oasis import Oasis, network_without_values
from oasis.profiling.flops import recording
from oasis.profiling.memory import cpu_peak_bytes
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.trace.reading import read_run
from oasis.routing import RoutingTable
from oasis.train import memory_estimate
from oasis.train.dataset import Batch
from oasis.train.encoder import WanEncoder, encoder_config
from oasis.train.loop import micro_batch_count
from oasis.train.losses import Objective
from oasis.train.parallel import Processes
from oasis.train.perceptual import features_without_values
from oasis.train.stages import CropSize, Preset, Stage


def peak_step_bytes(
    preset: Preset, stage: Stage, table: RoutingTable | None, processes: Processes, *, stored_latents: bool
) -> int:
    """Return the most bytes of tensors that one process holds on its device during a stage.

    Workspaces of kernels and gaps between allocations are not included.
    """
    objective = _objective_without_values(preset, stage, table, stored_latents=stored_latents)
    trained = [parameter.nbytes // processes.shards for parameter in objective.parameters() if parameter.requires_grad]
    helpers = _parameter_bytes(objective) - _parameter_bytes(objective.model)
    if processes.shards > 1:
        helpers += _unsharded_bytes(objective.model.dit)
    # On a GPU, Adam updates all tensors at once.
    peaks = [2 * max(trained) if processes.device == "cpu" else sum(trained)]
    # The caller's dispatch modes, such as profilers, expect real tensors.
    with _disable_current_modes(), FakeTensorMode(allow_non_fake_inputs=True) as fake_mode:
        _give_fake_tensors(objective, processes.device)
    for size in set(stage.sizes):
        _fill_caches(objective.model, size, processes.device)
        share = size.batch // processes.world
        parts = micro_batch_count(share, stage.accumulate)
        with _disable_current_modes(), fake_mode, warnings.catch_warnings(action="ignore"):
            batch = _fake_batch(preset.config, size, share // parts, processes.device, stored_latents=stored_latents)
            peak = _peak_beyond_gradients(objective, batch, processes.shards, bf16=preset.bf16, is_first=parts == 1)
        peaks.append(peak)
    return memory_estimate.weight_bytes(preset.config, stage, processes).device + helpers + max(peaks)


def _objective_without_values(
    preset: Preset, stage: Stage, table: RoutingTable | None, *, stored_latents: bool
) -> Objective:
    model = network_without_values(preset.config)
    model.dit.checkpointing = preset.checkpointing
    if table is not None:
        _route(model.dit, table)
    features = features_without_values(preset.features) if "perceptual" in stage.losses else None
    if stored_latents or preset.config.vae.kind == "small":
        return Objective(model, stage, features)
    with torch.device("meta"):
        return Objective(model, stage, features, WanEncoder(encoder_config(preset.config)))


def _route(dit: DiT, table: RoutingTable) -> None:
    """Route the layers that matter, because windows take long to trace.

    Checkpointing keeps the activations of one layer at a time, so the peak is in the first or the last. Both get the
    patterns of the layer with the most windows, whose keys are copied.
    """
    table.check("the model", dit.config.layers, dit.config.heads)
    routed = tuple(tuple(table.patterns[letter] for letter in sorted(layer)) for layer in table.layers)
    if dit.checkpointing and len(routed) > 2:
        largest = max(routed, key=lambda layer: sum(pattern.kind not in ("global", "frame") for pattern in layer))
        routed = (largest, *dit.patterns[1:-1], largest)
    dit.patterns = routed


def _parameter_bytes(module: nn.Module) -> int:
    return sum(parameter.nbytes for parameter in module.parameters())


def _unsharded_bytes(dit: DiT) -> int:
    """Return what FSDP holds in full: weights and gradients outside the blocks, and of one MLP with their buffers."""
    outside = _parameter_bytes(dit) - sum(map(_parameter_bytes, dit.blocks))
    return 2 * outside + 4 * _parameter_bytes(dit.blocks[0].mlp)


def _give_fake_tensors(module: nn.Module, device: str) -> None:
    state = {
        name: torch.empty(value.shape, dtype=value.dtype, device=device) for name, value in module.state_dict().items()
    }
    module.load_state_dict(state, assign=True)


def _fill_caches(model: Oasis, size: CropSize, device: str) -> None:
    """Compute what the network caches for later calls, which must not get fake tensors."""
    grid = model.dit.grid(memory_estimate.latent_shape(model.config, size))
    rotary_table(grid, model.config.dit.head_dim, like=torch.empty(0, device=device))


def _fake_batch(config: OasisConfig, size: CropSize, crops: int, device: str, *, stored_latents: bool) -> Batch:
    frames, height, width = size.frames, size.height, size.width
    with torch.device(device):
        return Batch(
            lq=torch.empty(crops, 3, frames, height // config.scale, width // config.scale),
            hr=torch.empty(crops, 3, frames, height, width),
            latents=torch.empty(crops, *memory_estimate.latent_shape(config, size)) if stored_latents else None,
            flow=torch.empty(crops, frames - 1, height, width, 2),
            visible=torch.empty(crops, frames - 1, height, width, dtype=torch.bool),
        )


def _peak_beyond_gradients(objective: Objective, batch: Batch, shards: int, *, bf16: bool, is_first: bool) -> int:
    """Return the peak of a forward and backward pass, relative to its end, when only the gradients remain.

    With `is_first`, the gradients arise during the pass. Otherwise those of an earlier micro-batch exist throughout.
    """
    gradients = []

    def keep_shard(parameter: Tensor) -> None:
        parameter.grad = None
        if is_first:
            gradients.append(parameter.new_empty(parameter.numel() // shards))

    trained = [parameter for parameter in objective.parameters() if parameter.requires_grad]
    hooks = [parameter.register_post_accumulate_grad_hook(keep_shard) for parameter in trained]
    recorder = Recorder()
    recorder.allows_other_operators = True
    with recording(recorder):
        with torch.autocast(batch.lq.device.type, torch.bfloat16, enabled=bf16):
            losses = objective(batch, range(len(batch.lq)))
        objective.weighted_sum(losses).backward()
    for hook in hooks:
        hook.remove()
    run = read_run(recorder.journal.records)
    peak = cpu_peak_bytes(run, [storage for storage in run.storages if storage.maker])
    return peak - sum(gradient.nbytes for gradient in gradients)
