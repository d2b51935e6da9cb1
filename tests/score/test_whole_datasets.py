"""Whole sets, as people have them: clips of several sizes and lengths, several methods, single images, any names."""

import functools
import os
import shutil
from collections import Counter
from pathlib import Path

import numpy as np
import pytest
from messages import raises_about
from PIL import Image

from oasis.cli import main
from oasis.core.files import tables
from oasis.core.files.tables import Score
from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob
from oasis.data import builtin
from oasis.data.video.source import frame_arrays
from oasis.score.request import ScoreRequest, plan

SIZES = {"car": (4, 94, 126), "park": (6, 78, 110)}
"""Frames, height and width of the ground truth, which neither 8 nor 4 divides."""


def save(folder: Path, frames: np.ndarray) -> None:
    folder.mkdir(parents=True)
    for number, frame in enumerate(frames):
        Image.fromarray(frame).save(folder / f"{number:08d}.png")


@functools.cache
def frames_of(clip: str) -> np.ndarray:
    return builtin.render_clip(
        "coffee-turn" if clip == "car" else "flower-turn", frames=8, height=96, width=128, degraded=False
    ).hr


def write_gt(root: Path) -> Path:
    for clip, (frames, height, width) in SIZES.items():
        save(root / clip, frames_of(clip)[:frames, :height, :width])
    return root


def outputs(root: Path, *, max_frames: int = 8, multiple: int = 1, first: int = 0, noise: int = 4) -> Path:
    """Write outputs that begin at frame `first`, cropped to a multiple, with noise, which makes their scores."""
    generator = np.random.default_rng(noise)
    for clip, (frames, height, width) in SIZES.items():
        selected = frames_of(clip)[
            first : min(frames, max_frames), : height // multiple * multiple, : width // multiple * multiple
        ]
        save(
            root / clip,
            (selected + generator.integers(-noise, noise + 1, selected.shape)).clip(0, 255).astype(np.uint8),
        )
    return root


def psnr(
    output: Path, reference: Path, rows: slice = slice(None), columns: slice = slice(None), first: int = 0
) -> float:
    """Return the mean PSNR of RGB over the frames that both have, in the part of the reference that both show."""
    frames = [np.asarray(Image.open(path)).astype(float) for path in sorted(output.iterdir())]
    recorded = [np.asarray(Image.open(path)).astype(float) for path in sorted(reference.iterdir())][first:]
    pairs = [
        (a[rows, columns], b[: len(a), : a.shape[1]][rows, columns]) for a, b in zip(frames, recorded, strict=False)
    ]
    return float(np.mean([10 * np.log10(255**2 / np.mean((a - b) ** 2)) for a, b in pairs]))


def scored(out: Path) -> dict[str, Score]:
    return {row.clip: row for row in tables.read_rows(out / "scores.csv", Score)[0]}


def score(*args: object, metrics: str = "psnr@rgb") -> int:
    return main(["score", *map(str, args), "--metrics", metrics, "--workers", "1"])


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"multiple": 8}, {"max_frames": 3}, {"first": 1}])
def test_one_advice_fits_all_clips_of_a_set(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], options: dict[str, int]
) -> None:
    ours, gt = outputs(tmp_path / "ours", **options), write_gt(tmp_path / "gt")
    assert score(ours, gt, "--out", tmp_path / "refused") == 1
    advised = {row.reason.rsplit("--align ", 1)[1] for row in scored(tmp_path / "refused").values() if row.reason}
    assert advised == {"common"}
    assert score(ours, gt, "--align", "common", "--out", tmp_path / "out") == 0
    for clip, row in scored(tmp_path / "out").items():
        assert row.value == pytest.approx(psnr(ours / clip, gt / clip, first=options.get("first", 0)))
        assert row.frames == len(list((ours / clip).iterdir()))


