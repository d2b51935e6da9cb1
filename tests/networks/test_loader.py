"""The loader gives the output of plain torch, whatever the calling convention."""

import copy
import itertools
import json
import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
import torch.nn.functional as F
from einops import rearrange
from torch import Tensor, nn

from oasis import networks
from oasis.errors import UserError
from oasis.model.loading import packaged_routing
from oasis.networks.loader import LoadedModel, load
from oasis.networks.loading import custom, detection
from oasis.networks.loading.trial import trial_clip
from oasis.networks.spec import ModelSpec

CLIP = trial_clip(6, 14, 19, seed=5)
AXES = {"tchw": "t c h w", "btchw": "1 t c h w", "bcthw": "1 c t h w", "thwc": "t h w c"}
RANGES = {"0..1": (0, 1), "-1..1": (-1, 1), "0..255": (0, 255)}
RESULTS = {
    "tensor": lambda out, lq: out,
    "tuple": lambda out, lq: (lq, out, None),
    "dict": lambda out, lq: {"residual": out * 0, "video": out, "loss": torch.zeros(())},
}


def up(frames: Tensor, scale: int = 4) -> Tensor:
    return F.interpolate(frames, scale_factor=scale, mode="bicubic")


def upscaled(loaded: LoadedModel, clip: Tensor = CLIP) -> Tensor:
    with torch.no_grad():
        return (loaded.model(clip.transpose(0, 1)[None] * 2 - 1)[0].transpose(0, 1) + 1) / 2


def assert_same(actual: Tensor, expected: Tensor) -> None:
    torch.testing.assert_close(actual, expected, rtol=0, atol=1e-5)


class Plain(nn.Module):
    """The reference: (t, c, h, w) RGB in 0..1. It mixes frames and colours and is not linear, so any mistake shows."""

    def __init__(self, scale: int = 4) -> None:
        super().__init__()
        self.scale, self.mix = scale, nn.Conv3d(3, 3, 3, padding=1)
        generator = torch.Generator().manual_seed(0)
        for parameter in self.parameters():
            parameter.data = 0.3 * torch.randn(parameter.shape, generator=generator)

    def forward(self, frames: Tensor) -> Tensor:
        return up(frames + 0.01 * self.mix(frames.transpose(0, 1)).sin().transpose(0, 1), self.scale)


class Dressed(Plain):
    def __init__(self, layout: str, value_range: str, channels: str, scale: int, result: str) -> None:
        super().__init__(scale)
        self.axes, self.ends, self.channels, self.result = AXES[layout], RANGES[value_range], channels, result

    def forward(self, lq: Tensor) -> Any:
        (low, high), order = self.ends, [2, 1, 0] if self.channels == "bgr" else [0, 1, 2]
        frames = rearrange(lq, f"{self.axes} -> t c h w", c=3)
        output = super().forward((frames[:, order] - low) / (high - low))[:, order] * (high - low) + low
        return RESULTS[self.result](rearrange(output, f"t c h w -> {self.axes}"), lq)


@pytest.mark.slow
@pytest.mark.parametrize(("layout", "value_range"), list(itertools.product(AXES, RANGES)))
def test_every_convention_gives_the_output_of_plain_torch(layout: str, value_range: str) -> None:
    for channels, (scale, result) in itertools.product(("rgb", "bgr"), zip((2, 3, 4), RESULTS, strict=True)):
        declared = {  # only what no trial can establish
            "layout": layout if layout == "thwc" else None,
            "value_range": value_range if value_range == "-1..1" else None,
            "channels": channels if channels == "bgr" else None,
        }
        loaded = load(Dressed(layout, value_range, channels, scale, result), **declared)
        assert (loaded.model.scale, loaded.model.convention.layout) == (scale, layout)
        assert not any("warning" in line for line in loaded.assumed)
        assert_same(upscaled(loaded), Plain(scale)(CLIP).detach())


class Windowed(nn.Module):
    def __init__(self, layout: str, size: int, target: int) -> None:
        super().__init__()
        self.axes, self.size, self.target = {**AXES, "bchw": "1 (t c) h w"}[layout], size, target

    def restore(self, window: Tensor) -> Tensor:
        return up(0.97 * window[self.target][None] + 0.02 * window[:1] + 0.01 * window[-1:])

    def forward(self, lq: Tensor) -> Tensor:
        return self.restore(rearrange(lq, f"{self.axes} -> t c h w", t=self.size, c=3))


@pytest.mark.parametrize(
    ("layout", "size", "target"), [("btchw", 5, 2), ("bcthw", 3, 1), ("bchw", 7, 3), ("btchw", 4, 3), ("bchw", 1, 0)]
)
def test_sliding_windows_and_single_frames(layout: str, size: int, target: int) -> None:
    network = Windowed(layout, size, target)
    padded = torch.cat([CLIP[:1]] * target + [CLIP] + [CLIP[-1:]] * (size - 1 - target))
    expected = torch.cat([network.restore(padded[first : first + size]) for first in range(len(CLIP))])
    assert_same(upscaled(load(network)), expected)


