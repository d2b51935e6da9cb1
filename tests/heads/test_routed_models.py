"""A routed model executes what is priced, can be compiled, exported and saved, and is never silently dense."""

import contextlib
import copy
import functools
import pickle
import warnings
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
import torch.nn.functional as F
import transformers
from mini_pipelines import LAYERS, TEXT, forward, transformer
from reference_runs import MODELS, draw, first_tensor, fresh
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode

from oasis import adapters, heads
from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.errors import UserError
from oasis.heads.routed.transformers_attention import GRID_LAST
from oasis.heads.weight_hash import weights_sha256
from oasis.routing import RoutingTable

NAMES = {"G": "global", "F": "frame", "W": "window-2x2", "C": "window-2x2x3-shift", "N": "neighbour-1"}
NAMES |= {"S": "sliding-r1x2", "B": "window-1x4"}
VISION = {"hidden_size": 24, "num_hidden_layers": 2, "num_attention_heads": 3, "intermediate_size": 32}
VISION |= {"image_size": 32, "patch_size": 8}
LANGUAGE = {"hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 4, "num_key_value_heads": 2}
LANGUAGE |= {"intermediate_size": 32, "vocab_size": 30}
IDS = torch.randint(1, 30, (2, 14), generator=torch.Generator().manual_seed(0))
METHODS = ("processor", "hook")


def table_of(model: nn.Module, layers: Sequence[str], text: int = 0, **fields: Any) -> RoutingTable:
    patterns = {letter: replace(parse_pattern(name), text=text) for letter, name in NAMES.items()}
    digest = weights_sha256(model)
    return RoutingTable(model="any", weights_sha256=digest, patterns=patterns, layers=tuple(layers), **fields)


def build_model(model_type: str, auto: Any = transformers.AutoModel, **sizes: Any) -> Any:
    torch.manual_seed(0)
    model = auto.from_config(transformers.AutoConfig.for_model(model_type, **sizes)).eval()
    for tensor in model.parameters():
        tensor.data += 0.2 * torch.randn(tensor.shape)
    return model.requires_grad_(False)


def case(name: str) -> tuple[Any, dict[str, Any], RoutingTable, dict[str, Any]]:
    """Return a model, its inputs, a table with global and local heads, and the arguments of `route`."""
    if name == "dinov2":
        model = build_model(name, **VISION)
        return model, {"pixel_values": draw(2, 3, 32, 48)}, table_of(model, ["WGW", "GGG"], 1), {}
    if name == "llama":
        model, mask = build_model(name, **LANGUAGE), (torch.arange(14) >= torch.tensor([[0], [3]])).long()
        inputs = {"input_ids": IDS, "attention_mask": mask, "use_cache": False}
        return model, inputs, table_of(model, ["SGBG", "BBSG"]), {"tokens": "text"}
    model, inputs = transformer(name), forward(name, dtype=torch.float32) | {"return_dict": False}
    return model, inputs, table_of(model, ["FGW", "GGG", "WWG"][: LAYERS[name]], TEXT * name.startswith("cog")), {}


def run(model: Callable[..., Any], inputs: dict[str, Any]) -> Tensor:
    return first_tensor(model(**inputs))


@contextlib.contextmanager
def no_warnings() -> Iterator[None]:
    with warnings.catch_warnings():
        warnings.filterwarnings("error", module="oasis")
        yield


class Pairs(TorchDispatchMode):
    """Counts the query-key pairs that reach torch's attention kernels."""

    count = 0

    def __torch_dispatch__(self, op: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if "attention" in op.__name__:
            self.count += args[0].shape[:-1].numel() * args[1].shape[-2]
        return op(*args, **(kwargs or {}))


@torch.no_grad()
def pairs_of(model: nn.Module, inputs: dict[str, Any]) -> int:
    with Pairs() as pairs:
        model(**inputs)
    return pairs.count


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "method"),
    [
        *(
            (name, method)
            for name in ("WanTransformer3DModel", "CogVideoXTransformer3DModel", "ViTModel", "VideoMAEModel")
            for method in METHODS
        ),
        ("GPT2Model", "processor"),
        ("HunyuanVideoTransformer3DModel", "hook"),
        ("VisionTransformer (timm)", "hook"),
    ],
)
@pytest.mark.sampled(2)
def test_the_kernels_get_the_pairs_that_are_priced(name: str, method: Any) -> None:
    spec, model, calls = MODELS[name], fresh(name), list[heads.AttentionCall]()
    inputs = dict(spec.inputs)
    with torch.no_grad(), heads.watch(model, calls.append, tokens=spec.tokens):
        model(**inputs)
    layers = [call for call in calls if call.layer is not None]
    batch, count, tokens, _ = layers[0].query.shape
    other_attention = pairs_of(model, inputs) - len(layers) * batch * count * tokens**2
    for mixture in ("GF", "WG", "C", "GWF", "NGB", "FGGW"):
        table = table_of(model, [(mixture * 9)[n : n + count] for n in range(len(layers))], spec.text)
        adapters.route(model, table, tokens=spec.tokens, method=method)
        priced = batch * sum(attended_pairs(pattern, spec.grid) for pattern in table.pattern_by_head.values())
        assert pairs_of(model, inputs) - other_attention == priced, mixture
        adapters.unroute(model)


