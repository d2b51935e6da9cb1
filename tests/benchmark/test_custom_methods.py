"""The bench as strangers type it: relative paths, defaults, clips and methods of their own."""

import csv
import functools
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import imageio_ffmpeg
import mini_models
import numpy as np
import pytest
import torch
from messages import assert_mentions, raises_about
from PIL import Image

from oasis import bench, load_model
from oasis.benchmark.datasets import inputs
from oasis.cli import main
from oasis.data.degrade import recipes
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor

LENGTHS = {"beach": 5, "my city": 3, "night.v2": 4, "still": 1, "walk": 2}
MY_VSR = """
import torch

def upscale(frames):
    return torch.nn.functional.interpolate(frames, scale_factor=4, mode="{mode}")
"""
INFER = """
import pathlib, sys
from PIL import Image

for path in sorted(pathlib.Path(sys.argv[1]).glob("*.png")):
    small = Image.open(path)
    small.resize((4 * small.width, 4 * small.height), Image.LANCZOS).save(pathlib.Path(sys.argv[2], path.name))
with open("calls.txt", "a") as calls:
    print(sys.argv[1], file=calls)
"""
OWN = [
    "--method",
    "mine=my_vsr.py:upscale",
    "--method",
    "A & B=infer.py {input} {output}",
    "--method",
    "theirs=outputs",
]


def clip(frames: int, seed: int = 0, height: int = 64, width: int = 80) -> np.ndarray:
    return np.ascontiguousarray(mini_models.moving(frames, height, width, seed=seed).permute(0, 2, 3, 1).numpy())


def save(path: Path, frames: np.ndarray) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.suffix == ".mkv":
        write_clip(path, frames_to_tensor(frames), 25)
        return
    path.mkdir()
    for number, frame in enumerate(frames):
        Image.fromarray(frame).save(path / f"{number:08d}.png")


def enlarged(frames: np.ndarray, how: Image.Resampling) -> np.ndarray:
    return np.stack([Image.fromarray(frame).resize((4 * frame.shape[1], 4 * frame.shape[0]), how) for frame in frames])


def psnr(output: np.ndarray, gt: np.ndarray, weights: np.ndarray | None) -> float:
    error = output.astype(float) - gt
    error = error if weights is None else error @ weights
    return float(np.mean([10 * np.log10(255**2 / np.mean(frame**2)) for frame in error]))


LUMA = np.array([65.481, 128.553, 24.966]) / 255


def nearest(frames: torch.Tensor) -> torch.Tensor:
    return torch.nn.functional.interpolate(frames, scale_factor=4)


def values(metric: str = "psnr", path: str = "runs/bench/table.csv") -> dict[str, dict[str, str]]:
    with open(path, encoding="utf-8") as file:
        return {row["method"]: row for row in csv.DictReader(file) if row["measure"] == metric}


