"""Outputs with a fault put in, scored by us and by those who know the answer: both agree, or we refuse and say why.

Who knows: NumPy, scikit-image, and the official packages of the measures. Faults are in `faults.py`.
"""

import json
import re
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
import pytest
import torch

pytest.importorskip("cv2", exc_type=ImportError)

from faults import FAULTS, WHOLE, Part, Video, cut, make_video, noisy, save
from messages import assert_mentions
from skimage.metrics import peak_signal_noise_ratio, structural_similarity

from oasis.cli import main
from oasis.core.files.tables import Score
from oasis.score.request import ScoreRequest
from oasis.score.scoring import score_method

pytestmark = pytest.mark.slow
Picture = np.ndarray
Judge = Callable[[Picture, Picture], float]


def luma(frame: Picture) -> Picture:
    return 16 + frame.astype(float) @ (65.481, 128.553, 24.966) / 255


def psnr_of_luma(one: Picture, two: Picture) -> float:
    return float(10 * np.log10(255**2 / np.mean((luma(one) - luma(two)) ** 2)))


def ssim(one: Picture, two: Picture, channel: int | None = None) -> float:
    options = {"gaussian_weights": True, "sigma": 1.5, "use_sample_covariance": False, "data_range": 255}
    return float(structural_similarity(one, two, channel_axis=channel, **options))


def official(name: str) -> Judge:
    import pyiqa  # slow to import

    metric = pyiqa.create_metric(name, device="cpu")

    def reference_metric(one: Picture, two: Picture) -> float:
        tensors = (torch.from_numpy(np.ascontiguousarray(item)).permute(2, 0, 1)[None] / 255 for item in (one, two))
        return float(metric(*tensors))

    return reference_metric


QUICK: dict[str, Judge] = {
    "psnr@y": psnr_of_luma,
    "psnr@rgb": lambda one, two: float(peak_signal_noise_ratio(two, one, data_range=255)),
    "ssim@y": lambda one, two: ssim(luma(one), luma(two)),
}
ALL: dict[str, Callable[[], Judge]] = {
    **{name: lambda function=function: function for name, function in QUICK.items()},  # type: ignore[misc]
    "ssim@rgb": lambda: lambda one, two: ssim(one, two, 2),
    "psnr@pyiqa-y": lambda: official("psnry"),
    "ssim@pyiqa": lambda: official("ssim"),
    "gmsd@pyiqa": lambda: official("gmsd"),
}


def scored(output: Video, gt: Video, folder: Path, metrics: Sequence[str], align: str) -> list[Score]:
    """Score a clip from files, as the command does."""
    request = ScoreRequest(
        outputs=save(output, folder / "out"), gt=save(gt, folder / "gt"), metrics=",".join(metrics), align=align
    )
    return list(score_method(request, folder / "scores").scores)


def wrong(rows: list[Score], cause: str, output: Video, gt: Video, oracles: dict[str, Judge]) -> str:
    """Return what is wrong with the answer, "" if it agrees with all judges or refuses and names the cause."""
    if cause:
        message = {f"{row.status}: {row.reason}" for row in rows}
        return (
            "" if all(re.search(f"failed: .*({cause})", item) for item in message) else f"should be refused; {message}"
        )
    for row in rows:
        if row.status != "ok" or row.value is None:
            return f"should be scored; {row.reason}"
        expected = np.mean([oracles[row.measure](one, two) for one, two in zip(output, gt, strict=True)])
        if abs(row.value - expected) > (0.01 if row.measure.startswith("psnr") else 1e-3):
            return f"{row.measure} is {row.value}, by others {expected}"
    return ""


def problems_of(name: str, seed: int, oracles: dict[str, Judge], folder: Path) -> dict[str, str]:
    """Return by policy what is wrong with the answer to a fault, "" where nothing is."""
    random = np.random.default_rng([seed, *name.encode()])
    gt = make_video(seed)
    faulty = FAULTS[name](gt, noisy(gt, random), random)
    cases: dict[str, tuple[str, Part, Part]] = {"none": (faulty.cause, WHOLE, WHOLE)}
    cases |= {policy: ("", *parts) for policy, parts in faulty.fits.items()}
    result = {}
    for number, (policy, (cause, displayed, recorded)) in enumerate(cases.items()):
        rows = scored(faulty.output, gt, folder / f"{seed}-{number}", list(oracles), policy)
        result[policy] = wrong(rows, cause, cut(faulty.output, displayed), cut(gt, recorded), oracles)
    return result


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    "name",
    ["none", "a frame repeated, the last lost", "moved halfway", "stands still for a frame", "cropped", "pale"],
)
def test_a_faulty_output_is_scored_rightly_or_refused(name: str, tmp_path: Path) -> None:
    problems = problems_of(name, len(name), QUICK, tmp_path)
    assert not any(problems.values()), problems