@pytest.mark.slow
@pytest.mark.parametrize("model_type", GRID_LAST)
def test_known_token_layouts_are_those_that_the_hook_finds(model_type: str) -> None:
    is_video = model_type in ("videomae", "vivit")
    model = build_model(model_type, **VISION, **({"num_frames": 4} if is_video else {}), **MORE.get(model_type, {}))
    inputs, calls = {"pixel_values": draw(1, *[4] * is_video, 3, 32, 32)}, list[heads.AttentionCall]()
    with heads.watch(model, calls.append):
        dense = run(model, inputs)
    table = table_of(model, ["WGS", "CFW"], calls[0].query.shape[2] - calls[0].grid.tokens)
    outputs = []
    for method in METHODS:
        adapters.route(model, table, method=method)  # type: ignore[arg-type]
        outputs.append(run(model, inputs))
        adapters.unroute(model)
    torch.testing.assert_close(*outputs)
    assert (outputs[0] - dense).abs().max() > 0.01 and torch.equal(run(model, inputs), dense)


MORE: dict[str, dict[str, Any]] = {
    "vivit": {"tubelet_size": [2, 8, 8]},
    "dinov3_vit": {"num_register_tokens": 2},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["dinov2", "wan", "cogvideox-1.0"])
@pytest.mark.sampled(3)
def test_a_routed_model_is_exported(name: str) -> None:
    model, inputs, table, options = case(name)
    adapters.route(model, table, **options)
    program = torch.export.export(model, (), inputs)  # before any forward
    torch.testing.assert_close(run(program.module(), inputs), run(model, inputs))
    assert not any("oasis" in str(node.target) for node in program.graph.nodes)
    adapters.unroute(model)
    assert (run(program.module(), inputs) - run(model, inputs)).abs().max() > 1e-3


@pytest.mark.slow
@pytest.mark.parametrize("name", ["wan", "cogvideox-1.0", "dinov2", "llama"])
@pytest.mark.sampled(4)
def test_a_routed_model_compiles_as_one_graph(name: str) -> None:
    model, inputs, table, options = case(name)
    torch.compiler.reset()
    adapters.route(model, table, **options)
    compiled = torch.compile(model, fullgraph=True, backend="aot_eager")
    torch.testing.assert_close(run(compiled, inputs), run(model, inputs))
    with torch.compiler.set_stance("fail_on_recompile"):
        run(compiled, inputs)
    if name == "dinov2":  # as many tokens on another grid
        inputs = {"pixel_values": inputs["pixel_values"].mT.contiguous()}
        torch.testing.assert_close(run(compiled, inputs), run(model, inputs))


