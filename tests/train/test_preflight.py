"""What is looked at before a run: disk, memory and /dev/shm, the forecast, and the bytes of shards and batches."""

import json
import re
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.utils.flop_counter import FlopCounterMode

from oasis.cli import main
from oasis.data.video.target import write_clip
from oasis.model.configs import WAN_1_3B, WAN_SMALL
from oasis.model.loading import build
from oasis.profiling.flops import recording
from oasis.profiling.memory import cpu_peak_bytes
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.trace.reading import read_run
from oasis.routing.shares import THIRDS, read_or_build_table
from oasis.train import loop, memory_estimate, state
from oasis.train.dataset import ClipCrops, Corpus
from oasis.train.forecast import Forecast, repeats_per_crop
from oasis.train.legacy import PRESETS as LEGACY_PRESETS
from oasis.train.losses import Objective
from oasis.train.parallel import Processes
from oasis.train.run import TrainingSettings, run_training
from oasis.train.shards import Shards, count_crops, write_shards
from oasis.train.stages import PRESETS, CropSize, sizes_of, sizes_without_pixels, write_stages

FULL, SMALL = PRESETS["wan-1.3b"], PRESETS["wan-small"]
LATENT = replace(SMALL.stages[0], steps=2, sizes=(CropSize(batch=2, frames=5, height=48, width=32),))
PIXEL = replace(LATENT, name="pixel", sizes=(CropSize(batch=1, frames=5, height=32, width=32),), losses={"pixel": 1.0})
STAGES, COUNTS = (LATENT, PIXEL), {"5x48x32": 5, "5x32x32": 3}


def encode(frames: np.ndarray) -> np.ndarray:
    return np.repeat(frames[::4, 4::8, 4::8].transpose(3, 0, 1, 2) / 127.5 - 1, 6, axis=0)[:16]


