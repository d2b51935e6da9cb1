"""Any model's attention is seen and changed without a line for its class."""

import importlib
import types
from collections.abc import Callable, Mapping
from typing import Any

import diffusers
import pytest
import torch
import torch.nn.functional as F
from tiny_transformers import TRANSFORMERS, VIDEO
from torch import Tensor, nn

from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import parse_pattern, window
from oasis.attention.patterns.grid import Grid
from oasis.heads import AttentionCall, change, watch
from oasis.routing import FRAME, Pattern

SWIN: Mapping[str, Any] = {
    **{"img_size": 16, "embed_dim": 12, "depths": (2,), "num_heads": (3,), "window_size": 8, "upscale": 2},
    "upsampler": "pixelshuffle",
}
UPSCALERS: dict[str, tuple[Mapping[str, Any], list[tuple[int, Grid]]]] = {
    "SwinIR": (SWIN, [(3, Grid(1, 8, 8))] * 2),
    "Swin2SR": (SWIN, [(3, Grid(1, 8, 8))] * 2),
    "HAT": ({**SWIN, "squeeze_factor": 3}, [(3, Grid(1, 8, 8))] * 2),
    "DRCT": ({**SWIN, "gc": 4}, [(heads, Grid(1, 8, 8)) for heads in (3, 2, 1, 3, 2)]),
    "DAT": (
        {"embed_dim": 16, "split_size": [4, 8], "depth": [2], "num_heads": [4], "upscale": 2},
        [(2, Grid(1, 4, 8)), (2, Grid(1, 8, 4))],
    ),
    "OmniSR": ({"num_feat": 16, "res_num": 1, "up_scale": 2, "window_size": 8}, [(4, Grid(1, 8, 8))] * 2),
}
"""Sizes, and heads and grid of every layer that attends inside windows."""


def run(model: nn.Module, arguments: Mapping[str, Any]) -> Tensor:
    with torch.no_grad():
        return model(**arguments, return_dict=False)[0]