def test_the_hook_says_that_it_cannot_be_exported() -> None:
    model, inputs, table, _ = case("dinov2")
    adapters.route(model, table, method="hook")
    with pytest.raises(UserError, match="unroute"):
        torch.export.export(model, (), inputs)
    with pytest.raises(Exception, match=r"unroute"):
        torch.compile(model, fullgraph=True, backend="eager")(**inputs)


@pytest.mark.parametrize("name", ["wan", "cogvideox-1.0", "dinov2", "llama"])
def test_the_routing_is_saved_with_the_weights_and_copied_with_the_model(name: str, tmp_path: Path) -> None:
    model, inputs, table, options = case(name)
    dense = run(model, inputs)
    adapters.route(model, table, **options)
    routed = run(model, inputs)
    model.save_pretrained(tmp_path / "routed")
    loaded = type(model).from_pretrained(tmp_path / "routed")
    adapters.route(loaded)
    copies = [loaded, copy.deepcopy(model), *([pickle.loads(pickle.dumps(model))] if name == "wan" else [])]
    adapters.unroute(model)
    for item in copies:
        torch.testing.assert_close(run(item, inputs), routed)
        assert adapters.routing_of(item).pattern_by_head == table.pattern_by_head
        adapters.unroute(item)
        torch.testing.assert_close(run(item, inputs), dense)
    model.save_pretrained(tmp_path / "dense")
    with pytest.raises(UserError, match=r"RoutingTable\.load"):
        adapters.route(type(model).from_pretrained(tmp_path / "dense"))


def test_the_order_of_named_tokens_is_saved(tmp_path: Path) -> None:
    model, inputs, table, _ = case("dinov2")
    adapters.route(model, table, tokens={"summary": 1, "image": (1, 4, 6)})
    model.save_pretrained(tmp_path)
    loaded = type(model).from_pretrained(tmp_path)
    adapters.route(loaded)
    torch.testing.assert_close(run(loaded, inputs), run(model, inputs))


def test_a_routing_survives_fine_tuning_and_a_cast() -> None:
    model, inputs, table, _ = case("wan")
    adapters.route(model.requires_grad_(), table)
    run(model, inputs).square().mean().backward()
    torch.optim.SGD(model.parameters(), lr=0.01).step()
    routed, tuned = run(model, inputs), adapters.routing_of(model)
    adapters.unroute(model)
    dense = run(model, inputs)
    with pytest.raises(UserError, match="check_weights=False"):
        adapters.route(model, table)
    adapters.route(model, tuned)
    adapters.unroute(model, warn=False)
    adapters.route(model, table, check_weights=False)
    half = run(model.bfloat16(), forward("wan", dtype=torch.bfloat16))
    assert half.dtype == torch.bfloat16 and (half - routed).norm() < (half - dense).norm() / 3


def test_gradient_checkpointing_repeats_each_forward_on_its_own_grid() -> None:
    model, inputs, table, _ = case("wan")
    adapters.route(model, table)
    clips = [inputs["hidden_states"], inputs["hidden_states"][:, :, :2]]

    def gradients(clips: Sequence[Tensor]) -> Sequence[Tensor]:
        clips = [clip.clone().requires_grad_() for clip in clips]
        loss = torch.stack([run(model, inputs | {"hidden_states": clip}).square().sum() for clip in clips]).sum()
        return torch.autograd.grad(loss, clips)

    expected = gradients(clips)
    model.enable_gradient_checkpointing()
    torch.testing.assert_close(gradients(clips), expected)
    with pytest.raises(UserError, match="2 different grids"):
        gradients([clips[0], clips[0].mT])