@pytest.mark.parametrize("repeat", [0, pytest.param(1, marks=pytest.mark.exhaustive)])
@pytest.mark.parametrize("name", FAULTS)
@pytest.mark.sampled(9)
def test_every_fault_in_several_videos_with_all_metrics(name: str, repeat: int, tmp_path: Path) -> None:
    oracles = {metric: make() for metric, make in ALL.items()}
    seed = (list(FAULTS).index(name) + 2 * repeat) % 4  # the faults take turns on four videos
    problems = problems_of(name, seed, oracles, tmp_path)
    assert not any(problems.values()), json.dumps(problems, indent=1)


RUNS = ("dense", "again", "sparse")
NAMES = {  # as generated videos are called: by prompt, seed, and when they were ready
    "prompts": "{prompt}{seed}",
    "several seeds": "{prompt}_seed{seed}",
    "several seeds, with times": "{prompt}_{seed}_2025022{run}_1{run}351{number}",
    "several seeds, and ids": "{number}{run}_{prompt}_seed{seed}_{run}f9a0c1{number}",
    "times in place of seeds": "{prompt}_2025022{run}_1{run}351{number}",
}


def generated(names: str, folder: Path) -> dict[str, float]:
    """Write two seeds of two prompts by three runs; return by run the mean PSNR of luma against the first."""
    likeness = {name: list[float]() for name in RUNS}
    for number, (prompt, seed) in enumerate((prompt, seed) for prompt in ("a_cat", "a_boat") for seed in (1, 2)):
        gt = make_video(number)
        for run_number, name in enumerate(RUNS):
            frames = noisy(gt, np.random.default_rng([number, run_number]))
            first = frames if name == "dense" else first
            likeness[name].append(np.mean([psnr_of_luma(*pair) for pair in zip(frames, first, strict=True)]))
            called = NAMES[names].format(prompt=prompt, seed=seed, run=run_number, number=number)
            save(frames, folder / name / called)
    return {name: float(np.mean(values)) for name, values in likeness.items()}


@pytest.mark.sampled(3)
@pytest.mark.filterwarnings("ignore:divide by zero")
@pytest.mark.parametrize("names", NAMES)
def test_verify_compares_the_same_seeds_or_says_what_to_do(
    names: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    likeness = generated(names, tmp_path)
    monkeypatch.chdir(tmp_path)
    status = main(["verify", "dense", "sparse", "--again", "again", "--metrics", "psnr@y", "--json", "--workers", "1"])
    output = capsys.readouterr()
    if names == "times in place of seeds":  # nobody can know which belong together
        assert status == 2
        assert_mentions(output.err, "--names")
        return
    (result,) = json.loads(output.out)["measures"]
    assert result["clips"] == 4
    assert result["loss"] == pytest.approx(likeness["again"] - likeness["sparse"], abs=0.01)


def test_joined_tables_are_compared_as_one_or_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """As `cat a/scores.csv b/scores.csv` makes one of two, with the header in the middle."""
    monkeypatch.chdir(tmp_path)
    losses = []
    for number in range(2):
        gt = make_video(number)
        save(gt, tmp_path / f"gt{number}/clip{number}")
        outputs = [noisy(gt, np.random.default_rng([number, run_number])) for run_number in range(2)]
        losses.append(np.subtract(*(np.mean([*map(psnr_of_luma, item, gt)]) for item in outputs)))
        for name, frames in zip(("base", "fast"), outputs, strict=True):
            save(frames, tmp_path / f"{name}{number}/clip{number}")
            arguments = ["--metrics", "psnr@y", "--method", name, "--workers", "1", "--out", f"{name}{number}.csv"]
            assert main(["score", f"{name}{number}", f"gt{number}", *arguments]) == 0
    for name in ("base", "fast"):
        Path(f"{name}.csv").write_bytes(b"".join(Path(f"{name}{number}.csv").read_bytes() for number in range(2)))
    capsys.readouterr()
    status = main(["verify", "base.csv", "fast.csv", "--margin", "psnr=0.1", "--json"])
    output = capsys.readouterr()
    if output.out:
        (result,) = json.loads(output.out)["measures"]
        assert result["clips"] == 2 and result["loss"] == pytest.approx(np.mean(losses), abs=0.01)
    else:
        assert status == 2 and re.search("header|second table", output.err), output.err