@pytest.mark.slow
@pytest.mark.parametrize("name", TRANSFORMERS)
def test_video_transformers_are_watched_without_a_line_for_their_class(name: str) -> None:
    sizes, more, layers, parts = TRANSFORMERS[name]
    torch.manual_seed(0)
    model = getattr(diffusers, name)(**sizes).eval()
    text = torch.randn(1, 9, 16)
    arguments = {"hidden_states": VIDEO, "timestep": torch.tensor([400]), "encoder_hidden_states": text, **more}
    before, calls = run(model, arguments), list[AttentionCall]()
    with watch(model, calls.append):
        assert torch.equal(run(model, arguments), before)
    assert torch.equal(run(model, arguments), before)
    recorded = [call for call in calls if call.layer is not None]
    assert sorted(call.layer or 0 for call in recorded) == list(range(layers))
    for call in recorded:
        assert call.tokens is not None and call.tokens.parts == parts and call.query.shape[1] == 2
        assert call.tokens.grid == (Grid(1, 4, 4) if parts["video"] == 16 else Grid(3, 4, 6))
        torch.testing.assert_close(call.scores().softmax(-1) @ call.value, call.output(), rtol=1e-4, atol=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("name", UPSCALERS)
def test_upscalers_are_watched_and_changed_without_a_line_for_their_class(name: str) -> None:
    sizes, expected = UPSCALERS[name]
    torch.manual_seed(0)
    model = getattr(importlib.import_module(f"spandrel.architectures.{name}"), name)(**sizes).eval()
    image, calls = torch.rand(1, 3, 16, 24), list[AttentionCall]()
    with torch.no_grad():
        before = model(image)
        with watch(model, calls.append):
            assert torch.equal(model(image), before)
        recorded = [call for call in calls if call.layer is not None]
        assert [(call.query.shape[1], call.tokens and call.tokens.grid) for call in recorded] == expected
        with watch(model, change({(0, 0): window(1, 1)})):
            assert not torch.equal(model(image), before)
    call = recorded[-1]  # shifted windows, whose mask stays
    for pattern in (window(2, 4), parse_pattern("sliding-r1x2")):
        masked = call.scores().masked_fill(~pattern_mask(pattern, expected[-1][1]), -torch.inf)
        torch.testing.assert_close(call.attend(pattern), masked.softmax(-1) @ call.value, rtol=1e-4, atol=1e-5)


class Attention(nn.Module):
    """Joint attention over a video and text behind it, in one of the ways in which models write it."""

    num_heads = 4

    def __init__(self, attend: Callable[[Tensor], Tensor]) -> None:
        super().__init__()
        self.attend = attend

    def forward(self, video: Tensor, timestep: Any = None) -> Tensor:
        text = torch.linspace(-1, 1, 5 * 16, dtype=video.dtype).view(1, 5, 16)
        x = torch.cat([video.flatten(2).mT, text], dim=1)
        return self.attend(x.unflatten(2, (4, 4)).transpose(1, 2))


def masked(x: Tensor) -> Tensor:
    mask = torch.arange(x.shape[2]) < x.shape[2] - 2  # padding behind the text
    return F.scaled_dot_product_attention(x, x.flip(1), x, attn_mask=mask[None, None, None])


IMPLEMENTATIONS: dict[str, Callable[[Tensor], Tensor]] = {
    "kernel": lambda x: F.scaled_dot_product_attention(x, x.flip(1), x),
    "grouped": lambda x: F.scaled_dot_product_attention(x, x[:, :2], x[:, 2:], enable_gqa=True),
    "masked": masked,
    "causal": lambda x: F.scaled_dot_product_attention(x, x, x, is_causal=True, scale=0.7),
    "written out": lambda x: F.softmax(0.5 * (x @ x.mT), dim=-1) @ x,
    "einsum": lambda x: torch.einsum("bhij,bhjd->bhid", torch.einsum("bhid,bhjd->bhij", x, x).softmax(-1), x),
    "einsum with ellipsis": lambda x: torch.einsum(
        "... i j, ... j d -> ... i d", torch.einsum("...hid,...hjd->...hij", x, x).softmax(-1), x
    ),
    "einsum, tokens first": lambda x: torch.einsum(
        "bhij,bjhd->bihd",
        torch.einsum("bihd,bjhd->bhij", x.transpose(1, 2), x.transpose(1, 2)).softmax(-1),
        x.transpose(1, 2),
    ).transpose(1, 2),
    "channels first": lambda x: (x.mT @ (x @ x.flip(1).mT).softmax(-1).mT).mT,
    "grouped, written out": lambda x: (
        (x.unflatten(1, (2, 2)) @ x[:, :2, None].mT).softmax(-1) @ x[:, 2:, None]
    ).flatten(1, 2),
    "narrow values": lambda x: F.scaled_dot_product_attention(x, x.flip(1), x[..., :3]),
    "wide values": lambda x: F.scaled_dot_product_attention(x[..., :3], x.flip(1)[..., :3], x),
    "heads in the batch": lambda x: F.scaled_dot_product_attention(
        *[x.flatten(0, 1)] * 3, attn_mask=torch.ones(4, x.shape[2], x.shape[2], dtype=torch.bool).tril()
    )[None],
}


@pytest.mark.parametrize("implementation", IMPLEMENTATIONS)
def test_one_head_follows_its_mask_and_the_others_stay_bit_identical(implementation: str) -> None:
    model, calls = Attention(IMPLEMENTATIONS[implementation]), list[AttentionCall]()
    video = torch.randn(1, 16, 3, 4, 5, generator=torch.Generator().manual_seed(1), dtype=torch.float64)
    with watch(model, calls.append):
        before = model(video)
    (call,) = calls
    assert call.layer == 0 and call.tokens is not None and call.tokens.parts == {"video": 60, "other": 5}
    for pattern in (FRAME, window(2, 2, shift=True)):
        with watch(model, change({(0, 2): pattern})):
            output = model(video)
        assert torch.equal(output[:, [0, 1, 3]], before[:, [0, 1, 3]])
        mask = F.pad(pattern_mask(pattern, Grid(3, 4, 5)), (0, 5, 0, 5), value=True)
        expected = call.scores().masked_fill(~mask, -torch.inf).softmax(-1) @ call.value
        torch.testing.assert_close(output[:, 2], expected[:, 2], rtol=0, atol=1e-10)


class Prompted(nn.Module):
    """Attention of a video to itself and to a prompt, both written as most models do."""

    def forward(self, video: Tensor, prompt: Tensor) -> Tensor:
        x, text = (F.layer_norm(y, y.shape[-1:]).unflatten(2, (4, 4)) for y in (video.flatten(2).mT, prompt))
        for keys in (x, text, x, text):
            scores = torch.einsum("bihd,bjhd->bhij", x, keys)
            x = x + torch.einsum("bhij,bjhd->bihd", scores.softmax(-1), keys)
            x = x + F.scaled_dot_product_attention(*(y.transpose(1, 2) for y in (x, keys, keys))).transpose(1, 2)
        return x


@pytest.mark.parametrize("length", [60, 7])
def test_a_prompt_as_long_as_the_video_is_no_layer(length: int) -> None:
    model, calls = Prompted(), list[AttentionCall]()
    with watch(model, calls.append):
        model(torch.randn(2, 16, 3, 4, 5), torch.randn(2, length, 16))
    assert [call.layer for call in calls] == [0, 1, None, None, 2, 3, None, None]


def test_half_precision_steps_and_multihead_attention() -> None:
    model, calls = Attention(IMPLEMENTATIONS["kernel"]), list[AttentionCall]()
    video = torch.randn(1, 16, 3, 4, 5, dtype=torch.bfloat16)
    with watch(model, calls.append):
        for timestep in (900, 900, 500):  # guidance runs twice at each
            model(video, timestep=torch.tensor([timestep]))
    assert [(call.forward, call.step) for call in calls] == [(0, 0), (1, 0), (2, 1)]
    assert calls[0].scores().dtype == torch.float32 and calls[0].attend(FRAME).dtype == torch.bfloat16

    encoder, calls = nn.TransformerEncoderLayer(16, 4, 8, batch_first=True).eval(), []
    with watch(encoder, calls.append, tokens={"video": (3, 2, 2)}):
        encoder(torch.ones(2, 12, 16))
    assert [(call.module, call.layer, call.query.shape) for call in calls] == [("self_attn", 0, (2, 4, 12, 4))]


def test_what_cannot_be_watched_is_named() -> None:
    sageattention = types.ModuleType("sageattention.core")
    exec("def sageattn(x):\n    return x.contiguous()", vars(sageattention))

    def assert_raises(message: str, model: Any, observe: Any = lambda _: None, **kwargs: Any) -> None:
        with pytest.raises(ValueError, match=message), watch(model, observe, **kwargs):
            model(torch.ones(1, 16, 2, 2, 2))
        assert "forward" not in vars(model)

    assert_raises(r"Attention .* sageattention\.core", Attention(sageattention.sageattn))
    assert_raises(r"no attention .* Identity", nn.Identity())
    assert_raises(r"function .* pipe\.transformer", lambda x: x)
    assert_raises("invalid tokens=", Attention(masked), tokens={"text": 5, "video": 8})
    model = Attention(IMPLEMENTATIONS["kernel"])
    assert_raises(
        r"0 layers .* 12 tokens; .*: 13\)",
        model,
        change({(0, 0): FRAME}),
        tokens={"text": 4, "video": (2, 2, 2)},
    )
    assert_raises(r"head 4.* layer 0 .* 4 heads", model, change({(0, 4): Pattern(kind="frame")}))
    with watch(model, lambda _: None):
        model(torch.ones(1, 16, 2, 2, 2))
        with (
            pytest.raises(ValueError, match="Attention is already routed"),
            watch(model, lambda _: None),
        ):
            pass


@pytest.mark.slow
def test_compiled_models_run_uncompiled_while_watched() -> None:
    model, video = Attention(IMPLEMENTATIONS["kernel"]), torch.randn(1, 16, 3, 4, 5)
    compiled = torch.compile(model, backend="eager")
    before, calls = compiled(video), list[AttentionCall]()
    with watch(compiled, calls.append):
        assert torch.equal(compiled(video), before)
    assert len(calls) == 1 and torch.equal(compiled(video), before) and len(calls) == 1
