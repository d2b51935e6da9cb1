"""Scores do not depend on workers, machines or interruptions, and no work is done twice."""

import errno
import os
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import skimage.data
import torch
from messages import assert_mentions, raises_about

import oasis
from oasis.benchmark.execution import cluster as cluster_checks
from oasis.benchmark.planning import previews
from oasis.cli import main
from oasis.core.runs import dist
from oasis.core.runs.executor import Executor, local_resources
from oasis.data import opencv
from oasis.data.video.reading import frame_tensors
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.score import speeds, workload
from oasis.score.speeds import Speed

NET = """
import os, pathlib, psutil, torch

def upscale(frames):
    order = pathlib.Path("kill")
    if frames.shape == (4, 3, 18, 22) and not frames.is_meta and order.exists():
        victim = order.read_text()
        order.unlink()
        worker = os.environ.get("WARM_PYTHON_PID") or psutil.Process().parent().ppid()
        psutil.Process(int(victim or worker)).kill()
        os._exit(1)
    noise = 0.01 * torch.randn_like(frames)
    return torch.nn.functional.interpolate(frames + noise, scale_factor=4, mode="bilinear")
"""
METHODS = {"mine": "net.py:upscale", "bicubic": "bicubic"}
run = partial(oasis.bench, data="clips", metrics="psnr,sharpness", timing=False, device="cpu")


@pytest.fixture(autouse=True)
def clips(tmp_path, monkeypatch, undrawn):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("oasis.benchmark.planning.planner.FRAMES_FOR_WORKERS", 0)
    monkeypatch.setattr("oasis.benchmark.leaderboard.figures.write_plots", lambda *_: [])
    Path("clips").mkdir()
    for seed, name in enumerate("abc"):
        photo = frames_to_tensor(skimage.data.chelsea())[:, 80 + 10 * seed : 152 + 10 * seed]
        write_clip(f"clips/{name}.mkv", (photo.narrow(2, 130 + 2 * t, 88) for t in range(3 + seed)), 25)
    Path("net.py").write_text(NET)


def scores(result):
    assert result.complete, result.problems
    return sorted(result.rows.scores[["method", "clip", "measure", "value"]].itertuples(index=False, name=None))


def outputs():
    return sorted(path.stem.partition("-")[0] for path in Path("runs/bench/work/outputs").rglob(".versions/*/*/*.mkv"))


def recording(calls, change=lambda frames: frames):
    """Return a method that notes the length of each real clip, and applies `change` to the one of four frames."""

    def upscale(frames):
        if frames.shape[2:] == (18, 22):
            calls.append(len(frames))
            frames = change(frames) if len(frames) == 4 else frames
        return torch.nn.functional.interpolate(frames, scale_factor=4, mode="bilinear")

    return upscale


@pytest.fixture
def ray_without_token():
    """Turn Ray's authentication off for one test.

    Ray caches the mode in this process, but its servers read the environment. The two must agree for the next cluster.
    """
    from ray._private.authentication_test_utils import reset_auth_token_state

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RAY_AUTH_MODE", "disabled")
        reset_auth_token_state()
        yield
    reset_auth_token_state()


@pytest.fixture
def two_nodes(ray_without_token, warm_ray_workers, monkeypatch):
    """Start a Ray cluster of two nodes that listens on loopback only."""
    import ray
    from ray.cluster_utils import Cluster

    monkeypatch.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")
    monkeypatch.setenv("RAY_USAGE_STATS_ENABLED", "0")
    with dist.ray_on_loopback():
        cluster = Cluster()
        for _ in range(2):
            dist.start_ray_node(lambda: cluster.add_node(num_cpus=1, include_dashboard=False))
        monkeypatch.setenv("RAY_ADDRESS", cluster.address)
        yield cluster
    ray.shutdown()
    cluster.shutdown()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine", "kills_run"),
    [("ray", False), *(pytest.param(engine, True, marks=pytest.mark.exhaustive) for engine in ("local", "ray"))],
)
@pytest.mark.usefixtures("default_allocator", "only_tables")
def test_workers_give_equal_scores_after_a_killed_run_and_a_killed_worker(engine, kills_run, request, capsys):
    expected = scores(run(METHODS, out="serial"))
    request.getfixturevalue("two_nodes" if engine == "ray" else "warm_processes")
    options = run.keywords | {"workers": 2, "engine": engine}
    if kills_run:
        code = "import oasis.benchmark.planning.planner as p, oasis; p.FRAMES_FOR_WORKERS = 0\n"
        code += f"oasis.bench({METHODS}, **{options})"
        with subprocess.Popen([sys.executable, "-c", code]) as killed:
            Path("kill").write_text(str(killed.pid))
        assert killed.returncode == -signal.SIGKILL
    Path("kill").write_text("")
    assert scores(run(METHODS, **options)) == expected
    assert not Path("kill").exists() and outputs() == sorted("aabbcc")
    assert ("2 nodes" in capsys.readouterr().err) == (engine == "ray")
    if engine == "ray":  # here, because another cluster would take half a minute to start
        assert_a_cluster_that_lacks_a_file_is_rejected()


