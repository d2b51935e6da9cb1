"""Same, worse, better or cannot tell: how often that is wrong, and what a user reads."""

import json
from pathlib import Path

import numpy as np
import pytest
from messages import assert_mentions

from oasis.cli import main
from oasis.core.files import tables
from oasis.core.files.tables import Score
from oasis.data.video.reading import frame_tensors
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.score import verdict
from oasis.score.equivalence import (
    MIN_CLIPS_FOR_SAME,
    Verdict,
    answers_from_losses,
    count_missing_clips,
    equivalence_test,
    parse_margins,
)
from oasis.score.variants import score_variants

CLIPS = tuple(f"{number:03d}" for number in range(24))


@pytest.mark.parametrize("clips", [3, 8, 24])
def test_how_often_worse_and_better_are_wrong(clips: int) -> None:
    """In 2,000 simulated comparisons, with a spread between clips of a fifth of the margin and of ten margins."""
    noise = np.random.default_rng(clips).normal(size=(2000, clips))

    def share(answer: str, loss: float, spread: float, margin: float = 1.0, arms: int = 1) -> float:
        return float((answers_from_losses(loss + spread * noise, margin, arms)[2] == answer).mean())

    assert share("worse", 0, 10) <= 0.05 and share("worse", 0, 1, margin=0) <= 0.05
    assert 5 * share("worse", 0, 1, margin=0, arms=5) <= 0.05
    assert share("same", 0, 0.05) > 0.9 and share("worse", 2, 0.2) > 0.9 and share("better", -2, 0.2) > 0.9


def skewed_losses(clips: int) -> dict[str, np.ndarray]:
    """Return 1,000 simulated comparisons for each kind of losses, whose true mean is 1."""
    draw, size = np.random.default_rng(0), (1000, clips)
    return {
        "normal": 1 + 0.3 * draw.normal(size=size),
        "heavy tails": 1 + draw.standard_t(3, size) / 3,
        "exponential": draw.exponential(size=size),
        "log-normal": draw.lognormal(-0.5, 1, size),
        "one clip makes up half": draw.lognormal(-2, 2, size),
        "without a variance": draw.pareto(2, size),
        "one in eight loses everything": (draw.random(size) < 1 / 8) * 8 + 0.05 * draw.normal(size=size),
        "one in eight differs at all": (draw.random(size) < 1 / 8) * 8.0,
    }


@pytest.mark.parametrize("clips", [8, MIN_CLIPS_FOR_SAME, 50])
def test_same_is_rarely_wrong_where_few_clips_lose_most(clips: int) -> None:
    """With a true difference of the margin."""
    for name, losses in skewed_losses(clips).items():
        few = clips < MIN_CLIPS_FOR_SAME  # then nothing but equal pixels is called the same
        answers = [verdict_of(row, 1.0).answer for row in losses[:5]] if few else answers_from_losses(losses, 1.0)[2]
        assert np.mean([answer == "same" for answer in answers]) <= 0.05, name


@pytest.mark.parametrize("clips", [24, 50])
def test_worse_and_better_are_rarely_wrong_where_few_clips_differ_most(clips: int) -> None:
    """With a true difference of the margin, and of variants that gain much on few clips and lose a little on others."""
    for name, losses in skewed_losses(clips).items():
        for answer, sign in (("worse", 1), ("better", -1)):
            answers = answers_from_losses(sign * (2 - losses), 1.0)[2]
            assert np.mean(answers == answer) <= 0.06, name  # 0.05, and what 1,000 draws may be off by


def verdict_of(losses: np.ndarray, margin: float) -> Verdict:
    return equivalence_test("psnr@y", dict(zip(map(str, range(len(losses))), losses.tolist(), strict=True)), margin)


