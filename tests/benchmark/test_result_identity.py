"""Every number belongs to the method that made it, in exact and in sampled runs."""

import os
import shutil
import sys
import time
from functools import partial
from pathlib import Path
from unittest import mock

import mini_models
import pytest
import torch.nn.functional as F
from bench_methods import costs_of, use_cost_size
from messages import assert_mentions, raises_about

import oasis
from oasis.benchmark.leaderboard import rows
from oasis.benchmark.methods import inference, model_summary
from oasis.benchmark.methods.base import Method
from oasis.benchmark.planning import scores
from oasis.core import files
from oasis.core.provenance import file_hashes
from oasis.core.runs.store import Store
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip

FRAMES = 12
NET = """
import torch
print("loaded", file=open("loads.log", "a"), flush=True)
class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.weight = torch.nn.Parameter(torch.ones({width}, 3, 1, 1))
    def forward(self, x):
        x = x + torch.nn.functional.conv2d(x, self.weight).sum(1, keepdim=True) / 1000
        return torch.nn.functional.interpolate(x, scale_factor=4)
"""
SCRIPT = """
import os, pathlib, sys
from PIL import Image
for path in sorted(pathlib.Path(sys.argv[1]).iterdir())[: int(os.environ.get("FRAMES", 99))]:
    Image.open(path).resize((64, 64)).save(pathlib.Path(sys.argv[2], path.name))
print("called", file=open("calls.txt", "a"))
"""
run = partial(oasis.bench, data="clips", metrics="psnr@rgb", timing=False, version="1")


