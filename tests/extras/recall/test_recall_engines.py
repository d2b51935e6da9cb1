"""Settings for engines: they leave dense what needs it, and keep their promise."""

import itertools
import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import torch

from oasis.core.runs.formatting import format_ranges
from oasis.extras.recall import budgets, masks, schedules


def needs(steps: int = 20) -> pd.DataFrame:
    """Rows in which the first four steps, the last two, and layers 0 and 4 need most blocks."""
    rows = pd.DataFrame(itertools.product(range(steps), range(12), range(2)), columns=["step", "layer", "head"])
    dense = (rows["step"] < 4) | (rows["step"] >= 18) | rows["layer"].isin([0, 4])
    needed = np.where(dense, 0.8, 0.123)
    return rows.assign(needed=needed, needed_mean=needed + 0.1, needed_subblocks=needed + 0.05, blocks=50)


def settings(folder: Path, rows: pd.DataFrame, *blocks: int) -> dict[str, Any]:
    budgets.write_budgets(folder, rows, blocks)
    return {path.stem: json.loads(path.read_text()) for path in folder.glob("*.json")}


@pytest.mark.slow
def test_settings_name_what_stays_dense(tmp_path: Path) -> None:
    assert format_ranges([0, 1, 47, 48, 49, 60]) == "0-1,47-49,60"
    result = settings(tmp_path, needs(), 64)
    sparse = result["vllm-omni"]["per_role"]["self"]["block_sparse"]
    assert sparse == {"sparsity": 0.77, "start_step": 4, "end_step": 2, "skip_layers": [0, 4]}
    comfyui = result["comfyui"]
    steps = [step for step in range(20) if comfyui["start_percent"] < step / 20 < comfyui["end_percent"]]
    assert steps == list(range(4, 18)) and comfyui["dense_blocks"] == "0,4"
    assert result["sglang-subblock"]["sparsity"] == 0  # it cannot end dense
    result = settings(tmp_path, needs(18), 64)
    assert result["sglang-subblock"] | {"tried_with": ""} == {
        "sparsity": 0.82,
        "skip_first_steps": 4,
        "skip_first_layers": 5,
        "tried_with": "",
    }
    assert (result["sglang-sol-attn"]["dense_steps"], result["sglang-sol-attn"]["dense_layers"]) == (4, "0,4")


@pytest.mark.parametrize(("needed", "tau"), [(0.45, 0.1), (0.15, 1.0), (0.06, 1.55), (0.5, 0.0)])
def test_sol_attns_threshold_keeps_the_blocks_that_heads_need(tmp_path: Path, needed: float, tau: float) -> None:
    """ComfyUI documents that 1.0 keeps about 16 % of the blocks, and 1.5 about 7 %."""
    result = settings(tmp_path, needs().assign(needed=needed), 64)
    assert result["comfyui"]["tau"] == result["sglang-sol-attn"]["tau"] == tau
    assert result["sglang-sol-attn"]["dense_steps"] == 0


@pytest.mark.parametrize("ones_hide", [False, True])
def test_an_additive_mask_of_zeros_hides_nothing(tmp_path: Path, ones_hide: bool) -> None:
    causal = torch.full((4, 4), -torch.inf).triu(1)
    torch.save([torch.zeros(4, 4), causal], tmp_path / "layers.pt")
    dense, sparse = masks.read_mask(tmp_path / "layers.pt", ones_hide=ones_hide)
    assert dense.all() and torch.equal(sparse[0], torch.ones(4, 4).tril().bool())


def test_every_engine_gets_a_file_or_the_blocks_that_give_one(tmp_path: Path) -> None:
    result = settings(tmp_path, needs(), 128, 64)
    assert result["spargeattn"]["topk"] == 0.91
    table = pd.read_csv(tmp_path / "engines.csv").set_index("engine")
    assert set(table.index) == set(budgets.ENGINES.values())
    written = table.dropna(subset="file")
    assert set(written["file"]) == {path.name for path in tmp_path.iterdir()} - {"engines.csv"}
    assert written["tried_with"].notna().all()
    assert table.loc["vLLM-Omni, VSA", "use"] == "measure with --blocks 4x8x8"
    assert settings(tmp_path, needs(), 4, 8, 8)["vllm-omni-vsa"]["per_role"]["self"]["fastvideo_vsa_topk"] == 45


@pytest.mark.parametrize(("to_the_end", "first_layers"), list(itertools.product((False, True), repeat=2)))
def test_schedules_serve_nine_of_ten_heads_of_every_step_and_layer(to_the_end: bool, first_layers: bool) -> None:
    sparse = 0
    for seed in range(10):
        random = np.random.default_rng(seed)
        needed = random.random((6, 1, 1)) * random.random((1, 5, 1)) * (0.5 + random.random((6, 5, 12)))
        index = pd.MultiIndex.from_product(map(range, needed.shape), names=["step", "layer", "head"])
        heads = pd.Series(needed.ravel(), index)
        schedule = schedules.cheapest(heads, to_the_end=to_the_end, first_layers=first_layers)
        if schedule.steps:
            sparse += 1
            served = np.delete(needed[schedule.steps], schedule.dense_layers, axis=1) <= schedule.density
            assert served.mean(axis=(1, 2)).min() >= 0.9 and served.mean(axis=(0, 2)).min() >= 0.9
            assert schedule.steps.stop == 6 or not to_the_end
            assert schedule.dense_layers == list(range(len(schedule.dense_layers))) or not first_layers
    assert sparse >= 5
