"""Numbers that others' code prints are explained by name and options, and wrong numbers are not."""

import re
import shlex
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from messages import assert_mentions
from skimage.metrics import peak_signal_noise_ratio, structural_similarity

from oasis.cli import main
from oasis.core.files import records
from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob
from oasis.data import builtin, opencv
from oasis.data.video.ffmpeg import ffmpeg_with_pipe
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.score.clip import ClipScores
from oasis.score.explain.all_protocols import try_clips
from oasis.score.explain.matching import Finding, Reading, search, value_of
from oasis.score.explain.protocol_search import describe_input, find_protocol
from oasis.score.explain.reported import parse_value
from oasis.score.metrics.meter import Result
from oasis.score.request import ScoreRequest, plan

pytestmark = pytest.mark.slow
Clip = tuple[np.ndarray, np.ndarray]
WINDOW = dict(gaussian_weights=True, sigma=1.5, use_sample_covariance=False, data_range=255)


@pytest.fixture(scope="module")
def clips(pairs: Path) -> list[Clip]:
    """Return outputs and ground truth, "frames h w 3"."""
    folders = [sorted((pairs / part).iterdir()) for part in ("outputs", "gt")]
    return [tuple(np.stack([*frame_arrays(path)]) for path in both) for both in zip(*folders, strict=True)]  # type: ignore[misc]


@pytest.fixture(scope="module")
def reading(pairs: Path) -> Reading:
    return Reading(try_clips(plan(ScoreRequest(outputs=pairs / "outputs", gt=pairs / "gt")), workers=1))


def explained(reading: Reading, **texts: str) -> Finding:
    return search([reading], [parse_value(name, text) for name, text in texts.items()])


def luma(frame: np.ndarray) -> np.ndarray:
    return 16 + frame @ np.array([65.481, 128.553, 24.966]) / 255


def basicsr(one: np.ndarray, two: np.ndarray) -> tuple[float, float]:
    one, two = luma(one), luma(two)
    return peak_signal_noise_ratio(one, two, data_range=255), structural_similarity(one, two, **WINDOW)


def rgb(one: np.ndarray, two: np.ndarray) -> tuple[float, float]:
    return peak_signal_noise_ratio(one, two), structural_similarity(one, two, channel_axis=2)


def rgb_basicsr(one: np.ndarray, two: np.ndarray) -> tuple[float, float]:
    return peak_signal_noise_ratio(one, two), structural_similarity(one, two, channel_axis=2, **WINDOW)


def swapped(one: np.ndarray, two: np.ndarray) -> tuple[float, float]:
    return basicsr(one[..., ::-1], two[..., ::-1])


def by_clips(score: Callable, clips: Sequence[Clip], border: int = 0, ends: int = 0) -> np.ndarray:
    """Return the means of clips, without a border and without frames at both ends."""
    inner = (slice(ends, -ends or None), *(slice(border, -border or None),) * 2)
    frames = ([score(*pair) for pair in zip(output[inner], gt[inner], strict=True)] for output, gt in clips)
    return np.mean([np.mean(scores, axis=0) for scores in frames], axis=0)


@pytest.mark.parametrize(
    ("score", "border", "ends", "expected"),
    [
        (basicsr, 0, 0, ("psnr@y", "ssim@y")),
        (basicsr, 8, 0, ("psnr@y-crop8", "ssim@y-crop8")),
        (basicsr, 4, 1, ("psnr@y-crop4-skip1", "ssim@y-crop4-skip1")),
        (rgb, 0, 0, ("psnr@rgb", "ssim@skimage")),
        (rgb, 0, 2, ("psnr@rgb-skip2", "ssim@skimage-skip2")),
        (swapped, 0, 0, ("psnr@y-bgr", "ssim@y-bgr")),
    ],
)
def test_what_scripts_print_is_explained(
    reading: Reading, clips: list[Clip], score: Callable, border: int, ends: int, expected: tuple[str, str]
) -> None:
    psnr, ssim = by_clips(score, clips, border, ends)
    result = explained(reading, psnr=f"{psnr:.3f}", ssim=f"{ssim:.4f}")
    assert result.explained and result.fitting[0].measures == expected
    assert result.fitting[0].values == pytest.approx((psnr, ssim), abs=2e-5)


def test_the_mean_of_a_squared_error_is_distinguished_from_the_mean_of_frames(
    reading: Reading, clips: list[Clip]
) -> None:
    errors = [np.mean((luma(one) - luma(two)) ** 2) for one, two in clips]
    psnr = np.mean(10 * np.log10(255**2 / np.array(errors)))
    _, ssim = by_clips(basicsr, clips)
    result = search([reading], [parse_value("psnr@y", f"{psnr:.5f}"), parse_value("ssim@y", f"{ssim:.5f}")])
    assert result.fitting[0].measures == ("psnr@y-pooled", "ssim@y")


