"""What counts as a layer, a step and a weight, in models written in ways that the published ones have."""

import copy
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pandas as pd
import pytest
import torch
import torch.nn.functional as F
import torch.utils.checkpoint
from mini_pipelines import forward as inputs_of
from mini_pipelines import pipeline, transformer
from torch import Tensor, nn

from oasis import adapters, heads
from oasis.heads.models import pipelines
from oasis.heads.weight_hash import weights_sha256
from oasis.routing import FRAME, RoutingTable
from oasis.routing.heads import read_heads

CLIP = torch.randn(1, 4, 4, 4, 16, generator=torch.Generator().manual_seed(0))


class Attention(nn.Module):
    """Self-attention of two heads over "b n c"."""

    def __init__(self, seed: int = 0) -> None:
        super().__init__()
        torch.manual_seed(seed)
        self.qkv = nn.Linear(16, 48)

    def forward(self, x: Tensor) -> Tensor:
        q, k, v = self.qkv(x).view(len(x), -1, 3, 2, 8).permute(2, 0, 3, 1, 4)
        return x + F.scaled_dot_product_attention(3 * q, k, v).transpose(1, 2).flatten(2)


class Blocks(nn.Module):
    """Two layers over a clip "b t h w c"."""

    def __init__(self) -> None:
        super().__init__()
        self.blocks = nn.ModuleList([Attention(), Attention(1)])

    def forward(self, x: Tensor, timestep: Any = None) -> Tensor:
        return run_blocks(self, x)


def run_blocks(model: Any, x: Tensor) -> Tensor:
    """Run a model as the pipelines of FlashVSR and DiffSynth do, which never call it."""
    x = x.flatten(1, 3)
    for number, block in enumerate(model.blocks):
        if number != getattr(model, "skipped", None):
            x = torch.utils.checkpoint.checkpoint(block, x, use_reentrant=False) if x.requires_grad else block(x)
    return x


def kl_of(model: nn.Module, run: Callable[[], Any], **kwargs: Any) -> list[float]:
    table = heads.HeadTable(model, patterns="frame")
    with heads.watch(model, table, **kwargs), torch.no_grad():
        run()
    return [row["kl_mean"] for row in table.rows]


def routing_for(model: nn.Module, layers: int = 2) -> RoutingTable:
    digest = weights_sha256(model)
    return RoutingTable(model="any", weights_sha256=digest, patterns={"F": FRAME}, layers=("FF",) * layers)


def run_routed(model: nn.Module, clip: Tensor = CLIP, count: int = 2, **kwargs: Any) -> Tensor:
    """Return the output of a model in which the heads of so many layers see their own frames alone."""
    adapters.route(model, routing_for(model, count), **kwargs)
    output = model(clip)
    adapters.unroute(model)
    return output


def test_a_pipeline_that_never_calls_the_model_is_watched_and_routed_or_refused() -> None:
    model, grid = Blocks(), {"video": (4, 4, 4)}
    expected = kl_of(model, lambda: model(CLIP))
    assert kl_of(model, lambda: run_blocks(model, CLIP), tokens=grid) == expected
    with pytest.raises(ValueError, match=r"blocks\.0 .* Blocks.* 64 tokens"):
        kl_of(model, lambda: run_blocks(model, CLIP))
    adapters.route(model, routing_for(model))
    with pytest.raises(ValueError, match=r"blocks\.0 directly .* Blocks"):
        run_blocks(model, CLIP)
    adapters.unroute(model)
    adapters.route(model, routing_for(model), tokens=grid)
    routed = run_blocks(model, CLIP), run_blocks(model, CLIP), model(CLIP)
    assert adapters.unroute(model) == "Blocks: 2 layers (2 heads over 4x4x4), 3 forward passes in 3 steps"
    assert torch.equal(routed[0], routed[1]) and torch.equal(routed[0], routed[2])
    assert (routed[0] - model(CLIP)).abs().max() > 0.01


def test_recording_nothing_is_an_error() -> None:
    model = Blocks()
    with pytest.raises(ValueError, match="Blocks did not run"):
        kl_of(model, lambda: None)
    adapters.route(model, routing_for(model))
    with pytest.warns(UserWarning, match=r"unroute .*Blocks: .* 0 forward"):
        adapters.unroute(model)


class Windows(Attention):
    """Attention inside windows of 4x4, one after the other, as SeedVR2 has it."""

    def forward(self, x: Tensor) -> Tensor:
        outputs = []
        for window in x.split(4, dim=3):
            q, k, v = self.qkv(window.flatten(1, 3)).view(1, -1, 3, 2, 8).permute(2, 0, 3, 1, 4)
            outputs.append(F.scaled_dot_product_attention(3 * q, k, v))
        return torch.cat(outputs, dim=2)


