"""The tutorial notebook runs from top to bottom in an empty folder."""

import json
from pathlib import Path

import pytest
from bench_methods import use_cost_size

NOTEBOOK = Path(__file__).parents[2] / "docs" / "tutorial.ipynb"


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time", "warm_processes", "clips_made_once")
def test_the_tutorial_ends_with_a_figure_a_smaller_model_and_a_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    use_cost_size(monkeypatch, "2x24x32")
    monkeypatch.setattr("oasis.benchmark.leaderboard.figures.write_plots", lambda *_: [])
    names = {"__name__": "tutorial"}
    for cell in json.loads(NOTEBOOK.read_text(encoding="utf-8"))["cells"]:
        if cell["cell_type"] == "code":
            exec("".join(cell["source"]), names)
    full, fast = (sum(item.numel() for item in names[name].parameters()) for name in ("net", "fast"))
    assert fast < 0.8 * full
    assert (tmp_path / "redundancy.pdf").read_bytes().startswith(b"%PDF")
    assert "fast" in (tmp_path / "table.tex").read_text(encoding="utf-8")