@pytest.mark.slow
def test_a_frame_more_leaves_out_no_frame_of_longer_clips(tmp_path: Path) -> None:
    gt = write_gt(tmp_path / "gt")
    for clip, (frames, height, width) in SIZES.items():
        save(tmp_path / "ours" / clip, frames_of(clip)[: frames + 1, :height, :width] // 2 * 2)
    assert score(tmp_path / "ours", gt, "--align", "common", "--out", tmp_path / "out") == 0
    assert {clip: row.frames for clip, row in scored(tmp_path / "out").items()} == {"car": 4, "park": 6}


@pytest.mark.slow
def test_several_methods_are_scored_on_what_all_of_them_show(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    results, gt = tmp_path / "results", write_gt(tmp_path / "gt")
    outputs(results / "whole")
    outputs(results / "eight", multiple=8, noise=6)
    outputs(results / "late", first=1, noise=8)
    assert score(results, gt, "--out", tmp_path / "each") == 1  # two are refused, as they are alone
    assert scored(tmp_path / "each" / "whole")["car"].value == pytest.approx(
        psnr(results / "whole" / "car", gt / "car")
    )
    decoded: list[Path] = []
    decode = frame_arrays
    monkeypatch.setattr(
        "oasis.score.decoded.frame_arrays", lambda path, **options: decoded.append(path) or decode(path, **options)
    )
    assert score(results, gt, "--align", "common", "--out", tmp_path / "all") == 0
    times = Counter(path for path in decoded if results in path.parents)
    assert [*times.values()] == [2] * 6  # to know what it shows, and to be scored, however many there are
    rows, columns = slice(88), slice(120)
    result = scored(tmp_path / "all" / "late")["car"]
    assert result.value == pytest.approx(psnr(results / "late" / "car", gt / "car", rows, columns, first=1))
    capsys.readouterr()
    for other in ("eight", "late"):
        assert main(["verify", *(str(tmp_path / "all" / name / "scores.csv") for name in ("whole", other))]) == 0
    assert "whole" in capsys.readouterr().out
    with raises_about("several eight late whole"):
        plan(ScoreRequest(outputs=results, gt=gt))
    assert score(results, gt, "--out", tmp_path / "one.csv") == 2


@pytest.mark.slow
def test_clips_that_hold_the_methods_are_read_as_well(tmp_path: Path) -> None:
    gt = write_gt(tmp_path / "gt")
    for method, noise in (("ours", 2), ("theirs", 6)):
        outputs(tmp_path / method, noise=noise)
        for clip in SIZES:
            shutil.move(tmp_path / method / clip, tmp_path / "results" / clip / method)
    assert score(tmp_path / "results", gt, "--out", tmp_path / "out") == 0
    values = {method: scored(tmp_path / "out" / method)["park"].value or 0 for method in ("ours", "theirs")}
    assert values["ours"] > values["theirs"] + 5


def test_single_images_are_clips_of_one_frame(tmp_path: Path) -> None:
    names = {"baby": (64, 64), "bird": (72, 80), "woman": (88, 56)}
    for folder, step in (("gt", 1), ("ours", 4)):
        (tmp_path / folder).mkdir()
        for name, (height, width) in names.items():
            Image.fromarray(frames_of("car")[0, :height, :width] // step * step).save(tmp_path / folder / f"{name}.png")
    assert score(tmp_path / "ours", tmp_path / "gt", "--out", tmp_path / "out") == 0
    result = scored(tmp_path / "out")
    assert list(result) == list(names)
    wrong = frames_of("car")[0, :72, :80].astype(float) % 4
    assert result["bird"].value == pytest.approx(10 * np.log10(255**2 / np.mean(wrong**2)))


@pytest.mark.slow
@pytest.mark.parametrize("name", [b"\xc6\xfb\xb3\xb5", "Straße".encode("latin-1"), b"=1+1", b"-old", b"a\nb"])
def test_a_clip_may_have_any_name(tmp_path: Path, capsys: pytest.CaptureFixture[str], name: bytes) -> None:
    """GBK and Latin-1, as old archives unpack them, formulas and line breaks."""
    called = os.fsdecode(name)
    ours, gt = outputs(tmp_path / "ours"), write_gt(tmp_path / "gt")
    for folder in (ours, gt):
        (folder / "car").rename(folder / called)
    assert score(ours, gt, "--out", tmp_path / "out", "--per-frame") == 0
    assert scored(tmp_path / "out")[called].value is not None
    assert score(ours / called, gt / called, "--out", tmp_path / "one") == 0
    assert scored(tmp_path / "one")[called].method == called


def test_scores_keep_their_hashes_where_a_later_job_loses_its_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ours, gt, out = outputs(tmp_path / "ours"), write_gt(tmp_path / "gt"), tmp_path / "out"
    assert score(ours, gt, "--out", out) == 0
    before = scored(out)
    lost = LostJob("its worker died")
    monkeypatch.setattr(dist, "run_jobs", lambda _, jobs, **options: ((number, lost) for number in range(len(jobs))))
    assert score(ours, gt, "--out", out, metrics="psnr@rgb,ssim@rgb") == 1
    rows, fingerprint = tables.read_rows(out / "scores.csv", Score)
    assert [row for row in rows if row.measure == "psnr@rgb"] == list(before.values())
    assert {row.status for row in rows if row.measure == "ssim@rgb"} == {"failed"}
    assert fingerprint["compared"].keys() == before.keys()
