"""Streaming models with a cache of keys, and UNets with several grids, against attention by hand."""

import json
import warnings
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import diffusers
import pandas as pd
import pytest
import torch
import torch.nn.functional as F
from mini_models import moving
from torch import Tensor, nn

import oasis
from oasis import adapters, heads
from oasis.cli import main
from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.profiling.flops import count_flops
from oasis.routing import FRAME, RoutingTable
from oasis.routing.heads import read_heads
from oasis.routing.layers import LAYER_COLUMNS

SIDE, PLACES, FRAMES = 4, 16, 10
CHUNKS = [range(4), range(4, 6), range(6, 8), range(8, 10)]
VIDEO = torch.randn(1, FRAMES, SIDE, SIDE, FRAMES, generator=torch.Generator().manual_seed(0))
Keep = Callable[[list[int]], list[int]]
"""Chooses the frames of the keys, in their order, from all frames so far."""


class Planted(nn.Module):
    """Head 0 reads only its own frame, head 1 only the cached frame before its chunk, and head 2 by content."""

    def __init__(self, keep: Keep, windows: bool) -> None:
        super().__init__()
        self.keep, self.windows, self.frames = keep, windows, dict[int, Tensor]()

    def forward(self, x: Tensor, chunk: range) -> Tensor:
        number = torch.eye(FRAMES)[:, None, None].expand(-1, SIDE, SIDE, -1)
        self.frames |= {t: torch.stack([number[t], number[t], x[0, i]]) for i, t in enumerate(chunk)}
        before = number[[max(chunk[0] - 1, 0)] * len(chunk)]
        query = torch.stack([100 * number[chunk], 100 * before, x[0]])
        key = torch.stack([self.frames[t] for t in self.keep([*range(chunk.stop)])], dim=1)
        return F.scaled_dot_product_attention(*map(self.flat, (query, key, key[2:].expand_as(key))))

    def flat(self, x: Tensor) -> Tensor:
        if self.windows:  # of 2x2x2, as FlashVSR sorts its tokens
            x = x.view(3, -1, 2, 2, 2, 2, 2, FRAMES).permute(0, 1, 3, 5, 2, 4, 6, 7)
        return x.reshape(1, 3, -1, FRAMES)


class Stream(nn.Module):
    def __init__(self, keep: Keep, windows: bool = False) -> None:
        super().__init__()
        self.block = Planted(keep, windows)

    def forward(self, x: Tensor) -> list[Tensor]:
        return [self.block(x[:, chunk], chunk) for chunk in CHUNKS]


CACHES: dict[str, Keep] = {
    "all": lambda frames: frames,
    "latest": lambda frames: frames[-6:],
    "first and latest": lambda frames: sorted({*frames[:2], *frames[-4:]}),
    "ring": lambda frames: sorted(frames[-6:], key=lambda t: t % 6),
}


