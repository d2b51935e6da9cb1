import csv
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from fractions import Fraction
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from mini_models import trainable_checkpoint
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from oasis.cli import main
from oasis.core import files
from oasis.data import builtin
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.model.loading import load_model
from oasis.train import dataset, state
from oasis.train.dataset import ClipCrops, CropSize
from oasis.train.run import TrainingSettings, read_run_record, run_training

pytestmark = pytest.mark.slow
SIZE = {"batch": 2, "frames": 5, "height": 32, "width": 32}
STAGE = {
    "name": "pixel",
    "trains": "transformer",
    "steps": 3,
    "learning_rate": 1e-4,
    "sizes": [SIZE],
    "losses": {"latent": 1.0, "pixel": 1.0, "perceptual": 0.1},
    "warmup": 1,
    "accumulate": 1,
}


@pytest.fixture(scope="module")
def shards(tmp_path_factory: pytest.TempPathFactory) -> Path:
    frames = np.random.default_rng(0).integers(0, 256, (6, 40, 40, 3), dtype=np.uint8)
    from oasis.train import shards

    folder = tmp_path_factory.mktemp("crops") / "shards"
    shards.write_shards(folder, ClipCrops({"noise": frames}, "moderate"), [CropSize(**SIZE)], 4, seed=0)
    return folder


