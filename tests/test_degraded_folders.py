"""`oasis degrade` and `oasis datasets prepare` say when they replace copies, or leave them beside others."""

from pathlib import Path

import pytest
from messages import assert_mentions
from mini_models import moving

from oasis import video
from oasis.cli import main


def write_clips(folder: str, names: list[str], seed: int = 0) -> None:
    Path(folder).mkdir(exist_ok=True)
    for name in names:
        video.write_clip(Path(folder, f"{name}.mkv"), moving(2, 16, 16, seed=seed), 25)


@pytest.fixture(autouse=True)
def in_an_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow
def test_degrade_names_what_it_replaces_and_what_stays_beside_it(capsys: pytest.CaptureFixture[str]) -> None:
    def degrade(arguments: str) -> tuple[str, str]:
        assert main(["degrade", *arguments.split(), "--workers", "1"]) == 0
        return capsys.readouterr()

    write_clips("first", ["a", "b"])
    write_clips("second", ["c", "d"])
    degrade("first lq --recipe bi-double")
    out, err = degrade("second lq --recipe bi-double")
    assert "replaces" not in out
    assert err == ""
    out, err = degrade("second lq --recipe bd-pfnl")
    assert out.count("replaces") == out.count("bi-double, seed 0") == 2
    assert_mentions(err, "lq 2 a.mkv bi-double seed 0")


def test_prepare_names_clips_whose_ground_truth_changed(capsys: pytest.CaptureFixture[str]) -> None:
    prepare = ["datasets", "prepare", "vid4", "vid4-bi", "--gt", "GT"]
    write_clips("GT", ["calendar", "city", "foliage", "walk"])
    assert main(prepare) == 0
    assert "replaced" not in capsys.readouterr().out
    write_clips("GT", ["city"], seed=1)
    assert main(prepare) == 0
    last = capsys.readouterr().out.splitlines()[-1]
    assert "replaced" in last and last.endswith(": city")
