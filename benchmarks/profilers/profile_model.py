"""Benchmark a whole network, dense and routed, with each attention backend, in fp8, compiled and as CUDA graphs.

`oasis flops --time` splits the time of a network by part, and states what routing could save at most.

Example: profile_model.py --model random-wan-1.3b --layers 2 --clip 9x90x160 --routing global=1,frame=1,window-8x8=1

Arguments:
    --model NAME=tiny  tiny, a folder, or random-tiny | random-wan-1.3b[-fast]
    --layers N         number of layers, for random-* models only
    --clip TxHxW...    frames, rows, columns of LQ (default: 17x48x80)
    --routing R...     routing.json or pattern=share,... (default: {thirds})
    --backend {backends}...  backends for routed attention (default: folded)
    --fp8              add every network with linear layers in fp8 (CUDA, bfloat16 only)
    --compile          add every network with compiled transformer blocks
    --graph            add every network with its steps as CUDA graphs (CUDA only)
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import product

import torch
from profiler import DENSE, Candidate, Profile, run_profiler
from torch import Tensor, nn

from oasis.attention.kernels import sdpa
from oasis.cli.options import NETWORK_BACKENDS
from oasis.cli.values import parse_sizes
from oasis.core.runs.timing.results import TimingSetting
from oasis.core.runs.timing.rounds import measure
from oasis.model import cuda_graphs, fp8
from oasis.model.configs import OasisConfig
from oasis.model.loading import find_config, load_model, route
from oasis.model.oasis import Oasis, network_without_values
from oasis.model.sequence_parallel import set_attention_backend
from oasis.routing.shares import THIRDS, read_or_build_table

Clip = tuple[int, int, int]
"""Frames, rows and columns of an LQ clip."""
FORMS = {"fp8": "fp8", "compile": "compiled", "graph": "graph"}
"""By option: linear layers in fp8, blocks compiled by torch, steps replayed as CUDA graphs."""


@dataclass(frozen=True, kw_only=True)
class TimedNetwork:
    """A network to time: `model` as `load_model` knows it; `layers`: how many, for random weights only.

    `routing`: a routing.json or shares of patterns, None for dense. `forms`: some of those that FORMS has.
    """

    model: str
    layers: int | None = None
    routing: str | None = None
    backend: str = "folded"
    forms: tuple[str, ...] = ()
    setting: TimingSetting = field(default_factory=TimingSetting)

    @property
    def name(self) -> str:
        """The name of a row's subject."""
        size = "" if self.layers is None else f" {self.layers} layers"
        return " ".join([f"{self.model}{size}", self.routing or DENSE, *self.forms])


def build_network(network: TimedNetwork) -> Oasis:
    """Build or load a network for inference; ValueError if the routing is not for it or has other sizes."""
    weights_sha256 = None
    config = find_config(network.model) if network.model.startswith("random-") else None
    if config is not None:
        dit = replace(config.dit, layers=network.layers or config.dit.layers)
        model = with_random_weights(replace(config, name=network.model, dit=dit), network.setting)
    elif network.layers is None:
        model, weights_sha256, _ = load_model(network.model)
        model.to(network.setting.device, getattr(torch, network.setting.dtype))
    else:
        raise ValueError(
            f"layers is {network.layers} for {network.model!r}, but the number of layers can only be changed for "
            "random weights"
        )
    if network.routing is not None:
        dit, from_file = model.config.dit, network.routing.endswith(".json")
        chosen = read_or_build_table(network.routing, model.name, dit.layers, dit.heads)
        route(model, chosen, weights_sha256 if from_file else None)
    set_attention_backend(model, network.backend)
    if "fp8" in network.forms:
        fp8.use_fp8(model)
    for block in model.dit.blocks if "compiled" in network.forms else ():
        block.compile()  # one graph serves all blocks
    return cuda_graphs.capture_graphs(model) if "graph" in network.forms else model


