"""The Triton kernels in Triton's interpreter. `test_triton.py` runs this file, in a process with TRITON_INTERPRET=1."""

import json
import logging
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from attention_launches import count_kernel
from mini_models import checkpoint, moving
from profile_kernels import profile_kernels
from profiler import Profile
from torch import Tensor, nn
from triton.runtime.interpreter import InterpreterBuilder

from oasis import adapters, load_model
from oasis.attention.kernels import attend, choice, sdpa
from oasis.attention.kernels.biased import Bias
from oasis.attention.kernels.masked import MASKED, masked, pattern_mask, summarised
from oasis.attention.kernels.triton import launch, plan
from oasis.attention.patterns import GLOBAL, Pattern, parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.tiles import tiled_pairs
from oasis.cli import main
from oasis.core.runs.timing.results import TimingSetting
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import from_network, to_network
from oasis.errors import UserError
from oasis.model.sequence_parallel import set_attention_backend
from oasis.networks.loader import LoadedModel
from oasis.routing import RoutingTable
from oasis.upscaling.job import FinishedSegments

GRID = Grid(2, 7, 9)
SUMMARY = parse_pattern("window-4x5+summary6")
TOLERANCES = {torch.float32: 2e-5, torch.float16: 4e-3}
PLAIN = ("frame", "window-2x3x4-shift", "window-5x6", "neighbour-1", "sliding-r1x2x2", "sliding-r0x3", "sliding-r9x0x1")
SUMMARISED = ("frame", "window-5x6", "window-2x4x7-shift")
SAMPLE = 2
"""Cases of the seeded grid that CI runs."""
EXHAUSTIVE = pytest.mark.exhaustive


