"""An ablation through its real path: the trained tiny network, one clip, few frames, one step."""

import functools
import json
import re
from dataclasses import replace
from pathlib import Path

import pytest
from messages import assert_mentions
from mini_models import moving, trainable_checkpoint

from oasis.cli import main
from oasis.core.files import tables
from oasis.data import builtin
from oasis.data.video.target import write_clip
from oasis.model.loading import load_model
from oasis.train import shards
from oasis.train.ablation import heldout, quality
from oasis.train.ablation import measure as ablation
from oasis.train.dataset import ClipCrops, CropSize
from oasis.train.videos import hashes_of_videos

pytestmark = pytest.mark.usefixtures("undrawn")  # test_ablation_page.py draws
SIZE = {"batch": 2, "frames": 5, "height": 32, "width": 32}
STAGE = {
    "name": "pixel",
    "trains": "all",
    "steps": 2,
    "learning_rate": 1e-3,
    "sizes": [SIZE],
    "losses": {"pixel": 1.0},
    "warmup": 0,
    "accumulate": 1,
}
OPTIONS = ["--clips", "1", "--frames", "5", "--seeds", "1", "--workers", "1"]


@pytest.fixture
def workspace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    clip = builtin.render_clip("coffee-turn", frames=6, height=64, width=64)
    shards.write_shards(tmp_path / "shards", ClipCrops({clip.name: clip.hr}, "uneven"), [CropSize(**SIZE)], 40, seed=0)
    (tmp_path / "plan.json").write_text(json.dumps([STAGE]))
    monkeypatch.setattr(
        heldout, "METRICS", "psnr@y,ssim@y,ewarp@true-flow-x1000"
    )  # the last not with some frames of a clip
    monkeypatch.setattr(ablation, "ROUNDS", 1)
    monkeypatch.setattr(
        builtin, "render_clip", functools.cache(functools.partial(builtin.render_clip, height=64, width=96))
    )
    return tmp_path


def ablate(workspace: Path, study: str, *options: str) -> int:
    arguments = ["--shards", str(workspace / "shards"), "--stages", str(workspace / "plan.json"), *OPTIONS]
    return main(["ablate", study, "--work", str(workspace / "work"), *arguments, *options])


@pytest.mark.slow
def test_routings_are_scored_before_and_after_training(
    workspace: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture
) -> None:
    monkeypatch.setattr("oasis.heads.profile.page.write_page", lambda folder: None)  # nothing here reads it
    every = ablation.routing_arms
    monkeypatch.setattr(
        ablation, "routing_arms", lambda path: [a for a in every(path) if a.name in ("dense", "uniform-frame")]
    )
    assert ablate(workspace, "routing") == 0
    rows, metadata = tables.read_rows(workspace / "work" / "routing.csv", tables.Ablation)
    assert [(row.arm, row.seed, row.lq, row.measure) for row in rows] == [
        (arm, seed, lq, metric)
        for seed in (None, 0)
        for arm in ("dense", "uniform-frame")
        for lq in ("standard", "uneven")
        for metric in ("psnr@y", "ssim@y")
    ]
    dense, frame, dense_after, frame_after = rows[::4]
    assert frame.attention_flops_ratio == 0.5 and (frame.seconds_ratio or 0) > 0 and dense.seconds_ratio == 1
    assert dense.kl_total == 0 and frame.kl_total > 0 and frame.kl_total != frame_after.kl_total
    assert len({row.value for row in (dense, frame, dense_after, frame_after)}) == 4
    assert metadata["judged_on"] == ["chelsea-zoom"] and metadata["profiled_on"] == ["astronaut-zoom"]
    trained = load_model(workspace / "work" / "trained" / "uniform-frame-seed-0" / "model")
    assert trained.trained and trained.weights_sha256 != load_model("tiny").weights_sha256
    output, notes = capsys.readouterr()
    assert str(workspace / "work" / "routing-kl.png") in output and "ewarp@true-flow-x1000: chelsea-zoom" in notes

    before = (workspace / "work" / "routing.csv").read_bytes()
    assert ablate(workspace, "routing") == 0
    assert (workspace / "work" / "routing.csv").read_bytes() == before
    assert ablate(workspace, "schedule") == 2
    assert_mentions(capsys.readouterr().err, "error: study 'routing' 'schedule'")
    monkeypatch.setattr(ablation, "routing_arms", lambda path: [replace(every(path)[1], name="uniform-frame")])
    assert ablate(workspace, "routing") == 2
    assert_mentions(capsys.readouterr().err.rpartition("error: ")[2], "uniform-frame routing")


