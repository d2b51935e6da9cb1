"""Sequences are known by where they come from: models, sizes and texts against attention by hand.

Sizes have as many tokens as some model has channels; texts as many words as there are places, frames or tokens.
"""

import functools
import itertools
import math
import re
from collections.abc import Callable, Mapping
from typing import Any

import diffusers
import pytest
import torch
import torch.nn.functional as F
from tiny_transformers import TRANSFORMERS
from torch import Tensor, nn

from oasis import adapters, heads
from oasis.attention.patterns.grid import Grid
from oasis.routing import decide
from oasis.routing.rules import parse_rule

Size = tuple[int, int, int]
NAMES = ["Wan", "SkyReelsV2", "CogVideoX", "HunyuanVideo", "MotifVideo", "LTXVideo", "Mochi", "EasyAnimate"]
NAMES += ["Cosmos", "Kandinsky5"]
SIZES: list[Size] = [(2, 3, 4), (2, 4, 4), (2, 2, 5), (4, 2, 2), (1, 4, 6), (3, 2, 2)]
TEXT_LENGTHS: dict[str, Callable[[Size], int]] = {
    "frames": lambda size: size[0],
    "places": lambda size: size[1] * size[2],
    "tokens": math.prod,
    "tokens and words are 32": lambda size: 32 - math.prod(size) or 32,
}
SELF_ATTENTION = r"(?<!refiner_)blocks\.\d+\.attn1?$|visual_transformer_blocks\.\d+\.self_attention$"


def draw(*shape: int) -> Tensor:
    return torch.randn(shape, generator=torch.Generator().manual_seed(1))


@functools.cache
def transformer(name: str) -> nn.Module:
    sizes = TRANSFORMERS[f"{name}Transformer3DModel"][0]
    more = {"use_rotary_positional_embeddings": True} if name == "CogVideoX" else {}  # for texts of any length
    torch.manual_seed(0)
    return getattr(diffusers, f"{name}Transformer3DModel")(**sizes, **more).eval()


def arguments(name: str, size: Size, text_length: int) -> dict[str, Any]:
    t, h, w = size
    video = draw(2, 4, t, 2 * h, 2 * w)
    inputs = {
        "hidden_states": video,
        "timestep": torch.tensor([400, 400]),
        "encoder_hidden_states": draw(2, text_length, 16),
    }
    mask, pooled = {"encoder_attention_mask": torch.ones(2, text_length)}, {"pooled_projections": torch.ones(2, 8)}
    positions = {"visual_rope_pos": tuple(map(torch.arange, size)), "text_rope_pos": torch.arange(text_length)}
    return inputs | {
        "CogVideoX": {"hidden_states": video.transpose(1, 2)},
        "HunyuanVideo": mask | pooled | {"guidance": torch.ones(2)},
        "MotifVideo": mask,
        "LTXVideo": mask | {"hidden_states": draw(2, t * h * w, 4), "num_frames": t, "height": h, "width": w},
        "Mochi": {"encoder_attention_mask": torch.ones(2, text_length, dtype=torch.bool)},
        "Cosmos": {"fps": 30, "padding_mask": torch.zeros(1, 1, 2 * h, 2 * w)},
        "Kandinsky5": pooled | positions | {"hidden_states": video.movedim(1, -1)},
    }.get(name, {})


def attention_by_hand(model: nn.Module, inputs: Mapping[str, Any], attends: str) -> list[Tensor]:
    """Return the attention "b heads n n" of the modules whose names fit, from what torch's kernel gets."""
    result: list[list[Tensor]] = []
    inside, kernel = list[bool](), F.scaled_dot_product_attention

    def listen(query: Tensor, key: Tensor, *args: Any, **kwargs: Any) -> Tensor:
        if inside:
            result[-1].append((query @ key.mT / query.shape[-1] ** 0.5).softmax(-1))
        return kernel(query, key, *args, **kwargs)

    def enter(*_: Any) -> None:
        inside.append(True)
        result.append([])

    modules = [module for name, module in model.named_modules() if re.search(attends, name)]
    hooks = [module.register_forward_pre_hook(enter) for module in modules]
    hooks += [module.register_forward_hook(lambda *_: inside.clear()) for module in modules]
    with pytest.MonkeyPatch.context() as patch, torch.no_grad():
        patch.setattr(F, "scaled_dot_product_attention", listen)
        model(**inputs)
    for hook in hooks:
        hook.remove()
    return [torch.cat(items) for items in result]


