"""`oasis score` on folders as people have them, beside rivals, after other runs, and what it writes for others."""

import shutil
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from huggingface_hub import ModelCard
from messages import assert_mentions
from PIL import Image

from oasis.cli import main
from oasis.core.files import tables
from oasis.core.files.dataframes import read_csv
from oasis.data import builtin
from oasis.score.request import ScoreRequest
from oasis.score.scoring import score_method

NOISE = {"gt": 0, "good": 2, "poor": 8}


@pytest.fixture(autouse=True)
def in_an_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def gt_frames() -> np.ndarray:
    return builtin.render_clip("coffee-turn", frames=2, height=64, width=64).hr.clip(10, 245)


def write(name: str, gt_frames: np.ndarray, noise: int) -> None:
    """Write an image or a folder of frames in which every value is off by `noise`."""
    frames = (gt_frames + np.random.default_rng(0).choice([-noise, noise], gt_frames.shape)).astype(np.uint8)
    paths = [Path(name)] if name.endswith(".png") else [Path(name, f"{number}.png") for number in range(len(frames))]
    for path, frame in zip(paths, frames, strict=False):
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(frame).save(path)


def score(line: str) -> int:
    return main(["score", "--metrics", "psnr@rgb", "--workers", "1", *line.split()])


def noise_by_method(table: str) -> dict[str, int]:
    rows = read_csv(Path(table))
    return dict(zip(rows["method"], (255 / 10 ** (rows["psnr@rgb"] / 20)).round().astype(int), strict=True))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("paths", "line"),
    [
        (["all/{}"], "all all/gt"),
        (["all/{}"], "all all"),
        (["all/{}"], "all/good all/gt all/poor --gt all/gt"),
        (["all/{}", "copy/{}"], "all copy/gt"),
        (["all/{}.png"], "all all/gt.png"),
        (["all/{}/car", "all/{}/park"], "all all/gt"),
        (["all/{}/car", "all/{}/park"], "all all"),
        (["all/car/{}", "all/park/{}"], "all all"),
    ],
)
@pytest.mark.parametrize("methods", [("good", "poor"), ("good",)])
@pytest.mark.sampled(2)
def test_the_ground_truth_among_the_outputs_is_no_method(
    gt_frames: np.ndarray, paths: list[str], line: str, methods: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    for path in paths:
        for name in ("gt", *methods):
            write(path.format(name), gt_frames, NOISE[name])
    assert score(f"{line if 'poor' in methods else line.replace('all/poor', '')} --table table.csv") == 0
    assert noise_by_method("table.csv") == {name: NOISE[name] for name in methods}
    assert "skipped" in capsys.readouterr().err


def test_the_ground_truth_alone_is_rejected_and_a_copy_of_it_is_called_so(
    gt_frames: np.ndarray, capsys: pytest.CaptureFixture[str]
) -> None:
    write("truth/car", gt_frames, 0)
    assert score("truth ./truth") == 2
    assert_mentions(capsys.readouterr().err, "outputs truth itself")
    assert not Path("runs").exists()
    shutil.copytree("truth", "copy")
    assert score("copy truth") == 0
    assert_mentions(capsys.readouterr().out, "output copy truth")


@pytest.mark.slow
def test_baselines_share_one_table(gt_frames: np.ndarray, capsys: pytest.CaptureFixture[str]) -> None:
    for clip in ("car", "park", "walk"):
        write(f"truth/{clip}", gt_frames, 0)
        write(f"a|b/out/{clip}", gt_frames, 2)
        write(f"theirs/out/{clip}", gt_frames, 8)
    shutil.rmtree("theirs/out/walk")
    Path("notes.md").write_text("| method | dataset | my notes |\n", encoding="utf-8")
    assert score("a|b/out theirs/out --gt truth --table notes.md") == 2
    assert score("a|b/out theirs/out truth") == 2
    assert "with --gt" in capsys.readouterr().err
    assert score("a|b/out theirs/out --gt truth --table table.md") == 1
    assert Path("table.md").read_text(encoding="utf-8").splitlines() == [
        "| method | dataset | PSNR (RGB) ↑ |",
        "| --- | --- | ---: |",
        r"| a\|b-out | truth | 42.1102 |",
        "| theirs-out | truth | - (only 2 of 3 clips) |",
        "",
        "PSNR (RGB) is psnr@rgb.",
    ]
    write("theirs/out/walk", gt_frames, 8)
    assert score("a|b/out theirs/out --gt truth --table table.md") == 0
    assert "psnr@rgb: a|b-out leads theirs-out by 12.0 dB" in capsys.readouterr().out
    assert not list(Path("runs").glob("*/earlier"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second", "is_backed_up"),
    [
        ("a/out", "a/out", False),
        ("a/out --limit 1", "a/out --metrics psnr@rgb,ssim@y", False),
        ("a/out", "b/out", True),
        ("a/out", "a/out --metrics ssim@y", True),
        ("a/out", "a/out --limit 1", True),
        ("a/out", "a/out --mean frames", True),
        ("a/out --per-frame --limit 1", "a/out", True),
    ],
)
def test_no_run_replaces_the_values_of_another_silently(
    gt_frames: np.ndarray, first: str, second: str, is_backed_up: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    for folder, noise in (("truth", 0), ("a/out", 2), ("b/out", 3)):
        write(f"{folder}/car", gt_frames, noise)
        write(f"{folder}/park", gt_frames[:1], 2 * noise)
    assert score(f"{first} --gt truth --out scores") == 0
    before = {path.name: path.read_bytes() for path in Path("scores").glob("*.csv")}
    assert score(f"{second} --gt truth --out scores") == 0
    assert ("scores/replaced-1" in capsys.readouterr().err) == is_backed_up
    assert {path.name: path.read_bytes() for path in Path("scores").glob("replaced-1/*")} == (
        before if is_backed_up else {}
    )
    assert not Path("scores/frames.csv").exists()


def test_hugging_face_reads_the_results_that_have_every_clip(gt_frames: np.ndarray) -> None:
    for clip in ("car", "park"):
        write(f"my set/{clip}", gt_frames, 0)
        write(f"mine/{clip}", gt_frames, 2)
    argv = ["score", "mine", "my set", "--metrics", "psnr@rgb,lpips", "--workers", "1", "--out", "out"]
    assert main([*argv, "--limit", "1"]) == 1
    card = ModelCard(f"---\n{Path('out/model-index.yaml').read_text(encoding='utf-8')}---\n")
    (result,) = card.data.eval_results
    assert (card.data.model_name, result.dataset_type) == ("mine", "my-set")
    assert result.dataset_name == "my set, first 1 of 2 clips"
    assert (result.metric_name, result.metric_value) == ("PSNR (rgb)", 42.1102)
    assert not Path("out/leaderboard").exists()
    shutil.rmtree("mine/park")
    assert main(argv) == 1 and not Path("out/model-index.yaml").exists()


@pytest.mark.slow
def test_the_leaderboard_takes_what_is_written_for_it(
    gt_frames: np.ndarray, capsys: pytest.CaptureFixture[str]
) -> None:
    for clip, frames in {"calendar": 41, "city": 34, "foliage": 49, "walk": 47}.items():
        write(f"Vid4/{clip}", np.repeat(gt_frames[:1, :32, :32], frames, axis=0), 0)
        write(f"mine/{clip}", np.repeat(gt_frames[:1, :32, :32], frames, axis=0), 2)
    Path("own.py").write_text("def one(output): return 1", encoding="utf-8")
    line = "mine Vid4 --dataset vid4-bi --metrics psnr@y,own.py:one --out out"
    assert score(line) == 0
    card = Path("out/leaderboard/methods/mine.yaml")
    card.write_text(card.read_text(encoding="utf-8").replace("title: mine", "title: Mine"), encoding="utf-8")
    assert score(line) == 0 and yaml.safe_load(card.read_text(encoding="utf-8"))["title"] == "Mine"
    shutil.copytree("out/leaderboard", "reports")
    capsys.readouterr()
    assert main(["report", "--check"]) == 0
    assert_mentions(capsys.readouterr().out, "mine vid4-bi others 1 4")


def test_one_method_gives_the_rows_that_it_wrote_and_the_caller_its_threads(gt_frames: np.ndarray) -> None:
    write("mine/car", gt_frames, 2)
    write("lq/car", gt_frames[:, ::2, ::2], 0)
    threads = torch.get_num_threads()
    request = ScoreRequest(
        outputs=Path("mine"), lq=Path("lq"), scale=2, metrics="colour@shift", align="as-is", threads=threads + 1
    )
    outcome = score_method(request, Path("out"))
    rows, fingerprint = tables.read_rows(Path("out/scores.csv"), tables.Score)
    assert outcome.complete and list(outcome.scores) == rows
    assert outcome.fingerprint == {name: fingerprint[name] for name in fingerprint.keys() - {"format", "kind"}}
    assert sorted(path.name for path in Path("out").iterdir()) == ["clips.csv", "rows", "scores.csv", "summary.csv"]
    assert torch.get_num_threads() == threads