def assert_a_cluster_that_lacks_a_file_is_rejected():
    with dist.open_executor("ray", local_resources(1, "cpu")) as executor, raises_about("node elsewhere mount"):
        cluster_checks.check_cluster(executor, Path(), [Path("clips"), Path("elsewhere")])


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("only_tables")
def test_a_full_disk_stops_the_run_which_then_resumes(monkeypatch):
    def full(frames):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    calls = []
    with pytest.raises(OSError, match="--delete-outputs"):
        run({"mine": recording(calls, full)}, version="1")
    assert scores(run({"mine": recording(calls)}, version="1")) == scores(run({"mine": recording([])}, out="other"))
    assert calls == [3, 4, 4, 5]


@pytest.mark.slow
def test_a_clip_that_runs_out_of_memory_twice_fails_by_name_and_the_others_go_on():
    calls = []
    result = run({"mine": recording(calls, lambda frames: torch.empty(2**60, dtype=torch.uint8))})
    (problem,) = result.problems
    assert_mentions(problem, "mine b memory alone --tile")
    assert calls == [3, 4, 4, 5] and set(result.values["clips"]) == {2}


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_only_a_misaligned_clip_is_scored_again_and_not_after_resuming(monkeypatch):
    scored = []
    score = workload.score_together
    monkeypatch.setattr(workload, "score_together", lambda all_: scored.append(all_[0].job.clip) or score(all_))
    for _ in range(2):
        result = run({"mine": recording([], lambda frames: frames / 2)}, version="1")
        assert result.complete and set(result.rows.scores["align"]) == {"as-is"}
        assert scored == ["a", "b", "b", "c"]


def supply_outputs(*names):
    """Return folders of outputs, each of which differs from the ground truth in another bit."""
    for bit, name in enumerate(names):
        Path(name).mkdir()
        for clip in Path("clips").iterdir():
            write_clip(f"{name}/{clip.name}", (frame ^ 2**bit for frame in frame_tensors(clip)), 25)
    return {name: name for name in names}


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_methods_share_one_decoding_for_checks_scores_and_previews(monkeypatch):
    methods = supply_outputs("one", "two", "three")
    alone = scores(run({"two": "two"}, out="alone"))
    decoded = []

    def decode(path, **options):
        decoded.append(path)
        return frame_arrays(path, **options)

    monkeypatch.setattr("oasis.score.decoded.frame_arrays", decode)
    monkeypatch.setattr(previews, "frame_arrays", decode)
    assert [score for score in scores(run(methods)) if score[0] == "two"] == alone
    assert len(decoded) == len(set(decoded)) == 3 * (3 + 1)

    def images(out):
        return {path.name: path.read_bytes() for path in Path(out, "work/pictures").rglob("*.png")}

    monkeypatch.setattr(previews.ClipPreviews, "write_decoded", lambda *_: None)
    run(methods, out="plain")
    assert len(images("plain")) == 2 * 3 * (3 + 1) and images("plain") == images("runs/bench")


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_an_output_that_loses_its_job_fails_only_its_own_row(monkeypatch):
    methods = supply_outputs("one", "two", "three")
    expected = [score for score in scores(run(methods, out="sound")) if score[:2] != ("two", "b")]

    def decode(path, **options):
        if path.parts[-2:] == ("two", "b.mkv"):
            raise MemoryError
        return frame_arrays(path, **options)

    monkeypatch.setattr("oasis.score.decoded.frame_arrays", decode)
    result = run(methods)
    rows = result.rows.scores.query("status == 'ok'")[["method", "clip", "measure", "value"]]
    assert sorted(rows.itertuples(index=False, name=None)) == expected
    assert_mentions(" ".join(result.problems), "two b memory")


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
@pytest.mark.parametrize("is_long", [False, True])
def test_only_a_long_run_starts_with_estimates(is_long, monkeypatch, capsys):
    monkeypatch.setattr("oasis.benchmark.datasets.inputs.PreparedDataset.is_long", True)
    if is_long:
        monkeypatch.setattr("oasis.benchmark.steps.scoring.FIRST_LOOK", 100)
    scores(run(supply_outputs("one", "two")))
    assert ("The estimates after" in capsys.readouterr().err) == is_long


@pytest.mark.slow
@pytest.mark.parametrize("align", ["", "common"])
@pytest.mark.sampled(2)
def test_deleted_outputs_are_made_again_only_for_a_new_metric(align):
    calls = []
    deleting = partial(
        run, {"mine": recording(calls), "theirs": "clips"}, version="1", align=align, delete_outputs=True
    )
    first = deleting()
    assert outputs() == [] and len(os.listdir("clips")) == 3
    assert first.figures and Path("runs/bench/frames/clips/c/mine.png").exists()
    assert scores(deleting()) == scores(first) and calls == [3, 4, 5]
    assert set(scores(deleting(metrics="psnr,sharpness,ssim"))) > set(scores(first)) and calls == [3, 4, 5] * 2


