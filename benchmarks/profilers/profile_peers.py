"""Benchmark OASIS (dense and routed), Wan with a VAE encoder, DOVE and SeedVR2-3B in one run, by step.

All have random weights, on which neither time nor memory depends. `--count` only counts FLOPs, on any machine.
Example: profile_peers.py --device cuda --size 33x180x320 --csv runs/peers.csv

Arguments:
    --size TxHxW  frames, rows, columns of LQ (default: 33x180x320, with --small 9x16x24); each method pads as needed
    --small       use two narrow layers per method, as a smoke test
    --count       only count FLOPs (2 per multiply-add) and parameters, from shapes, without weights or timing
"""

import dataclasses
import gc
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, TypeVar
from unittest import mock

import seedvr2
import torch
import torch.nn.functional as F
import trends
from einops import rearrange
from jaxtyping import Float
from phases import PhaseClock, cpu_section_clock, device_section_clock
from profile_model import Clip, build_with_random_weights, case_name, fastest_dense_backend, upscaling_call
from profiler import Profile, run_profiler
from torch import Tensor, nn

from oasis.cli.values import parse_sizes
from oasis.core.runs.sections import section
from oasis.core.runs.timing.results import TimingSetting
from oasis.model.configs import WAN_1_3B, OasisConfig, VAEConfig
from oasis.model.dit import Probe
from oasis.model.oasis import Oasis
from oasis.networks.published.dove import Dove
from oasis.profiling.flops import recording
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.trace.counts import count_run
from oasis.profiling.trace.model import Recording
from oasis.routing.shares import THIRDS, read_or_build_table
from oasis.train.encoder import WanEncoder

STEPS = {"unshuffle": "encode", "encoder": "encode", "dit": "transformer", "decoder": "decode"}
"""What the sections of all networks are called here."""
CogVideoXSizes = tuple[dict[str, Any], dict[str, Any]]
"""What diffusers' transformer and VAE of CogVideoX are given."""
_NO_MEMORY = re.compile(r"out of memory|can't allocate memory|ALLOC_FAILED", re.IGNORECASE)
_T = TypeVar("_T")

SMALL = dataclasses.replace(
    WAN_1_3B,
    name="oasis-small",
    dit=dataclasses.replace(WAN_1_3B.dit, dim=96, layers=2, ffn_dim=192, text_dim=32, text_len=8, freq_dim=32),
    vae=VAEConfig(kind="wan", channels=16, width=4, blocks=1),
    prompt_tokens=4,
)
"""Two narrow layers with the full size's heads: shows that a comparison runs, and nothing else."""


# Transformer: CogVideoX1.5-5B's configuration as quoted in zai-org/CogVideo, issue 602, and diffusers' defaults; 226
# tokens of a prompt (svg-project/Sparse-VideoGen, issue 2). VAE: huggingface.co/diffusers/CogVideoX-5b-nf4,
# vae/config.json. With the prompt these are 5.78719 G parameters, to all digits of the efficiency table in DOVE's
# supplementary material.
DOVE: CogVideoXSizes = (
    {
        "num_attention_heads": 48,
        "attention_head_dim": 64,
        "num_layers": 42,
        "time_embed_dim": 512,
        "text_embed_dim": 4096,
        "max_text_seq_length": 226,
    },
    {"block_out_channels": (128, 256, 256, 512), "layers_per_block": 3, "norm_num_groups": 32},
)
SMALL_DOVE: CogVideoXSizes = (
    {
        "num_attention_heads": 4,
        "attention_head_dim": 16,
        "num_layers": 2,
        "time_embed_dim": 32,
        "text_embed_dim": 32,
        "max_text_seq_length": 8,
    },
    {"block_out_channels": (4, 4, 4, 4), "layers_per_block": 1, "norm_num_groups": 2},
)
SMALL_SEEDVR2 = seedvr2.Sizes(dim=32, heads=2, layers=2, separate=1, prompt=(5, 16), widths=(4, 4, 4, 4))


