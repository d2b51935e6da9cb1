"""Upscalers of single images, from the files that spandrel reads, as model adapters for the studies."""

from pathlib import Path
from types import MethodType
from typing import Any

import pytest
import torch
import torch.nn.functional as F
from einops import rearrange
from mini_models import moving
from spandrel.architectures.DAT import DAT
from spandrel.architectures.DRCT import DRCT
from spandrel.architectures.SwinIR import SwinIR
from torch import Tensor, nn

from oasis import heads
from oasis.attention.patterns import window
from oasis.attention.patterns.grid import Grid
from oasis.attention.positions.records import keep_positions
from oasis.cli import main
from oasis.data.video.target import write_clip
from oasis.heads.models import load
from oasis.heads.probe import measure_heads
from oasis.networks.pipelines.loading import DiffusersOptions
from oasis.networks.spec import ModelSpec
from oasis.routing import RoutingTable
from oasis.routing.heads import read_heads

SIZES: dict[str, Any] = {
    **{"img_size": 64, "embed_dim": 12, "window_size": 8, "upscale": 4, "mlp_ratio": 2, "upsampler": "pixelshuffle"},
    **{"depths": (2,), "num_heads": (3,)},
}
FRAMES = torch.randint(0, 256, (2, 3, 16, 24), generator=torch.Generator().manual_seed(0), dtype=torch.uint8)


def write_weights(folder: Path, network: type[nn.Module], **sizes: Any) -> str:
    torch.manual_seed(0)
    model = network(**SIZES, **sizes)
    for name, tensor in model.named_parameters():
        if "qkv" in name or "bias_table" in name:  # so that heads look sharply at places of their own
            tensor.data.mul_(20)
    torch.save(model.state_dict(), folder / "little.pth")
    return str(folder / "little.pth")


@pytest.fixture(scope="module")
def adapter(tmp_path_factory: pytest.TempPathFactory) -> Any:
    return load(write_weights(tmp_path_factory.mktemp("upscaler"), SwinIR))


def test_layers_are_windows_of_pixels(adapter: Any) -> None:
    assert (
        adapter.description.shape == (2, 3) and adapter.grid(FRAMES) == Grid(1, 8, 8) and adapter.description.scale == 4
    )
    patterns = (window(4, 4), window(1, 1))
    table = measure_heads(adapter, [("clip", FRAMES)], patterns, queries=None).heads
    assert len(table) == 2 * 3 * 2 and table["kl_mean"].gt(0).all()
    # A pixel that sees itself alone loses all of its attention but that to itself.
    alone = table[table["pattern"] == "window-1x1"]
    assert alone["mass_mean"].to_numpy() == pytest.approx(alone["self_mass"].to_numpy(), rel=1e-4)


def test_a_change_is_what_the_layer_says_that_it_writes(adapter: Any) -> None:
    dense = adapter.dense(FRAMES)
    assert dense.latents.shape == (2, 3, 64, 96) and torch.equal(dense.changed({}), dense.latents)
    layer, outputs = dense.layer(1), list[Tensor]()
    assert layer.tokens.shape == (2, 384, 12) and layer.columns.shape == (3, 12, 4)
    pattern = window(2, 2)

    def change(call: heads.AttentionCall) -> Tensor | None:
        if call.layer == 1:
            outputs.append(call.attend(pattern))
        return None

    adapter.run(FRAMES, change)
    torch.testing.assert_close(layer.output_under(pattern), outputs[0], rtol=1e-4, atol=1e-5)
    routed = RoutingTable(model="little", weights_sha256="", patterns={"W": pattern}, layers=("WWW", "WWW"))
    every = {(number, head): pattern for number in range(2) for head in range(3)}
    torch.testing.assert_close(adapter.routed(FRAMES, routed)(), dense.changed(every), rtol=0, atol=1e-6)
    assert (dense.changed(every) - dense.latents).abs().max() > 1e-4