@pytest.mark.exhaustive
def test_wrong_values_are_not_explained(reading: Reading, clips: list[Clip]) -> None:
    """As other methods have them, near the right ones and far from them; and with any digits."""
    psnr, ssim = by_clips(basicsr, clips)
    random = np.random.default_rng(0)
    cases = [
        {"psnr": f"{psnr + better + more:.2f}", "ssim": f"{ssim + 0.03 * better + 0.01 * more:.4f}"}
        for better, more in zip(random.uniform(-1, 1, 50), random.normal(0, 0.2, 50), strict=True)
    ]
    cases += [{"psnr": f"{random.uniform(20, 40):.2f}"} for _ in range(25)]
    cases += [{"psnr": f"{random.uniform(20, 40):.2f}", "ssim": f"{random.uniform(0.5, 1):.4f}"} for _ in range(25)]
    lucky = [case for case in cases if explained(reading, **case).explained]
    assert len(lucky) <= 5, lucky


def test_few_digits_prove_nothing(reading: Reading, clips: list[Clip]) -> None:
    psnr, _ = by_clips(basicsr, clips, border=8)
    result = explained(reading, psnr=f"{psnr:.1f}")
    assert result.fitting and not result.explained and result.false_match_rate > 0.1


def test_the_command_answers_and_its_own_command_gives_the_reported_values(
    pairs: Path, clips: list[Clip], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("my outputs").symlink_to(pairs / "outputs")
    psnr, ssim = by_clips(basicsr, clips, border=8)
    common = ["score", "my outputs", str(pairs / "gt")]
    assert main([*common, "--printed", f"psnr={psnr:.2f},ssim={ssim:.4f}", "--workers", "1"]) == 0
    output = capsys.readouterr().out
    assert "psnr@y-crop8 and ssim@y-crop8" in output and not Path("runs").exists()
    (line,) = (line for line in output.splitlines() if line.startswith("  oasis score"))
    assert main([*shlex.split(line)[1:], "--out", "again", "--workers", "1"]) == 0
    table = records.read_csv_texts(Path("again/summary.csv"), {"measure": False, "mean": True})
    means = {name: float(mean) for name, mean in table.rows}
    assert means == pytest.approx({"psnr@y-crop8": psnr, "ssim@y-crop8": ssim}, abs=2e-5)


def test_none_says_what_is_nearest_and_how_the_input_was_made(
    pairs: Path, clips: list[Clip], capsys: pytest.CaptureFixture[str]
) -> None:
    psnr, ssim = by_clips(basicsr, clips)
    paths = [str(pairs / part) for part in ("outputs", "gt")]
    values = f"psnr={psnr + 0.3:.4f},ssim={ssim:.4f}"
    assert main(["score", *paths, "--lq", str(pairs / "lq"), "--printed", values, "--workers", "1"]) == 1
    output = " ".join(capsys.readouterr().out.split())
    assert output.startswith("No protocol") and "psnr@y and ssim@y" in output
    assert re.search(r"0\.3000 dB.{0,12}higher", output)
    assert "input" in output


@pytest.mark.parametrize("aligned", [True, False])
def test_what_opencv_reads_of_coarse_chroma_is_explained(
    aligned: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Also where the output is cut, so that it must be aligned, too."""
    gt = builtin.render_clip("chelsea-zoom", frames=4, height=144, width=192, degraded=False).hr
    noisy = np.clip(gt + np.random.default_rng(0).normal(0, 9, gt.shape), 0, 255).astype(np.uint8)
    frames = {"out": noisy if aligned else noisy[:, :136, :184], "gt": gt}
    read = {}
    for name, images in frames.items():
        height, width = images.shape[1:3]
        raw = ["-f", "rawvideo", "-pix_fmt", "rgb24", "-s", f"{width}x{height}", "-i", "pipe:0"]
        with ffmpeg_with_pipe(
            tmp_path, [*raw, "-pix_fmt", "yuv420p", "-crf", "5", str(tmp_path / f"{name}.mp4")]
        ) as pipe:
            pipe.write(np.ascontiguousarray(images).tobytes())
        read[name] = np.stack([*opencv.read_frames(tmp_path / f"{name}.mp4")])
    _, height, width, _ = read["out"].shape
    psnr, ssim = by_clips(rgb_basicsr, [(read["out"], read["gt"][:, :height, :width])])
    paths = [str(tmp_path / f"{name}.mp4") for name in ("out", "gt")]
    assert main(["score", *paths, "--printed", f"psnr={psnr:.4f},ssim={ssim:.5f}", "--workers", "1"]) == 0
    (line,) = (line for line in capsys.readouterr().out.splitlines() if line.startswith("  oasis score"))
    assert "--opencv" in line and "psnr@rgb,ssim@rgb" in line and ("--align" in line) != aligned


def test_a_mean_needs_all_clips_and_a_clip_only_itself(
    pairs: Path, clips: list[Clip], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "001").symlink_to(pairs / "outputs/001")
    (tmp_path / "002.mkv").symlink_to(pairs / "outputs/002.mkv")
    paths = [str(tmp_path), str(pairs / "gt")]
    psnr, ssim = by_clips(basicsr, clips[1:2])
    assert main(["score", *paths, "--printed", f"psnr={psnr:.2f}", "--workers", "1"]) == 2
    assert_mentions(capsys.readouterr().err, "mean output 000")
    values = f"001:psnr={psnr:.2f},001:ssim={ssim:.4f}"
    assert main(["score", *paths, "--printed", values, "--workers", "1"]) == 0
    assert "are psnr@y and ssim@y" in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["--printed", "pnsr=27.24"], "did you mean psnr"),
        (["--printed", "psnr=high"], "psnr is 'high'"),
        (["--printed", "dog:psnr=27.24"], "000, 001, 002"),
        (["--printed", "paper.csv"], "paper.csv: No such file"),
    ],
)
def test_bad_values_are_rejected_before_anything_is_read(
    pairs: Path, arguments: list[str], problem: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["score", str(pairs / "outputs"), str(pairs / "gt"), *arguments]) == 2
    assert problem in capsys.readouterr().err


def test_no_command_is_offered_where_nothing_could_be_tried(pairs: Path, capsys: pytest.CaptureFixture[str]) -> None:
    paths = [str(pairs / part / "000.mkv") for part in ("outputs", "gt")]
    assert main(["score", *paths, "--printed", "dists=0.1", "--workers", "1"]) == 1
    output = " ".join(capsys.readouterr().out.split())
    assert "dists 0.1: not tried" in output and "--metrics" not in output


@pytest.mark.parametrize("clip", ["", "001"])
def test_a_clip_whose_worker_died_is_not_left_out(pairs: Path, monkeypatch: pytest.MonkeyPatch, clip: str) -> None:
    scores, lost = ClipScores(values={"gmsd@pyiqa": Result(value=0.25)}), LostJob("its worker died")
    monkeypatch.setattr(
        dist,
        "run_jobs",
        lambda _, calls, **how: enumerate(lost if one.job.clip == "001" else [scores] for (one,) in calls),
    )
    planned = plan(ScoreRequest(outputs=pairs / "outputs", gt=pairs / "gt"))
    outcome = find_protocol(planned, [replace(parse_value("gmsd", "0.25"), clip=clip)], workers=1)
    assert not outcome.explained and outcome.others[0].problem == str(lost)


def test_a_reported_psnr_may_be_named_with_suffixes(reading: Reading, clips: list[Clip]) -> None:
    psnr, _ = by_clips(basicsr, clips, border=8)
    assert search([reading], [parse_value("psnr@y-crop8", f"{psnr:.4f}")]).fitting[0].measures == ("psnr@y-crop8",)


@pytest.mark.parametrize("values", [{"lpips@alex-every10": 0.25}, {"lpips@alex": 0.25, "lpips@vgg": 0.37}])
def test_every_stated_protocol_of_a_slow_metric_is_tried(
    pairs: Path, monkeypatch: pytest.MonkeyPatch, values: dict[str, float]
) -> None:
    scores = ClipScores(values={name: Result(value=value) for name, value in values.items()})
    monkeypatch.setattr("oasis.score.clip.score_together", lambda outputs: [scores])
    planned = plan(ScoreRequest(outputs=pairs / "outputs", gt=pairs / "gt"))
    outcome = find_protocol(planned, [parse_value(name, str(value)) for name, value in values.items()], workers=1)
    assert outcome.explained and [match.name for match in outcome.others] == list(values)
    swapped = [parse_value(name, str(value)) for name, value in zip(values, reversed(values.values()), strict=True)]
    assert find_protocol(planned, swapped, workers=1).explained == (len(values) == 1)


def test_an_input_of_another_width_is_described_by_its_size(pairs: Path, tmp_path: Path) -> None:
    write_clip(tmp_path / "000.mkv", frames_to_tensor(np.zeros((1, 24, 30, 3), np.uint8)), 25)
    request = ScoreRequest(outputs=pairs / "outputs", gt=pairs / "gt", lq=tmp_path)
    assert "30x24" in describe_input(plan(request))


def test_a_psnr_alone_is_paired_with_its_usual_ssim(reading: Reading, clips: list[Clip]) -> None:
    """psnr@rgb has four partners."""
    psnr, ssim = by_clips(rgb_basicsr, clips)
    candidate = search([reading], [parse_value("psnr@rgb", f"{psnr:.4f}")]).fitting[0]
    assert value_of(candidate, [parse_value("ssim", "0")]) == pytest.approx([ssim], abs=2e-5)