@pytest.mark.slow
def test_schedules_start_anew_and_meet_both_kinds_of_clips(workspace: Path) -> None:
    options = ["--arms", "constant,reversed", "--dtype", "bfloat16", "--out", str(workspace / "rows.csv")]
    assert ablate(workspace, "schedule", *options) == 0
    rows, metadata = tables.read_rows(workspace / "rows.csv", tables.Ablation)
    assert [(row.arm, row.lq, row.seed) for row in rows[::2]] == [
        (arm, lq, 0) for arm in ("constant", "reversed") for lq in ("standard", "uneven")
    ]
    assert rows[0].value != rows[2].value and {row.steps for row in rows} == {2}
    assert (
        metadata["trained_in_bf16"]
        and json.loads((workspace / "work/trained/reversed-seed-0/run.json").read_text())["settings"]["bf16"]
    )
    assert (workspace / "rows-uneven.svg").exists()


@pytest.mark.slow
def test_schedules_are_judged_on_real_videos_good_and_bad_frames_apart(
    workspace: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture
) -> None:
    monkeypatch.setattr(quality, "LQ_SIZE", (16, 16))
    (workspace / "videos").mkdir()
    for seed, name in enumerate("abc"):
        write_clip(workspace / "videos" / f"{name}.mkv", moving(5, 72, 72, seed=seed), builtin.FPS)
    model = str(trainable_checkpoint(workspace / "model"))
    arguments = ["--model", model, "--videos", str(workspace / "videos"), "--steps", "4", "--arms", "reversed,early"]
    options = [*arguments, "--clips", "3", "--seeds", "2"]
    assert ablate(workspace, "schedule", *options) == 0
    rows, metadata = tables.read_rows(workspace / "work" / "schedule.csv", tables.Ablation)
    assert {(row.arm, row.seed, row.steps) for row in rows} == {
        ("untrained", None, 0),
        *((arm, seed, 4) for arm in ("reversed", "early") for seed in (0, 1)),
    }
    assert {row.lq for row in rows} == {"standard", "uneven-bad", "uneven-good"}
    assert [stage["name"] for stage in metadata["stages"]] == ["first-pixel", "second-pixel"]
    assert re.search(r"uneven-good: early .+ reversed: ", capsys.readouterr().out)
    before = (workspace / "work" / "schedule.csv").read_bytes()
    assert ablate(workspace, "schedule", *options) == 0 and (workspace / "work" / "schedule.csv").read_bytes() == before
    assert (
        ablate(workspace, "schedule", *options, "--clips", "1") == 0
    )  # the same networks, and no score of other clips
    fewer, _ = tables.read_rows(workspace / "work" / "schedule.csv", tables.Ablation)
    assert fewer == [row for row in rows if row.clip == "a"]


@pytest.mark.slow
def test_videos_that_are_too_small_are_refused_before_anything_is_trained(
    workspace: Path, capsys: pytest.CaptureFixture
) -> None:
    (workspace / "videos").mkdir()
    write_clip(workspace / "videos" / "small.mkv", moving(5, 32, 48), builtin.FPS)
    assert ablate(workspace, "schedule", "--videos", str(workspace / "videos")) == 2
    assert_mentions(capsys.readouterr().err, "small 48x32 192x128")
    assert not (workspace / "work").exists()


@pytest.mark.slow
def test_no_arm_is_scored_on_a_video_that_it_trains_on(workspace: Path, capsys: pytest.CaptureFixture) -> None:
    (workspace / "videos").mkdir()
    write_clip(workspace / "videos" / "seen.mkv", moving(5, 128, 192), builtin.FPS)
    index = json.loads((path := workspace / "shards" / shards.INDEX).read_text())
    path.write_text(json.dumps(index | {"videos": hashes_of_videos(workspace / "videos")}))
    assert ablate(workspace, "schedule", "--videos", str(workspace / "videos")) == 2
    assert_mentions(capsys.readouterr().err, "trained all clips")


def test_rules_are_compared_at_the_cost_of_their_controls() -> None:
    arms = {
        arm.name: arm for arm in ablation.routing_arms(Path(ablation.__file__).parents[2] / "assets/tiny/heads.csv")
    }
    controls = ["random-0", "random-1", "random-2", "uniform-frame", "uniform-window-8x8"]
    assert list(arms) == ["dense", "budget", "threshold", "quota", *controls]
    assert [name for name, arm in arms.items() if arm.control] == controls
    cost = arms["quota"].table.ratio
    assert [arms[name].table.ratio for name in controls[:3]] == [cost] * 3
    assert arms["random-0"].table.spread == arms["quota"].table.spread
    assert all(0.95 * cost < arms[name].table.ratio < 1.001 * cost for name in ("budget", "threshold"))


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("study", "option", "value", "facts"),
    [
        ("routing", "--seeds", "0", "seeds 0"),
        ("routing", "--clips", "0", "clips 0"),
        ("routing", "--frames", "0", "frames 0"),
        ("schedule", "--steps", "3", "steps 3 even"),
        ("schedule", "--arms", "early,late", "'late' progressive"),
    ],
)
def test_bad_requests_are_one_sentence(
    workspace: Path, capsys: pytest.CaptureFixture, study: str, option: str, value: str, facts: str
) -> None:
    assert ablate(workspace, study, option, value) == 2
    assert_mentions(capsys.readouterr().err, facts)
    assert not (workspace / "work").exists()
