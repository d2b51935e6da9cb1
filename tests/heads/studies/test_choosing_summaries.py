"""Candidates with summary keys are measured with or without gradients, in Python and by `oasis profile`."""

from pathlib import Path

import pytest
import torch
import torch.nn.functional as F
from einops import rearrange
from mini_models import checkpoint, moving
from torch import Tensor, nn

from oasis import adapters, heads
from oasis.attention import candidates as candidate_layers
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.cli import main
from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.heads.profile import summaries
from oasis.heads.profile.summaries import profile_summaries
from oasis.routing import RoutingTable
from oasis.routing.candidates import Candidates

pytestmark = pytest.mark.filterwarnings("ignore:.*(slower than more exact|NO HEAD)")  # on such small grids
TOKENS = {"image": (1, 16, 16)}
INPUT = torch.randn(1, 256, 24, generator=torch.Generator().manual_seed(0))
PATTERN = "window-8x8+summary8"


class Attention(nn.Module):
    """Three heads that write to separate channels, with weights of 0, 1 and 10."""

    def __init__(self, *, causal: bool = False) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.causal = causal
        self.qkv, self.output = nn.Linear(24, 72), nn.Linear(24, 24, bias=False)
        self.output.weight.data = torch.tensor([0.0, 1.0, 10.0]).repeat_interleave(8).diag()

    def forward(self, x: Tensor) -> Tensor:
        q, k, v = rearrange(self.qkv(x), "b n (three heads d) -> three b heads n d", three=3, heads=3)
        attended = F.scaled_dot_product_attention(q, k, v, is_causal=self.causal)
        return self.output(rearrange(attended, "b heads n d -> b n (heads d)"))


@pytest.mark.parametrize("gradients", [True, False])
@torch.no_grad()
def test_errors_are_those_of_changing_each_head(gradients: bool) -> None:
    model = Attention()
    candidates = profile_summaries(model, [lambda: {"sample": model(INPUT)}] * 2, tokens=TOKENS, gradients=gradients)
    assert all(weight.requires_grad and weight.grad is None for weight in model.parameters())
    errors, dense = candidates.rows.query("pattern == @PATTERN").groupby("head")["error"].mean(), model(INPUT)
    for head in range(3):
        with heads.watch(model, heads.change({(0, head): PATTERN}), tokens=TOKENS):
            error = (model(INPUT) - dense).square().mean() / (1 if gradients else dense.square().mean())
        assert errors[head] == pytest.approx(float(error), rel=0.3 if gradients else 1e-3, abs=1e-10)

    table = Candidates(candidates.rows.assign(time=0.5)).route(0.65)
    assert table.layer_patterns(0)[2].kind == "global" and table.layer_patterns(0)[1].summary
    assert adapters.measure_savings(model, table, lambda: model(INPUT), rounds=1, tokens=TOKENS).error < 0.05


def test_summaries_are_timed_and_budgeted_for_the_grid_that_will_run(monkeypatch: pytest.MonkeyPatch) -> None:
    model, timed, attend = Attention(), set(), candidate_layers.attend
    monkeypatch.setattr(summaries, "TIMED_ROUNDS", 1)
    monkeypatch.setattr(candidate_layers, "attend", lambda q, *args: timed.add(q.shape[2]) or attend(q, *args))
    candidates = profile_summaries(model, lambda: model(INPUT), tokens=TOKENS, gradients=False, run_grid=(2, 24, 32))
    table = Candidates(candidates.rows.assign(time=0.5)).route(0.1)
    grid = Grid(2, 24, 32)
    assert timed == {grid.tokens} and list(table.probe["grid"]) == [2, 24, 32]
    pairs = sum(attended_pairs(pattern, grid) for pattern in table.layer_patterns(0))
    assert table.ratio == pytest.approx(pairs / (3 * grid.tokens**2), abs=1e-3) and table.ratio <= 0.1
    assert any(pattern.summary for pattern in table.layer_patterns(0))
    for invalid in ((24, 32), "2x24x32", (0, 1, 1), (1, 2, 2)):
        with pytest.raises(UserError):
            profile_summaries(model, lambda: model(INPUT), tokens=TOKENS, run_grid=invalid)


@pytest.mark.parametrize("lacking", ["gradient", "GiB"])
def test_without_gradients_or_memory_the_output_change_is_used(lacking: str, monkeypatch: pytest.MonkeyPatch) -> None:
    model = Attention()
    if lacking == "GiB":
        monkeypatch.setattr(summaries, "available_memory", lambda: 0)
    forward = torch.no_grad()(model.__call__) if lacking == "gradient" else model
    with pytest.warns(UserWarning, match=lacking):
        candidates = profile_summaries(model, lambda: forward(INPUT), tokens=TOKENS)
    assert candidates.route().probe["statistic"] == "output_change"


def test_what_is_not_supported_is_refused_before_measuring(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(summaries, "_by_clip")
    model, causal = Attention(), Attention(causal=True)
    with pytest.raises(UserError, match="causal"):
        profile_summaries(causal, lambda: causal(INPUT), tokens=TOKENS)
    with pytest.raises(UserError, match="1x1x200"):
        profile_summaries(model, [lambda: model(INPUT), lambda: model(INPUT[:, :200])], tokens="text")
    with pytest.raises(UserError, match="function"):
        profile_summaries(model, [], tokens=TOKENS)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_command_writes_a_routing_that_route_reproduces(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    checkpoint(tmp_path / "model")
    write_clip(tmp_path / "clip.mkv", moving(5, 24, 32), 25)
    command = ["profile", "--model", "model", "--data", "clip.mkv", "--summaries", "--out", "out"]
    for refused in (["--rule", "threshold:tau=1"], ["--backend", "flex"], ["--run-size", "32x48"]):
        assert main([*command, *refused]) != 0 and not Path("out/heads.csv").exists()
    assert main([*command, "--run-size", "5x32x48"]) == 0
    table = RoutingTable.load(Path("out/routing-summaries.json"))
    assert table.ratio <= 0.5 and table.probe["statistic"] == "importance"
    assert list(table.probe["grid"]) == [2, 16, 24]
    assert table.probe["thumbnails"] == RoutingTable.load(Path("out/routing.json")).probe["thumbnails"]
    assert "summary" not in Path("out/routing.json").read_text()
    assert main(["route", "out/summaries.csv", "--out", "again.json"]) == 0
    assert RoutingTable.load(Path("again.json")) == table
