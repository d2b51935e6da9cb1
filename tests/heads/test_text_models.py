"""Models of text: causal and padded attention over tokens in a line."""

from pathlib import Path

import pandas as pd
import pytest
import torch
from torch import Tensor, nn
from transformers import GPT2Config, GPT2LMHeadModel

from oasis import adapters, heads
from oasis.attention.patterns import parse_pattern
from oasis.extras.recall.measure import RecallTable
from oasis.routing import RoutingTable

TEXTS = torch.randint(0, 30, (2, 12), generator=torch.Generator().manual_seed(0))
NEAR = parse_pattern("sliding-r0x2")


@pytest.fixture(params=["sdpa", "eager"])
def model(request: pytest.FixtureRequest) -> nn.Module:
    torch.manual_seed(0)
    sizes = {"n_layer": 2, "n_head": 2, "n_embd": 16, "vocab_size": 30, "n_positions": 32, "initializer_range": 0.5}
    return GPT2LMHeadModel(GPT2Config(**sizes, attn_implementation=request.param)).eval().requires_grad_(False)


def padded(texts: Tensor) -> dict[str, Tensor]:
    """Return arguments with 3 tokens of padding before the first text, and 3 behind the second."""
    ids, mask, positions = torch.zeros(3, 2, 15, dtype=torch.long)
    for text, start in enumerate((3, 0)):
        span = slice(start, start + 12)
        ids[text, span], mask[text, span], positions[text, span] = texts[text], 1, torch.arange(12)
    return {"input_ids": ids, "attention_mask": mask, "position_ids": positions}


@pytest.mark.slow
def test_padding_changes_neither_heads_nor_recall(model: nn.Module, tmp_path: Path) -> None:
    result = []
    for inputs in ([{"input_ids": text[None]} for text in TEXTS], [padded(TEXTS)]):
        table, recall = heads.HeadTable(model, patterns=(NEAR.name,)), RecallTable("mean:ratio=0.5", blocks=(4,))
        for observe in (table, recall):
            for number, arguments in enumerate(inputs):
                recall.clip = f"text {number}"
                with heads.watch(model, observe, tokens="text"):
                    model(**arguments)
        table.save(tmp_path / "heads.csv")
        rows = (pd.read_csv(tmp_path / "heads.csv"), pd.DataFrame(recall.rows))
        result.append([frame.sort_values(["clip", "layer", "head"]).select_dtypes("number") for frame in rows])
    for alone, together in zip(*result, strict=True):
        pd.testing.assert_frame_equal(alone.reset_index(drop=True), together.reset_index(drop=True), atol=1e-4)


def test_a_uniform_head_of_causal_attention_scores_one(model: nn.Module) -> None:
    for block in model.transformer.h:
        block.attn.c_attn.weight[:, :16] = 0  # queries
        block.attn.c_attn.bias[:16] = 0
    table = heads.HeadTable(model, patterns=(NEAR.name, "window-1x4"))
    with heads.watch(model, table, tokens="text"):
        model(TEXTS)
    assert [row["kl_rel"] for row in table.rows] == pytest.approx([1] * 8, abs=1e-5)


def test_a_routed_model_stays_causal(model: nn.Module) -> None:
    digest = heads.HeadTable(model).columns["weights_sha256"]
    table = RoutingTable(model="any", weights_sha256=digest, patterns={"N": NEAR}, layers=("NN", "NN"))
    dense = model(TEXTS).logits
    with pytest.raises(ValueError, match=r"GPT2LMHeadModel has 0 layers .* at least 2;.* tokens="):
        adapters.route(model, table)
        model(TEXTS)
    adapters.unroute(model)
    adapters.route(model, table, tokens="text")
    routed, other = model(TEXTS).logits, model(torch.cat([TEXTS[:, :8], TEXTS[:, 8:] + 1], dim=1) % 30).logits
    torch.testing.assert_close(routed[:, :8], other[:, :8])
    assert (routed - dense)[:, :3].abs().max() < 1e-4 < (routed - dense)[:, 3:].abs().max()
    generated = model.generate(TEXTS[:1], max_new_tokens=2, do_sample=False, pad_token_id=0, use_cache=False)
    assert generated.shape == (1, 14) and generated[0, 12] == routed[0, -1].argmax()


def test_one_call_without_a_grid_is_no_table(model: nn.Module) -> None:
    for observe in (heads.HeadTable(model), RecallTable("frame"), heads.change({(0, 1): NEAR})):
        with (
            pytest.raises(ValueError, match=r"0 layers .* at least 1;.* tokens="),
            heads.watch(model, observe),
        ):
            model(TEXTS)
