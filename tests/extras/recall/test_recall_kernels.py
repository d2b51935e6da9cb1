"""`oasis recall --kernel`: right kernels are called so, wrong ones are found, and a watched model keeps its bits."""

import sys
from pathlib import Path

import pandas as pd
import pytest
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from oasis import heads
from oasis.cli import main
from oasis.core.pages import plotting
from oasis.extras.recall import measure

KERNELS = """
import torch
import torch.nn.functional as F

SEEN = torch.arange(200)[:, None] // 64 == torch.arange(200) // 64

def keep(q, k):
    return torch.eye(4, dtype=torch.bool)

def right(q, k, v):
    return F.scaled_dot_product_attention(q, k, v, SEEN), "its log-sum-exps"

def loses_the_tail(q, k, v):
    output = right(q, k, v)[0]
    output[:, 1, 192:] = 0
    return output

def overflows(q, k, v):
    output = right(q, k, v)[0]
    output[:, 2, 100] = torch.nan
    return output
"""


@pytest.fixture(autouse=True)
def _no_figures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plotting, "write_figures", lambda folder, figures: [])


@pytest.mark.slow
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_kernel_is_held_against_dense_attention_and_its_choice(
    dtype: torch.dtype, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(sys.modules, "judged", raising=False)
    monkeypatch.setattr(measure, "PAIRS", 1)  # as of a long sequence, of which one block is measured
    monkeypatch.setattr(measure, "MIN_BLOCKS", 1)
    Path("judged.py").write_text(KERNELS)
    q, k, v = torch.randn(3, 3, 200, 8, generator=torch.Generator().manual_seed(0)).to(dtype)
    torch.save({"q": q, "k": k, "v": v}, "clip.pt")

    def run(choice: str, kernel: str, *options: str) -> tuple[int, str]:
        return main(["recall", choice, "clip.pt", "--kernel", kernel, *options]), capsys.readouterr().out

    status, output = run("judged:keep", "judged:right")
    assert status == 0 and "up to rounding" in output
    assert "the kernel judged:right differs" in Path("runs/recall/index.html").read_text().replace("&#39;", "'")
    scores = q.double() @ k.double().mT / 8**0.5
    hidden = ~sys.modules["judged"].SEEN
    dense, sparse = (item.softmax(-1) @ v.double() for item in (scores, scores.masked_fill(hidden, -torch.inf)))
    errors = (sparse - dense).flatten(1).norm(dim=1) / dense.flatten(1).norm(dim=1)
    assert pd.read_csv("runs/recall/recall.csv")["kernel_error"].tolist() == pytest.approx(errors.tolist(), rel=0.01)
    assert run("all", "judged:right", "--max-error", str(0.95 * float(errors.max())))[0] == 1
    assert run("all", "judged:right", "--max-error", str(1.05 * float(errors.max())))[0] == 0
    output = run("judged:keep", "judged:loses_the_tail")[1]
    assert "does not match" in output and "(step 0 layer 0 head 1)" in output
    status, output = run("judged:keep", "judged:overflows")
    assert status == 1 and "1 of 3 heads, first for step 0 layer 0 head 2" in output
    status, output = run("all", "torch.nn.functional:scaled_dot_product_attention", "--max-error", "0.01")
    assert status == 0 and output.startswith("The output of") and "It computes dense attention" in output


class Causal(nn.Module):
    def forward(self, x: Tensor) -> Tensor:
        return x + F.scaled_dot_product_attention(x, x, x, is_causal=True, scale=0.2)


def test_a_kernel_gets_the_models_arguments_and_cannot_change_it(tmp_path: Path) -> None:
    def kernel(q: Tensor, k: Tensor, v: Tensor, is_causal: bool, scale: float) -> Tensor:
        return F.scaled_dot_product_attention(q.mul_(scale), k, v, is_causal=is_causal, scale=1)

    model, x = nn.Sequential(Causal(), Causal()), torch.randn(1, 2, 24, 8)
    expected = model(x)
    table = measure.RecallTable("all", blocks=(8,), kernel=kernel)
    with heads.watch(model, table, tokens={"video": (2, 3, 4)}):
        assert torch.equal(model(x), expected)
    summary = table.save(tmp_path / "out")
    assert len(table.rows) == 4 and summary.error < 1e-5 and "It computes dense attention" in summary.line