@pytest.mark.parametrize("static", [False, True])
@pytest.mark.parametrize("padded", [False, True])
def test_decoding_with_a_kv_cache_is_routed(static: bool, padded: bool) -> None:
    model, inputs, table, options = case("llama")
    mask = inputs["attention_mask"] if padded else torch.ones_like(IDS)
    dense = model(IDS, mask).last_hidden_state
    adapters.route(model, table, **options)
    whole = model(IDS, mask, use_cache=False).last_hidden_state
    cache = transformers.StaticCache(model.config, max_cache_len=20) if static else transformers.DynamicCache()
    steps = [
        model(IDS[:, start:stop], mask[:, :stop], past_key_values=cache, use_cache=True).last_hidden_state
        for start, stop in ((0, 7), (7, 8), (8, 13), (13, 14))
    ]
    torch.testing.assert_close(torch.cat(steps, dim=1)[:, 3:], whole[:, 3:], atol=1e-4, rtol=0)
    assert (whole - dense)[:, -1].abs().max() > 0.01


def test_fixed_windows_are_refused_once_a_cache_drops_keys() -> None:
    model = build_model("mistral", **LANGUAGE, sliding_window=8)
    adapters.route(model, table_of(model, ["SGBG", "BBSG"]), tokens="text")
    cache = model(IDS[:, :-1], use_cache=True).past_key_values
    with pytest.raises(UserError, match="last 8 keys"):
        model(IDS[:, -1:], past_key_values=cache)


def test_the_hook_refuses_calls_that_would_run_dense() -> None:
    model, _, table, options = case("llama")
    adapters.route(model, table, method="hook", **options)
    with no_warnings():
        cache = model(IDS[:, :-1], use_cache=True).past_key_values
    with pytest.raises(UserError, match="KV cache"):
        model(IDS[:, -1:], past_key_values=cache)
    model, inputs, table, _ = case("dinov2")
    adapters.route(model, table, method="hook", tokens={"class": 1, "image": (1, 4, 6)})
    model(**inputs)
    with pytest.raises(UserError, match="17 tokens"):
        model(draw(1, 3, 32, 32))


def test_the_hook_warns_that_written_out_attention_saves_nothing() -> None:
    model, inputs, table, _ = case("dinov2")
    model.set_attn_implementation("eager")
    with pytest.raises(UserError, match="attn_implementation='sdpa'"):
        adapters.route(model, table, method="processor")
    adapters.route(model, table)
    with pytest.warns(UserWarning, match="saves no time"):
        model(**inputs)


def test_changes_after_routing_never_make_a_model_dense() -> None:
    model, inputs, table, _ = case("cogvideox-1.0")
    adapters.route(model, table)
    model.fuse_qkv_projections()
    with pytest.raises(UserError, match=r"transformer_blocks\.0\.attn1"):
        model(**inputs)
    model, inputs, table, _ = case("dinov2")
    adapters.route(model, table)
    routed = run(model, inputs)
    model.set_attn_implementation("eager")
    torch.testing.assert_close(run(model, inputs), routed)
    with pytest.raises(UserError, match="already routed"), heads.watch(model, print):
        pass


@pytest.mark.parametrize("method", METHODS)
def test_a_grid_far_from_the_profiled_one_is_warned_about(method: Any) -> None:
    model, inputs, table, _ = case("dinov2")
    adapters.route(model, replace(table, probe={"grid": [1, 4, 4]}), method=method)
    with no_warnings():
        model(**inputs)
    with pytest.warns(UserWarning, match="1x4x4.*1x8x8"):
        model(draw(1, 3, 64, 64))


@pytest.mark.parametrize(
    ("model_type", "saved_as", "loaded_as"),
    [
        ("dinov2", "AutoModel", "AutoModel"),  # tensors are renamed on loading
        ("dinov2", "AutoModelForImageClassification", "AutoModel"),  # a prefix, and a head that is dropped
        ("bert", "AutoModelForMaskedLM", "AutoModel"),  # a pooler that is initialised
        ("bert", "AutoModelForMaskedLM", "AutoModelForMaskedLM"),  # tied weights
    ],
)
def test_the_folder_of_a_model_is_accepted_until_it_changes(
    model_type: str, saved_as: str, loaded_as: str, tmp_path: Path
) -> None:
    build_model(model_type, getattr(transformers, saved_as), **VISION, vocab_size=30).save_pretrained(tmp_path)
    model = getattr(transformers, loaded_as).from_pretrained(tmp_path)
    by_default = table_of(model, ["WGS"] * 2)
    by_folder = replace(by_default, weights_sha256=weights_sha256(model, tmp_path))
    for table, weights in ((by_default, tmp_path), (by_folder, None), (by_folder, tmp_path)):
        adapters.route(model, table, weights=weights)
        adapters.unroute(model, warn=False)
    assert weights_sha256(model.bfloat16(), tmp_path) == by_folder.weights_sha256
    next(tensor for name, tensor in model.named_parameters() if "attention" in name).data += 1
    with pytest.raises(UserError, match=r"tensor .* differs"):
        adapters.route(model, by_folder, weights=tmp_path)


