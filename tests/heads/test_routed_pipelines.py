"""Routed and watched transformers of diffusers against diffusers' own code, in float64, forward and backward."""

import contextlib
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import diffusers
import numpy as np
import pytest
import torch
import torch.nn.functional as F
from mini_pipelines import KINDS, LAYERS, TEXT, forward, transformer
from torch import Tensor, nn

from oasis import adapters
from oasis.attention.capture.watching import attention_modules
from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.heads import AttentionCall, watch
from oasis.model import tensors
from oasis.routing import RoutingTable

NAMES = {
    "G": "global",
    "F": "frame",
    "W": "window-2x3",
    "V": "window-2x2-shift",
    "S": "sliding-r1x1",
    "N": "neighbour-1",
}
GRIDS = {kind: Grid(2 if kind == "cogvideox-1.5" else 3, 3, 4) for kind in KINDS}
Folder = Callable[[str], Path]


def text_of(kind: str) -> int:
    return TEXT if kind.startswith("cog") else 0


def table_for(kind: str, folder: Path, layers: tuple[str, ...] | None = None) -> RoutingTable:
    letters = np.random.default_rng(4).choice(list(NAMES), size=(LAYERS[kind], 3))
    return RoutingTable(
        model="any",
        weights_sha256=tensors.sha256(folder / "transformer"),
        patterns={letter: replace(parse_pattern(name), text=text_of(kind)) for letter, name in NAMES.items()},
        layers=layers or tuple("".join(row) for row in letters),
    )


def run(model: nn.Module, inputs: dict[str, Any]) -> Tensor:
    return model(**inputs, return_dict=False)[0]


@contextlib.contextmanager
def attending(attend: Callable[[int, Tensor, Tensor, Tensor], Tensor], kind: str) -> Iterator[None]:
    """Let diffusers' own processors call `attend(layer, q, k, v)` in their self-attention."""
    tokens = text_of(kind) + GRIDS[kind].tokens
    order = [3, 4, 0, 1, 2] if kind == "vace" else list(range(LAYERS[kind]))  # control blocks run first
    calls = iter(order)
    kernel = F.scaled_dot_product_attention

    def attention(query: Tensor, key: Tensor, value: Tensor, **kwargs: Any) -> Tensor:
        if key.shape[2] != tokens:  # a prompt's keys
            return kernel(query, key, value, **kwargs)
        return attend(next(calls), query, key, value)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(F, "scaled_dot_product_attention", attention)
        yield
    assert list(calls) == []


def masked_by(table: RoutingTable, grid: Grid) -> Callable[[int, Tensor, Tensor, Tensor], Tensor]:
    """Return attention written out, a mask for every head."""

    def attend(layer: int, q: Tensor, k: Tensor, v: Tensor) -> Tensor:
        masks = torch.stack([pattern_mask(pattern, grid) for pattern in table.layer_patterns(layer)])
        scores = (q @ k.transpose(-1, -2)) / q.shape[-1] ** 0.5
        return scores.masked_fill(~masks, -torch.inf).softmax(-1) @ v

    return attend


@pytest.mark.slow
@pytest.mark.usefixtures("exact")
@pytest.mark.parametrize(("method", "fused"), [("processor", False), ("processor", True), ("hook", False)])
@pytest.mark.parametrize("kind", KINDS)
def test_routed_equals_masks_in_diffusers_own_code_forward_and_backward(
    kind: str, method: Any, fused: bool, folder_of: Folder
) -> None:
    table, grid = table_for(kind, folder_of(kind)), GRIDS[kind]
    model, inputs = transformer(kind).double(), forward(kind)
    result = []
    if fused:
        model.fuse_qkv_projections()
    for routed in (False, True):
        inputs["hidden_states"] = inputs["hidden_states"].detach().requires_grad_()
        if routed:
            adapters.route(model, table, weights=folder_of(kind), method=method)
            out = run(model, inputs)
        else:
            with attending(masked_by(table, grid), kind):
                out = run(model, inputs)
        weight = torch.linspace(-1, 1, out.numel(), dtype=torch.float64).reshape(out.shape)
        result.append([out, *torch.autograd.grad((out * weight).sum(), inputs["hidden_states"])])
    for expected, actual in zip(*result, strict=True):
        assert actual.dtype == torch.float64 and expected.abs().max() > 0.1
        torch.testing.assert_close(actual, expected, rtol=0, atol=1e-10)