@pytest.mark.slow
def test_uneven_layers_are_cut_into_equal_ones(tmp_path: Path) -> None:
    adapter = load(write_weights(tmp_path, DRCT, gc=4))
    assert adapter.description.shape == (3 + 2 + 1 + 3 + 2, 1)  # heads of its five attentions
    dense = adapter.dense(FRAMES[:1])
    assert not torch.equal(dense.changed({(4, 0): window(1, 1)}), dense.latents)


def small_dat() -> nn.Module:
    """Return a DAT: it computes its position bias with an MLP, and looks it up by an index."""
    torch.manual_seed(0)
    sizes = {"img_size": 16, "embed_dim": 64, "depth": [5], "num_heads": [2], "split_size": [4, 8], "upscale": 2}
    return DAT(**sizes, expansion_factor=1, upsampler="pixelshuffledirect").eval()


def grids_seen(model: nn.Module, *inputs: Any) -> dict[str, Grid]:
    calls: list[heads.AttentionCall] = []
    with torch.no_grad(), heads.watch(model, calls.append):
        model(*inputs)
    return {call.module: call.grid for call in calls if call.layer is not None}


def test_blocks_after_a_cached_one_keep_their_grid() -> None:
    model: Any = small_dat()
    image, outputs = FRAMES[:1] / 255, list[Tensor]()
    block = model.layers[0].blocks[1]
    keep_positions(model)  # as the adapter does, whose ablations start from cached blocks
    with block.register_forward_hook(lambda *call: outputs.append(call[2])):
        dense = grids_seen(model, image)
    assert list(dense.values()) == [Grid(1, 4, 8), Grid(1, 8, 4)] * 3
    block.forward = lambda *_: outputs[0]
    assert grids_seen(model, image) == dense


def test_a_position_bias_does_not_hide_the_grid_of_flat_tokens() -> None:
    model: Any = small_dat()
    grids = grids_seen(model.layers[0], torch.rand(1, 16 * 24, 64), (16, 24))
    assert list(grids.values()) == [Grid(1, 4, 8), Grid(1, 8, 4)] * 3


@pytest.mark.slow
def test_changed_heads_are_differentiable() -> None:
    model, image = small_dat(), (FRAMES[:1] / 255).requires_grad_()
    gates = torch.ones(6, requires_grad=True)

    def blend(call: heads.AttentionCall) -> Tensor | None:
        return None if call.layer is None else call.attend(window(2, 2)).lerp(call.output(), gates[call.layer])

    with heads.watch(model, blend):
        model(image).square().sum().backward()
    assert gates.grad is not None and gates.grad.ne(0).all()
    with heads.watch(model, heads.change({(2, 0): window(2, 2)})):
        assert torch.autograd.grad(model(image).square().sum(), image)[0].isfinite().all()


def test_others_are_refused(adapter: Any, tmp_path: Path) -> None:
    for name, message, options in (
        ("realesr-general-x4v3", "realesr-general-x4v3", {}),
        ("dat-light", r"--backend flex .* dat-light", {"backend": "flex"}),
        ("dat-light", r"--timestep.* 'dat-light'", {"options": DiffusersOptions()}),
    ):
        with pytest.raises((ValueError, FileNotFoundError), match=message):
            load(name, **options)
    with pytest.raises(ValueError, match=r"little .* 5; .*--steps"), adapter.at_timestep(5):
        pass
    with pytest.raises(ValueError, match="video transformers"):
        _ = adapter.blocks


