"""Fused kernels of other packages give the head table and FLOPs of torch's attention with the same mask.

FlexAttention is the real kernel. The others are the stand-ins, or modules that compute where torch cannot see.
"""

import importlib
import sys
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pandas as pd
import pytest
import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.nn.attention.flex_attention import create_block_mask, flex_attention

import oasis
from oasis import heads
from oasis.errors import UserError
from oasis.profiling.flops import count_flops
from oasis.routing import FRAME

pytestmark = pytest.mark.filterwarnings("ignore:flex_attention called without", "ignore:.*saves no time")
GRID, COUNT, HEADS, WIDTH = (3, 8, 8), 192, 4, 8
ROW, COLUMN = torch.arange(COUNT)[:, None], torch.arange(COUNT)
SLOPES = torch.tensor([0.01, 0.02, 0.04, 0.0])
BIAS = torch.randn(1, HEADS, COUNT, COUNT, generator=torch.Generator().manual_seed(0))
BLOCKS = torch.tensor([[[1, 0], [1, 1]], [[1, 1], [0, 1]], [[1, 0], [0, 1]]]).bool()
BLOCK_MASK = torch.cat([BLOCKS[:1], BLOCKS[:1] | True, BLOCKS[1:]])[:, ROW // 128, COLUMN // 128]
Attend = Callable[[Tensor, Tensor, Tensor], Tensor]
"""Attention on "b n heads d"."""


@pytest.fixture(scope="module")
def kernels() -> SimpleNamespace:
    names = {"two": "flash_attn", "three": "flash_attn_interface", "sage": "sageattention", "xops": "xformers.ops"}
    names["blocks"] = "block_sparse_attn"
    if any(importlib.util.find_spec(name.partition(".")[0]) for name in names.values()):
        pytest.skip("an installed package has no stand-in")
    with pytest.warns(UserWarning, match="stand-in"), heads.stand_ins():
        modules = {short: importlib.import_module(name) for short, name in names.items()}
    assert not set(names.values()) & set(sys.modules)
    return SimpleNamespace(**modules)


class Network(nn.Module):
    def __init__(self, attend: Attend) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.embed, self.attend = nn.Conv3d(4, HEADS * WIDTH, 1), attend
        self.layers = nn.ModuleList(nn.Linear(HEADS * WIDTH, 3 * HEADS * WIDTH) for _ in range(2))

    def forward(self, clip: Tensor) -> Tensor:
        x = self.embed(clip).flatten(2).mT
        for layer in self.layers:
            x = x + self.attend(*(3 * layer(x)).unflatten(2, (3, HEADS, WIDTH)).unbind(2)).flatten(2)
        return x


def heads_first(function: Callable[..., Tensor], **options: Any) -> Attend:
    return lambda *qkv: function(*(x.transpose(1, 2) for x in qkv), **options).transpose(1, 2)


def by_torch(mask: Tensor | None = None, **options: Any) -> Attend:
    return heads_first(F.scaled_dot_product_attention, attn_mask=mask, **options)


def capped(q: Tensor, k: Tensor, v: Tensor) -> Tensor:
    return (2 * (q @ k.mT * WIDTH**-0.5 / 2).tanh()).softmax(-1) @ v


def packed(function: Callable[..., Tensor]) -> Attend:
    """Call `function(q, k, v, ends)` with the batch packed along the token axis."""
    return lambda q, k, v: function(
        *(x.flatten(0, 1) for x in (q, k, v)), COUNT * torch.arange(len(q) + 1, dtype=torch.int32)
    ).view(q.shape)


def grouped(attend: Attend) -> Attend:
    return lambda q, k, v: attend(q, k[:, :, :2], v[:, :, :2])


def cases(k: SimpleNamespace) -> dict[str, tuple[Attend, Attend]]:
    """Return a call of each kernel, and the same attention by torch."""
    two, three, xformers, n = k.two, k.three, k.xops.memory_efficient_attention, COUNT
    window = (COLUMN >= ROW - 70) & (COLUMN <= ROW + 9)
    frames, types = k.xops.fmha.BlockDiagonalMask.from_seqlens, torch.tensor([1, 0, 1, 1])
    flex_mask = create_block_mask(lambda b, h, q, kv: q // 64 >= kv // 64, None, None, n, n, "cpu")
    return {
        "flash": (lambda *x: two.flash_attn_func(*x, 0.0, 0.2), by_torch(scale=0.2)),
        "causal": (lambda *x: two.flash_attn_func(*x, causal=True), by_torch(is_causal=True)),
        "window": (lambda *x: two.flash_attn_func(*x, window_size=(70, 9)), by_torch(window)),
        "causal window": (
            lambda *x: two.flash_attn_func(*x, causal=True, window_size=(70, 9)),
            by_torch(window.tril()),
        ),
        "softcap": (lambda *x: two.flash_attn_func(*x, softcap=2.0), heads_first(capped)),
        "alibi": (
            lambda *x: two.flash_attn_func(*x, alibi_slopes=SLOPES),
            by_torch(-SLOPES[:, None, None] * (ROW - COLUMN).abs()),
        ),
        "grouped": (grouped(two.flash_attn_func), grouped(by_torch(enable_gqa=True))),
        "qkv": (lambda *x: two.flash_attn_qkvpacked_func(torch.stack(x, 2)), by_torch()),
        "kv": (lambda q, *x: two.flash_attn_kvpacked_func(q, torch.stack(x, 2)), by_torch()),
        "varlen": (packed(lambda q, k, v, e: two.flash_attn_varlen_func(q, k, v, e, e, n, n)), by_torch()),
        "varlen qkv": (
            packed(lambda *x: two.flash_attn_varlen_qkvpacked_func(torch.stack(x[:3], 1), x[3], n, causal=True)),
            by_torch(is_causal=True),
        ),
        "varlen kv": (
            packed(lambda q, k, v, e: two.flash_attn_varlen_kvpacked_func(q, torch.stack([k, v], 1), e, e, n, n)),
            by_torch(),
        ),
        "flash 3": (lambda *x: three.flash_attn_func(*x, 0.2, True), by_torch(scale=0.2, is_causal=True)),
        "flash 3 chunks": (
            lambda *x: three.flash_attn_func(*x, attention_chunk=96),
            by_torch(ROW // 96 == COLUMN // 96),
        ),
        "flash 3 grouped qkv": (
            grouped(lambda *x: three.flash_attn_qkvpacked_func(torch.cat(x, 2), num_heads_q=HEADS)),
            grouped(by_torch(enable_gqa=True)),
        ),
        "flash 3 descale": (
            lambda q, k, v: three.flash_attn_func(q / 4, k, v, q_descale=torch.full((len(q), HEADS), 4.0)),
            by_torch(),
        ),
        "flash 3 used keys": (
            packed(lambda q, k, v, e: three.flash_attn_varlen_func(q, k, v, e, e, n, n, None, e.diff() - 3)),
            by_torch((n - 3 > COLUMN) & (ROW >= 0)),
        ),
        "sage": (heads_first(k.sage.sageattn, sm_scale=0.2), by_torch(scale=0.2)),
        "sage NHD": (lambda *x: k.sage.sageattn(*x, "NHD", True), by_torch(is_causal=True)),
        "sage varlen": (packed(lambda q, key, v, e: k.sage.sageattn_varlen(q, key, v, e, e, n, n)), by_torch()),
        "xformers bias": (lambda *x: xformers(*x, BIAS, scale=0.2), by_torch(BIAS, scale=0.2)),
        "xformers causal": (lambda *x: xformers(*x, k.xops.LowerTriangularMask()), by_torch(is_causal=True)),
        "xformers groups": (lambda *x: xformers(*(y.unflatten(2, (2, 2)) for y in x)).flatten(2, 3), by_torch()),
        "xformers packed": (
            packed(lambda q, k, v, e: xformers(q[None], k[None], v[None], frames(e.diff().tolist()))),
            by_torch(),
        ),
        "block-sparse": (
            packed(
                lambda q, key, v, e: k.blocks.block_sparse_attn_func(
                    q, key, v, e, e, types, None, BLOCKS.expand(len(e) - 1, -1, -1, -1), n, n, 0.0
                )
            ),
            by_torch(BLOCK_MASK),
        ),
        "flex mask": (heads_first(flex_attention, block_mask=flex_mask), by_torch(ROW // 64 >= COLUMN // 64)),
        "flex bias": (
            heads_first(flex_attention, score_mod=lambda s, b, h, q, kv: s + BIAS[0][h][q, kv], scale=0.2),
            by_torch(BIAS, scale=0.2),
        ),
    }


class _Anything:
    def __getattr__(self, name: str) -> "_Anything":
        return self


def clip_of(batch: int) -> Tensor:
    return torch.randn(batch, 4, *GRID, generator=torch.Generator().manual_seed(1))


@torch.no_grad()
def measure(attend: Attend, batch: int = 1, **layout: Any) -> tuple[pd.DataFrame, Tensor]:
    model = Network(attend)
    table = heads.HeadTable(model, "frame,window-4x4,sliding-r1x1x1", queries=8)
    with heads.watch(model, table, **layout):
        output = model(clip_of(batch))
    return table.dataframe(), output


def assert_same_tables(actual: pd.DataFrame, expected: pd.DataFrame) -> None:
    pd.testing.assert_frame_equal(actual, expected, atol=1e-3, rtol=0)


QUICK = ("window", "varlen", "flash 3", "sage", "xformers bias", "block-sparse")
LAYOUTS = {
    "inferred": {"batch": 2},
    "declared": {"tokens": {"video": GRID}},
    "text first": {"batch": 3, "tokens": {"text": 32, "video": (2, 8, 10)}},
    "windows": {"batch": 2, "tokens": {"video": (2, 8, 10), "text": 32}, "order": (2, 4, 5)},
}


@pytest.mark.parametrize(
    ("name", "layout"),
    [
        pytest.param(name, layout, marks=() if layout == "inferred" and name in QUICK else pytest.mark.slow)
        for name in cases(_Anything())  # type: ignore[arg-type]
        for layout in LAYOUTS
    ],
)
@pytest.mark.sampled(9)
def test_the_table_is_that_of_torch(kernels: SimpleNamespace, name: str, layout: str) -> None:
    fused, plain = cases(kernels)[name]
    (table, output), (expected, reference) = (measure(attend, **LAYOUTS[layout]) for attend in (fused, plain))
    assert_same_tables(table, expected)
    torch.testing.assert_close(output, reference, atol=1e-4, rtol=1e-4)
    with torch.no_grad():
        assert torch.equal(output, Network(fused)(clip_of(len(output))))


@pytest.mark.parametrize("name", ["varlen", "window", "flash 3", "block-sparse", "xformers groups"])
def test_heads_are_changed_as_with_torch(kernels: SimpleNamespace, name: str) -> None:
    outputs = []
    for model in map(Network, cases(kernels)[name]):
        with heads.watch(model, heads.change({(0, 2): FRAME, (1, 0): FRAME})), torch.no_grad():
            outputs.append(model(clip_of(2)))
    torch.testing.assert_close(*outputs, atol=1e-4, rtol=1e-4)
    assert (outputs[1] - model(clip_of(2))).abs().max() > 0.01


def test_masks_align_the_last_query_with_the_last_key_of_a_cache(kernels: SimpleNamespace) -> None:
    def cached(attend: Attend) -> Attend:
        return lambda q, *kv: attend(q, *(torch.cat([x[:, :64].flip(1), x], dim=1) for x in kv))

    offset, layout = torch.arange(COUNT + 64) - ROW - 64, {"tokens": {"video": GRID}}
    fused = cached(lambda *x: kernels.two.flash_attn_func(*x, causal=True, window_size=(100, 0)))
    (table, output), (expected, reference) = (
        measure(attend, **layout) for attend in (fused, cached(by_torch((offset <= 0) & (offset >= -100))))
    )
    assert_same_tables(table, expected)
    torch.testing.assert_close(output, reference, atol=1e-4, rtol=1e-4)
    assert set(table["T"]) == {4}


@pytest.mark.slow
def test_a_score_function_is_read_before_its_state_changes() -> None:
    def attend(*qkv: Tensor) -> Tensor:
        slope = torch.tensor(0.1)
        output = heads_first(flex_attention, score_mod=lambda score, b, h, q, kv: score + slope * kv)(*qkv)
        slope.zero_()
        return output

    assert_same_tables(measure(attend)[0], measure(by_torch(0.1 * COLUMN + 0 * ROW))[0])


def test_scores_are_not_rounded_under_autocast(kernels: SimpleNamespace) -> None:
    with torch.autocast("cpu"):
        tables = [measure(attend)[0].query("layer == 0") for attend in cases(kernels)["window"]]
    assert_same_tables(*(table[["kl_mean", "kl_p95"]] for table in tables))


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_masks_and_caches_on_cuda(kernels: SimpleNamespace) -> None:
    def attend(q: Tensor, *kv: Tensor) -> Tensor:
        k, v = (torch.cat([x[:, :64].flip(1), x], dim=1).flatten(0, 1) for x in kv)
        ends, types = torch.arange(2, device=q.device), torch.tensor([1, 0, 1, 1], device=q.device)
        mask, options = BLOCKS[None].to(q.device), {"is_causal": True}
        arguments = q[0], k, v, COUNT * ends, len(k) * ends, types, None, mask, COUNT, len(k), 0.0
        return kernels.blocks.block_sparse_attn_func(*arguments, **options)[None]

    layout: dict[str, Any] = {"tokens": {"video": GRID}, "order": (1, 4, 4)}
    model, flops = Network(attend).cuda(), count_flops(Network(attend), clip_of(1)).total
    table = heads.HeadTable(model, "frame,window-4x4,sliding-r1x1x1", queries=8)
    with heads.watch(model, table, **layout):
        assert count_flops(model, clip_of(1).cuda()).total == flops
    expected = measure(attend, **layout)[0]["mass_mean"].tolist()
    assert table.dataframe()["mass_mean"].tolist() == pytest.approx(expected, abs=1e-3)


def in_sequences(kernels: SimpleNamespace, *ends: int) -> Attend:
    cumulative = torch.tensor(ends)
    return packed(lambda q, k, v, _: kernels.two.flash_attn_varlen_func(q, k, v, cumulative, cumulative, 128, 128))


def test_sequences_of_one_declared_grid_are_a_mask(kernels: SimpleNamespace) -> None:
    table, _ = measure(in_sequences(kernels, 0, 128, COUNT), tokens={"video": GRID})
    assert_same_tables(table, measure(by_torch(ROW // 128 == COLUMN // 128))[0])


def test_windows_of_several_sizes_with_text_are_one_layer(kernels: SimpleNamespace) -> None:
    """SeedVR2 packs them like this."""
    layouts = [{"video": (2, 6, 10), "text": 8}, {"video": (2, 7, 4), "text": 8}]
    model, calls = Network(in_sequences(kernels, 0, 128, COUNT)), list[heads.AttentionCall]()
    table, _ = measure(model.attend, tokens=lambda _: layouts)
    with heads.watch(model, calls.append, tokens=lambda _: layouts), torch.no_grad():
        model(clip_of(1))
    kl = []
    for call in calls[:2]:
        frame, scores = torch.arange(call.grid.tokens) // call.grid.frame, call.query[0, :, :-8] @ call.key[0].mT
        inside = F.pad(frame[:, None] == frame, (0, 8), value=True)
        kl.append(-((scores * WIDTH**-0.5).softmax(-1) * inside).sum(-1).log())
    rows = table.query("layer == 0 and pattern == 'frame+text8'")
    assert rows["kl_mean"].tolist() == pytest.approx(torch.cat(kl, 1).mean(1).tolist(), abs=1e-4)
    assert table[["T", "H", "W"]].drop_duplicates().to_numpy().tolist() == [[2, 6, 10]]
    with pytest.raises(UserError, match=r"sequence 1 .* 64 tokens"):
        measure(model.attend, tokens=lambda _: layouts[:1])


@pytest.mark.parametrize(
    ("name", "share"),
    [
        ("varlen qkv", (COUNT + 1) / COUNT / 2),
        ("flash 3 chunks", 1 / 2),
        ("block-sparse", BLOCK_MASK.double().mean().item()),
        ("xformers causal", (COUNT + 1) / COUNT / 2),
        ("xformers packed", 1),
        pytest.param("flex mask", 2 / 3, marks=pytest.mark.slow),
    ],
)
def test_flops_follow_the_mask(kernels: SimpleNamespace, name: str, share: float) -> None:
    count, dense = (count_flops(Network(attend), clip_of(2)) for attend in cases(kernels)[name])
    attention = 2 * 2 * HEADS * COUNT**2 * 4 * WIDTH
    assert count.total == pytest.approx(dense.total - (1 - share) * attention, abs=1)
    assert share == 1 or (f"{share:.0%}" in count.notes[0] and "dense" in dense.notes[0])
    assert all(note in str(count) for note in count.notes)
    model = Network(cases(kernels)[name][0])
    with heads.watch(model, heads.HeadTable(model, "frame", queries=1)):
        assert count_flops(model, clip_of(2)).total == count.total


OPAQUE = """
import numpy as np, torch
def flash_attn_func(q, k, v, dropout_p=0.0, softmax_scale=0.2, block_table=None):
    q, k, v = (x.numpy() for x in (q, k, v))
    weights = np.exp(np.einsum("bqhc,bkhc->bhqk", q, k) * softmax_scale)
    return torch.from_numpy(np.einsum("bhqk,bkhc->bqhc", weights / weights.sum(3, keepdims=True), v)), "lse"
def flash_attn_with_kvcache(q, k, v):
    return q.clone()
"""


@pytest.fixture
def opaque(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], Any]]:
    (tmp_path / "flash_attn_interface.py").write_text(OPAQUE)
    monkeypatch.syspath_prepend(tmp_path)
    yield lambda: importlib.import_module("flash_attn_interface")
    del sys.modules["flash_attn_interface"]


def test_kernels_are_found_however_they_were_imported(opaque: Callable[[], Any]) -> None:
    expected, _ = measure(by_torch(scale=0.2))
    assert_same_tables(measure(lambda *x: opaque().flash_attn_func(*x)[0])[0], expected)  # inside the forward pass
    alias = opaque().flash_attn_func
    code, attend = alias.__code__, lambda q, k, v: alias(v=v, k=k, q=q)[0]
    assert_same_tables(measure(attend)[0], expected)
    assert count_flops(Network(attend), clip_of(1)).total == count_flops(Network(by_torch()), clip_of(1)).total
    assert alias.__code__ is code and not vars(alias)
    with warnings.catch_warnings(action="error"), heads.stand_ins():
        assert opaque().flash_attn_func is alias


def test_what_cannot_be_read_is_named(opaque: Callable[[], Any]) -> None:
    module = opaque()
    paged = Network(lambda *x: module.flash_attn_func(*x, block_table=ROW)[0])
    for attend, message in ((paged.attend, "block_table"), (module.flash_attn_with_kvcache, "with_kvcache")):
        with pytest.raises(UserError, match=message):
            measure(attend)
    assert any("flash_attn_func" in name for name in count_flops(paged, clip_of(1)).uncounted)
    with pytest.raises(UserError, match="natten"), heads.stand_ins("natten"):
        pass


UPSCALER = """
import torch
from block_sparse_attn import block_sparse_attn_func
from flash_attn import flash_attn_func
class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.head, self.tail = torch.nn.Conv2d(3, 8, 1), torch.nn.Conv2d(8, 12, 1)
    def forward(self, image):
        x = self.head(image).flatten(2).mT[:, :, None]
        y, n = flash_attn_func(x, x, x, window_size=(0, 0)).flatten(0, 1), x.shape[1]
        ends, blocks = torch.arange(len(x) + 1) * n, -(-n // 128)
        mask = (x[:, :blocks, 0, 0] > 0)[:, None, :, None].expand(-1, 1, blocks, blocks)
        y = block_sparse_attn_func(y, y, y, ends, ends, torch.ones(1, device=y.device), None, mask, n, n, 0.0)
        return torch.pixel_shuffle(self.tail(y.view(len(x), n, 8).mT.unflatten(2, image.shape[2:])), 2)
"""


@pytest.mark.usefixtures("kernels")
def test_the_loader_provides_stand_ins_and_counts_from_shapes(tmp_path: Path) -> None:
    (tmp_path / "net.py").write_text(UPSCALER)
    model, convention = f"{tmp_path}/net.py:Net", {"layout": "bchw", "value_range": "0..1"}
    with pytest.warns(UserWarning, match="stand-in"):
        profile = oasis.profile_model(model, (1, 200, 300), gpu="a100", **convention)
    assert profile.forecast.fits and profile.flops is None and "block_sparse_attn" in profile.costs.why_no_flops
    (tmp_path / "net.py").write_text(UPSCALER.replace("(x[:, :blocks, 0, 0] > 0)", "x[:, :blocks, 0, 0].isfinite()"))
    with pytest.warns(UserWarning, match="stand-in"):
        profile = oasis.profile_model(model, (1, 20, 30), **convention)
    assert profile.flops == 2 * 600 * (3 * 8 + 8 * 12) + 32 * (600 + 600**2)
    assert "flash_attn" not in sys.modules
