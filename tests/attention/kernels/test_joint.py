"""Text and video in one sequence: mask, fast path, costs and statistics agree about who sees whom."""

import json
from dataclasses import replace

import head_tables
import numpy as np
import pandas as pd
import pytest
import torch
from exact import draw_qkv
from hypothesis import given
from hypothesis import strategies as st
from strategies import grids, patterns

from oasis.attention.kernels.lse import attention_lse, pattern_lse
from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import GLOBAL, parse_pattern, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs, executed_pairs, uniform_kl
from oasis.core.files.records import Field
from oasis.model import cost
from oasis.model.configs import TINY
from oasis.model.loading import build, route
from oasis.routing import FRAME, Pattern, RoutingTable, decide, routing_ratio
from oasis.routing.heads import check_heads
from oasis.routing.rules import Choices, parse_rule, random_like

texts = st.sampled_from([0, 1, 5])


def joint(pattern: Pattern, text: int) -> Pattern:
    return replace(pattern, text=text)


@given(patterns, texts, st.builds(Grid, st.integers(1, 3), st.integers(1, 4), st.integers(1, 4)))
def test_the_mask_is_the_videos_with_text_all_around(pattern: Pattern, text: int, grid: Grid) -> None:
    video, mask = pattern_mask(pattern, grid), pattern_mask(joint(pattern, text), grid)
    n = text + grid.tokens
    expected = [[i < text or j < text or bool(video[i - text, j - text]) for j in range(n)] for i in range(n)]
    assert torch.equal(mask, torch.tensor(expected))


@given(patterns, texts, grids)
def test_closed_forms_equal_the_mask(pattern: Pattern, text: int, grid: Grid) -> None:
    pattern = joint(pattern, text)
    mask = pattern_mask(pattern, grid)
    assert attended_pairs(pattern, grid) == int(mask.sum())
    uniform = (len(mask) / mask[text:].sum(1).double()).log().mean()
    assert uniform_kl(pattern, grid) == pytest.approx(float(uniform), abs=1e-13)
    if pattern.kind != "sliding":  # whose columns are hidden by a mask inside wider calls
        assert executed_pairs(pattern, grid, "folded") == int(mask.sum())
    assert executed_pairs(pattern, grid, "masked") == mask.numel()


@given(patterns, st.integers(1, 5), grids)
def test_the_log_sum_exp_adds_the_texts_to_the_videos(pattern: Pattern, text: int, grid: Grid) -> None:
    q, k, v = draw_qkv(text + grid.tokens, 3)
    result = pattern_lse(q, k, v, joint(pattern, text), grid)
    mask = pattern_mask(joint(pattern, text), grid)
    scores = (torch.einsum("bhid,bhjd->bhij", q, k) / q.shape[-1] ** 0.5).masked_fill(~mask, -torch.inf)
    torch.testing.assert_close(result.lse, scores.logsumexp(-1), rtol=0, atol=1e-10)
    torch.testing.assert_close(result.out, scores.softmax(-1) @ v, rtol=0, atol=1e-10)
    video = pattern_lse(*(x[:, :, text:] for x in (q, k, v)), pattern, grid).lse
    prompt = attention_lse(q[:, :, text:], k[:, :, :text], v[:, :, :text]).lse
    torch.testing.assert_close(result.lse[:, :, text:], torch.logaddexp(video, prompt), rtol=0, atol=1e-10)


@given(patterns, st.integers(0, 300))
def test_a_pattern_comes_back_from_its_name_and_its_json(pattern: Pattern, text: int) -> None:
    pattern = joint(pattern, text)
    assert parse_pattern(pattern.name) == pattern
    assert Pattern.read(Field("", json.loads(json.dumps(pattern.to_json())))) == pattern
    assert pattern.name.endswith(f"+text{text}") == (text > 0)


def test_other_spellings_are_refused() -> None:
    for name in ("frame+text", "frame+text0", "frame+text07", "frame+text-1", "+text3", "frame+text3+text3"):
        with pytest.raises(ValueError, match=r"unknown pattern .*\+textL"):
            parse_pattern(name)
    for text in (-1, True):
        with pytest.raises(ValueError, match="'text' must be"):
            Pattern.read(Field("", {"kind": "frame", "text": text}))


