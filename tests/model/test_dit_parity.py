"""The transformer against outputs of the official Wan2.1 code, and against diffusers with the same weights."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
import torch
import torch.nn.functional as F
import wan_recorded
from einops import rearrange
from safetensors.torch import load_file
from torch import Tensor
from wan_recorded import noise, sample

from oasis.attention.patterns.grid import Grid
from oasis.model.checkpoint import convert_dit_state, translate_dit_name
from oasis.model.dit import DiT
from oasis.model.layers import rotary_table, rotate, timestep_embedding

Shared = Callable[[str], Path]
TOLERANCE = 1e-5  # for a sinusoid in float64; peaks of the outputs are about 4
TOLERANCE_DIFFUSERS = 6e-5  # its sinusoid is float32
OUTPUTS = {"output": "x", "output_small": "x_small"}


@dataclass(frozen=True)
class Network:
    dit: DiT
    inputs: dict[str, Tensor]
    recorded: dict[str, Tensor]

    @property
    def timestep(self) -> Tensor:
        return self.inputs["t"].double()

    def contexts(self) -> list[Tensor]:
        """Prompt embeddings without padding, one of each clip."""
        return [self.inputs[f"context_{i}"][None] for i in range(len(self.timestep))]

    def padded(self) -> Tensor:
        text_len = self.dit.config.text_len
        return torch.cat([F.pad(context, (0, 0, 0, text_len - context.shape[1])) for context in self.contexts()])


@pytest.fixture(scope="module", params=["base", "odd_head", wan_recorded.REAL_SIZE])
def network(request: pytest.FixtureRequest) -> Network:
    seed, config, size, clips = wan_recorded.DIT[request.param]
    dit = DiT(config).eval().requires_grad_(False)
    shapes = {translate_dit_name(name, "official"): tensor.shape for name, tensor in dit.state_dict().items()}
    weights = {name: wan_recorded.weight(name, shape, seed) for name, shape in shapes.items()}
    dit.load_state_dict(convert_dit_state(dit, weights, "official"))
    x = noise("input.x", (len(clips), config.in_channels, *size), seed).float()
    inputs = {"x": x, "x_small": x * 1e-4, "t": torch.tensor([timestep for timestep, _ in clips])}
    for i, (_, length) in enumerate(clips):
        inputs[f"context_{i}"] = noise(f"input.context.{i}", (length, config.text_dim), seed).float()
    return Network(dit, inputs, wan_recorded.outputs(f"wan_dit/{request.param}"))


def oracle(network: Network) -> torch.nn.Module:
    from diffusers import WanTransformer3DModel

    config = network.dit.config
    model = WanTransformer3DModel(
        patch_size=config.patch,
        num_attention_heads=config.heads,
        attention_head_dim=config.head_dim,
        in_channels=config.in_channels,
        out_channels=config.out_channels,
        text_dim=config.text_dim,
        freq_dim=config.freq_dim,
        ffn_dim=config.ffn_dim,
        num_layers=config.layers,
        eps=config.eps,
    )
    model.load_state_dict({translate_dit_name(name, "diffusers"): x for name, x in network.dit.state_dict().items()})
    return model.eval().requires_grad_(False)


def peak(a: Tensor, b: Tensor) -> float:
    return (a.float() - b.float()).abs().max().item()


@pytest.mark.sampled(2)
@pytest.mark.parametrize("output", OUTPUTS)
def test_output_with_padded_prompts(network: Network, output: str) -> None:
    condition = network.dit.condition(network.timestep, network.padded())
    assert condition.bias is None
    result = network.dit(network.inputs[OUTPUTS[output]], condition)
    assert peak(sample(result), network.recorded[output]) < TOLERANCE


@pytest.mark.parametrize("output", OUTPUTS)
def test_output_with_collapsed_prompts(network: Network, output: str) -> None:
    results = []
    clips = network.inputs[OUTPUTS[output]].split(1)
    for clip, timestep, context in zip(clips, network.timestep.split(1), network.contexts(), strict=True):
        condition = network.dit.condition(timestep, context)
        assert condition.key.shape[3] <= context.shape[1] + 1
        results.append(network.dit(clip, condition))
    assert peak(sample(torch.cat(results)), network.recorded[output]) < TOLERANCE


def test_every_stored_step_on_the_way(network: Network) -> None:
    recorded: dict[str, Tensor] = {}

    def keep(name: str) -> Callable[..., None]:
        return lambda module, inputs, output: recorded.update({name: output})

    dit, stored = network.dit, network.recorded
    handles = [dit.text_embedding.register_forward_hook(keep("text_embedding_out"))]
    handles += [
        dit.blocks[0].register_forward_pre_hook(lambda module, inputs: recorded.update(patch_embedding_out=inputs[0]))
    ]
    for layer, block in enumerate(dit.blocks):
        handles.append(block.register_forward_hook(keep(f"block{layer}_out")))
        handles.append(block.self_attention.output.register_forward_hook(keep(f"block{layer}_self_attn_out")))
        handles.append(block.cross_attention.output.register_forward_hook(keep(f"block{layer}_cross_attn_out")))
    padded = network.padded()
    dit(network.inputs["x"], dit.condition(network.timestep, padded))
    for handle in handles:
        handle.remove()
    recorded["e"], recorded["e0"] = dit.time_embedding(network.timestep, like=padded)
    recorded["sinusoid"] = timestep_embedding(network.timestep, dit.config.freq_dim)
    recorded |= {f"{name}_first8": tensor[:, :8] for name, tensor in recorded.items()}
    compared = set(stored) - set(OUTPUTS)
    assert compared and compared <= set(recorded)
    for name in compared:
        # Steps on the way reach larger values than outputs do; one float32 rounding there is as much more.
        scale = max(1.0, stored[name].abs().max().item() / 4)
        assert peak(sample(recorded[name]), stored[name]) < TOLERANCE * scale, name


@pytest.mark.parametrize("case", ["base", "odd_head"])
def test_rotary_positions(case: str, shared: Shared) -> None:
    stored = load_file(shared(f"golden/wan_dit/{case}/outputs.safetensors"))
    before, after = (rearrange(stored[name], "b n heads d -> b heads n d") for name in ("rope_in", "rope_out"))
    _, config, (t, h, w), _ = wan_recorded.DIT[case]
    table = rotary_table(Grid(t, h // 2, w // 2), config.head_dim, like=before)
    assert peak(rotate(before, table), after) < 1e-6


def test_diffusers_with_the_same_weights_in_float32_and_bfloat16(network: Network) -> None:
    dit, other = network.dit, oracle(network)
    timestep, padded, x = network.inputs["t"], network.padded(), network.inputs["x"]
    reference = other(x, timestep, padded, return_dict=False)[0]
    condition = dit.condition(network.timestep, padded)
    assert peak(dit(x, condition), reference) < TOLERANCE_DIFFUSERS

    half = DiT(dit.config).eval().requires_grad_(False)
    half.load_state_dict(dit.state_dict())
    half, other = half.to(torch.bfloat16), other.to(torch.bfloat16)
    padded = padded.bfloat16()
    prompts = [padded, network.contexts()[0].bfloat16()] if len(x) == 1 else [padded]
    conditions = [half.condition(network.timestep, prompt) for prompt in prompts]
    for source in OUTPUTS.values():
        exact, x = dit(network.inputs[source], condition), network.inputs[source].bfloat16()
        error = (other(x, timestep, padded, return_dict=False)[0] - exact).float()
        for half_condition in conditions:
            result = half(x, half_condition)
            assert result.dtype == torch.bfloat16
            assert (result - exact).abs().max() <= 2 * error.abs().max()
            assert (result - exact).square().mean().sqrt() <= 2 * error.square().mean().sqrt()
