"""What a benchmark reuses, keeps and deletes when a method or the code of OASIS gets a new version."""

import errno
import os
import shutil
import threading
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest import mock

import mini_models
import pytest
import torch
import torch.nn.functional as F
from bench_methods import use_cost_size
from code_edits import edited_code, with_statement
from messages import raises_about

import oasis
from oasis.benchmark import progress
from oasis.benchmark.legacy_outputs import upgrade_folders
from oasis.benchmark.methods import inference
from oasis.benchmark.store import legacy
from oasis.benchmark.store.records import OutputRecord
from oasis.benchmark.store.store import ResultStore
from oasis.core.provenance.identity import Identity
from oasis.data.degrade import recipes
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip

OUTPUTS = Path("runs/bench/work/outputs")
CONVENTION = {"layout": "bchw", "value_range": "0..1", "scale": 4, "size_multiple": 1, "min_size": 1, "stateful": False}
INFERENCE = "benchmark/methods/inference.py"


@pytest.fixture(autouse=True)
def clips(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    use_cost_size(monkeypatch, "2x8x8")
    monkeypatch.setattr("oasis.benchmark.steps.publishing.write_leaderboard", lambda *_: [])
    monkeypatch.setattr("oasis.benchmark.paper.figures.write_figures", lambda *_: [])
    Path("clips").mkdir()
    for seed, (name, frames) in enumerate({"a": 2, "b": 3}.items()):
        write_clip(f"clips/{name}", mini_models.moving(frames, 32, 32, seed=seed), 25)


def run(version=0, **options):
    """Return the score of a version of a method, and the clips that it has upscaled."""
    model = oasis.load_model(lambda frames: F.interpolate(frames, scale_factor=4) + version / 255, **CONVENTION)
    options = {"data": "clips", "metrics": "psnr", "timing": False, "align": "as-is"} | options
    with mock.patch.object(inference, "write_output", wraps=inference.write_output) as write:
        result = oasis.bench({"mine": model}, version=str(version), **options)
    return result.values["value"].item(), "".join(call.args[2].name for call in write.call_args_list)


def versions():
    return len(list(OUTPUTS.glob(".versions/*/*/a-*")))


@pytest.mark.slow
@pytest.mark.parametrize("sample", [None, 1])
def test_an_update_that_changes_no_pixel_is_checked_on_one_clip(sample):
    score, _ = run(sample=sample)
    with edited_code({INFERENCE: with_statement}):
        assert run(sample=sample) == (score, "a" if sample else "b")
        assert run(sample=sample) == (score, "")
    assert not list(Path("runs/bench").glob("replaced-*"))


@pytest.mark.slow
@pytest.mark.parametrize("delete_outputs", [False, True])
def test_outputs_in_the_codec_of_an_earlier_release_are_reused(delete_outputs):
    with mock.patch.object(inference, "write_clip", lambda *arguments, fast: write_clip(*arguments)):
        score, _ = run(delete_outputs=delete_outputs)
    with edited_code({INFERENCE: with_statement}):
        assert run(delete_outputs=delete_outputs) == (score, "b")


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("step", ["inference", "input"])
def test_an_edit_that_changes_pixels_gives_the_score_of_a_fresh_folder_and_a_revert_computes_nothing(step):
    shutil.copytree("clips", "other")
    before, _ = run()
    run(data="other", clips=1)
    downscale, degrade = inference.downscale, recipes.FIXED["bi"]
    effect = mock.patch.object(inference, "downscale", lambda *arguments: 0.9 * downscale(*arguments))
    if step == "input":
        effect = mock.patch.dict(recipes.FIXED, bi=lambda frame: degrade(frame) // 2)
    with (
        edited_code({"upscaling/worker.py" if step == "inference" else "data/prepare.py": with_statement}),
        effect,
    ):
        edited, upscaled = run()
        assert (upscaled, edited) == ("ba", run(out="fresh")[0]) and edited != before
        assert [path.name for path in Path("runs/bench/results/measured").iterdir()] == ["mine-clips.csv"]
    assert run() == (before, "")


@pytest.mark.slow
def test_the_outputs_of_a_release_that_hashed_folders_of_code_are_checked_and_reused():
    def with_code(parts):
        return Identity({**parts, legacy.CODE_PART: "an old hash"})

    def add_as_before(store, key, record, add=ResultStore.add):
        add(store, key, replace(record, has_environment=False) if isinstance(record, OutputRecord) else record)

    with (
        mock.patch("oasis.benchmark.methods.model.Identity", with_code),
        mock.patch.object(ResultStore, "add", add_as_before),
    ):
        score, _ = run()
    assert run() == (score, "b")


@pytest.mark.slow
def test_each_name_keeps_the_outputs_of_its_last_two_versions_and_all_scores():
    scores = [run(version)[0] for version in range(3)]
    assert versions() == 2
    assert run(0, keep_versions=3) == (scores[0], "") and not (OUTPUTS / "clips/mine/a.mkv").exists()
    for name in ("mine", "baseline"):
        oasis.bench({name: "bicubic"}, data="clips", metrics="psnr", timing=False, keep_versions=3)
    assert versions() == 3
    run(3, keep_versions=1)
    assert versions() == 2  # the files of "baseline" were made under the name "mine"
    with raises_about("keep_versions 0"):
        run(keep_versions=0)


@pytest.mark.slow
@pytest.mark.parametrize("has_links", [True, False])
def test_outputs_are_ordinary_files_and_the_users_files_beside_them_stay(has_links, monkeypatch):
    if not has_links:
        monkeypatch.setattr(os, "link", mock.Mock(side_effect=OSError(errno.EPERM, "no hard links")))
    run(0)
    folder = OUTPUTS / "clips/mine"
    shutil.copytree(folder, "sent", symlinks=True)
    (folder / "a.mp4").write_text("converted")
    (folder / "b.mkv").unlink()
    (folder / "b.mkv").write_text("edited")
    with pytest.warns(UserWarning, match="b.mkv"):
        run(8)
    assert sorted(os.listdir(folder)) == ["a.mkv", "a.mp4", "b.mkv", "b.mkv.replaced-1"]
    new, old = (read_clip(Path(path, "a.mkv")).frames for path in (folder, "sent"))
    assert torch.equal(new, (old.int() + 8).clamp(max=255).byte())
    shutil.rmtree(OUTPUTS / ".versions")
    assert run(8, metrics="ssim")[1] == ""


@pytest.mark.slow
def test_the_links_of_an_earlier_release_become_files_and_its_versions_are_never_deleted():
    run(0)
    for name in ("mine", "other"):
        (OUTPUTS / "clips" / name / ".versions").mkdir(parents=True)
    stored = [path.rename(OUTPUTS / "clips/mine/.versions" / path.name) for path in OUTPUTS.glob(".versions/*/*/*")]
    shutil.rmtree("runs/bench/work/.oasis-results/files")
    for path in stored:
        name = f"{path.name[0]}.mkv"
        (OUTPUTS / "clips/mine" / name).unlink()
        (OUTPUTS / "clips/mine" / name).symlink_to(f".versions/{path.name}")
        (OUTPUTS / "clips/other" / name).symlink_to(f"../mine/.versions/{path.name}")
    run(1, keep_versions=1)
    assert len(stored) == 2 and all(map(Path.exists, stored))
    assert not any(map(Path.is_symlink, OUTPUTS.rglob("*"))) and (OUTPUTS / "clips/other/a.mkv").is_file()


def test_a_silent_step_keeps_saying_what_it_does(monkeypatch):
    monkeypatch.setattr(progress, "PLANNING_SECONDS", 0.01)
    lines, heard = [], threading.Semaphore(0)
    monkeypatch.setattr(progress.logger, "info", lambda line: (lines.append(line), heard.release()))
    with progress.step("planning"), progress.step("reading"):
        wait = partial(heard.acquire, timeout=60)
        while sum("reading" in line for line in lines) < 2:
            assert wait()


def test_what_an_interrupted_run_of_an_earlier_release_left_is_cleared(tmp_path):
    out = tmp_path / "out"
    provisional = ["results/measured/mine-clips+provisional.csv", "frames/clips+provisional/a/mine.png"]
    for name in (*provisional, "results/measured/mine-clips.csv", "work/.oasis-features/a.pt"):
        (out / name).parent.mkdir(parents=True, exist_ok=True)
        (out / name).touch()
    upgrade_folders(out, out / "work")
    left = {str(path.relative_to(out)) for path in out.rglob("*") if path.is_file()}
    assert left == {"results/measured/mine-clips.csv", *(f"replaced-1/{name}" for name in provisional)}
