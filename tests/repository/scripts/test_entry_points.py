"""What a user types wrongly into a profiler gets one sentence and exit status 2, and writes nothing."""

import re
import runpy
import sys
from pathlib import Path

import pytest
from messages import assert_mentions

from oasis.core.files import tables
from oasis.core.files.dataframes import read_csv
from oasis.data import builtin
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor

PROFILERS = Path(__file__).parents[3] / "benchmarks" / "profilers"


def run(monkeypatch: pytest.MonkeyPatch, door: str, *arguments: str) -> int:
    monkeypatch.setattr(sys, "argv", [door, *arguments])
    with pytest.raises(SystemExit) as ended:
        runpy.run_path(str(PROFILERS / door), run_name="__main__")
    assert isinstance(ended.value.code, int)
    return ended.value.code


@pytest.mark.parametrize(
    "door, arguments, facts",
    [
        ("profile_attention.py", ["--grid", "5x24"], "--grid 5x24"),
        ("profile_attention.py", ["--frames", "1,x"], "--frames 1,x"),
        ("profile_attention.py", ["--routing", "nowhere"], "pattern nowhere"),
        ("profile_attention.py", ["--routing", "none.json"], "none.json"),
        ("profile_attention.py", ["--rounds", "0"], "--rounds 0"),
        ("profile_attention.py", ["--spread", "0"], "spread"),
        ("profile_attention.py", ["--threads", "0"], "--threads 0"),
        ("profile_attention.py", ["--dtype", "int8"], "int8"),
        ("profile_model.py", ["--layers", "1"], "layers 1 tiny"),
        ("profile_model.py", ["--layers", "0"], "--layers 0"),
        ("profile_model.py", ["--clip", "17"], "--clip 17"),
        ("profile_attention.py", ["--backend", "ordered", "--routing", "frame", "--frames", ""], "ordered window"),
        ("profile_model.py", ["--graph"], "CUDA graph cpu"),
        ("profile_model.py", ["--fp8"], "fp8 CUDA 8.9"),
        ("profile_model.py", ["--model", "none"], "model 'none'"),
    ],
)
def test_wrong_input_is_one_sentence(
    door: str,
    arguments: list[str],
    facts: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    tmp_path: Path,
) -> None:
    out = tmp_path / "rows.csv"
    assert run(monkeypatch, door, *arguments, "--device", "cpu", "--csv", str(out)) == 2
    error = capsys.readouterr().err
    assert_mentions(error, facts)
    assert error.startswith("error: ") and error.count("\n") == 1
    assert not out.exists()


def test_a_profiler_prints_and_writes(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    out = tmp_path / "new" / "rows.csv"
    small = [
        "--grid",
        "2x4x4",
        "--frames",
        "1",
        "--sizes",
        "",
        "--heads",
        "3",
        "--d",
        "8",
        "--rounds",
        "2",
        "--no-memory",
    ]
    assert run(monkeypatch, "profile_attention.py", *small, "--device", "cpu", "--csv", str(out)) == 0
    output = capsys.readouterr().out
    for expected in ("1x4x4", "of the FLOPs", "MHz", str(out)):
        assert expected in output
    assert ",warm," in out.read_text()
    fingerprint = tables.read_rows(out, tables.Timing)[1]
    assert (fingerprint["heads"], fingerprint["head_dim"]) == (3, 8)
    assert any("of the FLOPs" in finding for finding in fingerprint["findings"])


@pytest.mark.slow
@pytest.mark.exhaustive
def test_no_run_is_shorter_than_the_wait_that_stands_for_a_gpu(tmp_path, monkeypatch, published) -> None:
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("alexnet")))
    clip, out = tmp_path / "clip.mkv", tmp_path / "rows.csv"
    write_clip(clip, frames_to_tensor(builtin.render_clip("chelsea-zoom", frames=3, height=96, width=128).hr), fps=25)
    assert run(monkeypatch, "profile_overlap.py", str(clip), "--height", "144", "--rounds", "1", "--csv", str(out)) == 0
    ratios = [float(value) for name, value in read_csv(out)[["quantity", "value"]].to_numpy() if "run / wait" in name]
    assert len(ratios) == 2 and min(ratios) >= 1


@pytest.mark.slow
@pytest.mark.exhaustive
def test_the_whole_job_gives_the_values_of_the_loop(tmp_path, monkeypatch, capsys, published) -> None:
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("alexnet")))
    clip, out = tmp_path / "clip.mkv", tmp_path / "rows.csv"
    write_clip(clip, frames_to_tensor(builtin.render_clip("chelsea-zoom", frames=2, height=96, width=128).hr), fps=25)
    monkeypatch.chdir(tmp_path)
    assert run(monkeypatch, "profile_whole_job.py", clip.name, "--methods", "2", "--csv", str(out)) == 0
    differences = re.findall(r"@\w+ ([^,\s]+)", capsys.readouterr().out)
    assert len(differences) == 3 and max(map(float, differences)) < 2e-3
    assert list(read_csv(out)["side"]) == ["loop", "bench", "second run"]