@pytest.mark.parametrize("kind", KINDS)
def test_all_global_is_the_original_and_unroute_leaves_nothing(kind: str, folder_of: Folder) -> None:
    inputs = forward(kind, dtype=torch.float32)
    model = transformer(kind)
    before = run(model, inputs)
    table = table_for(kind, folder_of(kind), ("GGG",) * LAYERS[kind])
    adapters.route(model, table, weights=folder_of(kind) / "transformer")
    assert torch.equal(run(model, inputs), before)
    adapters.unroute(model)
    adapters.route(model, table_for(kind, folder_of(kind)), weights=folder_of(kind))
    assert (run(model, inputs) - before).abs().max() > 1e-3
    adapters.unroute(model)
    assert torch.equal(run(model, inputs), before)
    assert not any(module._forward_hooks or module._forward_pre_hooks for module in model.modules())
    with pytest.raises(ValueError, match="is not routed"):
        adapters.unroute(model)


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("method", ["processor", "hook"])
def test_torch_compile_changes_nothing_before_or_after_routing(method: Any, folder_of: Folder) -> None:
    model, inputs = transformer("wan"), forward("wan", dtype=torch.float32)
    compiled = torch.compile(model, backend="eager")  # traces as any backend does
    with torch.no_grad():
        dense = run(compiled, inputs)
        adapters.route(compiled, table_for("wan", folder_of("wan")), weights=folder_of("wan"), method=method)
        routed = run(model, inputs)
        assert torch.equal(run(compiled, inputs), routed) and (routed - dense).abs().max() > 1e-3
        assert torch.equal(run(torch.compile(model, backend="eager"), inputs), routed)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_watching_leaves_the_output_bit_identical_and_shows_what_diffusers_attends_to(
    kind: str, dtype: torch.dtype
) -> None:
    model, inputs = transformer(kind).to(dtype), forward(kind, dtype=dtype)
    original: dict[int, tuple[Tensor, ...]] = {}
    kernel = F.scaled_dot_product_attention
    with attending(lambda layer, *qkv: original.update({layer: qkv}) or kernel(*qkv), kind):
        before = run(model, inputs)
    calls: list[AttentionCall] = []
    names = list(attention_modules(model))
    with watch(model, calls.append, layers=names):
        assert torch.equal(run(model, inputs), before)
    recorded = {call.layer: call for call in calls if call.layer is not None}
    assert list(recorded) == list(original) and len(recorded) == LAYERS[kind]
    for layer, call in recorded.items():
        assert call.tokens is not None and call.tokens.grid == GRIDS[kind] and call.module == names[layer]
        assert all(torch.equal(a, b) for a, b in zip((call.query, call.key, call.value), original[layer], strict=True))
    assert torch.equal(run(model, inputs), before)


def test_layers_of_vace_are_named() -> None:
    layers = ["blocks.0", "blocks.1", "blocks.2", "vace_blocks.0", "vace_blocks.1"]
    assert list(attention_modules(transformer("vace"))) == [f"{layer}.attn1" for layer in layers]


@pytest.mark.parametrize("kind", ["wan", "cogvideox-1.0"])
def test_a_layer_that_does_not_run_exactly_once_is_told(kind: str) -> None:
    model, inputs = transformer(kind), forward(kind, dtype=torch.float32)
    name, attention = list(attention_modules(model).items())[1]
    original = attention.processor

    def idle(attn: Any, states: Tensor, encoder_hidden_states: Any = None, *_: Any, **kwargs: Any) -> Any:
        return states if kind == "wan" else (states, encoder_hidden_states)

    with watch(model, lambda _: None, layers=list(attention_modules(model))):
        for processor, times in ((idle, 0), (Twice(original), 2)):
            attention.processor = processor
            with pytest.raises(ValueError, match=rf"{name} .* {times} times"):
                run(model, inputs)
        attention.processor = original
        run(model, inputs)


class Twice:
    def __init__(self, processor: Any) -> None:
        self.processor = processor

    def __call__(
        self, attn: Any, hidden_states: Tensor, encoder_hidden_states: Any = None, *rest: Any, **kwargs: Any
    ) -> Any:
        self.processor(attn, hidden_states, encoder_hidden_states, *rest, **kwargs)
        return self.processor(attn, hidden_states, encoder_hidden_states, *rest, **kwargs)