def test_a_plan_has_as_many_clips_as_it_takes() -> None:
    """In 8 of 10 comparisons of a variant that is the same; the spread is that of published comparisons."""
    plans = verdict.plan_clips({"psnr": 0.5, "lpips": 0.02})
    assert [plan.measure for plan in plans] == ["psnr@y", "lpips@alex"]
    for plan in plans:
        assert plan.clips is not None and 30 <= plan.clips <= 50
        losses = np.random.default_rng(0).normal(0, plan.spread, (1000, plan.clips))
        assert (answers_from_losses(losses, plan.margin)[2] == "same").mean() >= 0.75
    losses = np.array([0.02, 0.18, -0.05, 0.11, 0.09, -0.08, 0.14, 0.01])
    more = count_missing_clips(losses, 0.1)
    assert more is not None
    assert verdict_of(np.resize(losses, len(losses) + more), 0.1).answer == "same"
    assert verdict_of(losses, 0.1).answer == "cannot tell"


def scores(path: Path, values: list[float], metric: str = "psnr@y") -> str:
    common = {
        "dataset": "d",
        "version": 1,
        "status": "ok",
        "frames": 9,
        "align": "none",
        "reference_sha256": "r",
        "reason": "",
    }
    rows = [
        Score(method=path.stem, clip=clip, measure=metric, value=value, output_sha256=path.stem, **common)  # type: ignore[arg-type]
        for clip, value in zip(CLIPS, values, strict=False)
    ]
    tables.write_rows(path, Score, rows, {})
    return str(path)


BASE = [30.0, 28.5, 33.0, 31.0, 27.0, 29.0, 35.0, 26.0] * 3
SMALL = [0.01, 0.02, -0.01, 0.0, 0.03, 0.01, 0.0, -0.02]
LARGE = [0.5, 0.6, 0.4, 0.5, 0.7, 0.5, 0.4, 0.6]


@pytest.mark.parametrize(
    ("lost", "options", "status", "message"),
    [
        (3 * SMALL, [], 0, "same: "),
        (SMALL, [], 2, "about 16 more clips"),
        (LARGE, [], 1, "worse: "),
        (3 * LARGE, ["--margin", "psnr=1"], 0, "same: "),
        ([-loss for loss in LARGE], [], 0, "better: "),
        ([0.3, -0.2, 0.1, 0.4, -0.3, 0.2, 0.0, 0.1], [], 2, "more clips"),
        ([0.5], [], 2, "at least 23 more clips"),
    ],
)
def test_the_answer_and_the_exit_status(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], lost: list[float], options: list[str], status: int, message: str
) -> None:
    base = scores(tmp_path / "dense.csv", BASE[: len(lost)])
    fast = scores(tmp_path / "routed.csv", [value - loss for value, loss in zip(BASE, lost, strict=False)])
    options = options or ["--margin", "psnr=0.1"]
    assert main(["verify", base, fast, *options]) == status
    assert message in capsys.readouterr().out.splitlines()[-1]
    assert main(["verify", base, fast, *options, "--json"]) == status
    assert json.loads(capsys.readouterr().out)["status"] == status