def test_windows_that_attend_one_after_the_other_are_one_layer() -> None:
    model, wide = Windows(), torch.cat([CLIP, CLIP.flip(1), CLIP * 2], dim=3)
    parts = [kl_of(model, lambda clip=clip: model(clip)) for clip in wide.split(4, dim=3)]  # type: ignore[misc]
    assert kl_of(model, lambda: model(wide)) == pytest.approx([sum(kl) / 3 for kl in zip(*parts, strict=True)])
    routed = run_routed(model, wide, 1)
    with heads.watch(model, heads.change({(0, 0): FRAME, (0, 1): FRAME})):
        torch.testing.assert_close(torch.cat([model(clip) for clip in wide.split(4, dim=3)], dim=2), routed)
    assert (routed - model(wide)).abs().max() > 0.01
    narrow = kl_of(model, lambda: model(wide[:, :, :, 4:6]))
    expected = [(2 * whole + half) / 3 for whole, half in zip(parts[0], narrow, strict=True)]
    assert kl_of(model, lambda: model(wide[:, :, :, :6])) == pytest.approx(expected, abs=1e-5)


class Sorted(nn.Module):
    """Attention over tokens that are sorted into windows of 2x2x2 first."""

    def __init__(self, by_number: bool = False) -> None:
        super().__init__()
        self.attention, self.by_number = Attention(), by_number

    def forward(self, x: Tensor) -> Tensor:
        order = torch.arange(64).view(2, 2, 2, 2, 2, 2).permute(0, 2, 4, 1, 3, 5).flatten()
        if self.by_number:
            return self.attention(x.flatten(1, 3)[:, order])
        return self.attention(x.view(1, 2, 2, 2, 2, 2, 2, 16).permute(0, 1, 3, 5, 2, 4, 6, 7).reshape(1, 64, 16))


@pytest.mark.parametrize("by_number", [False, True])
def test_an_order_that_is_no_raster_is_traced_and_can_be_declared(by_number: bool) -> None:
    model, plain = Sorted(by_number), Blocks()
    plain.blocks = nn.ModuleList([model.attention])
    grid, order = {"video": (4, 4, 4)}, torch.arange(64).view(2, 2, 2, 2, 2, 2).permute(0, 2, 4, 1, 3, 5).flatten()
    expected = kl_of(plain, lambda: plain(CLIP))
    for output in ((2, 2, 2), order.tolist()):
        assert kl_of(model, lambda: model(CLIP), tokens=grid, order=output) == pytest.approx(expected, abs=1e-5)
    for options in ({}, {"tokens": grid}):
        assert kl_of(model, lambda: model(CLIP), **options) == pytest.approx(expected, abs=1e-5)
    for options, message in (
        ({"tokens": {"video": (2, 4, 8)}}, r"attention .* 64 tokens.* 4x4x4 .* order="),
        ({"tokens": grid, "order": range(5)}, r"order= .* 5 .* 0 to 63"),
    ):
        with pytest.raises(ValueError, match=message):
            kl_of(model, lambda: model(CLIP), **options)
    for options in ({}, {"tokens": grid, "order": (2, 2, 2)}):
        torch.testing.assert_close(run_routed(model, count=1, **options), run_routed(plain, count=1)[:, order])


class Late(Blocks):
    """Two layers, of which the first attends before anything says where its tokens lie."""

    def forward(self, x: Tensor) -> Tensor:  # type: ignore[override]
        return self.blocks[1](self.blocks[0](x).view(1, 4, 4, 4, 16).flatten(1, 3))


def test_a_grid_that_is_known_too_late_is_named() -> None:
    model, flat = Late(), CLIP.flatten(1, 3)
    with pytest.warns(UserWarning, match=r"blocks\.0 .* tokens="):
        assert len(kl_of(model, lambda: model(flat))) == 2
    assert len(kl_of(model, lambda: (model(flat), model(flat)), tokens={"video": (4, 4, 4)})) == 8


class Wan(Blocks):
    """Its authors call the timestep `t`."""

    def forward(self, x: Tensor, t: Tensor) -> Tensor:  # type: ignore[override]
        return run_blocks(self, x)


@pytest.mark.parametrize("model", [Blocks(), Wan()])
def test_tables_have_the_timesteps_of_the_model(model: nn.Module, tmp_path: Path) -> None:
    table = heads.HeadTable(model, patterns="frame")
    with heads.watch(model, table) as recorded, torch.no_grad():
        for timestep in (900, 500):
            for _ in ("with the prompt", "without"):
                model(CLIP, torch.tensor([timestep]))
    table.save(tmp_path / "heads.csv")
    assert read_heads(tmp_path / "heads.csv").groupby("clip")["timestep"].first().tolist() == [900, 900, 500, 500]
    assert str(recorded).endswith("4 forward passes in 2 steps")


class Uneven(nn.Module):
    """Layers with other numbers of heads."""

    def __init__(self) -> None:
        super().__init__()
        self.blocks = nn.ModuleList([nn.MultiheadAttention(16, count, batch_first=True) for count in (2, 2, 4)])

    def forward(self, x: Tensor) -> Tensor:
        x = x.flatten(1, 3)
        for block in self.blocks:
            x = block(x, x, x)[0]
        return x


