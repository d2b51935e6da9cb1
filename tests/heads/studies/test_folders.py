"""No folder mixes or replaces results of another command, model, data or run without a word."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from messages import assert_mentions
from mini_models import checkpoint, moving

from oasis.cli import main
from oasis.data.video.target import write_clip
from oasis.heads.profile.measure import find_or_write_profile
from oasis.heads.profile.plan import ProfileRequest
from oasis.routing.heads import read_heads

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("undrawn", "quick", "workspace")]
SMALL = "--model little --frames 5 --crop 16x16 --patterns frame,window-4x4 --device cpu --workers 1"
REQUEST = ProfileRequest(model="little", data="a.mkv", patterns=("frame", "window-4x4"))


@pytest.fixture
def workspace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in a folder with a model and two clips."""
    monkeypatch.chdir(tmp_path)
    checkpoint(Path("little"))
    for seed, name in enumerate(("a.mkv", "b.mkv")):
        write_clip(Path(name), moving(5, 16, 16, seed=seed), 25)


@pytest.fixture
def no_page(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave out the page of a profile, which takes most of its time."""
    monkeypatch.setattr("oasis.heads.profile.page.write_page", lambda folder: None)


def oasis(command_line: str) -> int:
    return main(command_line.split())


def contents(folder: str) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in Path(folder).iterdir() if path.is_file()}


@pytest.mark.usefixtures("no_page")
def test_other_clips_get_a_folder_of_their_own() -> None:
    assert [oasis(f"profile {SMALL} --data {name}.mkv") for name in "aba"] == [0, 0, 0]
    clips = [read_heads(path)["clip"][0] for path in sorted(Path("runs").rglob("heads.csv"))]
    assert clips == ["a", "b"]


def test_replaced_results_are_moved_aside_completely(capsys) -> None:
    assert oasis(f"profile {SMALL} --data a.mkv --steps 900,100 --out mine") == 0
    before = contents("mine")
    Path("mine/notes.txt").write_text("mine")
    assert oasis(f"profile {SMALL} --data b.mkv --out mine") == 0
    assert_mentions(capsys.readouterr().err, "warning: heads.csv mine/replaced-1")
    assert contents("mine/replaced-1") == before
    assert set(contents("mine")) == set(before) - {"density.csv"} | {"notes.txt"}


def test_harm_measured_elsewhere_does_not_meet_the_routing_of_the_run_before(capsys) -> None:
    harm = f"harm {SMALL} --pairs 0 --out mine"
    assert oasis(f"{harm} --data a.mkv --work a") == oasis("route mine/heads.csv") == 0
    assert oasis(f"{harm} --data b.mkv --work b") == 0
    assert "mine/replaced-1" in capsys.readouterr().err
    assert "routing.json" in contents("mine/replaced-1") and "routing.json" not in contents("mine")
    assert oasis("plot mine") == 0


@pytest.mark.parametrize(
    "command", ["profile", "harm", "study", "redundancy", "stability a/heads.csv", "frontier --harms harms"]
)
def test_results_of_another_command_are_refused(command: str, capsys) -> None:
    if "frontier" in command:
        assert oasis(f"harm {SMALL} --pairs 0 --data a.mkv --out harms") == 0
    Path("mine/work").mkdir(parents=True)
    for name in ("recall.csv", "chapter.json"):
        Path("mine", name).write_text("kept")
    assert oasis(f"{command} --out mine") == 2
    assert_mentions(capsys.readouterr().err, "mine `oasis recall`")
    assert contents("mine") == {"recall.csv": b"kept", "chapter.json": b"kept"}


@pytest.mark.usefixtures("no_page")
def test_route_says_that_it_replaces_another_routing(capsys) -> None:
    assert oasis(f"profile {SMALL} --data a.mkv --rule uniform:pattern=frame --out mine") == 0
    assert oasis("route mine/heads.csv --rule uniform:pattern=frame") == 0
    assert "replac" not in capsys.readouterr().err
    assert oasis("route mine/heads.csv --rule uniform:pattern=global") == 0
    assert_mentions(capsys.readouterr().err, "replac routing")


def test_pages_need_sections_but_no_study(capsys) -> None:
    assert oasis("study --pages") == 2 and not Path("runs").exists()
    assert "oasis study --out runs/study-tiny" in capsys.readouterr().err
    assert oasis(f"profile {SMALL} --data a.mkv --out runs/study-tiny/profile") == 0
    assert oasis("study --pages") == 0 and Path("runs/study-tiny/index.html").exists()
    assert oasis("study") == 2
    assert_mentions(capsys.readouterr().err, "runs/study-tiny/profile weights")


@pytest.mark.filterwarnings("ignore:kept.*replaced-")
@pytest.mark.usefixtures("no_page")
def test_a_profile_is_found_again_unless_its_routing_has_changed() -> None:
    find_or_write_profile(REQUEST, Path("kept"))
    written = Path("kept/run.json").stat().st_ino
    assert find_or_write_profile(replace(REQUEST, command="another"), Path("kept")) == Path("kept/heads.csv")
    assert Path("kept/run.json").stat().st_ino == written
    routing = Path("kept/routing.json").read_bytes()
    assert oasis("route kept/heads.csv --rule uniform:pattern=global") == 0
    assert Path("kept/routing.json").read_bytes() != routing
    find_or_write_profile(REQUEST, Path("kept"))
    assert Path("kept/routing.json").read_bytes() == routing


@pytest.mark.sampled(3)
@pytest.mark.filterwarnings("ignore:kept.*replaced-")
@pytest.mark.parametrize("other", ["weights", "pixels", "frames", "queries", "patterns", "damaged", "earlier"])
@pytest.mark.usefixtures("no_page")
def test_the_profile_of_something_else_is_never_found(other: str) -> None:
    find_or_write_profile(REQUEST, Path("kept"))
    changes = {"frames": {"frames": 1}, "queries": {"queries": 2}, "patterns": {"patterns": ("window-2x2",)}}
    request = replace(REQUEST, **changes.get(other, {}))
    if other in ("weights", "earlier"):
        shutil.rmtree("little")
        checkpoint(Path("little"), seed=1)
    if other == "pixels":
        shutil.copy("b.mkv", "a.mkv")
    if other == "damaged":
        Path("kept/heads.csv").write_text("")
    if other == "earlier":
        Path("kept/run.json").write_text(json.dumps({"model": "little"}))
        Path("kept/kept.json").unlink()
    request = replace(request, rule="uniform:pattern=global") if other == "frames" else request
    result, expected = (find_or_write_profile(request, Path(folder)) for folder in ("kept", "new"))
    assert result.read_bytes() == expected.read_bytes()
