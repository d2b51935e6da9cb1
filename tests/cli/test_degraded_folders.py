"""`oasis degrade` and `oasis datasets prepare` mix no recipes, and say when they replace copies."""

from pathlib import Path

import pytest
from messages import assert_mentions
from mini_models import moving

from oasis.cli import main
from oasis.data.video.target import write_clip


def write_clips(folder: str, names: list[str], seed: int = 0) -> None:
    Path(folder).mkdir(exist_ok=True)
    for name in names:
        write_clip(Path(folder, f"{name}.mkv"), moving(2, 16, 16, seed=seed), 25)


@pytest.fixture(autouse=True)
def in_an_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    "other", ["second lq --recipe bd-pfnl", "first lq --recipe bd-pfnl", "second/c.mkv lq --seed 1"]
)
def test_degrade_refuses_to_mix_recipes_before_it_writes(other: str, capsys: pytest.CaptureFixture[str]) -> None:
    def degrade(arguments: str) -> int:
        return main(["degrade", "--recipe", "bi-double", *arguments.split(), "--workers", "1"])

    write_clips("first", ["a", "b"])
    write_clips("second", ["c", "d"])
    assert degrade("first lq") == 0
    before = {path: path.read_bytes() for path in Path("lq").iterdir()}
    assert degrade(other) == 2
    assert_mentions(capsys.readouterr().err, "lq a.mkv bi-double seed 0 another folder")
    assert {path: path.read_bytes() for path in Path("lq").iterdir()} == before
    assert degrade("second lq") == 0


def test_prepare_names_clips_whose_ground_truth_changed(capsys: pytest.CaptureFixture[str]) -> None:
    prepare = ["datasets", "prepare", "vid4", "vid4-bi", "--gt", "GT"]
    write_clips("GT", ["calendar", "city", "foliage", "walk"])
    assert main(prepare) == 0
    assert "replaced" not in capsys.readouterr().out
    write_clips("GT", ["city"], seed=1)
    assert main(prepare) == 0
    last = capsys.readouterr().out.splitlines()[-1]
    assert "replaced" in last and last.endswith(": city")