def test_what_does_not_fit_is_refused(folder_of: Folder, tmp_path: Path) -> None:
    wan, cog = transformer("wan"), transformer("cogvideox-1.0")
    table = table_for("wan", folder_of("wan"))

    def assert_raises(message: str, model: Any, table: RoutingTable, **kwargs: Any) -> None:
        with pytest.raises(ValueError, match=message):
            adapters.route(model, table, **kwargs)
        assert not model._forward_hooks

    assert_raises(r"no weights .*nowhere", wan, table, weights=tmp_path / "nowhere")
    assert_raises(r"vace.transformer .* WanTransformer3DModel .* differs", wan, table, weights=folder_of("vace"))
    assert_raises(r"for weights .* weights=", wan, table)
    assert_raises("backend 'dense'", wan, table, weights=folder_of("wan"), backend="dense")
    inputs = forward("wan", dtype=torch.float32)
    for layers, message in (
        (("GGG",) * 2, r"2 layers of 3 heads.* blocks\.2\.attn1 .* 2 with 3"),
        (("GG",) * 3, r"3 layers of 2 heads.* blocks\.0\.attn1 .* 0 with 3"),
    ):
        adapters.route(wan, replace(table, layers=layers), weights=folder_of("wan"))
        with pytest.raises(ValueError, match=message):
            run(wan, inputs)
        adapters.unroute(wan)
    adapters.route(cog, table_for("cogvideox-1.0", folder_of("cogvideox-1.0")), weights=folder_of("cogvideox-1.0"))
    with pytest.raises(ValueError, match=r"already routed.*\.unroute"):
        adapters.route(cog, table_for("cogvideox-1.0", folder_of("cogvideox-1.0")), weights=folder_of("cogvideox-1.0"))
    inputs = forward("cogvideox-1.0", dtype=torch.float32)
    inputs["encoder_hidden_states"] = inputs["encoder_hidden_states"][:, :4]
    with pytest.raises(ValueError, match=r"5 text tokens.* 4;"):
        run(cog, inputs)


def test_weights_are_found_where_diffusers_read_them(folder_of: Folder) -> None:
    folder = folder_of("wan")
    for source, options in ((folder / "transformer", {}), (folder, {"subfolder": "transformer"})):
        model = diffusers.WanTransformer3DModel.from_pretrained(source, **options)
        adapters.route(model, table_for("wan", folder))
        adapters.unroute(model)


@pytest.mark.parametrize(
    ("kind", "pipeline", "parts"),
    [
        (
            "wan",
            diffusers.WanPipeline,
            (diffusers.AutoencoderKLWan, diffusers.FlowMatchEulerDiscreteScheduler, diffusers.WanTransformer3DModel),
        ),
        (
            "cogvideox-1.0",
            diffusers.CogVideoXPipeline,
            (diffusers.AutoencoderKLCogVideoX, diffusers.CogVideoXDPMScheduler, diffusers.CogVideoXTransformer3DModel),
        ),
    ],
)
def test_a_users_pipeline_is_routed_in_two_lines(
    kind: str, pipeline: Any, parts: tuple[Any, ...], folder_of: Folder
) -> None:
    names = ("vae", "scheduler", "transformer")
    read = {name: part.from_pretrained(folder_of(kind) / name) for name, part in zip(names, parts, strict=True)}
    pipe = pipeline(tokenizer=None, text_encoder=None, **read)
    pipe.set_progress_bar_config(disable=True)
    embeddings = torch.randn(2, 1, TEXT, 8 if kind == "wan" else 6, generator=torch.Generator().manual_seed(3))

    def video() -> Tensor:
        return pipe(
            prompt_embeds=embeddings[0],
            negative_prompt_embeds=embeddings[1],
            height=32,
            width=48,
            num_frames=9,
            num_inference_steps=2,
            generator=torch.Generator().manual_seed(0),
            output_type="latent",
        ).frames

    before = video()
    adapters.route(pipe.transformer, table_for(kind, folder_of(kind), ("GGG",) * LAYERS[kind]))
    torch.testing.assert_close(video(), before, rtol=0, atol=1e-4)
    adapters.unroute(pipe.transformer)
    adapters.route(pipe.transformer, table_for(kind, folder_of(kind)))
    routed = video()
    assert routed.isfinite().all() and (routed - before).abs().max() > 1e-3
    adapters.unroute(pipe.transformer)
    assert torch.equal(video(), before)


@pytest.mark.slow
def test_diffusers_is_imported_where_it_is_needed() -> None:
    code = "import sys, oasis.adapters; print({'diffusers', 'transformers'} & set(sys.modules))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, cwd=Path(__file__).parents[2])
    assert (done.returncode, done.stdout) == (0, "set()\n"), done.stderr