@pytest.fixture(scope="module")
def shards(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("crops")
    clips = ClipCrops({"noise": np.random.default_rng(0).integers(0, 256, (6, 56, 56, 3), dtype=np.uint8)}, "moderate")
    without = sizes_without_pixels(STAGES)
    write_shards(folder, clips, sizes_of(STAGES), COUNTS, seed=0, encoder=encode, without_pixels=without)
    return folder


def settings(folder: Path, shards: Path, stages: tuple = STAGES) -> TrainingSettings:
    write_stages(folder / "plan.json", stages)
    return TrainingSettings(preset="wan-small", shards=shards, stages=folder / "plan.json")


def test_the_full_size_sees_each_crop_a_few_times_at_sizes_that_windows_divide() -> None:
    assert max(repeats_per_crop(FULL.stages, FULL.crops).values()) <= 8
    for size in sizes_of(FULL.stages):
        assert (size.frames + 3) // 4 % 3 == size.height // 16 % 5 == size.width // 16 % 5 == 0


def test_clean_pixels_are_stored_and_sent_only_where_they_are_compared(shards: Path, tmp_path: Path) -> None:
    assert [path.name for path in shards.glob("hr-*")] == ["hr-5x32x32.npy"]
    stored = sum(np.load(path).nbytes for path in shards.glob("*.npy"))
    assert Forecast(preset=SMALL, stages=STAGES, table=None, crops=COUNTS).shard_bytes() == stored
    for stage in (LATENT, PIXEL, replace(PIXEL, losses={"latent": 1.0})):
        batch = Corpus(Shards(shards), stage.sizes, 0, pixels=stage.compares_pixels).batch(0)
        assert (batch.hr is not None) == stage.compares_pixels
        sent = sum(part.nbytes for part in batch if part is not None)
        assert memory_estimate.batch_bytes(WAN_SMALL, stage, stored_latents=True) == sent
    with pytest.raises(ValueError, match=r"stage latent .* pixels.* only latents"):
        run_training(settings(tmp_path, shards, (replace(LATENT, losses={"pixel": 1.0}),)), tmp_path / "out")


@pytest.mark.parametrize("crops", ["0", "many", "9x160x160=0", "9x160x160=4", "9x160x160=4,5x80x80=4,"])
def test_counts_that_do_not_fit_are_refused(crops: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["shards", "--out", str(tmp_path / "out"), "--preset", "wan-small", "--crops", crops]) == 2
    assert capsys.readouterr().err.startswith("error: --crops ")
    assert count_crops(sizes_of(STAGES), 30) == {"5x48x32": 20, "5x32x32": 30}


@pytest.mark.slow
@pytest.mark.parametrize("stage", STAGES, ids=lambda stage: stage.name)
def test_forecast_flops_are_near_what_torch_counts(
    stage: object, shards: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oasis.train.forecast.peak_step_bytes", lambda *_, **__: 0)
    batch = Corpus(Shards(shards), stage.sizes, 0).batch(0)
    objective = Objective(build(WAN_SMALL), stage)
    with FlopCounterMode(display=False) as counter:
        objective.weighted_sum(objective(batch, [0, 1])).backward()
    forecast = Forecast(preset=SMALL, stages=STAGES, table=None, crops=COUNTS)
    assert forecast.step_flops(stage) == pytest.approx(counter.get_total_flops(), rel=0.1)


@pytest.mark.slow
def test_the_state_is_as_large_as_estimated(shards: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without room in /dev/shm, too, where the run must give the same weights."""
    sizes = []
    save = state.save
    monkeypatch.setattr("oasis.train.loop.SAVE_SECONDS", 0.0)
    monkeypatch.setattr(state, "save", lambda *args: (save(*args), sizes.append((args[0] / state.FILE).stat().st_size)))
    usual = run_training(settings(tmp_path, shards), tmp_path / "usual")
    assert 2 * max(sizes) == pytest.approx(memory_estimate.disk_bytes(WAN_SMALL, STAGES), rel=0.05)
    assert usual.config.tile == (5, 12, 8)
    monkeypatch.setattr(
        memory_estimate, "free_disk", lambda folder: 1000 if folder == memory_estimate.SHARED_MEMORY else 10**9
    )
    with pytest.warns(match=r"/dev/shm .* --shm-size"):
        alone = run_training(settings(tmp_path, shards), tmp_path / "alone")
    torch.testing.assert_close(alone.state_dict(), usual.state_dict(), rtol=0, atol=0)


@pytest.mark.slow
@pytest.mark.parametrize("stage", [replace(LATENT, accumulate=2), PIXEL], ids=lambda stage: stage.name)
@pytest.mark.parametrize("shares", [THIRDS, None])
@pytest.mark.sampled(4)
def test_fake_tensors_predict_the_peak_of_real_steps(stage, shares, shards: Path, tmp_path: Path) -> None:
    table = shares and read_or_build_table(shares, WAN_SMALL.name, WAN_SMALL.dit.layers, WAN_SMALL.dit.heads)
    estimate = Forecast(preset=SMALL, stages=[stage], table=table, crops=COUNTS).peak_bytes[stage.name]
    run = loop.TrainingRun(source=Shards(shards), schedule=SMALL.schedule, stages=(stage,), folder=tmp_path, seed=0)
    recorder = Recorder()
    recorder.allows_other_operators = True
    with recording(recorder):
        model = build(WAN_SMALL)
        if table:
            model.dit.route(table)
        trainer = loop.Trainer(model, run, 0, stage, None)
        for step in range(2):
            assert trainer.train_step(step, loop.make_corpus(run, 0).batch(step))["loss"] > 0
    assert estimate == pytest.approx(cpu_peak_bytes(read_run(recorder.journal.records)), rel=0.05)


@pytest.mark.slow
def test_sharding_lowers_the_estimated_peak_but_not_below_a_share_of_it() -> None:
    def peak(parallel: str) -> int:
        processes = Processes(world=2, parallel=parallel)
        return Forecast(preset=SMALL, stages=[LATENT], table=None, crops=COUNTS, processes=processes).peak_bytes[
            "latent"
        ]

    assert 0.5 < peak("fsdp") / peak("ddp") < 0.9


@pytest.mark.parametrize(("parallel", "hosts", "fits"), [("ddp", 1, False), ("ddp", 4, True), ("fsdp", 1, True)])
def test_the_ranks_of_a_host_share_its_memory(
    parallel: str, hosts: int, fits: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(memory_estimate, "free_disk", lambda folder: 10**12)
    monkeypatch.setattr(memory_estimate, "free_memory", lambda device: 100 * 10**9)
    processes = Processes(world=8, hosts=hosts, parallel=parallel)
    assert bool(memory_estimate.shortages(WAN_1_3B, FULL.stages[:1], tmp_path, processes)) != fits


def test_a_damaged_held_out_video_is_named_before_training(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "check").mkdir()
    write_clip(path := tmp_path / "check/cut.mkv", torch.randint(256, (9, 3, 48, 64), dtype=torch.uint8), 25)
    path.write_bytes(path.read_bytes()[:40000])
    assert main(["train", "--out", str(tmp_path / "run"), "--check", str(path.parent)]) == 2
    assert "cut.mkv" in capsys.readouterr().err
    assert not (tmp_path / "run").exists()


def test_batches_that_wait_fit_into_shared_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory_estimate.limits, "available_cpus", lambda: 96)
    monkeypatch.setattr(memory_estimate, "free_disk", lambda folder: 64 * 10**6)
    counts = [memory_estimate.loader_processes(megabytes * 10**6, Processes(device="cuda")) for megabytes in (0, 2, 20)]
    assert counts == [96, 15, 0]


@pytest.mark.slow
@pytest.mark.exhaustive
def test_a_disk_that_cannot_hold_two_states_is_refused_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(memory_estimate, "free_disk", lambda folder: 40 * 10**9)
    monkeypatch.setattr(memory_estimate, "free_memory", lambda device: 141 * 10**9)
    monkeypatch.setattr("oasis.train.run.matmul_speed", lambda *_: 790e12)
    command = ["train", "--out", "runs/full", "--preset", "wan-1.3b", "--device", "cpu"]
    shortage = r"disk of runs/full .*40 GB .*46 GB"
    assert main(command) == 2
    assert re.search(shortage, capsys.readouterr().err)
    monkeypatch.setitem(PRESETS, "wan-1.3b", replace(FULL, stages=FULL.stages[:1], crops={"21x480x480": 10000}))
    assert main([*command, "--dry-run"]) == 1
    output = capsys.readouterr().out
    assert re.search(shortage, output) and "10,000  8 of 21x480x480" in output and "estimated" in output
    assert re.search(r"latent .* 3\d GB", output)  # 29 GB of weights and their state, and the traced step
    assert not list(tmp_path.iterdir())


def test_a_legacy_run_resumes_with_its_legacy_preset(shards: Path, tmp_path: Path) -> None:
    request, legacy = TrainingSettings(preset="wan-1.3b"), LEGACY_PRESETS["wan-1.3b"]
    assert request.chosen_preset(tmp_path) == FULL and FULL.config == WAN_1_3B
    index = json.loads((shards / "shards.json").read_text()) | {"counts": {"17x512x512": 529, "9x256x256": 4000}}
    (tmp_path / "shards.json").write_text(json.dumps(index))
    assert replace(request, shards=tmp_path).chosen_preset(tmp_path / "new") == legacy
    (tmp_path / "run.json").write_text(json.dumps({"settings": {}}))
    assert request.chosen_preset(tmp_path) == legacy


def test_a_state_without_a_skip_is_resumed_without(shards: Path, tmp_path: Path) -> None:
    model = build(replace(WAN_SMALL, skip=False, velocity=False))
    (tmp_path / "out").mkdir()
    state.save(tmp_path / "out", state.TrainingState(stage=2, step=0, seconds=0.0, model=model.state_dict()))
    resumed = run_training(settings(tmp_path, shards), tmp_path / "out")
    assert resumed.config == model.config
    torch.testing.assert_close(resumed.state_dict(), model.state_dict())
