"""What a user types wrongly into a profiler gets one sentence and exit status 2, and writes nothing."""

import re
import runpy
import sys
from pathlib import Path

import profile_peers
import pytest
from messages import assert_mentions
from mini_models import checkpoint

from oasis.core.files import tables
from oasis.core.files.dataframes import read_csv
from oasis.core.runs.timing.results import TOTAL
from oasis.data import builtin
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.model import cost
from oasis.model.cost.operations import SumLevel, sums_by_level
from oasis.routing.shares import THIRDS, read_or_build_table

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
        ("profile_fp8.py", ["--model", "none"], "model 'none'"),
        ("profile_decoder.py", ["--width", "2", "--latents", "1x1x1", "--graph"], "CUDA graph"),
        ("profile_decoder.py", ["--latents", "2x3"], "--latents 2x3"),
        ("profile_decoder.py", ["--tile", "8"], "--tile 8"),
        ("profile_decoder.py", ["--width", "2", "--overlap", "4"], "tile 8 4"),
        ("profile_decoder.py", ["--width", "0"], "--width 0"),
        ("profile_decoder.py", ["--vae", "none.safetensors"], "none.safetensors"),
        ("profile_model.py", ["--model", "none"], "model 'none'"),
        ("profile_pipeline.py", ["--clip", "none.mp4"], "none.mp4"),
        ("profile_pipeline.py", ["--tile", "0x1x1"], "--tile 0x1x1"),
        ("profile_peers.py", ["--size", "33x180"], "--size 33x180"),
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
    assert run(monkeypatch, "profile_attention.py", *small, "--cold", "--device", "cpu", "--csv", str(out)) == 0
    output = capsys.readouterr().out
    for expected in ("tokens^", "beats dense:", "of the FLOPs", "cold", "MHz", str(out)):
        assert expected in output
    assert ",cold," in out.read_text()
    fingerprint = tables.read_rows(out, tables.Timing)[1]
    assert (fingerprint["heads"], fingerprint["head_dim"]) == (3, 8)
    assert any("of the FLOPs" in finding for finding in fingerprint["findings"])


def test_the_decoder_s_profile_says_first_that_weights_are_random(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    out = tmp_path / "rows.csv"
    small = ["--latents", "2x1x4", "--width", "2", "--tile", "3x3", "--overlap", "1", "--rounds", "1", "--no-memory"]
    assert run(monkeypatch, "profile_decoder.py", *small, "--device", "cpu", "--csv", str(out)) == 0
    output = capsys.readouterr().out
    assert output.startswith("RANDOM WEIGHTS") and "width 2" in output.splitlines()[0]
    assert "latent frame" in output and "seam" in output
    assert tables.read_rows(out, tables.Timing)[1]["weights"] == "RANDOM WEIGHTS"


def test_what_fp8_costs_is_told_for_every_held_out_clip(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    folder = checkpoint(tmp_path / "little", layers=1)
    assert run(monkeypatch, "profile_fp8.py", "--model", str(folder), "--frames", "1", "--device", "cpu") == 0
    lines = [line.split() for line in capsys.readouterr().out.splitlines()]
    means = {" ".join(line[1:-5]): [float(number) for number in line[-4:]] for line in lines if line[-5] == "mean"}
    assert list(means) == ["float32", "fp8", "bfloat16", "bfloat16 with fp8"]
    assert means["float32"][1:] == [0, float("inf"), 0]
    assert 20 < means["fp8"][2] < 90 and 1e-4 < means["fp8"][3] < 0.1  # it differs, and not by much
    assert sum(line[1] == "fp8" for line in lines) == 5


@pytest.mark.exhaustive
def test_methods_side_by_side_begin_with_what_they_are_not_and_ours_are_counted_as_shapes_say(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    out = tmp_path / "rows.csv"
    small = ["--small", "--size", "9x8x12", "--rounds", "2", "--device", "cpu"]
    assert run(monkeypatch, "profile_peers.py", *small, "--no-memory", "--csv", str(out)) == 0
    first, *_, last = capsys.readouterr().out.splitlines()
    assert first.startswith("RANDOM WEIGHTS") and last == str(out)
    rows, fingerprint = tables.read_rows(out, tables.Timing)
    names = list(profile_peers.network_builders(small=True))
    expected = {TOTAL: "total", "encode": "unshuffle", "transformer": "dit", "decode": "decoder"}
    assert [(row.subject, row.phase) for row in rows] == [(name, phase) for name in names for phase in expected]
    assert {row.baseline for row in rows} == {names[0]} and fingerprint["not timed"] == {}
    assert set(fingerprint["kernels"]) == set(fingerprint["flops"]) == set(fingerprint["parameters"]) == set(names)
    for total, *steps in zip(*[iter(rows)] * 4, strict=True):
        assert sum(row.p50 for row in steps) == pytest.approx(total.p50, rel=0.5)
    for name, table in zip(names, (None, read_or_build_table(THIRDS, profile_peers.SMALL.name, 2, 12)), strict=False):
        counted = sums_by_level(cost.operations(profile_peers.SMALL, (9, 8, 12), table))
        assert fingerprint["flops"][name] == {
            step: counted[SumLevel(phase)].executed for step, phase in expected.items()
        }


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
    assert run(monkeypatch, "profile_whole_job.py", str(clip), "--methods", "2", "--csv", str(out)) == 0
    differences = re.findall(r"@\w+ ([^,\s]+)", capsys.readouterr().out)
    assert len(differences) == 3 and max(map(float, differences)) < 2e-3
    assert list(read_csv(out)["side"]) == ["loop", "bench", "second run"]