@pytest.mark.slow
def test_left_out_frames_and_missing_metrics_reach_every_table(monkeypatch, published, capsys):
    def without_opencv():
        raise opencv.OpenCVMissing("libGL.so.1 is missing")

    published("niqe_basicsr")
    frames = frames_to_tensor(skimage.data.chelsea()[:192:4, :288:4].copy()).repeat(3, 1, 1, 1)
    frames[2] = 0
    Path("real/LQ").mkdir(parents=True)
    write_clip("real/LQ/fade.mkv", frames, 25)
    plain = recording([])
    methods = {"plain": plain, "noisy": lambda lq: plain(lq + 0.02 * torch.rand_like(lq))}
    result = run(methods, data="real", metrics="niqe@basicsr")
    assert result.complete and result.rows.summary["rank"].notna().all()
    for name in ("table.md", "table.tex", "table.csv", "leaderboard.md"):
        assert_mentions(Path("runs/bench", name).read_text(), "fade undefined frame 2")
    monkeypatch.setattr(opencv, "load_opencv", without_opencv)
    result = run({"plain": plain}, metrics="psnr,ewarp@dis-full-occ-x1000", out="other")
    assert_mentions(str(result), "Not scored Warping error")
    assert "libGL" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_a_dry_run_knows_what_is_cached(capsys):
    run("bicubic", limit=4)
    for metrics, jobs in (("psnr", "0 inference and 0 scoring"), ("psnr,ssim", "0 inference and 3 scoring")):
        assert main(f"bench --data clips --method bicubic --limit 4 --metrics {metrics} --dry-run".split()) == 0
        assert jobs in capsys.readouterr().out


@pytest.mark.usefixtures("only_tables")
def test_the_plan_rests_on_the_measured_speed_of_the_metrics_which_is_stored(monkeypatch, capsys):
    timed = []
    hour_per_frame = Speed(3600 / (72 * 88))
    monkeypatch.setattr(speeds, "_measure", lambda metric, *_: timed.append(metric) or hour_per_frame)
    run(["bicubic"], metrics="psnr")
    arguments = ["--metrics", "psnr", "--workers", "1", "--dry-run"]
    assert main(["bench", "--data", "clips", "--methods", "bicubic", "--method", "copy=clips", *arguments]) == 0
    assert all("estimated: about 12" in said for said in capsys.readouterr())
    assert timed == ["psnr@y"]


@pytest.mark.parametrize("first_is_damaged", [False, True])
def test_metrics_are_timed_on_the_first_frames_of_an_intact_clip(first_is_damaged, monkeypatch):
    timed = []
    monkeypatch.setattr(speeds, "_measure", lambda metric, size, frames, device: timed.append(frames) or Speed(0))
    clips = [list(frame_arrays(f"clips/{name}.mkv"))[:3] for name in "ab"]
    Path("folders").mkdir()
    for name, frames in zip("ab", clips, strict=True):
        write_clip(f"folders/{name}", map(frames_to_tensor, frames), 25)
    if first_is_damaged:
        frame = sorted(Path("folders/a").glob("*.png"))[1]
        frame.write_bytes(frame.read_bytes()[:2000])
    assert main(["bench", "--data", "folders", "--methods", "bicubic", "--metrics", "psnr", "--dry-run"]) == 0
    np.testing.assert_array_equal(timed, [clips[first_is_damaged]])


def test_a_small_plan_does_not_limit_the_workers_of_the_next():
    executor = Executor(local_resources(4, "cpu"))
    executor.limit_workers(1)
    assert (executor.placement.resources.workers, executor.resources.workers) == (1, 4)


def test_a_model_that_cannot_fit_is_rejected_before_any_clip(monkeypatch):
    calls = []
    monkeypatch.setattr("oasis.core.runs.limits.available_memory", lambda: 1000)
    with raises_about("mine memory --tile"):
        run({"mine": recording(calls)})
    assert not Path("runs/bench/work/outputs").exists()


@pytest.mark.slow
def test_finished_outputs_need_no_generated_input_and_their_figures_still_show_it():
    methods = supply_outputs("one", "two")
    for out, further in (("alone", {}), ("beside", {"bicubic": "bicubic"})):
        scores(run(methods | further, out=out, figure="c:2:8,8,32x32"))
    assert not list(Path("alone/work").rglob("lq/*")) and list(Path("beside/work").rglob("lq/*"))
    alone, beside = ({path.read_bytes() for path in Path(out, "crops").glob("*.png")} for out in ("alone", "beside"))
    assert len(alone) >= 2 * 4 and alone < beside