@pytest.fixture(scope="module")
def trained(shards: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the folder of a finished run, which began beside a folder called like its start."""
    folder = tmp_path_factory.mktemp("trained")
    (folder / "tiny").mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        run_training(settings(folder, shards), Path("out"))
    return folder / "out"


@pytest.fixture(autouse=True)
def without_builtin_clips(monkeypatch: pytest.MonkeyPatch) -> None:
    """To render them takes minutes."""
    monkeypatch.setattr("oasis.train.dataset.builtin_training_clips", lambda: iter(()))


def plan(tmp_path: Path, **change: Any) -> Path:
    path = tmp_path / "plan.json"
    path.write_text(json.dumps([STAGE | change]))
    return path


def settings(tmp_path: Path, shards: Path, **other: Any) -> TrainingSettings:
    stages = other.pop("stages", None) or plan(tmp_path)
    return TrainingSettings(**({"preset": "tiny", "shards": shards, "stages": stages, "start": "tiny"} | other))


def video_file(path: Path, *, frames: int = 6, side: int = 48, fps: Fraction = Fraction(25)) -> Path:
    path.parent.mkdir(exist_ok=True)
    images = np.random.default_rng(1).integers(0, 256, (frames, 3, side, side), dtype=np.uint8)
    write_clip(path, iter(torch.from_numpy(images)), fps)
    return path


def test_a_run_records_its_provenance(trained: Path) -> None:
    output = read_run_record(trained)["settings"]
    assert output["start"] == load_model("tiny").weights_sha256 and output["stages"][0]["losses"] == STAGE["losses"]
    assert (
        output["crops"]["counts"] == {"5x32x32": 4}
        and output["schedule"]["name"] == "progressive"
        and output["seed"] == 2026
    )
    events = EventAccumulator(str(trained / "tensorboard")).Reload()
    assert {"pixel/loss", "pixel/latent", "pixel/learning_rate", "pixel/inconsistent"} <= set(events.Tags()["scalars"])


def test_a_trained_model_is_fine_tuned_with_a_routing(tmp_path: Path, shards: Path) -> None:
    table = Path(dataset.__file__).parents[1] / "assets" / "tiny" / "routing.json"
    routed = run_training(settings(tmp_path, shards, routing=table), tmp_path / "routed")
    assert len({pattern.name for layer in routed.dit.patterns for pattern in layer}) == 3
    assert len(read_run_record(tmp_path / "routed")["settings"]["routing"]) == 64


def test_a_stage_may_follow_the_motion_of_clips(tmp_path: Path, shards: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stages = plan(tmp_path, losses={"pixel": 1.0, "warped": 0.5})
    with pytest.raises(ValueError, match=r"optical flow.* 'warped'"):
        run_training(settings(tmp_path, shards, stages=stages), tmp_path / "out")
    clip = builtin.render_clip("china-pan", frames=7, height=40, width=60)
    monkeypatch.setattr("oasis.train.dataset.builtin_training_clips", lambda: iter([("clip", clip)]))
    assert main(["shards", "--out", str(tmp_path / "moving"), "--stages", str(stages), "--crops", "3"]) == 0
    run_training(settings(tmp_path, tmp_path / "moving", stages=stages), tmp_path / "out")
    run_training(settings(tmp_path, None, stages=stages), tmp_path / "fly")
    for folder in ("out", "fly"):
        (first, *_) = csv.DictReader((tmp_path / folder / "log.csv").open())
        assert float(first["loss"]) == pytest.approx(float(first["pixel"]) + 0.5 * float(first["warped"]), rel=1e-4)


def test_a_folder_of_another_run_is_refused(trained: Path, tmp_path: Path, shards: Path) -> None:
    before = {path: path.read_bytes() for path in trained.iterdir() if path.is_file()}
    longer = plan(tmp_path, steps=4)  # until `settings` writes another
    for change, name in (({"stages": longer}, "stages"), ({"seed": 1}, "seed"), ({"bf16": True}, "bf16")):
        with pytest.raises(ValueError, match=rf"different settings .*{name} "):
            run_training(settings(tmp_path, shards, **change), trained)
    assert all(path.read_bytes() == content for path, content in before.items())


BAD = [
    (
        ["--stages", "plan.json"],
        "field 'stages[0].losses.vgg' is unknown",
    ),
    (["--shards", "empty"], "empty: shards.json is missing"),
    (["--shards", "shards", "--videos", "videos"], "--shards cannot be combined"),
    (["--videos", "none"], "none: no such file"),
    (["--videos", "empty"], "empty: no clips"),
    (["--check", "empty", "--shards", "shards", "--stages", "good.json"], "empty: no clips"),
    (["--videos", "slow"], "slow.mkv: has 2 frames per second"),
    (["--videos", "cut"], "cut.mkv: "),
    (
        ["--videos", "small", "--stages", "good.json"],
        "small.mkv has 3 frames of 48x48",
    ),
    (["--videos", "videos", "--stages", "moving.json"], "the raft_large_torchvision weights"),
    (["--routing", "good.json"], "--routing needs --start"),
    (["--start", "tiny", "--vae", "good.json"], "--start cannot be combined"),
    (["--start", "nobody", "--shards", "shards", "--stages", "good.json"], "model 'nobody' is unknown"),
    (["--features", "none.pth", "--shards", "shards", "--stages", "good.json"], "none.pth"),
    (["--preset", "huge"], "invalid choice: 'huge'"),
    (["--schedule", "sudden"], "invalid choice: 'sudden'"),
]


def test_bad_input_is_one_sentence(
    tmp_path: Path, shards: Path, capsys: pytest.CaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path))
    (tmp_path / "empty").mkdir()
    video_file(tmp_path / "videos" / "noise.mkv")
    video_file(tmp_path / "small" / "small.mkv", frames=3)
    video_file(tmp_path / "slow" / "slow.mkv", fps=Fraction(2))
    whole = video_file(tmp_path / "cut" / "cut.mkv").read_bytes()
    (tmp_path / "cut" / "cut.mkv").write_bytes(whole[: len(whole) // 2])
    for name, losses in {"good": STAGE["losses"], "moving": {"warped": 1.0}, "plan": {"vgg": 1.0}}.items():
        plan(tmp_path, losses=losses).rename(tmp_path / f"{name}.json")
    (tmp_path / "shards").symlink_to(shards)
    for options, output in BAD:
        assert main(["train", "--out", "out", *options]) == 2
        captured = capsys.readouterr().err
        assert captured.startswith("error: ") and captured.count("\n") == 1 and output in captured
        assert not (tmp_path / "out" / "model").exists()


def test_one_process_of_several_does_not_wait_for_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture
) -> None:
    runs = []
    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setattr(
        "oasis.train.run.run_training", lambda request, out: runs.append(out) or load_model("tiny").model
    )
    monkeypatch.setattr("oasis.train.publish.publish", lambda model, run, *_, **__: run / "model")
    assert main(["train", "--out", str(tmp_path / "out"), "--device", "cpu"]) == 0
    assert runs == [tmp_path / "out"] and f"--start {tmp_path / 'out' / 'model'}" in capsys.readouterr().out


def test_a_model_of_another_preset_is_refused(tmp_path: Path, shards: Path) -> None:
    with (
        pytest.warns(match="'moderate', .* wan-cut .* 'second-order'"),
        pytest.raises(ValueError, match=r"--start tiny .* oasis-tiny.* oasis-wan-cut"),
    ):
        stages = plan(tmp_path, losses={"pixel": 1.0})
        run_training(settings(tmp_path, shards, preset="wan-cut", stages=stages), tmp_path / "out")


def test_later_stages_are_checked_before_clips_are_rendered(
    tmp_path: Path, shards: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oasis.train.run.training_clips", lambda *_, **__: pytest.fail("clips take minutes"))
    path = tmp_path / "stages.json"
    path.write_text(json.dumps([STAGE | {"losses": {"pixel": 1.0}}, STAGE | {"name": "later"}]))
    for crops in (None, shards):
        with pytest.raises(ValueError, match=r"oasis-wan-cut .* --encoder"):
            run_training(TrainingSettings(preset="wan-cut", stages=path, shards=crops), tmp_path / "out")
    path.write_text(json.dumps([STAGE, STAGE | {"name": "later", "trains": "all"}]))
    monkeypatch.setenv("WORLD_SIZE", "2")
    with pytest.raises(ValueError, match=r"stage later .* 'all'.* --parallel fsdp"):
        run_training(TrainingSettings(preset="tiny", stages=path, parallel="fsdp"), tmp_path / "out")
    assert not (tmp_path / "out").exists()


def test_a_backbone_s_first_layer_is_fitted_by_the_encoder_that_crops_need(
    tmp_path: Path, shards: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fit(*_: object, encoder: object, **__: object) -> None:
        raise ValueError(f"fitted by {encoder}")

    (tmp_path / "wan.safetensors").touch()
    monkeypatch.setattr("oasis.train.run.read_encoder", lambda path, config: torch.nn.Identity())
    monkeypatch.setattr("oasis.train.run.new_model", lambda *_: None)
    monkeypatch.setattr("oasis.train.run.load_backbone", fit)
    wan = {"preset": "wan-cut", "start": None, "backbone": tmp_path / "wan.safetensors"}
    with pytest.warns(match="moderate"), pytest.raises(ValueError, match=r"fitted by Identity\(\)"):
        run_training(settings(tmp_path, shards, **wan, encoder=tmp_path / "wan.safetensors"), tmp_path / "out")


def test_crops_of_a_folder_are_cut_by_the_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = video_file(tmp_path / "videos" / "noise.mkv")
    options = ["--videos", str(tmp_path / "videos"), "--stages", str(plan(tmp_path)), "--crops", "3"]
    assert main(["shards", "--out", str(tmp_path / "made"), *options]) == 0
    index = json.loads((tmp_path / "made" / "shards.json").read_text())
    assert index["counts"] == {"5x32x32": 3} and index["videos"] == {"noise.mkv": files.sha256(path)}
    whole = read_clip(path).frames.numpy().transpose(0, 2, 3, 1)
    hr = np.load(tmp_path / "made" / "hr-5x32x32.npy")[0]
    corners = [(t, y, x) for t in range(2) for y in range(17) for x in range(17)]
    crops = (whole[t : t + 5, y : y + 32, x : x + 32] for t, y, x in corners)
    assert any(np.array_equal(hr, crop[::a, :, ::b]) for crop in crops for a in (1, -1) for b in (1, -1))


def test_latents_and_motion_of_crops_are_computed_on_the_device(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    video_file(tmp_path / "videos" / "noise.mkv")
    used = []

    class Encoder:
        def to(self, device: str) -> "Encoder":
            used.append(device)
            return self

        def encode_frames(self, frames: np.ndarray) -> np.ndarray:
            return np.zeros((16, 2, 4, 4), np.float32)

    def raft(network: None, device: str) -> Any:
        used.append(device)
        return lambda first, second, both_ways: torch.zeros(2, 48, 48, 2)

    monkeypatch.setattr("torch.cuda.is_available", lambda: True)
    monkeypatch.setattr("oasis.train.encoder.read_encoder", lambda path, config: Encoder())
    monkeypatch.setattr("oasis.score.metrics.flow.load_raft", lambda name, device: None)
    monkeypatch.setattr("oasis.score.metrics.flow.Raft", raft)
    stages = str(plan(tmp_path, losses={"latent": 1.0, "warped": 1.0}))
    (tmp_path / "vae.pth").touch()
    options = [
        "--videos",
        str(tmp_path / "videos"),
        "--encoder",
        str(tmp_path / "vae.pth"),
        "--stages",
        stages,
        "--crops",
        "1",
    ]
    assert main(["shards", "--out", str(tmp_path / "made"), *options]) == 0
    assert used == ["cuda", "cuda"]


TRAINING_SCRIPT = """
import os, sys
from pathlib import Path
from oasis.model.checkpoint import save
from oasis.train import loop
from oasis.train.run import TrainingSettings, run_training
shards, stages, out = map(Path, sys.argv[1:4])
parallel, start = sys.argv[4:]
loop.SAVE_SECONDS = 0.0
settings = TrainingSettings(preset="tiny", shards=shards, stages=stages, start=start, parallel=parallel)
model = run_training(settings, out)
if os.environ.get("RANK") == "0":
    save(model, out / "model", trained=True)
"""


def launch_training(request: TrainingSettings, out: Path, parallel: str, *launcher: str) -> subprocess.Popen:
    """Train in a process of its own, or in those that `launcher` starts, saving as often as can be."""
    command = [
        *launcher,
        sys.executable,
        "-c",
        TRAINING_SCRIPT,
        str(request.shards),
        str(request.stages),
        str(out),
        parallel,
        request.start,
    ]
    return subprocess.Popen(command, env=os.environ | {"OMP_NUM_THREADS": "1"})


@pytest.mark.usefixtures("warm_processes")
def test_what_sharded_processes_trained_can_be_saved_and_is_what_one_trains(tmp_path: Path, shards: Path) -> None:
    start = str(trainable_checkpoint(tmp_path / "start"))
    request = TrainingSettings(preset="tiny", shards=shards, stages=plan(tmp_path, losses={"latent": 1.0}), start=start)
    launcher = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2", "--no-python"]
    assert launch_training(request, tmp_path / "two", "fsdp", *launcher).wait(600) == 0
    alone, started = run_training(request, tmp_path / "one").state_dict(), load_model(start).model.state_dict()
    for name, tensor in load_model(tmp_path / "two" / "model").model.state_dict().items():
        # Three steps, gains at 15 times the rate.
        torch.testing.assert_close(tensor, alone[name], rtol=0, atol=3 * 15 * 1e-4)
    assert any(not torch.equal(tensor, started[name]) for name, tensor in alone.items())


@pytest.mark.exhaustive
def test_a_killed_run_loses_no_state_and_ends_where_an_uninterrupted_one_does(tmp_path: Path, shards: Path) -> None:
    request = TrainingSettings(preset="tiny", shards=shards, stages=plan(tmp_path, steps=12), start="tiny")
    run_training(request, tmp_path / "whole")
    process, deadline = launch_training(request, tmp_path / "killed", "ddp"), time.monotonic() + 240
    while process.poll() is None and time.monotonic() < deadline:
        now = state.load(tmp_path / "killed")  # whole at every moment
        if now is not None and (now.stage, now.step) >= (0, 2):
            break
        time.sleep(0.02)
    process.send_signal(signal.SIGKILL)
    process.wait()
    run_training(request, tmp_path / "killed")
    whole, killed = (state.load(tmp_path / name) for name in ("whole", "killed"))
    assert whole is not None and killed is not None and killed.stage == 1
    assert all(torch.equal(tensor, killed.model[name]) for name, tensor in whole.model.items())
    with open(tmp_path / "killed" / "log.csv", newline="") as file:
        assert [row["step"] for row in csv.DictReader(file)] == ["0", "10"]


def test_a_full_disk_keeps_the_state_before_and_a_damaged_one_is_refused(
    trained: Path, tmp_path: Path, shards: Path, file_size_limit: Callable[[int], AbstractContextManager[None]]
) -> None:
    out = Path(shutil.copytree(trained, tmp_path / "out"))
    path = out / state.FILE
    saved, before = state.load(out), path.read_bytes()
    assert saved is not None
    with file_size_limit(1_000_000), pytest.raises(OSError, match=r"state\.pt"):
        state.save(out, saved)
    assert not [path for path in out.iterdir() if path.name.startswith(".state")]
    assert path.read_bytes() == before
    for content in (b"", before[: len(before) // 2], b"not a state"):
        path.write_bytes(content)
        with pytest.raises(ValueError, match=r"state\.pt: .*damaged"):
            run_training(settings(tmp_path, shards), out)