class Spelled(nn.Module):
    """One attention over a clip, written as `attend` has it."""

    def __init__(self, attend: Callable[[Tensor, Tensor, Tensor], Tensor]) -> None:
        super().__init__()
        self.attend = attend

    def forward(self, clip: Tensor) -> Tensor:
        tokens = torch.transpose(dim0=1, dim1=2, input=torch.flatten(start_dim=2, input=clip))[:, None]
        return self.attend(tokens, tokens.flip(-1), tokens.sin())


SOFTMAXES: list[Callable[[Tensor], Tensor]] = [
    lambda x: torch.softmax(input=x, dim=-1),
    lambda x: torch.softmax(dim=3, input=x),
    lambda x: torch.softmax(x, axis=-1),  # type: ignore[call-arg]
    lambda x: F.softmax(input=x, dim=-1),
    lambda x: x.softmax(dim=-1, dtype=torch.float32),
    lambda x: torch.special.softmax(input=x, dim=-1),
]
PRODUCTS: list[Callable[[Tensor, Tensor], Tensor]] = [
    lambda a, b: torch.matmul(other=b, input=a),
    lambda a, b: a.matmul(other=b),
    lambda a, b: torch.linalg.matmul(a, other=b),
    lambda a, b: torch.bmm(mat2=b[0], input=a[0])[None],
    lambda a, b: torch.baddbmm(batch2=b[0], batch1=a[0], input=torch.zeros(()), beta=0)[None],
    lambda a, b: (out := torch.empty(0), torch.matmul(a, b, out=out))[0],
]


def test_the_hook_accepts_keyword_arguments() -> None:
    def written_out(softmax: Any, product: Any, q: Tensor, k: Tensor, v: Tensor) -> Tensor:
        return product(softmax(product(q, k.mT)), v)

    implementations: list[Any] = [
        functools.partial(written_out, *pair) for pair in zip(SOFTMAXES, PRODUCTS, strict=True)
    ]
    clip, outputs = draw(1, 5, 2, 3, 4), []
    implementations.insert(0, lambda q, k, v: F.scaled_dot_product_attention(value=v, key=k, query=q, scale=1.0))
    for implementation in implementations:
        model, calls = Spelled(implementation), list[heads.AttentionCall]()
        with heads.watch(model, [calls.append, heads.change({(0, 0): parse_pattern("frame")})]):
            outputs.append(model(clip))
        assert [call.grid for call in calls] == [Grid(2, 3, 4)]
        torch.testing.assert_close(outputs[-1], outputs[0])


@pytest.mark.parametrize("method", METHODS)
def test_savings_are_counted_for_the_whole_model(method: str) -> None:
    model, inputs, table, _ = case("dinov2")
    table = table_of(model, ["WGG", "GWW"], 1)
    dense = run(model, inputs)
    savings = adapters.measure_savings(model, table, lambda: model(**inputs), rounds=1, method=method)
    saved_pairs = 3 * (25**2 - attended_pairs(table.patterns["W"], Grid(1, 4, 6)))
    assert savings.dense_flops - savings.routed_flops == 2 * saved_pairs * 4 * 8  # 2 images, heads of 8 channels
    assert 0.8 < savings.flops_ratio < 1 and savings.time_ratio > 0 and 0.01 < savings.error < 1
    assert torch.equal(run(model, inputs), dense)