@pytest.fixture(autouse=True)
def gt(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    use_cost_size(monkeypatch, "2x180x320")
    monkeypatch.setattr("oasis.benchmark.steps.publishing.write_leaderboard", lambda *_: [])
    monkeypatch.setattr("oasis.benchmark.paper.figures.write_figures", lambda *_: [])
    clips = {name: mini_models.moving(FRAMES, 64, 64, seed=seed) for seed, name in enumerate("ab")}
    Path("clips").mkdir()
    for name, frames in clips.items():
        write_clip(f"clips/{name}", frames, 25)
    return clips


def frame_wise(change=lambda frames: frames):
    options = {"layout": "bchw", "value_range": "0..1", "size_multiple": 1, "min_size": 1, "stateful": False}
    return oasis.load_model(lambda frames: F.interpolate(change(frames), scale_factor=4), scale=4, **options)


def code(width):
    Path("net.py").write_text(NET.format(width=width))
    return oasis.ModelSpec("net.py:Net", layout="bchw")


def value(result):
    return result.values["value"].item()


def exported():
    return rows.load(Path("runs/bench/results"), Path("runs/bench/methods"))


@pytest.mark.slow
@pytest.mark.exhaustive
def test_an_edit_is_named_and_neither_a_revert_nor_a_new_name_computes_anything(capsys):
    first = value(run({"mine": code(8)}))
    run({"mine": code(1)}, sample=2)
    assert_mentions(capsys.readouterr().err, "net.py changed replaced-1")
    assert set(exported().scores["dataset"]) == {"clips+estimates"}
    assert costs_of(exported())["mine"].parameters == exported().cards["mine"].parameters == 3
    replaced = rows.load(Path("runs/bench/replaced-1/results"), Path("runs/bench/replaced-1/methods"))
    assert (replaced.summary["mean"].item(), costs_of(replaced)["mine"].parameters) == pytest.approx((first, 24))
    Path("loads.log").unlink()
    with mock.patch.object(scores, "score", side_effect=AssertionError):
        assert value(run({"other": code(8)})) == first
    assert Path("loads.log").read_text().split() == ["loaded"]  # to identify it
    assert len(read_clip("runs/bench/work/outputs/clips/other/a.mkv").frames) == FRAMES


@pytest.mark.slow
@pytest.mark.exhaustive
def test_a_rerun_reads_neither_large_weights_nor_clips_until_they_change(monkeypatch):
    monkeypatch.setattr(model_summary, "LARGE_BYTES", 1)
    mini_models.checkpoint(Path("model"))
    methods = {"code": code(1), "folder": "model"}
    before = run(methods).values
    Path("loads.log").unlink()
    run(methods)
    with mock.patch.object(files, "sha256", wraps=files.sha256) as sha256:
        assert run(methods).values.equals(before)
    assert not {call.args[0].suffix for call in sha256.call_args_list} & {".safetensors", ".pt", ".pth", ".mkv"}
    assert not any("clips" in call.args[0].parts for call in sha256.call_args_list)
    assert not Path("loads.log").exists()
    mini_models.checkpoint(Path("model"), seed=1)
    assert (run(methods | {"code": code(8)}).values["value"] != before["value"]).all()


def test_an_edit_with_the_same_size_and_modification_time_changes_the_hash():
    (path := Path("file")).write_text("one")
    time.sleep(0.05)
    status, before = path.stat(), file_hashes.identify_file(path)
    path.write_text("two")
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    assert before != file_hashes.identify_file(path) == files.sha256(path)


@pytest.mark.slow
def test_sampled_scores_follow_the_pixels_of_a_run_without_cache():
    run({"mine": frame_wise()}, sample=2)
    darker = {"mine": frame_wise(lambda frames: 0.98 * frames)}
    run(darker, sample=2, metrics="ssim", cache=False)
    assert value(run(darker, sample=2)) == value(run(darker, sample=2, out="fresh"))


@pytest.mark.slow
def test_other_metrics_seeds_and_budgets_lose_no_result(monkeypatch):
    run("bicubic", sample=2, seed=1, metrics="ssim@y", timing=True)
    run("bicubic", sample=2, metrics="ssim@y")
    result = run("bicubic", budget="1h")
    assert list(result.values["measure"]) == ["psnr"] and costs_of(result.rows)["bicubic"].time.value is None
    kept = exported()
    assert dict(kept.summary[["measure", "dataset"]].to_numpy()) == {"psnr@rgb": "clips", "ssim@y": "clips+estimates"}
    assert costs_of(kept)["bicubic"].time.value > 0
    assert not list(Path("runs/bench").glob("replaced-*"))


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_the_speed_for_the_forecast_leaves_out_the_start_of_each_clip(size, monkeypatch):
    clock = mock.Mock(now=0.0, calls=0)
    monkeypatch.setattr(inference, "time", mock.Mock(perf_counter=lambda: clock.now))
    build_stack = inference.build_stack

    def start(*arguments, **options):
        clock.now += 100
        return build_stack(*arguments, **options)

    def work(frames):
        clock.now += 2
        return frames

    monkeypatch.setattr(inference, "build_stack", start)
    run({"mine": frame_wise(work)}, sample=size)
    paths = Path("runs/bench/work/.oasis-results/outputs").rglob("*.json")
    assert {Store(path.parent).get(path.stem)["frame_seconds"] for path in paths} == {2}


@pytest.mark.slow
def test_a_sample_generates_no_input_files_and_sees_the_pixels_of_the_full_run():
    sampled = value(run("bicubic", sample=2))
    assert not Path("runs/bench/work/sets").exists()
    run("bicubic", out="full")
    assert value(run("bicubic", sample=2, out="full")) == sampled


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("suffix", ["", ".mkv"])
def test_blank_frames_count_by_their_share_whatever_the_seed(gt, suffix):
    frames = gt["a"][:1].repeat(FRAMES, 1, 1, 1)
    frames[:3] = 0
    Path("blank").mkdir()
    write_clip(f"blank/a{suffix}", frames, 25)
    exact = value(run("bicubic", data="blank", out="full"))
    for seed in range(3):
        assert value(run("bicubic", data="blank", sample=2, seed=seed)) == pytest.approx(exact)
    assert "blank" in Path("runs/bench/table.md").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("sample", [None, 2])
def test_checks_and_warnings_reach_exact_and_sampled_tables(sample):
    shutil.copytree("clips", "copies")
    result = run({"copies": "copies", "dark": frame_wise(lambda frames: frames / 2)}, sample=sample)
    assert result.values.set_index("method")["value"].isna().to_dict() == {"copies": True, "dark": False}
    assert not result.complete
    assert_mentions(Path("runs/bench/table.md").read_text(), "ground truth as-is")


@pytest.mark.slow
def test_values_without_a_bound_come_from_the_same_clips(monkeypatch):
    monkeypatch.setattr("oasis.benchmark.planning.sample_plan.MIN_WHOLE_CLIPS", 1)
    whole = oasis.load_model(
        lambda frames: F.interpolate(frames + 0.01 * frames.mean(0), scale_factor=4), layout="tchw"
    )
    assert list(run({"whole": whole, "single": frame_wise()}, sample=2).values["clips"]) == [1, 1]


@pytest.mark.slow
def test_a_short_output_is_never_finished_and_a_log_is_no_dependency(monkeypatch):
    Path("infer.py").write_text(SCRIPT)
    Path("calls.txt").write_text("by hand\n")
    script = {"mine": oasis.ScriptSpec("infer.py {input} {output}", python=sys.executable)}
    monkeypatch.setenv("FRAMES", "5")
    with raises_about("5 12 frames"):
        run(script)
    assert_mentions(str(run(script, align="common")), "lacks frames")
    monkeypatch.delenv("FRAMES")
    assert run(script).values["frames"].item() == 2 * FRAMES
    calls = Path("calls.txt").read_text()
    run(script)
    assert Path("calls.txt").read_text() == calls


@pytest.mark.slow
def test_a_script_that_changes_during_the_run_gets_no_score_and_leaves_no_output():
    Path("infer.py").write_text(SCRIPT + "print('#', file=open(__file__, 'a'))\n")
    result = run({"mine": "infer.py {input} {output}", "bicubic": "bicubic"})
    assert_mentions(str(result), "versions infer.py")
    assert result.values.set_index("method")["value"].isna().to_dict() == {"mine": True, "bicubic": False}
    assert not result.complete and not list(Path("runs/bench/work").glob("outputs/**/mine/**/*.png"))
    assert Path("calls.txt").read_text().split() == ["called"]  # the second clip is not even started


@pytest.mark.slow
def test_a_model_that_loads_the_newest_checkpoint_gets_no_score_from_two_of_them(monkeypatch):
    Path("saved").mkdir()
    Path("saved/1000.json").write_text("3")
    header = "import glob, time\nprint(time.time(), file=open('own.json', 'w'), flush=True)\n"
    Path("net.py").write_text(header + NET.format(width="int(open(max(glob.glob('saved/*'))).read())"))
    store_output = Method.store_output

    def store_while_training(*arguments):
        output = store_output(*arguments)
        Path("saved/2000.json").write_text("8")
        return output

    monkeypatch.setattr(Method, "store_output", store_while_training)
    result = run({"mine": oasis.ModelSpec("net.py:Net", layout="bchw")})
    assert result.values["value"].isna().all() and "2000.json" in str(result) and "own.json" not in str(result)


@pytest.mark.slow
def test_supplied_outputs_that_change_during_the_run_get_no_score(gt, monkeypatch):
    def supply(bit):
        shutil.rmtree("theirs", ignore_errors=True)
        Path("theirs").mkdir()
        for name, frames in gt.items():
            write_clip(f"theirs/{name}", frames ^ bit, 25)

    supply(1)
    score = scores.score
    with mock.patch.object(scores, "score", lambda *arguments, **options: supply(2) or score(*arguments, **options)):
        assert run("theirs").values["value"].isna().all()
    supply(1)
    assert value(run("theirs")) == pytest.approx(48.13, abs=0.01)


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("folder", ["bench", "sampled"])
def test_the_results_of_an_earlier_version_are_kept_but_never_given_to_another_method(folder, shared):
    shutil.copytree(shared(f"compat/stored/5276f21/{folder}"), "runs/bench", copy_function=shutil.copyfile)
    for path in (Path("runs/bench"), *Path("runs/bench").rglob("*")):
        path.chmod(0o755)
    (stored,) = Path("runs/bench/results").glob("*/mine-gt.csv")
    content = stored.read_bytes()
    run("bicubic")
    assert stored.read_bytes() == content and costs_of(exported())["mine"].time.value > 0
    run({"mine": frame_wise()})
    assert set(exported().scores["dataset"]) == {"clips"} and costs_of(exported())["mine"].time.value is None
    assert [path.read_bytes() for path in Path("runs/bench").glob("replaced-*/results/*/mine-gt.csv")] == [content]