class OasisWithEncoder(Oasis):
    """The dense network with Wan's VAE encoder, which sees the bicubically upscaled clip, in place of the unshuffle."""

    def __init__(self, config: OasisConfig) -> None:
        super().__init__(config)
        self.dit.patch_embedding = nn.Conv3d(
            config.vae.channels, config.dit.dim, config.dit.patch, stride=config.dit.patch
        )
        self.encoder = WanEncoder(config.vae)

    def latents(self, lq: Float[Tensor, "b 3 t h w"], *, probe: Probe | None = None) -> Float[Tensor, "b c t4 h8 w8"]:
        """Return the normalised latents of padded LQ clips."""
        with section("encoder"):
            large = F.interpolate(rearrange(lq, "b c t h w -> (b t) c h w"), scale_factor=self.scale, mode="bicubic")
            encoded = self.encoder.encode(rearrange(large, "(b t) c y x -> b c t y x", b=len(lq)))
        with section("dit"):
            return self.dit(encoded, self.condition(), probe=probe)


def build_dove(transformer: Mapping[str, Any], vae: Mapping[str, Any]) -> Dove:
    """Return DOVE without its VAE's tiles, which save memory and cost time; its one prompt needs no text encoder."""
    from diffusers import AutoencoderKLCogVideoX, CogVideoXDPMScheduler, CogVideoXTransformer3DModel  # slow to import

    prompt = torch.zeros(1, transformer["max_text_seq_length"], transformer["text_embed_dim"])
    with torch.device("cpu"):  # its schedule is no weight
        scheduler = CogVideoXDPMScheduler()
    network = Dove(
        CogVideoXTransformer3DModel(**transformer, patch_size_t=2, use_rotary_positional_embeddings=True),
        AutoencoderKLCogVideoX(**vae, scaling_factor=0.7),
        scheduler,
        prompt,
        "",
    )
    network.vae.disable_tiling()
    return network


def network_builders(*, small: bool = False) -> dict[str, Callable[[], nn.Module]]:
    """Return by name what builds OASIS dense (the baseline) and routed, and its peers; `small`: cut down.

    Routed: a third of every layer's heads is global, a third `frame`, a third `window-3x5x5`, as the quota rule
    gives with equal shares per layer. Which heads these are makes no difference to the time.
    """
    config, sizes = (SMALL, SMALL_DOVE) if small else (WAN_1_3B, DOVE)
    builders: dict[str, Callable[[], nn.Module]] = {
        "oasis dense": partial(Oasis, config),
        "oasis routed": partial(build_routed, config),
        "wan with VAE encoder": partial(OasisWithEncoder, config),
        "dove architecture": partial(build_dove, *sizes),
        "seedvr2-3b architecture": partial(seedvr2.SeedVR2, SMALL_SEEDVR2 if small else seedvr2.Sizes()),
    }
    return {f"{name} (small)" if small else name: build for name, build in builders.items()}


def build_routed(config: OasisConfig) -> Oasis:
    network = Oasis(config)
    network.dit.route(read_or_build_table(THIRDS, config.name, config.dit.layers, config.dit.heads))
    return network


def time_peers(timings: Profile, chosen: Mapping[str, Callable[[], nn.Module]], clip: Clip) -> Profile:
    """Time the networks in turns on one LQ clip, by step; the first one that fits in memory is the baseline.

    All weights are on the device at once. `about` has the FLOPs by step, at 2 per multiply-add, the parameters,
    and why a network was not timed. ValueError if none fits.
    """
    setting = timings.setting
    calls = _calls_that_fit(chosen, clip, setting, timings.about)
    if not calls:
        raise ValueError(
            f"no method fits in memory on {setting.device} for an LQ clip of {case_name(clip)}; use a smaller clip"
        )
    timings.time(
        calls,
        {name: {"subject": name, "backend": "folded" if "oasis" in name else "sdpa"} for name in calls},
        {name: (peer_call, chosen[name], clip, setting) for name in calls},
        _clock_by_step(device_section_clock(setting.device, names=STEPS)),
        what="model",
        case=case_name(clip),
        baseline=next(iter(calls)),
        frames=clip[0],
    )
    return timings


def peer_call(build: Callable[[], nn.Module], clip: Clip, setting: TimingSetting) -> Callable[[], Tensor]:
    """Return a function without arguments that upscales a random clip once."""
    network = build_with_random_weights(build, setting)
    if isinstance(network, Oasis):
        network.fold_constants()
    return upscaling_call(network, clip, setting, fastest_dense_backend(network, clip, setting))