class Block(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.norm, self.attention = nn.LayerNorm(8), WindowAttention()

    def forward(self, x: Tensor) -> Tensor:
        return x + self.attention(self.norm(x))


class WindowAttention(nn.Module):
    def forward(self, x: Tensor) -> Tensor:
        windows = rearrange(x, "b (i y) (j x) (heads d) -> (b i j) heads (y x) d", y=4, x=4, heads=2)
        output = F.scaled_dot_product_attention(windows, windows, windows)
        return rearrange(output, "(b i j) heads (y x) d -> b (i y) (j x) (heads d)", b=len(x), i=x.shape[1] // 4, y=4)


class FlatBlocks(nn.Module):
    """Its blocks are its direct children."""

    def __init__(self) -> None:
        super().__init__()
        self.head, self.tail = nn.Conv2d(3, 8, 1), nn.Conv2d(8, 12, 1)
        self.first, self.second = Block(), Block()

    def forward(self, image: Tensor) -> Tensor:
        features = self.second(self.first(self.head(image).permute(0, 2, 3, 1)))
        return F.pixel_shuffle(self.tail(features.permute(0, 3, 1, 2)), 2)


class PatchedBlocks(FlatBlocks):
    """Its blocks are in a container, and one has a `forward` on the instance."""

    def __init__(self) -> None:
        super().__init__()
        self.first, self.second = nn.Sequential(Block(), Block()), nn.Identity()
        block = self.first[0]
        block.forward = MethodType(lambda self, x: Block.forward(self, x) / 2, block)


@pytest.mark.parametrize("network", ["FlatBlocks", "PatchedBlocks"])
def test_changed_heads_of_a_custom_model_give_the_output_of_a_whole_forward(network: str) -> None:
    adapter = load(ModelSpec(f"{__file__}:{network}", value_range="0..1"))
    dense = adapter.dense(FRAMES)
    for layer in (1, 0):
        changes = {(layer, 0): window(1, 1)}
        expected = adapter.run(FRAMES, heads.change(changes))
        assert not torch.equal(expected, dense.latents)
        assert torch.equal(dense.changed(changes), expected)
    assert torch.equal(adapter.run(FRAMES), dense.latents)


class FrameWindows(nn.Module):
    """A video upscaler with attention in windows of all frames and 8x8 pixels."""

    def __init__(self) -> None:
        super().__init__()
        self.embed, self.expand = nn.Conv3d(3, 8, 1), nn.Conv2d(8, 12, 1)

    def forward(self, clip: Tensor) -> Tensor:
        x = rearrange(self.embed(clip.transpose(1, 2)), "1 (n d) t (i h) (j w) -> (i j) n (t h w) d", n=2, h=8, w=8)
        x = F.scaled_dot_product_attention(x, x, x)
        x = rearrange(x, "(i j) n (t h w) d -> t (n d) (i h) (j w)", i=clip.shape[3] // 8, h=8, w=8)
        return F.pixel_shuffle(self.expand(x), 2)[None]


@pytest.mark.slow
@pytest.mark.usefixtures("no_page")
def test_windows_of_several_frames_get_frame_as_a_candidate(tmp_path: Path) -> None:
    torch.save(FrameWindows().state_dict(), tmp_path / "net.pth")
    write_clip(tmp_path / "clip.mkv", moving(3, 16, 24), 25)
    options = ["--weights", str(tmp_path / "net.pth"), "--layout", "btchw", "--value-range", "0..1", "--device", "cpu"]
    options += ["--data", str(tmp_path / "clip.mkv"), "--out", str(tmp_path / "out"), "--rounds", "0"]
    assert main(["profile", "--model", f"{__file__}:FrameWindows", *options]) == 0
    rows = read_heads(tmp_path / "out" / "heads.csv")
    assert set(rows["pattern"]) == {"frame", "window-4x4", "window-1x1"} and set(rows["T"]) == {3}


@pytest.mark.slow
@pytest.mark.parametrize(
    "hook", [lambda x: x if x.isfinite().all() else None, lambda x: x[x[:, 0, 0, 0].isnan().long()]]
)
def test_a_network_that_is_traced_in_every_pass_is_ablated(tmp_path, hook):
    adapter = load(write_weights(tmp_path, SwinIR))
    adapter.network.network.conv_first.register_forward_hook(lambda *call: hook(call[2]))
    dense, changes = adapter.dense(FRAMES[:1]), {(1, 0): window(1, 1)}
    assert not torch.equal(dense.changed(changes), dense.latents)
    torch.testing.assert_close(dense.changed(changes), adapter.run(FRAMES[:1], heads.change(changes)))
