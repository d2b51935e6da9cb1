"""The experiments in reports/experiments are valid, and that of the OASIS paper has the paper's values."""

from pathlib import Path

import mini_models
import pandas as pd
import pytest
import torch.nn.functional as F

from oasis.benchmark.experiment.file import read_experiment
from oasis.benchmark.leaderboard.reported_rows import read_reported
from oasis.benchmark.method_selection import with_all_methods
from oasis.cli import main
from oasis.data.cards.reported import metric_of_reported_column
from oasis.data.video.target import write_clip

REPORTS = Path(__file__).parents[2] / "reports"
PAPER = REPORTS / "experiments" / "oasis-paper.yaml"


@pytest.mark.parametrize("path", sorted(PAPER.parent.glob("*.yaml")), ids=lambda path: path.stem)
def test_an_experiment_names_only_known_methods(path):
    assert {entry.kind for entry in with_all_methods(read_experiment(path)).methods} == {"model"}


def test_the_papers_values_are_those_of_the_published_table_under_their_metrics():
    published = pd.read_csv(REPORTS / "results/reported/published.csv", dtype=str).query("protocol == 'OASIS'")
    rows = {(row.method, row.dataset): row.values for row in read_reported(PAPER.with_suffix(".csv"))}
    assert len(published) == 6 * len(rows)
    for cell in published.itertuples():
        metric = metric_of_reported_column(cell.metric, "OASIS").measure
        assert rows[cell.method, cell.dataset][metric or "dover@fused"] == cell.value
        assert metric is None or metric in read_experiment(PAPER).metrics


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_one_command_adds_a_column_to_the_papers_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OASIS_WEIGHTS", "none")
    for name in ("UDM10", "SPMCS"):
        frames = mini_models.moving(2, 256, 256)
        for role, step in (("GT", 1), ("LQ", 4)):
            Path("data", name, role).mkdir(parents=True)
            write_clip(Path("data", name, role, "000"), F.avg_pool2d(frames.float(), step).byte(), 25)
    assert main(["bench", "--config", str(PAPER), "--data", "data", "--method", "Ours=bicubic", "--no-timing"]) == 0
    lines = [line.split(" | ") for line in Path("runs/bench/table.md").read_text().splitlines()]
    header = next(line for line in lines if len(line) > 1)
    assert header[2:] == [*(f"{name}§" for name in pd.read_csv(PAPER.with_suffix(".csv"))["method"][:8]), "Ours |"]
    psnr = next(line for line in lines if "UDM10" in line[0] and "PSNR" in line[1])
    assert "25.63" in psnr[-2] and any(character.isdigit() for character in psnr[-1])
