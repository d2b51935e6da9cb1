"""What a maintainer does with a model of their own: watch it, write heads.csv, and let `oasis route` decide."""

import re
from pathlib import Path

import mini_models
import pytest
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from oasis.cli import main
from oasis.heads import HeadTable, watch
from oasis.heads.models import default_patterns
from oasis.routing import RoutingTable
from oasis.routing.heads import read_heads

README = Path(__file__).parents[2] / "docs" / "attention-heads.md"


class Planted(nn.Module):
    """Three heads whose needs are known: the first frame, the neighbouring frames, and none but the own."""

    def forward(self, clip: Tensor) -> Tensor:
        frame = torch.arange(clip.shape[2]).repeat_interleave(clip.shape[3] * clip.shape[4]).float()
        x = clip.flatten(2).mT
        angle = frame[:, None] * torch.pi / len(clip[0, 0])
        embedding = torch.cat([angle.cos(), angle.sin()], dim=-1)
        first = torch.stack([torch.ones_like(frame), (frame == 0).float()], dim=-1)
        queries = torch.stack([torch.ones_like(first), embedding, embedding])
        keys = torch.stack([first, embedding, embedding])
        sharpness = torch.tensor([30.0, 15.0, 900.0])[:, None, None]
        return F.scaled_dot_product_attention((queries * sharpness)[None], keys[None], x[:, None].expand(-1, 3, -1, -1))


def test_a_planted_model_gets_the_right_answer(tmp_path: Path) -> None:
    model = Planted()
    table = HeadTable(model, patterns=("frame", "neighbour-1"))
    with watch(model, table):
        model(torch.randn(1, 2, 6, 4, 5, generator=torch.Generator().manual_seed(0)))
    table.save(tmp_path / "heads.csv")
    out = tmp_path / "routing.json"
    assert main(["route", str(tmp_path / "heads.csv"), "--rule", "threshold:tau=0.1", "--out", str(out)]) == 0
    routed = RoutingTable.load(out)
    assert [pattern.name for pattern in routed.layer_patterns(0)] == ["global", "neighbour-1", "frame"]


class Causal(nn.Module):
    """Heads that look alike at all tokens of their own and earlier frames, as in models that go on with a video."""

    def forward(self, clip: Tensor) -> Tensor:
        x = clip.flatten(2).mT[:, None].expand(-1, 2, -1, -1)
        frame = torch.arange(clip.shape[2]).repeat_interleave(clip.shape[3] * clip.shape[4])
        return F.scaled_dot_product_attention(0 * x, x, x, attn_mask=frame[:, None] >= frame)


def test_a_uniform_head_of_a_causal_video_model_scores_one() -> None:
    model = Causal()
    table = HeadTable(model, patterns=("frame", "window-2x2"))
    with watch(model, table):
        model(torch.randn(2, 3, 4, 4, 5))
    assert [row["kl_rel"] for row in table.rows] == pytest.approx([1] * 4, abs=1e-5)


def test_patterns_that_no_table_can_hold_are_refused_before_the_model_runs() -> None:
    assert (
        HeadTable(Causal(), patterns="frame,window-2x2").patterns
        == HeadTable(Causal(), ["frame", "window-2x2"]).patterns
    )
    for names in (("global", "frame"), ("frame", "frame"), ("frame+text5",)):
        with pytest.raises(ValueError, match="invalid patterns"):
            HeadTable(Causal(), patterns=names)


@pytest.mark.slow
def test_the_lines_of_the_readme_run_as_they_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    code, *_ = re.findall(r"```python\n(.*?heads\.HeadExplorer.*?)```", README.read_text(encoding="utf-8"), re.S)
    assert len(code.split("\n")) - code.split("\n").count("") <= 10
    monkeypatch.chdir(tmp_path)
    exec(compile(code, str(README), "exec"), {})
    heads = read_heads(tmp_path / "heads.csv")
    assert heads["clip"].nunique() > 1 and heads["kl_mean"].gt(0).any()


@pytest.mark.parametrize(
    ("model", "window"),
    [("tiny", "window-8x8"), ("random-wan-1.3b", "sliding-r1x2x2"), ("random-wan-1.3b-fast", "sliding-r1x2x2")],
)
def test_the_full_size_has_the_windows_of_the_paper(model: str, window: str) -> None:
    assert default_patterns(model) == ("frame", window)


def test_a_folder_has_those_of_its_size(tmp_path: Path) -> None:
    assert default_patterns(str(mini_models.checkpoint(tmp_path / "model"))) == ("frame", "window-8x8")