@pytest.fixture(autouse=True)
def launched(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Fail at any access outside the tensors of a launch; return the names of the kernels that were launched."""
    names, extents, run = [], [], launch.launch

    def checked_launch(kernel, programs, arguments, **options) -> None:
        names.append(kernel.__name__)
        tensors = [arguments[name] for name in kernel.arg_names if isinstance(arguments.get(name), Tensor)]
        extents[:] = [(x.data_ptr(), x[(-1,) * x.ndim].data_ptr()) for x in tensors]
        run(kernel, programs, arguments, **options)

    def check(method: str, pointers: int, mask: int) -> None:
        original = getattr(InterpreterBuilder, method)

        def checked(*args, **kwargs):
            addresses = args[pointers].data[np.broadcast_to(args[mask].data, args[pointers].data.shape).astype(bool)]
            assert not addresses.size or any(a <= addresses.min() and addresses.max() <= b for a, b in extents), method
            return original(*args, **kwargs)

        monkeypatch.setattr(InterpreterBuilder, method, checked)

    check("create_masked_load", 1, 2)
    check("create_masked_store", 1, 3)
    check("create_atomic_rmw", 2, 4)
    monkeypatch.setattr(launch, "launch", checked_launch)
    return names


def draw(tokens: int = GRID.tokens, *, batch: int = 1, heads: int = 1, width: int = 24, seed: int = 0) -> Tensor:
    """Return q, k and v as a fused projection leaves them."""
    generator = torch.Generator().manual_seed(seed)
    return torch.randn(batch, tokens, 3, heads, width, generator=generator).permute(2, 0, 3, 1, 4)


def check(q: Tensor, k: Tensor, v: Tensor, patterns: list[Pattern], grid: Grid = GRID, *, slack: float = 1) -> None:
    result = attend(q, k, v, patterns, grid, backend="triton")
    expected = masked(q.double(), k.double(), v.double(), patterns, grid)
    assert result.dtype == q.dtype
    torch.testing.assert_close(result.double(), expected, rtol=0, atol=slack * TOLERANCES[q.dtype])


@pytest.mark.parametrize("seed", [pytest.param(n, marks=[EXHAUSTIVE] * (n >= SAMPLE)) for n in range(42)])
def test_a_seeded_grid_of_shapes_equals_the_specification(seed: int) -> None:
    rng = random.Random(seed)
    grid, text = Grid(rng.randint(1, 4), rng.randint(1, 11), rng.randint(2, 13)), (0, 3, 0, 70)[seed // 2 % 4]
    summary = replace(parse_pattern(SUMMARISED[seed % 3]), summary=rng.choice([1, 5, 18]))
    patterns = [replace(pattern, text=text) for pattern in (summary, GLOBAL, parse_pattern(PLAIN[seed % 7]))]
    width, dtype = (24, 128, 30, 64, 72, 40, 96)[seed % 7], (torch.float32, torch.float16)[seed % 2]
    qkv = draw(text + grid.tokens, batch=1 + (seed % 5 == 2), heads=3, width=width, seed=seed)
    check(*qkv.to(dtype), patterns, grid)


def test_heads_of_different_summaries_share_their_launches(launched: list[str]) -> None:
    names = ("frame+summary3", "window-1x7x5+summary2", "window-4x5")
    check(*draw(heads=3), list(map(parse_pattern, names)))
    assert set(Counter(launched).values()) == {1} and len(launched) == 6


@EXHAUSTIVE
@pytest.mark.parametrize("name", ["frame+summary67", "window-1x1x2+summary3"])
def test_more_clusters_or_windows_than_one_step_takes(name: str) -> None:
    check(*draw(), [parse_pattern(name)])


def test_a_summary_key_for_every_token_is_dense_attention() -> None:
    q, k, v = draw()
    result = attend(q, k, v, [replace(SUMMARY, summary=GRID.tokens)], GRID, backend="triton")
    torch.testing.assert_close(result, F.scaled_dot_product_attention(q, k, v))


@pytest.mark.parametrize("dtype", TOLERANCES, ids=str)
@pytest.mark.parametrize(
    "content",
    ["flat", "empty clusters", "peaked", *(pytest.param(name, marks=EXHAUSTIVE) for name in ("zero", "offset"))],
)
def test_degenerate_input(content: str, dtype: torch.dtype) -> None:
    q, k, v = draw()
    q, k = {
        "flat": (q[:, :, :1].expand_as(q), k[:, :, :1].expand_as(k)),
        "zero": (0 * q, 0 * k),
        "empty clusters": (q, k[:, :, torch.arange(GRID.tokens) % 2]),
        "peaked": (60 * q + 30 * q[:, :, :1], k),  # many weights of a summary lie on their floor
        "offset": (q, k + 8),
    }[content]
    largest_score = float((q @ k.mT).abs().max()) * q.shape[3] ** -0.5  # the rounding of a score grows with it
    check(q.to(dtype), k.to(dtype), v.to(dtype), [SUMMARY], slack=max(1, largest_score / 16))


@pytest.mark.filterwarnings("ignore:All-NaN")
def test_keys_that_are_not_finite_stay_in_their_head() -> None:
    q, k, v = draw(heads=2)
    k[:, 0, ::3] = torch.nan
    result = attend(q, k, v, [SUMMARY] * 2, GRID, backend="triton")
    torch.testing.assert_close(result[:, 1:], masked(q[:, 1:], k[:, 1:], v[:, 1:], [SUMMARY], GRID))


@pytest.mark.parametrize("dtype", [torch.float32, pytest.param(torch.float16, marks=EXHAUSTIVE)], ids=str)
def test_padding_and_a_bias_of_keys(dtype: torch.dtype) -> None:
    patterns = [replace(pattern, text=4) for pattern in (SUMMARY, parse_pattern("sliding-r1x2x2"))]
    q, k, v = draw(4 + GRID.tokens, batch=2, heads=2).to(dtype)
    added = torch.randn(2, 4 + GRID.tokens, generator=torch.Generator().manual_seed(1))
    added[0, 2:4] = added[0, 70:] = added[1, 5::3] = MASKED
    bias = Bias(mask=added[:, None, None], causal=False, order=torch.arange(4 + GRID.tokens))
    result = attend(q, k, v, patterns, GRID, backend="triton", bias=bias).double()
    for item, of_keys in enumerate(added.double()):
        (q0, q1), (k0, k1), (v0, v1) = (x[item].double() for x in (q, k, v))
        mask = of_keys.where(pattern_mask(patterns[1], GRID), -torch.inf)
        expected = summarised(q0, k0, v0, patterns[0], GRID, of_keys), F.scaled_dot_product_attention(q1, k1, v1, mask)
        visible = of_keys > MASKED
        torch.testing.assert_close(
            result[item][:, visible], torch.stack(expected)[:, visible], rtol=0, atol=TOLERANCES[dtype]
        )


@pytest.mark.parametrize("axis", ["tokens", "heads", pytest.param("batch", marks=EXHAUSTIVE)])
def test_offsets_beyond_31_bits(axis: str) -> None:
    """Only the pages that hold tokens are touched, so this takes little memory."""
    grid, far = Grid(2, 3, 5), 2**31 + 1024
    shape = (2 if axis == "batch" else 1, 2 if axis == "heads" else 1, grid.tokens, 24)
    strides = (far, far, far // 16 // 8 * 8 if axis == "tokens" else 96, 1)
    memory = torch.empty(sum((n - 1) * stride for n, stride in zip(shape, strides, strict=True)) + 96, dtype=torch.half)
    q, k, v, out = (memory.as_strided(shape, strides, 24 * number) for number in range(4))
    for x, values in zip((q, k, v), draw(grid.tokens, batch=shape[0], heads=shape[1]), strict=True):
        x.copy_(values)
    patterns = (parse_pattern("frame+summary3"),) * shape[1]
    launch.attend_heads(q, k, v, out, patterns, grid, None)
    expected = masked(q.float(), k.float(), v.float(), patterns, grid)
    assert len(memory) > 2**31
    torch.testing.assert_close(out.float(), expected, rtol=0, atol=TOLERANCES[torch.float16])


@EXHAUSTIVE
def test_a_layer_with_many_summary_keys_is_computed_in_parts(
    launched: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plan, "MAX_SUMMARY_KEYS", 10)
    check(*draw(heads=3), [parse_pattern("frame+summary2")] * 3)
    assert launched.count("summarise_clusters") == 2


def test_more_windows_than_cuda_allows_on_one_axis_continue_on_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    grids, run = {}, launch.launch

    def noting_launch(kernel, programs, arguments, **options) -> None:
        grids[kernel.__name__] = programs
        run(kernel, programs, arguments, **options)

    monkeypatch.setattr(launch, "MAX_PROGRAMS", 3)
    monkeypatch.setattr(launch, "launch", noting_launch)
    check(*draw(), [SUMMARY])
    assert grids["average_queries"] == (1, 3, 2)  # for 4 windows


@EXHAUSTIVE
def test_the_estimate_counts_the_products_that_the_kernels_compute(monkeypatch: pytest.MonkeyPatch) -> None:
    computed, counted, dot, run = Counter(), Counter(), InterpreterBuilder.create_dot, launch.launch

    def counting_dot(self, a, b, *args):
        computed[list(counted)[-1]] += 2 * a.data.size * b.data.shape[1]
        return dot(self, a, b, *args)

    def counting_launch(kernel, programs, arguments, **options) -> None:
        counted[kernel.__name__] += count_kernel(kernel.__name__, arguments | options).flops
        run(kernel, programs, arguments, **options)

    monkeypatch.setattr(InterpreterBuilder, "create_dot", counting_dot)
    monkeypatch.setattr(launch, "launch", counting_launch)
    patterns = [parse_pattern(f"{name}+text3") for name in ("frame+summary4", "sliding-r1x2x2")]
    attend(*draw(3 + GRID.tokens, heads=2, width=32), patterns, GRID, backend="triton")
    assert computed.pop("summarise_clusters") == pytest.approx(counted.pop("summarise_clusters"), rel=0.25)
    assert computed == counted
    assert computed["attend_tiles"] == 4 * 32 * sum(tiled_pairs(pattern, GRID) for pattern in patterns)


def test_bfloat16_is_refused_by_the_interpreter() -> None:
    with pytest.raises(UserError, match="bfloat16"):
        attend(*draw().bfloat16(), [SUMMARY], GRID, backend="triton")


@EXHAUSTIVE
def test_it_is_one_operator_of_a_compiled_graph() -> None:
    def layer(q: Tensor, k: Tensor, v: Tensor) -> Tensor:
        return attend(q, k, v, [GLOBAL, SUMMARY], GRID, backend="triton")

    q, k, v = draw(heads=2)
    result = torch.compile(layer, backend="aot_eager", fullgraph=True)(q, k, v)
    torch.testing.assert_close(result, masked(q, k, v, [GLOBAL, SUMMARY], GRID))


def save_routing(path: Path, names: list[str], layers: tuple[str, ...], loaded: LoadedModel) -> None:
    patterns = {"G": GLOBAL} | dict(zip("AB", map(parse_pattern, names), strict=False))
    identity = {"model": loaded.model.config.name, "weights_sha256": loaded.weights_sha256}
    RoutingTable(**identity, patterns=patterns, layers=layers).save(path)


@torch.no_grad()
def test_tiny_with_a_stored_summary_routing_stays_within_one_level(tmp_path: Path, launched: list[str]) -> None:
    dense = load_model("tiny")
    config = dense.model.config.dit
    layers = tuple("G" * (config.heads - 1) + "AB"[layer % 2] for layer in range(config.layers))
    save_routing(tmp_path / "routing.json", ["frame+summary4", "window-3x4+summary4"], layers, dense)
    model = load_model("tiny", routing=tmp_path / "routing.json").model
    lq = to_network(moving(5, 12, 14)).transpose(0, 1)[None]
    expected, result = (from_network(set_attention_backend(model, name)(lq)[0]) for name in ("folded", "triton"))
    assert launched.count("summarise_clusters") == config.layers
    assert (result.int() - expected.int()).abs().max() <= 1


class Attention(nn.Module):
    """Has a scale of its own, its text after the image, and calls `view` on the result."""

    def forward(self, x: Tensor, mask: Tensor | None = None) -> Tensor:
        q, k, v = (part.unflatten(2, (4, -1)).transpose(1, 2) for part in x.chunk(3, dim=2))
        return F.scaled_dot_product_attention(q, k, v, mask, scale=0.3).transpose(1, 2).view(*x.shape[:2], -1)


@pytest.mark.parametrize("masked_keys", [pytest.param(0, marks=EXHAUSTIVE), 2])
@torch.no_grad()
def test_a_routed_model_launches_each_kernel_once(masked_keys: int, launched: list[str]) -> None:
    patterns = dict(zip("GAB", map(parse_pattern, ["global", "frame+summary3", "window-3x3"]), strict=True))
    patterns = {letter: replace(pattern, text=3) for letter, pattern in patterns.items()}
    table = RoutingTable(model="any", weights_sha256="", patterns=patterns, layers=("AGBA",))
    x, outputs = torch.randn(1, 43, 3 * 4 * 24, generator=torch.Generator().manual_seed(0)), []
    mask = (torch.arange(43) < 43 - masked_keys)[None, None, None] if masked_keys else None
    for backend in ("folded", "triton"):
        model = Attention()
        adapters.route(model, table, backend=backend, tokens={"image": (2, 4, 5), "text": 3}, check_weights=False)
        outputs.append(model(x, mask))
    torch.testing.assert_close(*outputs)
    assert len(launched) == 6


@pytest.fixture
def timed(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Let the default backend take the CPU for a GPU; return a function that sets the seconds of its next timings."""

    def set_seconds(*seconds: float) -> None:
        remaining = iter(seconds)
        monkeypatch.setattr(choice, "median_seconds", lambda call, device: next(remaining))

    monkeypatch.setattr(choice, "may_try_triton", lambda x: True)
    monkeypatch.setattr(choice, "_verdicts", {})
    monkeypatch.setattr(torch.cuda, "is_current_stream_capturing", lambda: False)
    set_seconds()
    return set_seconds


def test_the_default_takes_triton_for_the_patterns_on_which_it_is_faster(
    timed: Callable[..., None], launched: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    patterns, (q, k, v) = [parse_pattern("frame+summary2"), GLOBAL, parse_pattern("window-4x5")], draw(heads=3)
    timed(2, 1, 1, 3)  # Triton, then torch, for each pattern
    first = attend(q, k, v, patterns, GRID)
    launched.clear()
    assert torch.equal(attend(q, k, v, patterns, GRID), first) and launched == ["attend_tiles"]
    torch.testing.assert_close(first, masked(q, k, v, patterns, GRID))
    ((_, level, line),) = caplog.record_tuples
    assert level == logging.WARNING and "0.50" in line and "3.00" in line and "\n" not in line
    with sdpa.use_backends({}):
        attend(q, k, v, patterns, GRID)
    attend(q.requires_grad_(), k, v, patterns, GRID).sum().backward()
    assert launched == ["attend_tiles"]


@pytest.mark.parametrize("fault", ["wrong", "not finite", "raises", "capturing"])
def test_the_default_keeps_torch_after_a_fault(
    fault: str, timed: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    patterns, (q, k, v), calls = [parse_pattern("window-4x5")], draw(), []
    with sdpa.use_backends({}):
        expected = attend(q, k, v, patterns, GRID)

    def faulty(q: Tensor, k: Tensor, v: Tensor, out: Tensor, *_: object) -> None:
        calls.append(fault)
        out.copy_(expected)
        out[:, :, -1] = {"wrong": 0, "not finite": torch.nan}[fault]

    monkeypatch.setattr(launch, "attend_heads", faulty)
    monkeypatch.setattr(torch.cuda, "is_current_stream_capturing", lambda: fault == "capturing")
    for _ in range(2):
        assert torch.equal(attend(q, k, v, patterns, GRID), expected)
    assert len(calls) == (fault != "capturing")


def test_a_resumed_run_keeps_the_triton_kernels(
    timed: Callable[..., None],
    launched: list[str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    loaded = load_model(checkpoint(tmp_path / "model", layers=1))
    save_routing(tmp_path / "routing.json", ["frame", "window-2x2x4"], ("AB",), loaded)
    write_clip(tmp_path / "clip.mkv", moving(20, 4, 8), 25)
    command = ["upscale", "clip.mkv", "out.mkv", "--model", "model", "--routing", "routing.json", "--tile", "5x8x8"]
    add = FinishedSegments.add

    def add_and_stop(*args, **kwargs) -> None:
        add(*args, **kwargs)
        raise KeyboardInterrupt

    timed(2, 1, 1, 3)
    with monkeypatch.context() as patch:
        patch.setattr(FinishedSegments, "add", add_and_stop)
        assert main(command) != 0
    assert "3.00" in capsys.readouterr().err
    launched.clear()
    assert main(command) == 0 and launched  # another trial would find no timings left
    assert json.loads(Path("out.mkv.json").read_text())["kernels"] == {"frame": "sdpa", "window-2x2x4": "triton"}
    assert "window-2x2x4" in capsys.readouterr().out


@EXHAUSTIVE
def test_the_benchmark_checks_values_before_it_times(monkeypatch: pytest.MonkeyPatch) -> None:
    timings = Profile(setting=TimingSetting(device="cpu", dtype="float32", rounds=1))
    options = {"grid": ["2x4x4"], "routing": ["frame+summary2"], "heads": 1, "d": 24, "no_flex": True}
    profile_kernels(timings, **options)
    assert [row.backend for row in timings.rows] == ["sdpa", "triton", "folded"]
    monkeypatch.setattr(launch, "attend_heads", lambda q, k, v, out, *_: out.zero_())
    with pytest.raises(UserError, match="WRONG"):
        profile_kernels(timings, **options)
    assert len(timings.rows) == 3