def shares_by_hand(attention: Tensor, size: Size, text_first: bool) -> list[float]:
    """Return the attention inside the own frame, then inside the own window of 2x2, of every head; text is inside."""
    count = math.prod(size)
    text_length = attention.shape[-1] - count
    t, y, x = torch.cartesian_prod(*map(torch.arange, size)).T
    rows = attention[:, :, text_length:] if text_first else attention[:, :, :count]
    shares = []
    for cell in (t, y // 2 * 100 + x // 2):
        inside = F.pad(cell[:, None] == cell, (text_length, 0) if text_first else (0, text_length), value=True)
        shares += (rows * inside).sum(-1).mean(dim=(0, 2)).tolist()
    return shares


def measured(model: nn.Module, inputs: Mapping[str, Any], **output: Any) -> list[dict[str, Any]]:
    table = heads.HeadTable(model, ("frame", "window-2x2"), queries=1)
    with heads.watch(model, table, **output), torch.no_grad():
        model(**inputs)
    return table.rows


def check(
    model: nn.Module, inputs: Mapping[str, Any], size: Size, attends: str, text_first: bool = False, **options: Any
) -> None:
    layers = attention_by_hand(model, inputs, attends)
    expected = [share for attention in layers for share in shares_by_hand(attention, size, text_first)]
    rows = measured(model, inputs, **options)
    assert {(row["T"], row["H"], row["W"]) for row in rows} == {size}
    assert expected and [row["mass_mean"] for row in rows] == pytest.approx(expected, abs=1e-5)


GRID = list(itertools.product(NAMES, SIZES, TEXT_LENGTHS))


@pytest.mark.sampled(15)
@pytest.mark.parametrize(
    ("name", "size", "text_length"),
    [pytest.param(*case, marks=() if number % 7 == 0 else pytest.mark.slow) for number, case in enumerate(GRID)],
    ids=str,
)
def test_shares_of_attention_are_those_by_hand(name: str, size: Size, text_length: str) -> None:
    inputs = arguments(name, size, TEXT_LENGTHS[text_length](size))
    check(transformer(name), inputs, size, SELF_ATTENTION, text_first=name in ("CogVideoX", "EasyAnimate"))


@pytest.mark.parametrize("name", ["Wan", "Kandinsky5"])
def test_a_prompt_as_long_as_the_grid_that_was_named_is_no_layer(name: str) -> None:
    model, inputs = transformer(name), arguments(name, (2, 3, 4), 24)
    assert measured(model, inputs, tokens={"video": (2, 3, 4)}) == measured(model, inputs)


def test_a_grid_that_was_named_wrongly_is_told() -> None:
    with pytest.raises(ValueError, match=r"blocks.0.attn1 .* 36 tokens; .*: 24\)"):
        measured(transformer("Wan"), arguments("Wan", (2, 3, 4), 5), tokens={"video": (3, 3, 4)})


def test_equal_numbers_of_tokens_in_one_forward_after_another() -> None:
    model, calls = transformer("LTXVideo"), list[heads.AttentionCall]()
    with heads.watch(model, calls.append), torch.no_grad():
        for size in ((2, 3, 4), (2, 4, 3), (2, 3, 4)):
            model(**arguments("LTXVideo", size, 5))
    assert [call.grid for call in calls if call.layer == 0] == [Grid(2, 3, 4), Grid(2, 4, 3), Grid(2, 3, 4)]


class Factorised(nn.Module):
    """Attention within frames, then over the frames of each place; `hidden`: behind a kernel that is not seen."""

    def __init__(self, hidden: bool = False, frames_last: bool = False) -> None:
        super().__init__()
        self.embed, self.hidden, self.frames_last = nn.Conv3d(4, 16, 1), hidden, frames_last
        self.spatial, self.temporal = Attention(), Attention()

    def forward(self, video: Tensor) -> Tensor:
        x = self.embed(video)
        if self.frames_last:
            return self.spatial(x.permute(0, 3, 4, 2, 1).flatten(1, 3))
        within, across = x.permute(0, 2, 3, 4, 1).flatten(2, 3).flatten(0, 1), x.permute(0, 3, 4, 2, 1).flatten(0, 2)
        if self.hidden:
            within, across = (torch.tensor(item.tolist()) for item in (within, across))
        return self.spatial(within).sum() + self.temporal(across).sum()


class Attention(nn.Module):
    """Self-attention of two heads over "b n c"."""

    def forward(self, x: Tensor) -> Tensor:
        x = x.unflatten(2, (2, -1)).transpose(1, 2)
        return F.scaled_dot_product_attention(x, x, x)


@pytest.mark.parametrize("frames", [3, 16])
def test_temporal_attention_is_the_last_layer_and_is_routed_by_its_name(frames: int) -> None:
    model, inputs = Factorised(), {"video": draw(1, 4, frames, 4, 4)}
    check(model, inputs, (1, 4, 4), "spatial", layers=["spatial"])
    table = heads.HeadTable(model, "frame", queries=1)
    with heads.watch(model, table):
        model(**inputs)
    routing = decide.route_heads(table.dataframe(), parse_rule("uniform:pattern=frame"), heads_csv_sha256="")
    assert routing.layer_names == ["spatial", "temporal"]
    assert routing.ratio == pytest.approx((16 + 1) / (16 + frames))
    with heads.watch(model, lambda call: call.value if call.module == "temporal" else None):
        expected = model(**inputs)
    adapters.route(model, routing)
    torch.testing.assert_close(model(**inputs), expected)
    adapters.unroute(model)
    assert {(row["T"], row["H"], row["W"]) for row in measured(model, inputs, layers=["temporal"])} == {(frames, 1, 1)}


def test_where_tokens_are_lost_no_length_decides() -> None:
    model, inputs = Factorised(hidden=True), {"video": draw(1, 4, 3, 4, 4)}
    with pytest.raises(ValueError, match=r"16 tokens of spatial .* tokens="):
        measured(model, inputs)
    declared = measured(model, inputs, tokens={"video": (1, 4, 4)}, layers=["spatial"])
    assert [(row["T"], row["H"], row["W"]) for row in declared] == [(1, 4, 4)] * 4


def test_frames_as_the_innermost_axis_are_not_taken_for_columns() -> None:
    model, video, calls = Factorised(frames_last=True), draw(1, 4, 3, 4, 5), list[heads.AttentionCall]()
    with heads.watch(model, calls.append):
        model(video)
    positions = torch.cartesian_prod(*map(torch.arange, (4, 5, 3))).roll(1, dims=1)
    assert calls[0].grid == Grid(3, 4, 5) and torch.equal(calls[0].tokens.positions, positions)
