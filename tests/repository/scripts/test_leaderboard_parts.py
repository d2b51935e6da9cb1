"""The script behind the leaderboard's fragments, on a small stand-in for a published clip."""

from dataclasses import replace

import board_of_parts
import pytest
from messages import raises_about
from mini_models import moving

from oasis.benchmark.leaderboard import rows
from oasis.data.video.target import write_clip


@pytest.mark.slow
@pytest.mark.exhaustive
def test_a_part_has_the_scores_of_a_published_output_with_its_caveats(published, tmp_path, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("alexnet")))
    frames = moving(2, 192, 256)
    write_clip(tmp_path / "gt.mp4", frames, 25)
    write_clip(tmp_path / "output.mp4", frames ^ 1, 25)
    small = {"files": {"REDS4/GT/015.mp4": "gt.mp4"}, "outputs": {"dove": "output.mp4"}, "limit": 2}
    part = replace(board_of_parts.PARTS["reds4-015"], **small)
    monkeypatch.setattr(board_of_parts, "PARTS", {"small": part})
    board_of_parts.benchmark_parts(None, tmp_path / "work", tmp_path / "out", tmp_path)
    stored = rows.load(tmp_path / "out/results", tmp_path / "out/methods")
    assert set(stored.scores["method"]) == {"bicubic", "dove"} and stored.cards["dove"].kind == "published"
    assert set(part.caveats) <= set(stored.conditions["results/measured/dove-reds4-bi+015.csv"].caveats)


@pytest.mark.parametrize(("part", "facts"), [("reds5", "reds5 reds4-015"), ("spmcs", "input.mp4 exist")])
def test_an_unknown_part_or_a_missing_file_is_rejected_before_any_work(part, facts, tmp_path):
    with raises_about(facts):
        board_of_parts.benchmark_parts([part], tmp_path / "work", tmp_path / "out", tmp_path)
    assert not list(tmp_path.iterdir())
