"""What the light package promises from Python 3.10 and torch 2.4 on; `tox -e core` runs this file there."""

import ast
import subprocess
import sys
from pathlib import Path

import pandas as pd
import pytest
import torch
import torch.nn.functional as F
from einops import rearrange
from torch import nn

import oasis
from oasis import adapters, heads
from oasis.cli import main
from oasis.profiling.flops import count_flops
from oasis.routing import RoutingTable

VIDEO = torch.randn(1, 3, 2, 16, 24, generator=torch.Generator().manual_seed(0))
TOKENS, WIDTH = 2 * 8 * 12, 16
HEAVY = ("benchmark", "data", "heads.studies", "networks", "redundancy", "score")


class Transformer(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.embed = nn.Conv3d(3, WIDTH, (1, 2, 2), (1, 2, 2))

    def forward(self, video, mask=None):
        x = rearrange(self.embed(video), "b (heads d) t h w -> b heads (t h w) d", heads=2)
        return F.scaled_dot_product_attention(x, x, x, mask)


@pytest.mark.slow
def test_every_source_file_parses_on_python_3_10() -> None:
    """Later versions accept a few forms even so, such as `x[*index]`; ruff and Python 3.10 itself do not."""
    paths = list(Path(oasis.__file__).parent.rglob("*.py"))
    assert len(paths) > 100
    for path in paths:
        ast.parse(path.read_text(encoding="utf-8"), str(path), feature_version=(3, 10))


@pytest.mark.slow
def test_watching_imports_nothing_that_it_does_not_need() -> None:
    code = """
import sys, torch
from oasis import heads
class Model(torch.nn.Module):
    def forward(self, x):
        return torch.nn.functional.scaled_dot_product_attention(x, x, x)
model = Model()
table = heads.HeadTable(model)
with heads.watch(model, table, tokens={"video": (2, 4, 4)}):
    model(torch.randn(1, 2, 32, 8))
table.dataframe()
print(*sys.modules)
"""
    modules = subprocess.run([sys.executable, "-c", code], stdout=subprocess.PIPE, text=True, check=True).stdout.split()
    assert [name for name in modules if name.startswith(tuple(f"oasis.{heavy}" for heavy in HEAVY))] == []


@pytest.mark.slow
@torch.no_grad()
def test_heads_are_measured_saved_plotted_and_routed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    model = Transformer()
    explorer = heads.HeadExplorer(model, "frame")
    with heads.watch(model, explorer):
        model(VIDEO)
    for name in ("heads.csv", "figure.png", "heads.html"):
        explorer.save(name)
    x = rearrange(model.embed(VIDEO), "1 (heads d) t h w -> heads (t h w) d", heads=2)
    frame = torch.arange(TOKENS) // (TOKENS // 2)
    inside = frame[:, None] == frame
    kl = -((x @ x.mT / 8**0.5).softmax(-1) * inside).sum(-1).log().mean(-1)
    assert list(pd.read_csv("heads.csv")["kl_mean"]) == pytest.approx(kl.tolist(), abs=1e-4)
    assert "Transformer" in Path("heads.html").read_text(encoding="utf-8")

    assert main(["plot", "heads.csv"]) == main(["route", "heads.csv", "--rule", "uniform:pattern=frame"]) == 0
    assert Path("heads.png").read_bytes() == Path("figure.png").read_bytes()
    expected, table = model(VIDEO, inside), RoutingTable.load(Path("routing.json"))
    savings = adapters.measure_savings(model, table, lambda: model(VIDEO), rounds=1)
    assert savings.dense_flops - savings.routed_flops == 2 * TOKENS**2 * WIDTH
    adapters.route(model, table, method="hook")
    torch.testing.assert_close(model(VIDEO), expected)


def test_flops_are_counted() -> None:
    count = count_flops(Transformer(), VIDEO)
    assert (count.macs, count.parameters) == (TOKENS * WIDTH * 12 + 2 * TOKENS**2 * WIDTH, WIDTH * 13)