@pytest.mark.parametrize(
    ("padding", "first", "last"),
    [  # the first of each pair is the example in BasicSR's generate_frame_indices
        ("replicate", [0, 0, 0, 1, 2], [7, 8, 9, 9, 9]),
        ("reflection", [2, 1, 0, 1, 2], [7, 8, 9, 8, 7]),
        ("reflection_circle", [4, 3, 0, 1, 2], [7, 8, 9, 6, 5]),
    ],
)
def test_window_padding(padding: str, first: list[int], last: list[int]) -> None:
    convention = ModelSpec("", window=5, window_padding=padding)
    assert [custom.window_indices(number, 10, convention) for number in (0, 9)] == [first, last]
    assert custom.window_indices(0, 1, convention) == [0] * 5


@pytest.mark.slow
@pytest.mark.parametrize(
    ("accepts", "limits"),
    [
        (lambda t, h, w: h % 8 == w % 8 == 0, {"size_multiple": 8}),
        (lambda t, h, w: h % 7 == w % 7 == 0, {"size_multiple": 7}),
        (lambda t, h, w: min(h, w) >= 48 and h % 4 == w % 4 == 0, {"size_multiple": 4, "min_size": 48}),
        (lambda t, h, w: t >= 25, {"min_frames": 25}),
        (lambda t, h, w: t % 4 == 0, {"frame_multiple": 4}),
        (lambda t, h, w: t % 8 == 1 and t > 1, {"frame_multiple": "8n+1", "min_frames": 9}),
        (lambda t, h, w: t == 4, {"min_frames": 4, "max_frames": 4}),
    ],
)
def test_size_limits_are_found_and_met(accepts: Callable[..., bool], limits: dict[str, Any]) -> None:
    def picky(frames: Tensor) -> Tensor:
        assert accepts(len(frames), *frames.shape[2:])
        return F.interpolate(frames, scale_factor=2)

    loaded = load(picky)
    usual = {"layout": "tchw", "value_range": "0..1", "channels": "rgb", "scale": 2, "stateful": False}
    assert loaded.model.convention.declared() == usual | {"size_multiple": 1, "min_size": 1} | limits
    assert_same(upscaled(loaded), F.interpolate(CLIP, scale_factor=2))


def test_a_temporal_network_in_0_to_255_is_not_mistaken_for_a_single_frame_one() -> None:
    class Faint(nn.Module):  # on nearly black input, neighbouring frames have almost no effect
        def forward(self, frames: Tensor) -> Tensor:
            return up(frames + 5 * (frames.roll(1, 0) / 255).cos())

    assert_same(upscaled(load(Faint())), Faint()(255 * CLIP) / 255)


def test_luma_networks_and_networks_on_upsampled_input() -> None:
    luma = nn.Sequential(nn.Conv2d(1, 1, 1), nn.Upsample(scale_factor=4))
    luma[0].weight.data.fill_(1), luma[0].bias.data.zero_()
    assert_same(custom.luma(upscaled(load(luma))), F.interpolate(custom.luma(CLIP), scale_factor=4))
    bicubic = F.interpolate(CLIP, scale_factor=3, mode="bicubic", antialias=True)
    assert_same(upscaled(load(nn.Identity(), pre_upsample=3)), bicubic)


class Streaming(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.history: list[Tensor] = []
        self.register_buffer("calls", torch.zeros(()))

    def forward(self, frame: Tensor) -> Tensor:
        self.history.append(frame)
        self.calls += 1
        return up(0.9 * frame + 0.1 * self.history[0] + 0.001 * self.calls)


def test_state_lasts_for_one_clip_and_the_users_module_is_unchanged() -> None:
    network, reference = Streaming(), Streaming()
    loaded = load(network)
    upscaled(loaded, 1 - CLIP)
    assert_same(upscaled(loaded), torch.cat([reference(frame[None]) for frame in CLIP]))
    assert network.training and not network.history and network.calls == 0


def test_state_that_cannot_be_reset_is_rejected_but_noise_is_not() -> None:
    recorded: list[Tensor] = []

    def leaky(frames: Tensor) -> Tensor:
        recorded.append(frames.mean(dim=0, keepdim=True))
        return up(0.9 * frames + 0.1 * recorded[max(len(recorded) - 2, 0)])

    with pytest.raises(detection.StateLeakError):
        load(leaky)
    generator = torch.Generator().manual_seed(0)
    assert load(lambda frames: up(frames + 0.01 * torch.randn(frames.shape, generator=generator))).model.scale == 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "options", "remedy"),
    [
        (lambda x: (up(x), up(x) + 0.01), {}, "--output-key 0 or 1"),
        (lambda x: up(x.mean(dim=0, keepdim=True)), {}, "--window"),
        (lambda x: up(x).flip(1), {}, "BGR"),
        (lambda x: 1 / 0, {}, r"\(b, t, c, h, w\).*: ZeroDivisionError.*--layout"),
        (up, {"layout": "whc"}, "'whc'.*btchw"),
        (up, {"frame_multiple": "odd"}, r"'odd'.*8n\+1"),
        (up, {"range": "0..1"}, "'range'.*value_range"),
        (up, {"weights": __file__}, "--weights"),
        (up, {"dtype": "bfloat16"}, "--dtype"),
        ("bicubic", {"channels": "bgr"}, "--channels"),
        ("net.py", {}, "net.py:Net"),
        ("oasis.networks.base:SingleImage", {}, r"SingleImage\(name=\.\.\., scale="),
        ("oasis.networks.published.rlfn:RLFN(width=len('a'))", {}, "literal"),
    ],
)
def test_what_cannot_be_established_is_an_error_with_its_remedy(model: Any, options: dict, remedy: str) -> None:
    with pytest.raises(UserError, match=remedy):
        load(model, **options)