@pytest.fixture
def empty_folder(tmp_path: Path, warm_processes: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OASIS_WEIGHTS", "no-weights")
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(
        "oasis.benchmark.leaderboard.figures.write_plots", lambda *_: []
    )  # seconds each; test_bench has them


@pytest.fixture(scope="module")
def finished(tmp_path_factory: pytest.TempPathFactory, warm_python: str) -> Path:
    folder = tmp_path_factory.mktemp("own methods")
    for seed, (name, frames) in enumerate(LENGTHS.items()):
        gt = clip(frames, seed)
        save(folder / "clips" / (f"{name}.mkv" if seed % 2 == 0 else name), gt)
        save(folder / "outputs" / f"{name}.mkv", enlarged(recipes.FIXED["bi"](gt), Image.Resampling.BICUBIC))
    (folder / "my_vsr.py").write_text(MY_VSR.format(mode="nearest"))
    (folder / "infer.py").write_text(INFER)
    done = subprocess.run(
        [warm_python, "-m", "oasis", "bench", "--data", "clips", *OWN],
        cwd=folder,
        env={**os.environ, "OASIS_WEIGHTS": "no-weights"},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    (folder / "said.txt").write_text(done.stdout)
    return folder


@pytest.fixture
def ran(finished: Path, empty_folder: None) -> Iterator[str]:
    """Go into a copy of the folder, and give what the command said there."""
    shutil.copytree(finished, ".", dirs_exist_ok=True, symlinks=True)
    yield Path("said.txt").read_text()


@pytest.mark.slow
@pytest.mark.exhaustive
def test_a_function_a_script_and_outputs_have_the_scores_of_numpy_with_each_clip_at_its_length(ran: str) -> None:
    result = values()
    script = next(name for name in result if name.startswith("A-B"))
    filters = {"mine": Image.Resampling.NEAREST, script: Image.Resampling.LANCZOS, "theirs": Image.Resampling.BICUBIC}
    gts = [clip(frames, seed) for seed, frames in enumerate(LENGTHS.values())]
    for method, how in filters.items():
        expected = np.mean([psnr(enlarged(recipes.FIXED["bi"](gt), how), gt, LUMA) for gt in gts])
        assert float(result[method]["value"]) == pytest.approx(expected, abs=1e-3)
        assert (result[method]["clips"], result[method]["frames"], result[method]["status"]) == ("5", "15", "ok")
    assert values("ewarp_excess")["mine"]["status"] == "incomplete"  # a single frame has no motion
    assert ran.index("LPIPS is skipped: ") < ran.index("left in total") < ran.index("PSNR (Y)")
    assert not list(Path("runs").rglob("heads*"))


@pytest.mark.slow
@pytest.mark.usefixtures("latex")
def test_the_latex_compiles_alone_and_within_a_paper(ran: str) -> None:
    text = Path("runs/bench/table.tex").read_text(encoding="utf-8")
    assert all(word in text for word in (r"\toprule", r"\textbf{", r"\underline{", r"A \& B"))
    printed = [line for line in text.splitlines() if not line.startswith("%")]
    assert not any("runs" in line or "fetch" in line for line in printed)
    assert_mentions(text, "LPIPS missing fetch")
    paper = r"\documentclass[twocolumn]{article}\usepackage{booktabs,graphicx}\begin{document}\input{runs/bench/table}"
    Path("paper.tex").write_text(paper + r"\typeout{after the table}\end{document}")
    for source in ("runs/bench/leaderboard.tex", "runs/bench/table.tex", "paper.tex"):
        done = subprocess.run(["pdflatex", "-interaction=nonstopmode", source], capture_output=True, errors="replace")
        assert done.returncode == 0, done.stdout[-1500:]
    assert "after the table" in done.stdout and "Overfull" not in done.stdout


@pytest.mark.slow
@pytest.mark.exhaustive
def test_only_a_method_that_changed_runs_again_and_its_former_rows_are_kept(ran: str, capsys) -> None:
    command = ["bench", "--data", "clips", *OWN]
    before = values()
    Path("my_vsr.py").write_text(MY_VSR.format(mode="bicubic"))
    Path("calls.txt").unlink()
    assert main(command) == 0
    assert not Path("calls.txt").exists() and "scores of mine" in capsys.readouterr().out
    after = values()
    assert float(after.pop("mine")["value"]) > float(before.pop("mine")["value"])
    assert after == {**before, "theirs": {**before["theirs"], "mark": ""}}
    assert Path("runs/bench/replaced-1/results/measured/mine-clips.csv").is_file()


@pytest.mark.slow
def test_rows_of_other_frames_never_stand_in_one_table(ran: str, capsys) -> None:
    assert main(["bench", "--data", "clips", "--method", "theirs=outputs", "--limit", "2"]) == 0
    assert_mentions(capsys.readouterr().out, "clips moved runs/bench/replaced-1")
    page = Path("runs/bench/leaderboard.md").read_text(encoding="utf-8")
    assert "## clips, first 2 frames" in page and "mine" not in page and values()["theirs"]["frames"] == "9"


@pytest.mark.slow
def test_estimates_come_first_and_a_stopped_run_resumes(empty_folder: None, monkeypatch) -> None:
    monkeypatch.setattr("oasis.benchmark.steps.publishing.PUBLISHING_SECONDS", 0)  # as in a long run
    monkeypatch.setattr("oasis.benchmark.planning.plan._is_scored_with_others", lambda *_: False)  # as slow methods
    gt = clip(16)
    save(Path("SETS/REDS4/GT/011"), gt)
    stop = Path("stop")

    def upscale(frames: torch.Tensor) -> torch.Tensor:
        if frames.shape[2:] != (16, 20):  # a trial clip
            return nearest(frames)
        print(len(frames), file=Path("calls.txt").open("a"), flush=True)  # noqa: SIM115
        if stop.exists() and Path("runs/bench/results/measured").exists():
            raise KeyboardInterrupt
        return nearest(frames)

    stop.touch()
    mine = load_model(upscale, layout="bchw")
    run = functools.partial(bench, {"other": nearest, "mine": mine}, data="SETS", sets=["reds4"], version="1")
    with pytest.raises(KeyboardInterrupt):
        run()
    with open("runs/bench/leaderboard.csv", encoding="utf-8") as file:
        listed = {(row["dataset"], row["method"]) for row in csv.DictReader(file)}
    assert listed == {("reds4-bi+estimates", "other"), ("reds4-bi+estimates", "mine"), ("reds4-bi", "other")}
    assert values()["mine"]["status"] == "estimate"
    stop.unlink()
    result = run()
    assert sum(map(int, Path("calls.txt").read_text().split())) == 16 + 1  # and the interrupted one
    assert "estimated" not in Path("runs/bench/leaderboard.md").read_text(encoding="utf-8") + str(result)
    expected = psnr(enlarged(recipes.FIXED["bi"](gt), Image.Resampling.NEAREST), gt, None)  # of RGB
    assert f"{expected:.2f}" in str(result) and "PSNR (RGB)" in str(result) and "011 (16 frames)" in str(result)
    assert result.values.query("measure == 'psnr'")["value"].tolist() == pytest.approx([expected] * 2, abs=1e-4)
    assert result.save("paper/table.md").read_text(encoding="utf-8").count(f"**{expected:.2f}**") == 2
    with raises_about(".tex .md .csv"):
        result.save("table.pdf")


@pytest.mark.slow
def test_udm10_in_its_original_archive_gets_scores_and_a_module_stays_as_it_was(empty_folder: None) -> None:
    gt = clip(2)
    save(Path("SETS/udm10/archpeople/truth"), gt)
    save(Path("SETS/udm10/archpeople/blur4"), recipes.FIXED["bd-pfnl"](gt))
    module = torch.nn.Sequential(torch.nn.Dropout(), torch.nn.Upsample(scale_factor=4), torch.nn.PReLU())
    result = bench({"mine": module}, data="SETS", metrics=["psnr@y"])
    expected = psnr(enlarged(recipes.FIXED["bd"](gt), Image.Resampling.NEAREST), gt, LUMA)
    assert result.complete and result.values["value"].tolist() == pytest.approx([expected], abs=1e-3)
    assert module.training and module[0].training and result.rows.cards["mine"].parameters == 1


@pytest.mark.slow
def test_a_method_that_fails_on_a_later_clip_has_no_mean_and_the_others_go_on(empty_folder: None) -> None:
    for name, frames in (("a", 2), ("b", 3)):
        save(Path("clips", name), clip(frames))
    picky = lambda frames: nearest(frames[:2] if frames.shape[3] == 20 else frames)  # noqa: E731
    result = bench({"picky": picky, "plain": nearest}, data="clips", metrics="psnr")
    assert result.values.set_index("method")["status"].to_dict() == {"picky": "incomplete", "plain": "ok"}
    assert not result.complete and "picky, b: " in result.problems[0] and "(2, 3, 64, 80)" in result.problems[0]


@pytest.mark.slow
def test_other_colours_are_scored_where_the_bench_ran_the_method_and_refused_where_files_came(empty_folder, capsys):
    gt = clip(2)
    save(Path("clips/a"), gt)
    save(Path("dark/a"), gt // 2)
    result = bench({"run": lambda frames: nearest(frames) / 2, "brought": "dark"}, data="clips", metrics="psnr")
    assert result.values.set_index("method")["status"].to_dict() == {"run": "ok", "brought": "failed"}
    assert "(--align as-is)" in " ".join(str(result).split()) and result.problems[0].endswith("--align as-is")
    assert_mentions(capsys.readouterr().err, "run colours gain")
    assert bench({"brought": "dark"}, data="clips", metrics="psnr", align="as-is").complete


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_bicubic_on_reds4_has_its_known_psnr(empty_folder: None, shared) -> None:
    Path("REDS4/011").mkdir(parents=True)
    video_file = shared("data/testsets/reds4/011_truth.mp4")
    subprocess.run(
        [imageio_ffmpeg.get_ffmpeg_exe(), "-i", video_file, "-frames:v", "9", "REDS4/011/%08d.png"], check=True
    )
    table = str(bench("bicubic", data=".", limit=8, metrics="psnr@rgb", timing=False))
    assert " 26.26 " in table and "1 of 4 clips, first 8 frames" in table


@pytest.mark.slow
def test_a_video_that_names_no_matrix_is_cut_in_the_colours_that_are_stated(empty_folder: None) -> None:
    save(Path("frames"), clip(3))
    subprocess.run(
        [imageio_ffmpeg.get_ffmpeg_exe(), "-i", "frames/%08d.png", "-pix_fmt", "yuv420p", "a.mp4"], check=True
    )
    for matrix, code in ((601, 6), (709, 1)):
        shortened = inputs.first_frames(Path("a.mp4"), 2, Path("cut/a"), matrix)
        assert np.array_equal(list(frame_arrays(shortened)), list(frame_arrays("a.mp4", untagged=code))[:2])


@pytest.mark.slow
def test_a_dry_run_says_hours_and_gigabytes_and_writes_nothing(empty_folder: None, capsys) -> None:
    for name in ("000", "011", "015", "020"):
        folder = Path("SETS/REDS4/GT", name)
        save(folder, np.zeros((1, 720, 1280, 3), np.uint8))
        for number in range(1, 100):
            (folder / f"{number:08d}.png").symlink_to("00000000.png")
    assert main(["bench", "--data", "SETS", "--dry-run", "--device", "cpu"]) == 0
    output = capsys.readouterr().out
    assert "REDS4, bi: 4 of 4 clips" in output and "400 frames" in output and "1.0 GB of disk" in output
    assert os.listdir() == ["SETS"]


@pytest.mark.slow
@pytest.mark.sampled(4)
@pytest.mark.parametrize(
    ("method", "message"),
    [
        ("x=nowhere", "the method 'nowhere'"),
        ("x=empty", "empty output clip"),
        ("x=gone.py:f", "gone.py:f cannot be loaded: FileNotFoundError"),
        ("x=bad.py:gone", "bad.py:gone cannot be loaded: AttributeError"),
        ("x=bad.py:torch", "bad.py:torch is a module"),
        ("x=bad.py:fails", "x ZeroDivisionError bad.py 2"),
        ("x=bad.py:same", "x1 clips x4"),
        ("x=bad.py:bright", "x values 0..1 --value-range"),
        ("x=bad.py:nan", "x NaN"),
        ("x=sh -c 'echo one; echo no GPU >&2; exit 3' {input} {output}", "x status 3 one GPU"),
        ("true --scale=4 {input} {output}", "true 0 {output}"),
        ("x=cp {input}", "command {input} {output} both"),
        ("x=./gone.sh {input} {output}", "the command './gone.sh {input} {output}' begins with './gone.sh'"),
        ("x=cd a && b {input} {output}", "&& shell"),
        ("ground-truth=bicubic", "'ground-truth' taken"),
        ("imdn", "imdn weights --fetch"),
    ],
)
def test_a_method_that_does_not_fit_is_refused_in_one_sentence(empty_folder: None, capsys, method, message) -> None:
    save(Path("clips/a"), clip(2))
    Path("empty").mkdir()
    Path("bad.py").write_text(
        "import torch\nfails = lambda x: 1 / 0\nsame = lambda x: x\n"
        "bright = lambda x: 20 * torch.nn.functional.interpolate(x, scale_factor=4)\nnan = lambda x: bright(x) / 0\n"
    )
    assert main(["bench", "--data", "clips", "--method", method]) == 2
    error = capsys.readouterr().err
    assert error.startswith("error: ") and error.count("\n") == 1
    assert_mentions(error, message)
