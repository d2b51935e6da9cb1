"""`oasis recall`: planted heads get their known answer, choices agree with plain formulas, bad input is refused."""

import itertools
import json
import math
import re
import sys
from dataclasses import replace
from pathlib import Path
from types import ModuleType

import numpy as np
import pandas as pd
import pytest
import torch
import torch.nn.functional as F
from safetensors.torch import save_file
from torch import Tensor
from torch.nn.attention.flex_attention import BlockMask

from oasis.attention.positions.tokens import Tokens
from oasis.cli import main
from oasis.extras.recall import measure
from oasis.extras.recall.blocks import partition_into_blocks
from oasis.extras.recall.choices import grid_tokens, parse_choice
from oasis.extras.recall.saved_tensors import read_calls
from oasis.heads import AttentionCall
from oasis.routing import densities

GRID = (12, 16, 8)
"""Two by two tiles of FastVideo."""


def planted() -> dict[str, Tensor]:
    """Three heads: one needs the first frame, one its own tile, one looks everywhere equally."""
    t, h, _ = (torch.from_numpy(positions.ravel()) for positions in np.indices(GRID))
    tile = 2 * (t // 6) + h // 8
    query, key = torch.zeros(2, 3, len(t), 8)
    query[0, :, 0], key[0, :, 0] = 60, (t == 0).float()
    query[1, :, :4] = 60 * torch.nn.functional.one_hot(tile, 4).float()
    key[1] = query[1] / 60
    value = torch.randn(3, len(t), 8, generator=torch.Generator().manual_seed(0))
    return {"q": query, "k": key, "v": value}


def random_call(tokens: Tokens | None = None, count: int = 150) -> AttentionCall:
    query, key, value = torch.randn(3, 1, 2, count, 4, generator=torch.Generator().manual_seed(1))
    names = {"module": "attention", "layer": 0, "forward": 0, "step": 0, "tokens": tokens, "scale": 0.5}
    return AttentionCall(query=query, key=key, value=value, compute=lambda: value, **names)


def rows_of(call: AttentionCall, choice: str, *blocks: int) -> list[dict[str, float]]:
    return list(measure.measure_call(call, parse_choice(choice), blocks, 0.9))


@pytest.mark.slow
def test_planted_heads_get_their_answer_and_their_budgets(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    save_file(planted(), tmp_path / "clip.safetensors")
    arguments = ["recall", "mean:ratio=0.25", str(tmp_path / "clip.safetensors"), "--blocks", "6x8x8"]
    assert main([*arguments, "--tokens", "video=12x16x8", "--out", str(tmp_path / "out"), "--at-least", "0.9"]) == 1
    rows = pd.read_csv(tmp_path / "out" / "recall.csv")
    assert rows["kept"].tolist() == pytest.approx([0.5, 1, 0.25], abs=1e-3)  # one of four tiles
    assert rows["best"].tolist() == pytest.approx([0.5, 1, 0.25], abs=1e-3)
    assert rows["nearest"].tolist() == pytest.approx([0.25, 1, 0.25], abs=1e-3)
    assert rows["needed"].tolist() == [0.5, 0.25, 1] and rows["density"].tolist() == [0.25] * 3
    assert rows["error"].iloc[1] == pytest.approx(0, abs=1e-3) and rows["error"].iloc[2] > 0.5
    assert densities.read(tmp_path / "out" / "density.csv").tolist() == [[[0.5, 0.25, 1]]]
    budget = {path.stem: json.loads(path.read_text()) for path in (tmp_path / "out").glob("*.json")}
    assert budget["fastvideo"] == {"0_0_0": [2, 2, 1], "0_0_1": [1, 1, 1], "0_0_2": [2, 2, 1]}
    assert "sglang" not in budget  # whose cubes have a power of two of tokens
    assert budget["comfyui"]["dense_blocks"] == "0"
    output = capsys.readouterr().out
    assert re.match(r"mean:ratio=0\.25 .*58\.3% .*density of 25\.0%", output)
    assert "Worst: layer 0 head 2, 25%." in output and output.count("\n") == 2
    page = (tmp_path / "out" / "index.html").read_text()
    assert "layer 0 head 2 (retains 25%" in page and "budget for SGLang, sliding tiles" in page


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_a_folder_holds_one_run_and_keeps_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    save_file(planted(), "clip.safetensors")
    out = Path("runs/recall")
    arguments = ["recall", "mean:ratio=0.25", "clip.safetensors", "--tokens", "video=12x16x8"]
    assert main([*arguments, "--blocks", "4x8x8"]) == 0
    first = {path.name: path.read_bytes() for path in out.iterdir()}
    (out / "notes.txt").write_text("mine")
    assert main(arguments) == 0
    assert "runs/recall/replaced-1" in capsys.readouterr().err
    assert "sglang.json" in first and not (out / "sglang.json").exists() and (out / "notes.txt").exists()
    assert {path.name: path.read_bytes() for path in (out / "replaced-1").iterdir()} == first
    assert main(arguments) == 0
    assert capsys.readouterr().err == "" and not (out / "replaced-2").exists()


@pytest.mark.parametrize("sizes", [(64, 32), (16, 64), (50, 50)])
@pytest.mark.parametrize("text", [0, 7])
def test_blocks_of_queries_and_keys_may_differ(sizes: tuple[int, int], text: int) -> None:
    call = random_call(Tokens.of({"text": text, "video": (3, 5, 10)}), 150 + text)
    of_query, of_key = (np.arange(150) // size for size in sizes)
    for head, row in enumerate(rows_of(call, "mean:ratio=0.4", *sizes)):
        query, key, value = (x[0, head].double().numpy() for x in (call.query, call.key, call.value))
        means = [
            np.stack([x[text:][of == block].mean(0) for block in np.unique(of)])
            for x, of in ((query, of_query), (key, of_key))
        ]
        ranks = (-means[0] @ means[1].T).argsort(1).argsort(1)[of_query][:, of_key]
        weights = np.exp(0.5 * query[text:] @ key.T)
        video = weights[:, text:] / weights[:, text:].sum(1, keepdims=True)
        retained = [(video * (ranks < count)).sum(1).mean() for count in range(len(means[1]) + 1)]
        count = round(0.4 * len(means[1]))
        assert row["kept"] == pytest.approx(retained[count], abs=1e-5)
        assert row["needed_mean"] == pytest.approx(np.searchsorted(retained, 0.9) / len(means[1]))
        sparse = weights * np.pad(ranks < count, ((0, 0), (text, 0)), constant_values=True)
        dense, sparse = (item @ value / item.sum(1, keepdims=True) for item in (weights, sparse))
        assert row["error"] == pytest.approx(np.linalg.norm(sparse - dense) / np.linalg.norm(dense), abs=1e-5)
    for choice in ("subblocks:ratio=0.4", "top-p:mass=0.5", "frame"):
        assert all(0.2 < row["kept"] < 0.9 for row in rows_of(call, choice, *sizes))


def test_masks_are_read_as_programs_keep_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    mask = torch.tensor([[1, 0, 0, 1, 0], [0, 0, 1, 0, 0], [0, 1, 0, 0, 1]]).bool().expand(2, 3, 5)
    call = replace(random_call(), layer=1)
    np.save("mask.npy", mask.numpy())
    expected = rows_of(call, "mask.npy", 64, 32)
    added = torch.zeros(2, 3, 5, dtype=torch.bfloat16).masked_fill(~mask, -torch.inf)
    numbers = torch.tensor([[0, 3], [2, -1], [4, 1]])
    forms = [mask, mask[None].to(torch.int8), added, mask.to_sparse()]
    for stored in (*forms, [~mask[None], mask[None]], torch.stack([~mask, mask]), {"mask": mask}):
        torch.save(stored, "mask.pt")
        assert rows_of(call, "mask.pt", 64, 32) == expected
    module = ModuleType("returning")
    monkeypatch.setitem(sys.modules, "returning", module)
    block_mask = BlockMask.from_kv_blocks(
        torch.tensor([[[2, 1, 2]]]).int(), F.pad(numbers, (0, 3)).abs().int()[None, None]
    )
    for result in (*forms, mask.numpy(), numbers, block_mask):
        module.keep = lambda q, k, result=result: result
        assert rows_of(call, "returning:keep", 64, 32) == expected


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_budgets_fit_a_run_of_which_some_steps_were_measured(tmp_path: Path) -> None:
    stored = planted()
    for step, sharpness in {1: 1.0, 3: 0.0}.items():  # which looks everywhere equally
        save_file({**stored, "q": stored["q"] * sharpness}, tmp_path / f"step{step}.safetensors")
    arguments = ["recall", "mean:ratio=0.25", str(tmp_path), "--tokens", "video=12x16x8", "--blocks", "4x8x8"]
    arguments += ["--out", str(tmp_path / "out"), "--run-steps"]
    assert main([*arguments, "5"]) == 0
    steps = densities.read(tmp_path / "out" / "density.csv")
    assert steps[:, 0, 0].tolist() == pytest.approx([1 / 3, 1 / 3, 1, 1, 1], abs=0.01)
    cubes = json.loads((tmp_path / "out" / "sglang.json").read_text())
    assert cubes["local_cube_size"] == [4, 8, 8] and len(cubes["topk_ratio_list"]) == 5
    assert main([*arguments, "3"]) == 2


def test_a_mask_whose_ones_hide_is_refused_or_read_as_such(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    recorded = torch.ones(150, 150, dtype=torch.bool).tril()
    np.save("seen.npy", recorded.numpy())
    np.save("hidden.npy", ~recorded.numpy())  # as nn.MultiheadAttention has it
    with pytest.raises(ValueError, match=r"inverted.* hides:hidden\.npy"):
        parse_choice("hidden.npy")
    results = [rows_of(random_call(), text, 50) for text in MASKS]
    assert results[0] == results[1] and results[0][0]["kept"] < 0.99


MASKS = ("seen.npy", "hides:hidden.npy")


def test_numbers_are_those_of_a_masked_softmax() -> None:
    call = random_call()
    blocks = partition_into_blocks([64], 150, None, torch.device("cpu"))
    masks = parse_choice("mean:ratio=0.34")(call, blocks, range(3))
    mask = torch.cat([mask.expand(1, 2, len(blocks.tokens(block)), 150) for block, mask in enumerate(masks)], 2)
    attention = (0.5 * call.query @ call.key.mT).softmax(-1)
    retained = attention * mask
    sparse, dense = retained @ call.value / retained.sum(-1, keepdim=True), attention @ call.value
    for head, row in enumerate(rows_of(call, "mean:ratio=0.34", 64)):
        assert row["kept"] == pytest.approx(float(retained[0, head].sum(-1).mean()), abs=1e-5)
        assert row["error"] == pytest.approx(float((sparse - dense)[0, head].norm() / dense[0, head].norm()), abs=1e-5)
        assert row["density"] == pytest.approx(1 / 3) and row["best"] >= row["kept"] - 1e-6


def test_blocks_after_the_queries_of_causal_attention_do_not_count() -> None:
    call = replace(random_call(count=32), causal=True)
    for choice, density in {"mean:ratio=0.5": (1 + 1 / 2 + 2 / 3 + 1 / 2) / 4, "mean:ratio=1": 1}.items():
        for row in rows_of(call, choice, 8):
            assert row["density"] == pytest.approx(density) and row["nearest"] <= row["best"] + 1e-6
            assert row["kept"] == pytest.approx(1) if density == 1 else 0.5 < row["kept"] <= row["best"] + 1e-6


def test_subblocks_are_compared_by_the_log_sum_exp_of_their_means() -> None:
    call = random_call(count=128)
    blocks = partition_into_blocks([64], 128, None, torch.device("cpu"))
    query, key = (x[0].view(2, 2, 4, 16, 4).mean(3) for x in (call.query, call.key))  # heads, blocks, parts, d
    scores = torch.tensor(
        [
            [
                [math.log(sum(math.exp(0.5 * float(q @ k)) for q in query[h, i] for k in key[h, j])) for j in (0, 1)]
                for i in (0, 1)
            ]
            for h in (0, 1)
        ]
    )
    expected = scores.argmax(-1)
    for block, mask in enumerate(parse_choice("subblocks:ratio=0.5")(call, blocks, range(2))):
        assert (mask[0, :, 0, [0, 127]].int().argmax(-1) == expected[:, block]).all()
        assert mask.float().mean() == 0.5


def test_masks_functions_and_patterns_say_the_same(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    call = random_call(Tokens.of({"text": 6, "video": (3, 6, 8)}))
    near = torch.eye(3, dtype=torch.bool)
    np.save(tmp_path / "blocks.npy", near.numpy())
    save_file({"mask": near.repeat_interleave(48, 0).repeat_interleave(48, 1)}, tmp_path / "tokens.safetensors")
    torch.save({"mask": near.expand(1, 2, 3, 3).int()}, tmp_path / "heads.pt")
    (tmp_path / "mine.py").write_text(
        "import torch\n\ndef own(q, k):\n    return torch.arange(q.shape[1] // 48)[None, :, None]\n"
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(sys.modules, "mine", raising=False)
    texts = ["frame", "blocks.npy", "tokens.safetensors", "heads.pt", "mine:own"]
    results = [rows_of(call, text, 48) for text in texts]
    assert all(result == results[0] for result in results[1:])
    assert grid_tokens(call) == slice(6, 150)
    attention = call.scores().softmax(-1)[0, 0, 6:]
    assert results[0][0]["on_text"] == pytest.approx(float(attention[:, :6].sum(-1).mean()), abs=1e-6)
    frames = attention[:, 6:] / attention[:, 6:].sum(-1, keepdim=True)
    within_frames = sum(frames[48 * t : 48 * t + 48, 48 * t : 48 * t + 48].sum() for t in range(3)) / 144
    assert results[0][0]["kept"] == pytest.approx(float(within_frames), abs=1e-6)


def test_long_sequences_are_sampled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(measure, "PAIRS", 5 * 16 * 1600)
    row, _ = rows_of(random_call(count=1600), "top-p:mass=0.5", 16)
    assert (row["tokens"], row["queries"]) == (1600, 80)


def test_stored_attentions_are_found_by_step_and_layer(tmp_path: Path) -> None:
    q, k, v = torch.randn(3, 4, 10, 8)
    for step, layer in itertools.product((10, 2), (0, 1)):
        torch.save({"query": q, "key": k[:2], "value": v[:2]}, tmp_path / f"step{step}_layer{layer}.pt")
    calls = list(read_calls(tmp_path))
    assert [(call.step, call.layer) for call in calls] == [(2, 0), (2, 1), (10, 0), (10, 1)]
    assert torch.equal(calls[0].key[0, 1], k[0]) and torch.equal(calls[0].key[0, 2], k[1])  # grouped queries
    save_file(
        {f"blocks.{n}.{x}": q.transpose(0, 1).contiguous() for n in (3, 1) for x in "qkv"}, tmp_path / "all.safetensors"
    )
    assert [c.layer for c in read_calls(tmp_path / "all.safetensors", layout="nhd")] == [1, 3]


FAILING = """def fails(q, k):
    return q[99]
def leaves(q, k):
    raise SystemExit(1)
def forgets(q, k):
    pass
def turns(q, k, v):
    return v.transpose(1, 2)
"""


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["best"], r"'best'.* mean:ratio=R, subblocks:ratio=R, top-p:mass=P"),
        (["mean:0.2"], r"'mean:0\.2'.* mean:ratio=NUMBER"),
        (["mean:ratio=2"], r"'mean:ratio=2'.* mean:ratio=NUMBER"),
        (["json:nothing"], r"'json:nothing' .* function"),
        (
            ["wrong.npy"],
            r"5 x 5.*clip\.pt .* 2 x 2 blocks or 100 x 100 .* 3 heads",
        ),
        (
            ["mine:fails"],
            r"'mine:fails' .* clip\.pt.* 3 x 100 x 8: IndexError: .* line 2 of mine",
        ),
        (["mine:leaves"], "choice 'mine:leaves' failed on clip.pt, .*SystemExit: 1"),
        (["mine:forgets"], r"'mine:forgets' .* NoneType"),
        (["typo:keep"], r"'typo:keep' .*SyntaxError"),
        (["all", "--kernel", "mine:fails"], "kernel 'mine:fails' failed on clip.pt, .*TypeError"),
        (["all", "--kernel", "mine:turns"], r"torch\.float32 \(1, 100, 3, 8\).* \(1, 3, 100, 8\)"),
        (["all", "--kernel", "mine"], r"kernel 'mine' .* function"),
        (["all", "--max-error", "-1"], r"--max-error is -1\.0"),
        (["code.pt"], r"code\.pt: .*other than tensors"),
        (["empty.pt"], r"empty\.pt: .*(cannot be read|truncated)"),
        (["frame"], r"token grid .* --tokens"),
        (["mean:ratio=1", "--blocks", "4x0"], r"--blocks .*'4x0'"),
        (["mean:ratio=1", "--blocks", "4x4x4"], r"4x4x4 .* --tokens"),
        (["mean:ratio=1", "--at-least", "1.5"], r"--at-least .*1\.5"),
        (["mean:ratio=1", "--tokens", "video=5"], "invalid tokens="),
        (["mean:ratio=1", "--tokens", "video=5x5x5"], r"100 tokens.* --tokens .*125"),
    ],
)
def test_bad_input_is_refused_in_one_sentence(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    arguments: list[str],
    message: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    torch.save(dict(zip("qkv", torch.randn(3, 3, 100, 8), strict=True)), "clip.pt")
    np.save("wrong.npy", np.ones((5, 5), bool))
    Path("mine.py").write_text(FAILING)
    Path("typo.py").write_text("def keep(q, k)")
    monkeypatch.delitem(sys.modules, "mine", raising=False)
    torch.save(Path("mask"), "code.pt")
    Path("empty.pt").touch()
    status = main(["recall", arguments[0], "clip.pt", *arguments[1:]])
    error = capsys.readouterr().err
    assert status == 2 and error.count("\n") == 1 and not Path("runs/recall").exists()
    assert re.search(message, error), error
