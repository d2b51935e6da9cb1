"""Users' files that lie where a command would write: refused in one sentence before any work, and left as they are."""

import re
import runpy
import sys
from pathlib import Path

import pytest
from head_tables import drawn, write

from oasis.cli import main

ROOT = Path(__file__).parents[2]
NOTES = "my own notes, 3.5\n"


@pytest.fixture
def workspace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a folder, the current one, with head statistics and files of a user."""
    write(tmp_path / "heads.csv", drawn(0, 3))
    names = ["site/index.html", "notes.csv", "package.json", "dense_layers.json", "work/harm/index.html"]
    names += ["scratch/outputs/a.png", "paper/table.tex", "paper/methods/net.py", "experiment/stages.json"]
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(NOTES)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def state(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    ("command", "named"),
    [
        ("route heads.csv --out package.json", "package.json"),
        ("route heads.csv --dense-layers 1 --out new.json", "dense_layers.json"),
        ("flops --csv notes.csv", "notes.csv"),
        ("flops --csv heads.csv", "heads.csv"),
        ("stability heads.csv --out site", "site"),
        ("profile --out site", "site"),
        ("study --work new --out site", "site"),
        ("redundancy --out site", "site"),
        ("harm --out work/harm", "work/harm"),
        ("harm --out .", "."),
        ("ablate routing --work new --shards site --out notes.csv", "notes.csv"),
        ("bench --out site", "site"),
        ("bench --out paper", "paper"),
        ("bench --work scratch", "scratch/outputs"),
        ("ablate routing --work scratch --shards site", "scratch/outputs"),
        ("train --out experiment", "experiment"),
        ("shards --out site", "site"),
        ("train --out site", "site"),
    ],
)
def test_a_command_replaces_no_file_of_a_user(
    workspace: Path, capsys: pytest.CaptureFixture[str], command: str, named: str
) -> None:
    before = state(workspace)
    assert main(command.split()) == 2
    assert re.search(rf"error: {re.escape(named)}:? .*already", capsys.readouterr().err)
    assert state(workspace) == before


@pytest.mark.parametrize(
    "command",
    [
        "profile_model --model random-tiny --layers 1 --clip 5x16x24 --csv notes.csv",
        "profile_overlap site --csv notes.csv",
    ],
)
def test_a_profiler_replaces_no_file_of_a_user(
    workspace: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    name, *arguments = command.split()
    monkeypatch.setattr(sys, "argv", [name, *arguments])
    monkeypatch.setattr(sys, "path", [*sys.path])
    with pytest.raises(SystemExit) as ended:
        runpy.run_path(str(next(ROOT.glob(f"benchmarks/*/{name}.py"))), run_name="__main__")
    assert ended.value.code == 2 and re.search(r"error: notes\.csv:? .*already", capsys.readouterr().err)
    assert (workspace / "notes.csv").read_text() == NOTES


@pytest.mark.slow
@pytest.mark.parametrize("command", ["route heads.csv --dense-layers 1 --out new/a.json", "flops --csv new/b.csv"])
def test_what_a_command_made_is_made_anew(workspace: Path, command: str) -> None:
    (workspace / "new").mkdir()
    assert main(command.split()) == main(command.split()) == 0
