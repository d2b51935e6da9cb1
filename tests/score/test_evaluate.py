"""`oasis.evaluate`, `oasis.verify` and measures of one's own: the digits of the commands, of files and of arrays."""

import doctest
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import torch
from messages import assert_mentions
from PIL import Image

import oasis
from oasis import verification
from oasis.cli import main
from oasis.core.files.dataframes import read_csv
from oasis.data.video.source import frame_arrays
from oasis.score import evaluation, intervals, registry

METRICS = ["psnr@rgb", "ssim@y"]
OWN = """
from pathlib import Path

def error(output, truth):
    with open(Path(__file__).with_name("calls"), "a") as calls:
        calls.write(".")
    return (output.mul_(255) - 255 * truth).abs().mean()

error.lower_better = True
"""


@pytest.fixture(autouse=True)
def in_an_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])


@pytest.fixture(scope="module")
def clips(pairs: Path) -> dict[str, np.ndarray]:
    """Return outputs and ground truth as batches, "b t h w c"."""
    return {
        part: np.stack([np.stack(list(frame_arrays(path))) for path in sorted((pairs / part).iterdir())])
        for part in ("outputs", "gt")
    }


def score(*args: object) -> int:
    return main(["score", "--workers", "1", *map(str, args)])


def read(path: str) -> pd.DataFrame:
    return read_csv(Path(path), converters={"mean": float, "value": float})


@pytest.mark.slow
def test_files_and_arrays_give_the_digits_of_the_command(
    pairs: Path, clips: dict[str, np.ndarray], capsys: pytest.CaptureFixture[str]
) -> None:
    by_name = {"000": clips["outputs"][0], "001": pairs / "outputs" / "001", "002": pairs / "outputs" / "002.mkv"}
    of_files = oasis.evaluate(str(pairs / "outputs"), pairs / "gt", METRICS)
    of_arrays = oasis.evaluate(clips["outputs"], clips["gt"], METRICS)
    by_clip = oasis.evaluate(by_name, pairs / "gt", METRICS, per="clip")
    assert os.listdir() == []
    assert score(pairs / "outputs", pairs / "gt", "--metrics", *METRICS, "--out", "out") == 0
    assert list(of_files["mean"]) == list(of_arrays["mean"]) == list(read("out/summary.csv")["mean"])
    assert list(by_clip["value"]) == list(read("out/scores.csv")["value"])
    _, low, high = intervals.mean_with_interval(by_clip[by_clip["measure"] == "psnr@rgb"].set_index("clip")["value"])
    assert (of_files["low"][0], of_files["high"][0]) == (low, high)
    digits = registry.find("psnr@rgb").digits
    assert f"{low:.{digits}f} to {high:.{digits}f}" in capsys.readouterr().out


FORMS: dict[str, Callable[[np.ndarray], Any]] = {
    "t c h w": lambda clip: torch.from_numpy(clip).permute(0, 3, 1, 2).div(255).requires_grad_(),
    "b c t h w in 16 bits": lambda clip: torch.from_numpy(clip).permute(3, 0, 1, 2)[None].div(255).half(),
    "pictures": lambda clip: [Image.fromarray(frame) for frame in clip],
    "what a pipeline returns": lambda clip: [[Image.fromarray(frame) for frame in clip]],
    "uint16": lambda clip: clip.astype(np.uint16) * 257,
    "overshooting": lambda clip: np.where(clip == 255, 1.2, np.where(clip == 0, -0.2, clip / 255)),
}


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_every_form_of_a_clip_has_the_psnr_of_its_pixels(clips: dict[str, np.ndarray], form: str) -> None:
    output, gt = clips["outputs"][0, :2], clips["gt"][0, :2]
    table = oasis.evaluate(FORMS[form](output), gt, "psnr@rgb", per="frame")
    errors = np.square(output.astype(float) - gt).mean(axis=(1, 2, 3))
    assert list(table["value"]) == pytest.approx(10 * np.log10(255**2 / errors))