def with_random_weights(config: OasisConfig, setting: TimingSetting) -> Oasis:
    """Build a network for inference with random weights, straight on the device and in its dtype.

    No weight passes through the memory of the host. Values are small enough that activations stay finite.
    """
    model = network_without_values(config).to(getattr(torch, setting.dtype))
    model.to_empty(device=setting.device).eval().requires_grad_(False)
    generator = torch.Generator(setting.device).manual_seed(0)
    for tensor in model.state_dict().values():
        if tensor.ndim > 1:
            tensor.normal_(std=tensor[0].numel() ** -0.5, generator=generator)
        else:
            tensor.normal_(mean=0.5, std=0.1, generator=generator)
    model.fold_constants()
    return model


def upscaling_call(
    model: nn.Module, clip: Clip, setting: TimingSetting, dense: str = sdpa.PLAIN
) -> Callable[[], Tensor]:
    """Return a function that upscales a random clip once; `dense`: the dense attention backend to prefer.

    Folded attention calls it, too.
    """
    lq = torch.rand((1, 3, *clip), generator=torch.Generator().manual_seed(0)).mul(2).sub(1)
    lq = lq.to(setting.device, getattr(torch, setting.dtype))

    @torch.no_grad()
    def upscale_once() -> Tensor:
        with sdpa.prefer_backend(dense):
            frames: Tensor = model(lq)
            return frames

    return upscale_once


def fastest_dense_backend(model: nn.Module, clip: Clip, setting: TimingSetting) -> str:
    """Return the dense attention backend by which a network is the fastest; the CPU has only one."""
    if setting.device == "cpu":
        return sdpa.PLAIN
    calls = {name: upscaling_call(model, clip, setting, name) for name in sdpa.FUSED}
    times = measure(calls, 1, device=setting.device)
    return min(times, key=lambda name: times[name].p50)


def time_networks(timings: Profile, networks: Sequence[TimedNetwork], clips: Iterable[Clip]) -> Profile:
    """Time networks on LQ clips, and add a row for each clip and network; the first one is the baseline."""
    models = [build_network(network) for network in networks]
    for clip in clips:
        dense = fastest_dense_backend(models[0], clip, timings.setting)
        candidates = [
            Candidate(
                upscaling_call(model, clip, network.setting, dense),
                subject=network.name,
                backend=network.backend if network.routing else dense,
                baseline=networks[0].name,
                allocates="graph" not in network.forms,  # the capture has taken the memory of a replay
            )
            for network, model in zip(networks, models, strict=True)
        ]
        timings.time(candidates, what="model", case="x".join(map(str, clip)), frames=clip[0])
    return timings


def networks_to_time(
    model: str,
    setting: TimingSetting,
    *,
    layers: int | None = None,
    routings: Sequence[str] | None = None,
    backends: Sequence[str] | None = None,
    forms: Sequence[str] = (),
) -> list[TimedNetwork]:
    """Return the model dense, then with every routing by every backend, then each in all mixtures of `forms`."""
    plain = TimedNetwork(model=model, layers=layers, setting=setting)
    pairs = product(routings or [THIRDS], backends or ["folded"])
    networks = [plain, *(replace(plain, routing=routing, backend=backend) for routing, backend in pairs)]
    for form in forms:
        networks += [replace(network, forms=(*network.forms, form)) for network in networks]
    return networks


def profile_model(
    timings: Profile,
    model: str,
    layers: int | None,
    clip: list[str] | None,
    routing: list[str] | None,
    backend: list[str] | None,
    **forms: bool,
) -> list[str]:
    clips = [parse_sizes("--clip", text, 3) for text in clip or ["17x48x80"]]
    chosen = [name for option, name in FORMS.items() if forms[option]]
    networks = networks_to_time(model, timings.setting, layers=layers, routings=routing, backends=backend, forms=chosen)
    time_networks(timings, networks, clips)
    return [
        f"{row.subject} ({row.backend}) on {row.case}: {row.frames / row.p50:.2f} frames/s without I/O"
        for row in timings.rows
    ]


if __name__ == "__main__":
    raise SystemExit(run_profiler(__doc__, profile_model, backends="|".join(NETWORK_BACKENDS), thirds=THIRDS))
