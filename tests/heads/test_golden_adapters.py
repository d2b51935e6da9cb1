"""Watched transformers of diffusers against reference outputs, and the probe against whole matrices."""

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
import torch
import torch.nn.functional as F
from diffusers import CogVideoXTransformer3DModel, WanTransformer3DModel
from mini_pipelines import KINDS, TEXT, forward, transformer
from reference_statistics import Recorder, check_statistics
from safetensors.torch import load_file
from test_routed_pipelines import GRIDS, attending, text_of
from torch import Tensor, nn
from wan_golden import DIT_CASES, read

from oasis.attention.capture.watching import attention_modules
from oasis.attention.patterns import parse_pattern, window
from oasis.attention.patterns.grid import Grid
from oasis.heads import watch
from oasis.heads.probe import HeadTables
from oasis.networks.pipelines.cogvideox import rotary_positions
from oasis.routing import FRAME

Shared = Callable[[str], Path]
WAN_TOLERANCE = 6e-5  # of the references' README, for a sinusoid in float32
COG_TOLERANCE = 2e-5
COG_CASES = ("v1_0_rotary", "v1_0_sincos", "v1_5_rotary")
PATTERNS = (FRAME, window(2, 3), window(2, 2, shift=True), parse_pattern("sliding-r1x1"), parse_pattern("neighbour-1"))


@dataclass(frozen=True)
class Golden:
    model: nn.Module
    given: dict[str, Any]
    expected: Tensor
    tolerance: float
    text: int


def wan(folder: Path) -> Golden:
    case = read(folder)
    sizes = case.config["model"]
    model = WanTransformer3DModel(
        patch_size=tuple(sizes["patch_size"]),
        num_attention_heads=sizes["num_heads"],
        attention_head_dim=sizes["dim"] // sizes["num_heads"],
        in_channels=sizes["in_dim"],
        out_channels=sizes["out_dim"],
        text_dim=sizes["text_dim"],
        freq_dim=sizes["freq_dim"],
        ffn_dim=sizes["ffn_dim"],
        num_layers=sizes["num_layers"],
        eps=1e-6,
    )
    model.load_state_dict({case.to_diffusers[name]: tensor for name, tensor in case.weights.items()})
    contexts = [case.inputs[f"context_{i}"] for i in range(len(case.inputs["t"]))]
    padded = torch.stack([F.pad(context, (0, 0, 0, sizes["text_len"] - len(context))) for context in contexts])
    model_inputs = {"hidden_states": case.inputs["x"], "timestep": case.inputs["t"], "encoder_hidden_states": padded}
    return Golden(model, model_inputs, case.outputs["output"], WAN_TOLERANCE, 0)


def cogvideox(folder: Path) -> Golden:
    config = json.loads((folder / "config.json").read_text())
    model = CogVideoXTransformer3DModel(**config["CogVideoXTransformer3DModel_kwargs"])
    model.load_state_dict(load_file(folder / "weights.safetensors"))
    inputs = load_file(folder / "inputs.safetensors")
    model_inputs = {name: inputs[name] for name in ("hidden_states", "encoder_hidden_states", "timestep")}
    if "rope_cos" in inputs:
        model_inputs["image_rotary_emb"] = inputs["rope_cos"], inputs["rope_sin"]
    expected = load_file(folder / "outputs.safetensors")["output"]
    return Golden(model, model_inputs, expected, COG_TOLERANCE, model_inputs["encoder_hidden_states"].shape[1])


@pytest.fixture(params=[*(f"wan_dit/{case}" for case in DIT_CASES), *(f"cogvideox_dit/{case}" for case in COG_CASES)])
def golden(request: pytest.FixtureRequest, shared: Shared) -> Golden:
    folder = shared(f"golden/{request.param}")
    result = wan(folder) if "wan" in request.param else cogvideox(folder)
    result.model.eval().requires_grad_(False)
    return result


def token_grid(golden: Golden) -> Grid:
    config, shape = golden.model.config, golden.given["hidden_states"].shape
    if isinstance(config.patch_size, int):  # CogVideoX has channels behind the frames
        return Grid(shape[1] // (config.patch_size_t or 1), *(side // config.patch_size for side in shape[3:]))
    return Grid(*(side // length for side, length in zip(shape[2:], config.patch_size, strict=True)))


def test_reference_outputs_come_out_under_the_probe(golden: Golden) -> None:
    before = golden.model(**golden.given, return_dict=False)[0]
    layers = list(attention_modules(golden.model))
    order = (tuple(range(golden.model.config.num_attention_heads)),) * len(layers)
    recorder = Recorder(PATTERNS)
    with watch(golden.model, recorder, layers=layers):
        result = golden.model(**golden.given, return_dict=False)[0]
    assert torch.equal(result, before)
    assert (result - golden.expected).abs().max() < golden.tolerance
    assert len(recorder.head_rows) == len(layers) * len(order[0]) * len(PATTERNS)
    assert {row["queries"] for row in recorder.head_rows} == {token_grid(golden).tokens * len(golden.expected)}
    assert len(recorder.text_rows) == (len(layers) * len(order[0]) if golden.text else 0)


@pytest.mark.parametrize("case", ["v1_0_rotary", "v1_5_rotary"])
def test_rotary_positions_are_the_references(case: str, shared: Shared) -> None:
    result = cogvideox(shared(f"golden/cogvideox_dit/{case}"))
    config = result.model.config
    for ours, theirs in zip(
        rotary_positions(token_grid(result), config), result.given["image_rotary_emb"], strict=True
    ):
        torch.testing.assert_close(ours, theirs, rtol=0, atol=1e-6)


@pytest.mark.slow
@pytest.mark.usefixtures("exact")
@pytest.mark.parametrize("kind", KINDS)
def test_statistics_are_those_of_the_matrices_that_diffusers_makes(kind: str) -> None:
    model, model_inputs = transformer(kind).double(), forward(kind)
    grid, text = GRIDS[kind], text_of(kind)
    patterns = [replace(pattern, text=text) for pattern in PATTERNS]
    original_qkv: dict[int, tuple[Tensor, ...]] = {}
    kernel = F.scaled_dot_product_attention
    with attending(lambda layer, *qkv: original_qkv.update({layer: qkv}) or kernel(*qkv), kind):
        model(**model_inputs)
    recorder = Recorder(patterns)
    with watch(model, recorder, layers=list(attention_modules(model))):
        model(**model_inputs)
    result = HeadTables(recorder.head_rows, recorder.profile_rows, recorder.text_rows)
    check_statistics(result, original_qkv, grid, patterns, text)
    assert bool(recorder.text_rows) == (text == TEXT)