def test_a_poor_method_is_questioned_but_not_reinterpreted() -> None:
    loaded = load(lambda frames: up(frames) + 0.2)
    assert loaded.assumed[-1].startswith("warning")
    assert_same(upscaled(loaded), up(CLIP) + 0.2)


def test_a_spec_loads_the_same_model_without_a_trial(monkeypatch: pytest.MonkeyPatch) -> None:
    first = load("oasis.networks.published.rlfn:RLFN(width=4, inner=4)")
    assert not first.trained and first.spec is not None and first.spec.min_size == 15
    spec = ModelSpec.from_json(json.dumps(first.spec.to_json()))
    assert spec == first.spec == pickle.loads(pickle.dumps(spec)) == ModelSpec.from_text(spec.to_text())
    monkeypatch.delattr(detection, "detect")
    second = load(spec)
    assert (second.weights_sha256, second.code_sha256) == (first.weights_sha256, first.code_sha256)
    lq = torch.zeros(1, 3, 2, 8, 8, requires_grad=True)
    copy.deepcopy(second.model)(lq).sum().backward()
    assert lq.grad is not None and lq.grad.any()


@pytest.mark.slow
def test_the_range_of_published_weights_is_detected(shared: Callable[[str], Path]) -> None:
    for name, file, value_range in (("rlfn", "rlfn_x4_ntire.pth", "0..255"), ("imdn", "imdn_x4_ntire.pth", "0..1")):
        weights, clip = shared(f"data/weights/{file}"), trial_clip(1, 16, 20)
        loaded = load(networks.build(name).network, weights=weights)
        assert loaded.model.convention.value_range == value_range
        assert_same(upscaled(loaded, clip), upscaled(load(name, weights=weights), clip))


@pytest.mark.parametrize("dtype", ["fp16", "int8", "nn"])
def test_an_invalid_dtype_is_a_user_error(dtype: str) -> None:
    with pytest.raises(UserError, match=f"dtype is '{dtype}'"):
        load("bicubic", dtype=dtype)


def test_a_dtype_may_be_a_torch_dtype() -> None:
    assert load("bicubic", dtype=torch.bfloat16).model.dtype == torch.bfloat16


def test_a_routing_for_a_model_in_memory_is_not_silently_ignored() -> None:
    with pytest.raises(UserError, match="routing"):
        load(nn.Upsample(scale_factor=4), routing=packaged_routing("tiny-routed"))


@pytest.mark.parametrize("channels", [3, 1])
def test_the_error_shown_is_the_one_behind_the_checks_of_size_and_channels(channels: int) -> None:
    class Broken(nn.Conv2d):
        def forward(self, clip: Tensor) -> Tensor:
            if clip.ndim != 5 or clip.shape[1] != 5:
                raise ValueError("needs five frames")
            if clip.shape[-1] < 64:
                raise ValueError("too small")
            super().forward(clip[0])
            raise KeyError("the cause")

    with pytest.raises(UserError, match="the cause") as error:
        load(Broken(channels, 1, 1), layout="btchw")
    assert "too small" not in str(error.value)


def test_every_guess_is_marked_until_it_is_declared() -> None:
    def centre(window: Tensor) -> tuple[None, Tensor]:
        return None, window.view(1, 5, 3, *window.shape[-2:])[:, 2]

    options = {"window_target": 2, "window_padding": "replicate", "output_key": 1, "channels": "rgb"}
    options |= {"value_range": "0..1", "pre_upsample": 2}
    (line,) = load(centre).assumed
    assert all(f"assumed; see --{name.replace('_', '-')}" in line for name in options)
    assert "assumed" not in load(centre, window=5, **options).assumed[0]