@pytest.mark.parametrize(
    ("outputs", "options", "message"),
    [
        (np.full((2, 8, 8, 3), -1.0), {}, "from -1 to -1.*value_range"),
        (np.full((2, 8, 8, 3), 200.0), {}, r"from 200 to 200"),
        (np.full((2, 8, 8, 3), np.nan), {}, "from nan"),
        (np.zeros((2, 8, 8, 3), np.int64), {}, "dtype int64"),
        (np.zeros((2, 16, 8, 8), np.uint8), {}, r"shape \(2, 16, 8, 8\)"),
        ([], {}, "list.*empty"),
        (None, {}, "NoneType"),
        ({"../up": np.zeros((8, 8, 3), np.uint8)}, {}, "name '../up'"),
        ([np.zeros((8, 8, 3)), np.zeros((8, 9, 3))], {}, "frames of 8x8 and 9x8"),
        (np.zeros((8, 8, 3)), {"per": "video"}, "per is 'video'"),
        (np.zeros((8, 8, 3)), {"metrics": ["pnsr"]}, "did you mean psnr"),
        (np.zeros((8, 8, 3)), {"metrics": [lambda a, b, c: 0]}, r"takes \(a, b, c\)"),
        (np.zeros((8, 8, 3)), {"metrics": [lambda a: 0, lambda a: 1]}, "both.*lambda@own-blind"),
        (np.zeros((8, 8, 3)), {"metrics": [lambda a: 0], "workers": 2}, "workers is 2"),
        (np.zeros((8, 8, 3)), {"metrics": [lambda a: a]}, r"shape \(1, 3, 8, 8\)"),
    ],
)
def test_what_does_not_fit_gets_a_message(outputs: Any, options: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        oasis.evaluate(outputs, **options)


@pytest.mark.slow
def test_the_alignment_check_rejects_arrays_and_says_what_would_do(clips: dict[str, np.ndarray]) -> None:
    output, gt = clips["outputs"][0, :, :88], clips["gt"][0]
    with pytest.raises(ValueError, match="align=common"):
        oasis.evaluate(output, gt, "psnr")
    with pytest.warns(UserWarning, match="psnr@y has no value"):
        assert oasis.evaluate(output, gt, "psnr", strict=False)["mean"].isna().all()
    baselines = {"whole": clips["outputs"][0]}
    with pytest.warns(UserWarning, match="lpips@alex has no value.*oasis fetch"):
        table = oasis.evaluate(output, gt, "psnr,lpips", align="common", method="cut", baselines=baselines)
    assert list(table["method"]) == ["cut", "cut", "whole", "whole"]
    assert table["mean"][0] == table["mean"][2]  # of the part that both show


def test_the_caller_keeps_its_threads_and_random_numbers(clips: dict[str, np.ndarray]) -> None:
    threads, state = torch.get_num_threads(), torch.get_rng_state()
    torch.set_num_threads(threads + 1)
    try:
        oasis.evaluate(clips["outputs"][0, :1], metrics=[lambda output: torch.rand(1)])
        assert torch.get_num_threads() == threads + 1 and torch.equal(torch.get_rng_state(), state)
    finally:
        torch.set_num_threads(threads)


def test_functions_in_memory_get_frames_or_the_whole_clip(clips: dict[str, np.ndarray]) -> None:
    def frames(output: torch.Tensor) -> int:
        return len(output)

    frames.whole_clip = True  # type: ignore[attr-defined]
    output, gt = clips["outputs"][0], clips["gt"][0]
    table = oasis.evaluate(output, gt, {"L1": torch.nn.L1Loss(), "colour": frames}).set_index("measure")["mean"]
    error = np.abs(output / 255 - gt / 255).mean()
    assert dict(table) == {"l1@own": pytest.approx(error), "colour@own-blind-clip": 6}


@pytest.mark.slow
def test_a_metric_in_a_file_resumes_until_it_changes(
    pairs: Path, clips: dict[str, np.ndarray], capsys: pytest.CaptureFixture[str]
) -> None:
    Path("My Measure.py").write_text(OWN, encoding="utf-8")
    command = pairs / "outputs", pairs / "gt", "--metrics", "My Measure.py:error", "psnr@pyiqa", "--out", "out"
    assert score(*command) == score(*command) == 0
    assert len(Path("calls").read_text(encoding="utf-8")) == 3 * 6
    means = dict(read("out/summary.csv").set_index("measure")["mean"])
    differences = clips["outputs"].astype(float) - clips["gt"]
    assert means["error@own-lower"] == pytest.approx(np.abs(differences).mean(), rel=1e-5)
    psnr = 10 * np.log10(255**2 / np.square(differences).mean(axis=(2, 3, 4))).mean()
    assert means["psnr@pyiqa"] == pytest.approx(psnr, abs=1e-3)  # though the function changes what it gets
    Path("My Measure.py").write_text(OWN.replace("mean()", "amax()"), encoding="utf-8")
    capsys.readouterr()
    assert score(*command) == 0
    assert_mentions(capsys.readouterr().err, "3 6 cached")
    Path("My Measure.py").unlink()  # tables are read without it
    assert main(["verify", "out/replaced-1/scores.csv", "out/scores.csv"]) == 3
    assert_mentions(capsys.readouterr().out, "error@own-lower code")


def test_a_package_names_its_metric_by_an_entry_point(
    clips: dict[str, np.ndarray], capsys: pytest.CaptureFixture[str]
) -> None:
    Path("site/their_measures-1.dist-info").mkdir(parents=True)
    Path("site/their_measures-1.dist-info/METADATA").write_text("Name: their-measures\nVersion: 1\n", encoding="utf-8")
    points = "[oasis.measures]\nfidelity = their_measures:error\npsnr = their_measures:error\n"
    Path("site/their_measures-1.dist-info/entry_points.txt").write_text(points, encoding="utf-8")
    Path("site/their_measures.py").write_text(OWN, encoding="utf-8")
    sys.path.append(os.path.abspath("site"))
    table = oasis.evaluate(clips["outputs"][0, :1], clips["gt"][0, :1], ["fidelity", "psnr"])
    assert list(table["measure"]) == ["fidelity@own-lower", "psnr@y"]
    assert main(["metrics"]) == 0 and "fidelity: their_measures:error" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("word", "message"),
    [
        ("none.py:error", "none.py: no such file"),
        ("mine.py:eror", "has no attribute 'eror'"),
        ("mine.py:__file__", "is of type str"),
        ("broken.py:error", "SyntaxError"),
        ("no_such_module:error", "No module named"),
    ],
)
def test_a_metric_that_cannot_be_loaded_is_rejected_before_any_work(
    pairs: Path, word: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("mine.py").write_text(OWN, encoding="utf-8")
    Path("broken.py").write_text("def", encoding="utf-8")
    assert score(pairs / "outputs", pairs / "gt", "--metrics", word) == 2
    assert message in capsys.readouterr().err and not Path("runs").exists()


@pytest.mark.slow
def test_verify_says_what_the_command_says(
    pairs: Path, clips: dict[str, np.ndarray], capsys: pytest.CaptureFixture[str]
) -> None:
    nearer = (clips["outputs"] / 510 + clips["gt"] / 510).astype(np.float32)
    oasis.evaluate(nearer, pairs / "gt", "psnr", out="nearer")
    oasis.evaluate(pairs / "outputs", pairs / "gt", "psnr", out="noisy")
    of_arrays = oasis.verify(nearer, clips["outputs"], gt=clips["gt"], metrics="psnr", margin={"psnr": 1})
    of_scores = oasis.verify("nearer", "noisy", margin="psnr=1")
    assert of_arrays.verdicts == of_scores.verdicts and of_arrays.answer == "worse"
    assert main(["verify", "nearer", "noisy", "--margin", "psnr=1"]) == of_scores.status == 1
    assert capsys.readouterr().out.splitlines()[-1] == str(of_scores)


@pytest.mark.slow
@pytest.mark.parametrize("module", [oasis, evaluation, verification], ids=lambda module: module.__name__)
def test_the_examples_in_the_help_run(module: Any) -> None:
    failed, attempted = doctest.testmod(module)
    assert attempted and not failed


def test_a_tilde_in_out_is_the_home_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    gt = np.random.default_rng(0).integers(0, 250, (2, 64, 64, 3), dtype=np.uint8)
    oasis.evaluate(gt + 2, gt, "psnr", out="~/scores")
    assert (tmp_path / "home/scores/scores.csv").is_file() and not Path("~").exists()


def test_a_bug_in_a_metric_is_reported_as_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oasis.score.metrics.pixel.PROTOCOLS", {})
    gt = np.random.default_rng(0).integers(0, 250, (2, 64, 64, 3), dtype=np.uint8)
    with pytest.raises(ValueError, match=r"KeyError.*pixel\.py.*bug"):
        oasis.evaluate(gt + 2, gt, "psnr")