def test_one_number_of_text_tokens_for_all() -> None:
    with pytest.raises(ValueError, match=r"text tokens .0 and 3"):
        RoutingTable(model="m", weights_sha256="0", patterns={"F": joint(FRAME, 3), "G": GLOBAL}, layers=("FG",))
    with pytest.raises(ValueError, match=r"'flex' .* text tokens"):
        executed_pairs(joint(FRAME, 3), Grid(2, 3, 4), "flex")


def statistics(names: tuple[str, ...], grid: Grid) -> pd.DataFrame:
    losses = np.random.default_rng(0).random((1, 2, 3, len(names)))
    return head_tables.rows(losses, ["c"], grid=grid, patterns=names)


def test_decisions_count_the_text(tmp_path) -> None:
    grid = Grid(3, 4, 4)
    heads = statistics(("frame+text7", "window-2x2+text7"), grid)
    choices = Choices.of(heads)
    assert [pattern.name for pattern in choices.patterns] == ["global+text7", "frame+text7", "window-2x2+text7"]
    assert choices.pairs.tolist() == [int(pattern_mask(pattern, grid).sum()) for pattern in choices.patterns]
    table = decide.route_heads(heads, parse_rule("quota:global=0.5,frame+text7=0.5"), heads_csv_sha256="0")
    counts = {table.patterns[letter].name: count for letter, count in table.counts().items()}
    assert counts == {"global+text7": 3, "frame+text7": 3, "window-2x2+text7": 0}
    short = decide.route_heads(heads, parse_rule("quota:global=0.5,frame=0.5"), heads_csv_sha256="0")
    assert short.layers == table.layers and choices.index("window-2x2") == choices.index("window") == 2
    assert routing_ratio(table, grid) == pytest.approx(table.rule["attention_flops_ratio"], abs=1e-15)
    table.save(tmp_path / "routing.json")
    assert RoutingTable.load(tmp_path / "routing.json") == table and table.text == 7
    assert str(random_like(table, seed=1)) == "random:seed=1,global+text7=3,frame+text7=3,window-2x2+text7=0"
    with pytest.raises(ValueError, match=r"text tokens .0 and 7"):
        check_heads(statistics(("frame", "window-2x2+text7"), grid))


def test_a_model_without_text_in_its_self_attention_refuses_the_table() -> None:
    layers = ("F" * TINY.dit.heads,) * TINY.dit.layers
    table = RoutingTable(model=TINY.name, weights_sha256="0", patterns={"F": joint(FRAME, 7)}, layers=layers)
    with pytest.raises(ValueError, match=r"7 text tokens.* the model"):
        route(build(TINY), table, None)
    with pytest.raises(ValueError, match=r"7 text tokens.* none"):
        cost.operations(TINY, (5, 16, 16), table)


@pytest.mark.parametrize(
    ("pattern", "grid", "share"),
    [
        (joint(FRAME, 226), Grid(13, 30, 45), (1350 + 226) / (13 * 1350 + 226)),
        (joint(GLOBAL, 226), Grid(3, 3, 4), 1),
        (joint(window(9, 9), 4), Grid(3, 3, 4), 1),
        (FRAME, Grid(5, 24, 40), 1 / 5),
        (window(8, 8), Grid(5, 24, 40), 64 / (24 * 40)),
    ],
)
def test_uniform_kl_of_even_patterns_is_the_known_logarithm(pattern: Pattern, grid: Grid, share: float) -> None:
    assert uniform_kl(pattern, grid) == pytest.approx(-np.log(share), abs=1e-14)


def test_a_third_of_each_kind_costs_the_mean_of_the_shares() -> None:
    kinds = {"G": GLOBAL, "F": FRAME, "W": window(8, 8)}
    table = RoutingTable(model="m", weights_sha256="0", patterns=kinds, layers=("GGFFWW", "WFGWFG"))
    assert routing_ratio(table, Grid(5, 24, 40)) == pytest.approx((1 + 1 / 5 + 64 / 960) / 3, abs=1e-15)