@pytest.mark.slow
@pytest.mark.parametrize("cache", CACHES)
@pytest.mark.parametrize(("windows", "whole"), [(False, True), (True, False)])
def test_planted_heads_of_a_stream_are_recovered(cache: str, windows: bool, whole: bool, tmp_path: Path) -> None:
    """The chunks run inside one forward pass, or a pipeline calls the block for each."""
    model = Stream(CACHES[cache], windows)
    table = heads.HeadTable(model, "frame,neighbour-2,window-2x2", queries=None)
    with heads.watch(model, table, tokens={"video": (-1, SIDE, SIDE)}, order=(2, 2, 2) if windows else None) as seen:
        model(VIDEO) if whole else Stream.forward(model, VIDEO)
    table.save(tmp_path / "heads.csv")
    rows = read_heads(tmp_path / "heads.csv")
    assert rows["clip"].nunique() == 4 and set(rows["T"]) == {10 if cache == "all" else 6} and "cached" in str(seen)
    last = rows[rows["clip"] == rows["clip"].iloc[-1]].set_index(["pattern", "head"])
    assert last.loc["frame", "mass_mean"].tolist()[:2] == pytest.approx([1, 0], abs=1e-6)
    assert last.loc["neighbour-2", "mass_mean"].tolist()[:2] == pytest.approx([1, 1], abs=1e-6)
    assert last.loc["frame", "dist_t"].tolist()[:2] == pytest.approx([0, 1.5], abs=1e-6)

    kept = torch.tensor(CACHES[cache]([*range(FRAMES)]))
    weights = (VIDEO[0, 8:].flatten(0, 2) @ VIDEO[0, kept].flatten(0, 2).T / FRAMES**0.5).softmax(-1)
    queries, keys = (torch.cartesian_prod(t, *[torch.arange(SIDE)] * 2) for t in (torch.arange(8, 10), kept))
    offsets = (queries[:, None] - keys).float()
    inside = (queries[:, None, 1:] // 2 == keys[:, 1:] // 2).all(-1)
    expected = {
        "kl_mean": -(weights * inside).sum(-1).log(),
        "dist_t": (weights * offsets[..., 0].abs()).sum(-1),
        "dist_xy": (weights * offsets[..., 1:].norm(dim=-1)).sum(-1),
        "self_mass": (weights * (offsets == 0).all(-1)).sum(-1),
        "entropy_mean": -(weights * weights.log()).sum(-1),
    }
    actual = last.loc[("window-2x2", 2), list(expected)].tolist()
    assert actual == pytest.approx([values.mean().item() for values in expected.values()], abs=1e-4)
    assert main(["route", str(tmp_path / "heads.csv"), "--rule", "threshold:tau=0.1"]) == 0
    assert RoutingTable.load(tmp_path / "routing.json").layer_patterns(0)[0] == FRAME


def test_a_head_with_a_cache_can_be_restricted() -> None:
    model = Stream(CACHES["ring"])
    with heads.watch(model, heads.change({(0, 2): FRAME}), tokens={"video": (-1, SIDE, SIDE)}):
        output = model(VIDEO)[-1]
    frames = VIDEO[0, 8:].flatten(1, 2)
    torch.testing.assert_close(output[0, 2], F.scaled_dot_product_attention(frames, frames, frames).flatten(0, 1))
    torch.testing.assert_close(output[:, :2], model(VIDEO)[-1][:, :2])


class Buffered(nn.Module):
    """It writes each chunk into a buffer that the caller owns, and moves it on in place."""

    def forward(self, clip: Tensor, buffer: Tensor) -> Tensor:
        x = clip.flatten(2).mT[:, None]
        buffer[:, :, -PLACES:] = x
        output = F.scaled_dot_product_attention(100 * x, buffer, buffer)
        buffer[:, :, :PLACES], buffer[:, :, PLACES:] = x, 0
        return output


def test_a_cache_that_is_overwritten_in_place() -> None:
    model, buffer = Buffered(), torch.zeros(1, 1, 2 * PLACES, FRAMES)
    table = heads.HeadTable(model, "frame")
    with heads.watch(model, table, tokens={"video": (1, SIDE, SIDE)}):
        for frame in F.normalize(VIDEO, dim=-1).movedim(-1, 1).split(1, dim=2):
            model(frame, buffer)
    assert len(table.rows) == FRAMES and table.dataframe()["self_mass"].min() > 0.9


class Pooled(nn.Module):
    def forward(self, clip: Tensor, prompt: Tensor) -> Tensor:
        x = clip.flatten(2).mT[:, None]
        x = F.scaled_dot_product_attention(x, x, x)
        x = F.scaled_dot_product_attention(x, prompt.type_as(x), prompt)
        return F.scaled_dot_product_attention(x, x[:, :, ::2], x[:, :, ::2])


def test_every_call_that_is_left_out_is_named() -> None:
    model = Pooled()
    table = heads.HeadTable(model, "frame")
    with pytest.warns(UserWarning, match="another grid"), heads.watch(model, table) as seen:
        model(VIDEO.movedim(-1, 1), torch.ones(1, 1, 2 * PLACES * FRAMES, FRAMES))
    assert [calls.total() for calls in seen.omissions.calls.values()] == [1, 1]
    assert all("cross-attention" in str(text) and "another grid" in str(text) for text in (seen, table))
    with pytest.raises(UserError, match="'attn'"), heads.watch(model, table, layers=["attn"]):
        pass


class UNet(nn.Module):
    """An upscaler around a small Stable Diffusion UNet, with 2 and 4 heads at two resolutions."""

    def __init__(self) -> None:
        super().__init__()
        torch.manual_seed(0)
        blocks = {"down_block_types": ["CrossAttnDownBlock2D"] * 2, "up_block_types": ["CrossAttnUpBlock2D"] * 2}
        sizes = {"block_out_channels": (8, 16), "attention_head_dim": (2, 4), "cross_attention_dim": 8}
        self.unet = diffusers.UNet2DConditionModel(
            None, 12, 48, layers_per_block=1, norm_num_groups=4, **blocks, **sizes
        )
        self.prompt = nn.Parameter(torch.randn(1, 5, 8))

    def forward(self, image: Tensor) -> Tensor:
        prompt = self.prompt.expand(len(image), -1, -1)
        return F.pixel_shuffle(self.unet(F.pixel_unshuffle(image, 2), 999, prompt).sample, 4)


def table_of(
    model: nn.Module, *inputs: Any, patterns: Sequence[str] = ("window-4x4", "window-1x1"), **layout: Any
) -> Any:
    table = heads.HeadTable(model, patterns)
    with (
        warnings.catch_warnings(action="error", category=UserWarning),
        heads.watch(model, table, **layout),
        torch.no_grad(),
    ):
        model(*inputs)
    return table


@pytest.mark.slow
def test_one_table_holds_all_resolutions_of_a_unet(tmp_path: Path) -> None:
    model, image = UNet().eval(), moving(1, 16, 24) / 255
    table = table_of(model, image)
    rows = table.dataframe()
    assert rows.groupby("layer")["H"].first().tolist() == [8, 4, 4, 4, 4, 8, 8] and len(rows) == 2 * (3 * 2 + 4 * 4)
    alone = table_of(model, image, layers=["unet.mid_block"]).dataframe()
    assert alone["kl_mean"].tolist() == rows.query("layer == 2")["kl_mean"].tolist()
    table.save(tmp_path / "heads.csv")
    assert main(["route", str(tmp_path / "heads.csv")]) == 0
    routing, dense = RoutingTable.load(tmp_path / "routing.json"), count_flops(model, image).total
    adapters.route(model, routing)
    saved = dense - count_flops(model, image).total
    assert saved == pytest.approx((1 - routing.ratio) * rows["dense_flops"].sum() / 2) and routing.ratio <= 0.5
    assert table.draw().axes

    rows.drop(columns=list(LAYER_COLUMNS)).to_csv(tmp_path / "heads.csv", index=False)  # as version 0.3.0 wrote it
    assert main(["route", str(tmp_path / "heads.csv")]) == 0
    tables = [RoutingTable.load(tmp_path / name) for name in ("routing.json", "routing-4-heads-over-1x4x6.json")]
    assert [(len(table.layers), table.heads) for table in tables] == [(3, 2), (4, 4)]
    with pytest.raises(UserError, match="4 heads over 1x4x6"):
        table.draw("other")


@pytest.mark.slow
def test_a_unet_with_a_frozen_config_is_counted_from_shapes() -> None:
    model = UNet().eval()
    profile = oasis.profile_model(model, (1, 16, 24), layout="bchw", value_range="0..1", device="cpu")
    assert profile.flops == count_flops(model, torch.rand(1, 3, 16, 24)).total


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_one_command_profiles_all_resolutions_of_a_unet(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    model, frames, out = UNet().eval(), moving(2, 16, 24), tmp_path / "out"
    torch.save(model.state_dict(), tmp_path / "net.pth")
    write_clip(tmp_path / "clip.mkv", frames, 25)
    options = ["--weights", str(tmp_path / "net.pth"), "--layout", "bchw", "--value-range", "0..1", "--device", "cpu"]
    assert (
        main(
            [
                "profile",
                "--model",
                f"{__file__}:UNet",
                *options,
                "--data",
                str(tmp_path / "clip.mkv"),
                "--out",
                str(out),
            ]
        )
        == 0
    )
    printed = capsys.readouterr().out
    assert "cross-attention" in printed
    expected = table_of(model, frames / 255).dataframe()
    rows = pd.read_csv(out / "heads.csv")
    assert rows["kl_mean"].tolist() == pytest.approx(expected["kl_mean"].tolist(), abs=1e-3)
    assert rows["module"].tolist() == expected["module"].tolist() and (out / "index.html").is_file()
    savings, routing = json.loads((out / "run.json").read_text())["savings"], RoutingTable.load(out / "routing.json")
    saved = savings["dense_flops"] - savings["routed_flops"]
    assert saved == pytest.approx((1 - routing.ratio) * rows["dense_flops"].sum() / 2)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["UNet3DConditionModel", "UNetMotionModel", "UNetSpatioTemporalConditionModel"])
@pytest.mark.sampled(4)
def test_spatial_and_temporal_attention_of_video_unets(name: str) -> None:
    kinds = {"UNet3DConditionModel": "3D", "UNetMotionModel": "Motion"}
    kind, latents, prompt = kinds.get(name, "SpatioTemporal"), torch.randn(1, 4, 3, 8, 6), torch.randn(1, 5, 8)
    sizes: dict[str, Any] = {"block_out_channels": (32, 64), "layers_per_block": 1, "cross_attention_dim": 8}
    sizes |= {
        "down_block_types": (f"CrossAttnDownBlock{kind}",) * 2,
        "up_block_types": (f"CrossAttnUpBlock{kind}",) * 2,
    }
    inputs: tuple[Any, ...] = latents, 500, prompt
    if kind == "3D":
        sizes["attention_head_dim"] = 16
    elif kind == "Motion":
        sizes["num_attention_heads"], inputs = 2, (latents, 500, prompt.repeat(3, 1, 1))
    else:
        sizes |= {"num_attention_heads": 2, "addition_time_embed_dim": 4, "projection_class_embeddings_input_dim": 12}
        inputs = latents.transpose(1, 2), 500, prompt, torch.ones(1, 3)
    model = getattr(diffusers, name)(in_channels=4, **sizes).eval()
    names = [path for path, _ in model.named_modules() if path.endswith(".attn1")]
    temporal = [path for path in names if any(word in path for word in ("temp", "motion", "transformer_in"))]
    table = heads.HeadTable(model, "window-2x2")
    with heads.watch(model, table), torch.no_grad():
        model(*inputs)
    grids = table.dataframe().groupby("layer")[["T", "H", "W"]].first().to_numpy().tolist()
    spatial = len(names) - len(temporal)
    assert {*map(tuple, grids[:spatial])} == {(1, 8, 6), (1, 4, 3)} and {*map(tuple, grids[spatial:])} == {(3, 1, 1)}
    assert set(names) <= set(table.dataframe()["module"])
    rows = table_of(model, *inputs, patterns=["frame"], layers=temporal).dataframe()
    assert rows["layer"].nunique() == len(temporal) and rows[["T", "H", "W"]].eq([3, 1, 1]).all(axis=None)