def test_layers_may_differ_in_their_heads_and_can_be_chosen() -> None:
    model = Uneven()
    assert len(kl_of(model, lambda: model(CLIP))) == 8
    names = ["blocks.0", "blocks.1"]
    assert len(kl_of(model, lambda: model(CLIP), layers=names)) == 4
    assert not torch.equal(run_routed(model, layers=names), model(CLIP))


def test_weights_are_those_in_memory(tmp_path: Path) -> None:
    folder = pipeline(tmp_path, "wan") / "transformer"
    model = type(transformer("wan")).from_pretrained(folder)
    before = routing_for(model, 3)
    table = heads.HeadTable(model, patterns="frame")
    assert before.weights_sha256 == weights_sha256(model, folder) == weights_sha256(nn.DataParallel(model))
    with torch.no_grad():
        model.blocks[0].attn1.to_q.weight.mul_(1.1)
    for options, message in (
        ({}, r"for weights .* check_weights=False"),
        ({"weights": folder}, r"WanTransformer3DModel .*blocks\.0\.attn1\.to_q"),
    ):
        with pytest.raises(ValueError, match=message):
            adapters.route(model, before, **options)
    with (
        pytest.raises(ValueError, match="WanTransformer3DModel changed"),
        heads.watch(model, table),
    ):
        model(**inputs_of("wan", dtype=torch.float32))


def test_a_routed_model_is_not_copied() -> None:
    model = Blocks()
    adapters.route(model, routing_for(model))
    with pytest.raises(ValueError, match=r"Blocks .* copied .*\.unroute"):
        copy.deepcopy(model)
    model(CLIP)
    adapters.unroute(model)
    assert torch.equal(copy.deepcopy(model)(CLIP), model(CLIP))


def test_checkpointed_layers_stay_restricted_in_the_backward_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    model, clip = Blocks(), CLIP.clone().requires_grad_()
    table = heads.HeadTable(model, patterns="frame")
    with heads.watch(model, table):
        model(clip).square().sum().backward()
    assert len(table.rows) == 4
    gradients = []
    for checkpointed in (True, False):
        if not checkpointed:
            monkeypatch.setattr(torch.utils.checkpoint, "checkpoint", lambda function, x, **_: function(x))
        clip.grad = None
        adapters.route(model, routing_for(model))
        model(clip).square().sum().backward()
        adapters.unroute(model)
        gradients.append(clip.grad)
    torch.testing.assert_close(*gradients)


def test_a_function_that_runs_again_without_its_module_is_refused() -> None:
    model = Blocks()
    block = model.blocks[1]
    original_forward = block.forward
    block.forward = lambda x: torch.utils.checkpoint.checkpoint(original_forward, x, use_reentrant=False)
    adapters.route(model, routing_for(model))
    output = model(CLIP.clone().requires_grad_()).square().sum()
    with pytest.raises(ValueError, match=r"checkpointing .* Blocks .* blocks\.1\.qkv"):
        output.backward()


def test_a_pipeline_is_found_in_the_cache_of_hugging_face(tmp_path: Path) -> None:
    cache = tmp_path / "models--someone--little"
    pipeline(cache / "snapshots" / "abc", "wan")
    (cache / "refs").mkdir()
    (cache / "refs" / "main").write_text("abc")
    (cache / "snapshots" / "old").mkdir()
    result = pipelines.load(cache, pipelines.DiffusersOptions())
    assert (result.name, result.part) == (cache.name, cache / "snapshots" / "abc" / "transformer")
    assert result.run_timesteps(4) == pytest.approx([1000, 858, 602, 9], abs=1)
    result.family.scheduler = {"_class_name": "DiffusionPipeline"}
    with pytest.raises(ValueError, match="scheduler DiffusionPipeline is unknown"):
        result.run_timesteps(4)
    (cache / "refs" / "main").write_text("gone")
    with pytest.raises(ValueError, match=r"snapshot .*abc, old"):
        pipelines.load(cache, pipelines.DiffusersOptions())


def test_forwards_that_skip_layers_are_left_out(tmp_path: Path) -> None:
    model = Blocks()

    def watch_skipping(*skipped: int | None) -> heads.HeadTable:
        table = heads.HeadTable(model, patterns="frame")
        with heads.watch(model, table), torch.no_grad():
            for number in skipped:
                model.skipped = number
                model(CLIP)
        return table

    table = watch_skipping(None, 0, None)
    with pytest.warns(UserWarning, match=r"1 of 3 .* skipped .*: forward 1"):
        table.save(tmp_path / "heads.csv")
    result = pd.read_csv(tmp_path / "heads.csv")
    assert result["kl_mean"].tolist()[:4] == result["kl_mean"].tolist()[4:] and len(result) == 8
    assert json.loads(result["layer"].to_json(orient="values")) == [0, 0, 1, 1] * 2
    with pytest.raises(ValueError, match=r"blocks\.0 first .* pass 2"):
        watch_skipping(0, None)