def test_two_tables_alone_are_asked_whether_they_are_comparable(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    base, fast = scores(tmp_path / "a.csv", BASE), scores(tmp_path / "b.csv", [value - 1 for value in BASE])
    assert main(["verify", base, fast]) == 0
    assert capsys.readouterr().out.splitlines()[-1].startswith("worse: ")
    assert main(["verify", base, fast, "--json"]) == 0
    (tmp_path / "fast").mkdir()
    (tmp_path / "b.csv").rename(tmp_path / "fast" / "scores.csv")
    assert main(["verify", base, str(tmp_path / "fast")]) == 1


def test_scores_that_cannot_be_compared_say_why(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    base, other = scores(tmp_path / "a.csv", BASE), scores(tmp_path / "b.csv", BASE, metric="ssim@y")
    assert main(["verify", base, other]) == 3
    assert capsys.readouterr().out.startswith("not comparable\ndifferent: metrics")
    assert main(["verify", base, other, "--json"]) == 3
    assert json.loads(capsys.readouterr().out)["text"].startswith("not comparable: metrics")


def test_what_a_second_run_of_the_base_differs_by_is_no_loss(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    base, again = scores(tmp_path / "a.csv", BASE), scores(tmp_path / "b.csv", [value - 0.4 for value in BASE])
    fast = scores(tmp_path / "c.csv", [value - 0.3 for value in BASE])
    assert main(["verify", base, fast, "--margin", "psnr=0.1"]) == 1
    assert main(["verify", base, fast, "--again", again]) == 0
    assert "two runs" in capsys.readouterr().out
    assert main(["verify", base, fast, "--again", base]) == 1  # the same file is no second run
    assert "no noise floor" in capsys.readouterr().out


def test_several_variants_are_one_table_and_the_worst_decides(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    base = scores(tmp_path / "dense.csv", BASE)
    arms = {"fp8": SMALL * 3, "sparse": LARGE * 3, "|x": LARGE}
    paths = [
        scores(tmp_path / f"{n}.csv", [v - loss for v, loss in zip(BASE, lost, strict=False)])
        for n, lost in enumerate(arms.values())
    ]
    argv = ["verify", base, "--arm", f"fp8={paths[0]}", "--arm", f"sparse={paths[1]}", "--margin", "psnr=0.1"]
    assert main([*argv, "--markdown"]) == 1
    head, _, fp8, sparse, *_ = capsys.readouterr().out.splitlines()
    assert head == "| Variant | psnr@y | Answer |"
    assert fp8.startswith("| fp8 | 0.0050 (") and fp8.endswith(", same | **same** |") and "**worse**" in sparse
    assert main([*argv, "--json"]) == 1
    result = json.loads(capsys.readouterr().out)
    assert [(arm["fast"], arm["answer"]) for arm in result["arms"]] == [("fp8", "same"), ("sparse", "worse")]
    assert main([*argv, "--arm", f"few={paths[2]}"]) == 1  # worse comes before what cannot be compared
    assert main(["verify", base, "--arm", f"fp8={paths[0]}", "--arm", f"few={paths[2]}", "--margin", "psnr=0.1"]) == 3
    assert main(["verify", base, "--arm", f"|x={paths[2]}"]) == 2
    assert "--arm is '|x=" in capsys.readouterr().err


def drifting(root: Path, seed: int, clips: int = 4) -> str:
    """Write little videos that drift apart from those of other seeds, as generated ones do.

    Seed 9 shows other things.
    """
    root.mkdir()
    for number in range(clips):
        scene = (
            np.random.default_rng([number, seed == 9]).integers(40, 200, (6, 8, 3)).repeat(8, axis=0).repeat(8, axis=1)
        )
        path = np.random.default_rng([seed, number]).integers(0, 2, (3, 2)).cumsum(axis=0)
        clip = np.stack([np.roll(scene, (y, x), (0, 1)) for y, x in path])
        write_clip(root / f"{number:03d}.mkv", frames_to_tensor(clip.astype(np.uint8)), 25)
    return str(root)


@pytest.mark.slow
def test_generated_videos_are_judged_by_how_far_a_second_run_drifts(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    dense, again, other = (drifting(tmp_path / str(seed), seed) for seed in (0, 1, 9))
    out = ["--workers", "1", "--metrics", "ssim", "--margin", "ssim=0.1", "--out", str(tmp_path / "out")]
    assert main(["verify", dense, other, "--again", again, *out]) == 1
    assert "(which scores 0." in capsys.readouterr().out
    assert main(["verify", dense, other, "--again", dense, *out]) == 2
    assert "no noise floor" in capsys.readouterr().out
    assert main(["verify", dense, dense, *out]) == 0
    assert_mentions(capsys.readouterr().out.splitlines()[-1], f"same identical {dense}")


def test_nothing_is_aligned_among_generated_videos(tmp_path: Path) -> None:
    """Neither moved back to where the other one shows the same, nor refused for it; frames that both have count."""
    for name, first in (("dense", 0), ("fast", 16)):
        (tmp_path / name).mkdir()
        texture = np.random.default_rng(0).integers(40, 200, (12, 20, 3)).repeat(8, axis=0).repeat(8, axis=1)
        clip = np.stack([texture[:, first : first + 128]] * (4 if first else 5)).astype(np.uint8)
        write_clip(tmp_path / name / "a.mkv", frames_to_tensor(clip), 25)
    options = ["--workers", "1", "--metrics", "ssim", "--align", "common", "--out", str(tmp_path / "out")]
    assert main(["verify", str(tmp_path / "dense"), str(tmp_path / "fast"), *options]) == 2
    (row,) = tables.read_rows(tmp_path / "out" / "fast" / "scores.csv", Score)[0]
    assert row.value is not None and row.value < 0.5
    assert "rows 0 to 95, columns 0 to 127, frames 0 to 3" in (tmp_path / "out" / "fast" / "clips.csv").read_text()


@pytest.mark.slow
def test_folders_of_videos_are_enough(pairs: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    noisy, clean = str(pairs / "outputs"), str(pairs / "gt")
    out = ["--workers", "1", "--metrics", "psnr", "--out", str(tmp_path)]
    assert main(["verify", clean, noisy, "--gt", clean, *out]) == 1
    assert capsys.readouterr().out.splitlines()[-1].startswith("worse: ")
    assert main(["verify", noisy, clean, *out]) == 2  # nobody said which of them is right
    assert "does not look like" in capsys.readouterr().out


@pytest.mark.slow
def test_variants_of_different_shape_are_scored_on_what_all_show(pairs: Path, tmp_path: Path) -> None:
    cropped = tmp_path / "cropped"
    cropped.mkdir()
    for path in sorted((pairs / "gt").iterdir()):
        write_clip(cropped / path.name, [frame[:, 8:, :112] for frame in frame_tensors(path)][:5], 25)
    clean, out = str(pairs / "gt"), ["--workers", "1", "--metrics", "psnr", "--out", str(tmp_path / "out")]
    argv = ["verify", str(pairs / "outputs"), str(cropped), "--gt", clean, *out]
    assert main(argv) == 3
    assert main([*argv, "--align", "common"]) == 0
    for name in ("base", "fast"):
        assert "rows 8 to 95, columns 0 to 111, frames 0 to 4" in (tmp_path / "out" / name / "clips.csv").read_text()


def test_a_video_that_only_one_folder_has_is_named_before_anything_is_scored(tmp_path: Path) -> None:
    for name in ("dense/a", "dense/b", "fast/a_x4", "truth/a", "truth/b", "truth/c"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / f"{name}.mp4").touch()
    outputs = {"base": tmp_path / "dense", "fast": tmp_path / "fast"}
    (tmp_path / "fast" / "c_x4.mp4").touch()
    options = {"metrics": "psnr", "align": "", "out": tmp_path / "out", "workers": 1, "device": "cpu"}
    with pytest.raises(ValueError, match="dense: no video for c;"):
        score_variants(outputs, tmp_path / "truth", has_gt=True, **options)
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize("text", ["psnr", "psnr=", "psnr=-1", "pnsr=1", "psnr=0.1 lpips=1"])
def test_a_margin_that_is_none_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="--margin"):
        parse_margins(text)


def test_of_an_identical_variant_every_metric_is_the_same(tmp_path: Path) -> None:
    base = Path(scores(tmp_path / "base.csv", BASE[:4]))
    record = verdict.compare_score_files(base, base, names=("base", "copy"), margins={}).record()
    assert record["answer"] == "same"
    assert [(item["answer"], item["more"]) for item in record["measures"]] == [("same", None)]