def flops_by_step(call: Callable[[], Any]) -> dict[str, int]:
    """Return the FLOPs of a call by step, counted while it runs."""
    recorder = Recorder()
    with recording(recorder):
        clock = cpu_section_clock(names=STEPS, now=lambda: count_run(Recording(recorder.journal.records).run).total)
        counted = _clock_by_step(clock)(call)
    return {name: int(number) for name, number in counted.items()}


class GeneratorStub:
    """Replaces torch's random number generator, which the meta device lacks and DOVE asks for."""

    def __init__(self, device: torch.device) -> None: ...

    def manual_seed(self, seed: int) -> None:
        """Return no generator."""


def count_parameters_and_flops(build: Callable[[], nn.Module], clip: Clip) -> tuple[int, dict[str, int]]:
    """Return a network's parameters and its FLOPs by step from shapes: on the meta device, which computes nothing."""
    with torch.device("meta"):
        network, lq = build().eval(), torch.empty(1, 3, *clip)
    with torch.no_grad(), mock.patch("torch.Generator", GeneratorStub):
        if isinstance(network, Oasis):
            network.fold_constants()
        return sum(tensor.numel() for tensor in network.state_dict().values()), flops_by_step(lambda: network(lq))


def cost_line(name: str, parameters: int, by_step: Mapping[str, int]) -> str:
    steps = ", ".join(f"{step} {number / 1e12:.4g}" for step, number in by_step.items())
    return f"{name}: {parameters / 1e9:.4g} G parameters; TFLOP: {steps}"


def _calls_that_fit(
    chosen: Mapping[str, Callable[[], nn.Module]], clip: Clip, setting: TimingSetting, record: dict[str, Any]
) -> dict[str, Callable[[], Tensor]]:
    """Return the calls of the networks that fit in memory beside the others; `record` gets what is known of each."""
    with torch.device("meta"):
        states = {name: build().state_dict() for name, build in chosen.items()}
    parameters = {name: sum(tensor.numel() for tensor in state.values()) for name, state in states.items()}
    calls = {name: _none_if_out_of_memory(partial(peer_call, build, clip, setting)) for name, build in chosen.items()}
    flops = dict[str, dict[str, int]]()
    for name, call in calls.items():
        counted = call and _none_if_out_of_memory(partial(flops_by_step, call))
        if counted:
            flops[name] = counted
        else:
            calls[name] = None  # frees memory for the others
    why = f"out of memory beside the weights of {', '.join(flops) or 'no other'}"
    record |= {"flops": flops, "parameters": parameters, "not timed": dict.fromkeys(chosen.keys() - flops.keys(), why)}
    return {name: call for name, call in calls.items() if call}


def _clock_by_step(clock: PhaseClock) -> PhaseClock:
    """Return a clock that calls the sections of all networks alike."""
    return lambda function: {STEPS.get(name, name): seconds for name, seconds in clock(function).items()}


def _none_if_out_of_memory(function: Callable[[], _T]) -> _T | None:
    """Return what a function returns, or None, and give back what it held, if there was not enough memory for it."""
    try:
        return function()
    except (
        RuntimeError,
        MemoryError,
    ) as error:  # torch's CPU allocator has no error of its own, nor have its libraries
        if not isinstance(error, MemoryError | torch.OutOfMemoryError) and not _NO_MEMORY.search(str(error)):
            raise
    gc.collect()
    torch.cuda.empty_cache()
    return None


def profile_peers(timings: Profile, size: str | None, small: bool, count: bool) -> list[str] | None:
    clip = parse_sizes("--size", size or ("9x16x24" if small else "33x180x320"), 3)
    builders = network_builders(small=small)
    if count:
        for name, build in builders.items():
            print(cost_line(name, *count_parameters_and_flops(build, clip)), flush=True)
        return None
    print(
        "RANDOM WEIGHTS: these are the times, memory and FLOPs of the architectures; output quality is not measured",
        flush=True,
    )
    time_peers(timings, builders, clip)
    metadata = timings.about
    lines = [cost_line(name, metadata["parameters"][name], by_step) for name, by_step in metadata["flops"].items()]
    lines += [f"{name}: {rate:.2f} frames/s" for name, rate in trends.frame_rates(timings, io=True).items()]
    lines += [f"{name}: not timed, {why}" for name, why in metadata["not timed"].items()]
    return lines


if __name__ == "__main__":
    raise SystemExit(run_profiler(__doc__, profile_peers))
