import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from PIL import Image

from oasis.cli import main
from oasis.core.runs.default_folders import MADE_OF, default_folder
from oasis.heads.profile import measure
from oasis.heads.profile.plan import ProfileRequest


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_what_is_made_of_the_same_resumes_and_of_others_gets_a_folder_of_its_own() -> None:
    folders = [default_folder("score-out-gt", [name, "gt"]) for name in ("a/out", "b/out", "a/out", "./b/../b/out")]
    assert [path.as_posix() for path in folders] == ["runs/score-out-gt", "runs/score-out-gt-2"] * 2
    assert default_folder("score-out-gt", ["a/out", "other/gt"]).name == "score-out-gt-3"


def test_a_folder_of_an_earlier_version_is_taken() -> None:
    Path("runs/profile-model").mkdir(parents=True)
    assert default_folder("profile-model", ["model"]).name == "profile-model"
    assert default_folder("profile-model", ["other/model"]).name == "profile-model-2"


def test_a_look_leaves_nothing() -> None:
    assert default_folder("score-out-gt", ["out"], claim=False).name == "score-out-gt"
    assert not Path("runs").exists()


def test_the_note_holds_after_all_of_it_has_moved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("project").mkdir()
    monkeypatch.chdir("project")
    default_folder("score-out-gt", ["out"])
    assert json.loads(Path("runs/score-out-gt", MADE_OF).read_text()) == ["../../out"]
    moved = (tmp_path / "project").rename(tmp_path / "elsewhere")
    monkeypatch.chdir(moved)
    assert default_folder("score-out-gt", ["out"]).name == "score-out-gt"


def test_programs_that_start_together_get_a_folder_each() -> None:
    with ThreadPoolExecutor(16) as threads:
        folders = list(threads.map(lambda number: default_folder("score-out-gt", [f"{number}/out"]), range(16)))
    assert len(set(folders)) == 16


def test_scores_of_other_outputs_stay(capsys: pytest.CaptureFixture[str]) -> None:
    random = np.random.default_rng(0)
    for name in ("a/out", "b/out", "gt"):
        Path(name, "clip").mkdir(parents=True)
        for number in range(2):
            frame = random.integers(0, 256, (32, 48, 3), dtype=np.uint8)
            Image.fromarray(frame).save(Path(name, "clip", f"{number}.png"))
    command = ["--metrics", "psnr@y", "--align", "as-is", "--workers", "1"]
    assert main(["score", "a/out", "gt", *command]) == 0
    first = Path("runs/score-out-gt/scores.csv").read_bytes()
    assert main(["score", "b/out", "gt", *command]) == 0
    assert main(["score", "a/out", "gt", *command]) == 0
    assert Path("runs/score-out-gt/scores.csv").read_bytes() == first
    assert Path("runs/score-out-gt-2/scores.csv").read_bytes() != first


def test_the_profile_of_another_model_of_the_same_name_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    def profile(request: ProfileRequest, out: Path, *_: object) -> SimpleNamespace:
        out.mkdir(parents=True, exist_ok=True)
        (out / "profiles.csv").write_text(request.model)
        (out / "run.json").write_text("{}")
        return SimpleNamespace(counts=dict, ratio=1.0)

    monkeypatch.setattr(measure, "profile", profile)
    for model in ("a/model", "b/model", "a/model"):
        Path(model).mkdir(parents=True, exist_ok=True)
        assert main(["profile", "--model", model, "--patterns", "frame", "--workers", "1"]) == 0
    assert Path("runs/profile-model/profiles.csv").read_text() == "a/model"
    assert Path("runs/profile-model-2/profiles.csv").read_text() == "b/model"
