import csv
import dataclasses
import itertools
import math
import pickle
from pathlib import Path

import numpy as np
import pytest
import torch

from oasis.model.configs import TINY
from oasis.model.oasis import Oasis
from oasis.train import loop, state
from oasis.train.dataset import Batch, ClipCrops, Corpus, CropSize
from oasis.train.losses import Objective
from oasis.train.stages import SCHEDULES, Stage
from oasis.train.state import DivergenceMonitor

CONFIG = dataclasses.replace(
    TINY,
    dit=dataclasses.replace(TINY.dit, dim=24, heads=2, layers=1, ffn_dim=32),
    vae=dataclasses.replace(TINY.vae, width=8, blocks=1),
)
SIZE = (CropSize(batch=2, frames=5, height=32, width=32),)
PIXELS = {"pixel": 1.0, "gradient": 0.25, "frames": 0.25}


def stage(name: str, trains: str, losses: dict[str, float], **other: object) -> Stage:
    values = {"steps": 4, "learning_rate": 1e-3, "sizes": SIZE, "warmup": 1} | other
    return Stage(name=name, trains=trains, losses=losses, **values)  # type: ignore[arg-type]


STAGES = (
    stage("decoder", "decoder", {"pixel": 1.0}),
    stage("latent", "transformer", {"latent": 1.0}),
    stage("pixel", "all", PIXELS, accumulate=2),
)


@pytest.fixture
def clips() -> ClipCrops:
    return ClipCrops({"noise": np.random.default_rng(0).integers(0, 256, (6, 40, 40, 3), dtype=np.uint8)}, "moderate")


@pytest.fixture(autouse=True)
def _no_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    """Load in this process what could travel to another, which would cost more than the steps."""
    monkeypatch.setattr(Corpus, "loader", lambda corpus, workers: iter(pickle.loads(pickle.dumps(corpus))))


def fresh() -> Oasis:
    torch.manual_seed(0)
    model = Oasis(CONFIG)
    model.vae.basis.normal_(std=0.05)
    return model


def run(
    folder: Path, clips: ClipCrops, stages: tuple[Stage, ...] = STAGES, *, checkpointing: bool = False, **other: object
) -> dict[str, torch.Tensor]:
    model = fresh()
    model.dit.checkpointing = checkpointing
    settings = {"source": clips, "schedule": SCHEDULES["constant"], "stages": stages, "folder": folder, "seed": 1}
    return loop.train(model, loop.TrainingRun(**settings, **other)).state_dict()  # type: ignore[arg-type]


def rows(folder: Path) -> list[dict[str, str]]:
    with open(folder / "log.csv", newline="") as file:
        return list(csv.DictReader(file))


@pytest.mark.parametrize(
    ("number", "parts"),
    [(0, ("vae.",)), (1, ("dit.", "prompt")), (2, ("vae.", "dit.", "prompt"))],
    ids=["decoder", "transformer", "all"],
)
def test_each_stage_trains_its_parts_alone(
    tmp_path: Path, clips: ClipCrops, number: int, parts: tuple[str, ...]
) -> None:
    before, after = fresh().state_dict(), run(tmp_path, clips, STAGES[number : number + 1])
    changed = {name for name in before if not torch.equal(before[name], after[name])}
    assert {part for part in parts for name in changed if name.startswith(part)} == set(parts)
    assert all(name.startswith(parts) for name in changed)


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("bf16", [False, True])
def test_a_stopped_run_continues_bit_identically(
    tmp_path: Path, clips: ClipCrops, monkeypatch: pytest.MonkeyPatch, bf16: bool
) -> None:
    whole = run(tmp_path / "whole", clips, bf16=bf16)

    monkeypatch.setattr(loop, "SAVE_SECONDS", 0.0)
    original = Objective.forward
    for stop in (3, 6, 2, 7):  # within stages, at their ends, and again right after resuming
        calls = []

        def stops(self, *args, calls=calls, stop=stop):  # type: ignore[no-untyped-def]
            calls.append(1)
            if len(calls) == stop:
                raise KeyboardInterrupt
            return original(self, *args)

        with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
            patched.setattr(Objective, "forward", stops)
            run(tmp_path / "stopped", clips, bf16=bf16)
    resumed = run(tmp_path / "stopped", clips, bf16=bf16)
    assert all(torch.equal(whole[name], resumed[name]) for name in whole)
    once, again = rows(tmp_path / "whole"), rows(tmp_path / "stopped")
    assert [{**row, "seconds": ""} for row in once] == [{**row, "seconds": ""} for row in again]


@pytest.mark.parametrize(
    ("late", "message"),
    [
        ({"losses": {"perceptual": 1.0}}, r"stage late: .*'perceptual'.*--features"),
        (
            {"sizes": (CropSize(batch=2, frames=9, height=32, width=32),)},
            r"6 frames of 40x40 .* needs 9",
        ),
    ],
)
def test_a_later_stage_that_cannot_run_is_refused_before_the_first_step(
    tmp_path: Path, clips: ClipCrops, late: dict, message: str
) -> None:
    with pytest.raises(ValueError, match=message):
        run(tmp_path, clips, (STAGES[0], stage("late", "all", **({"losses": PIXELS} | late))))
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("crops", "parts", "expected"), [(8, 4, 4), (1, 4, 1), (2, 4, 2), (6, 4, 6), (10, 4, 5)])
def test_a_share_of_a_batch_is_split_into_equal_parts(crops: int, parts: int, expected: int) -> None:
    """Of a batch of 8 in 4 parts, each of 8 processes has one crop."""
    lq, hr = torch.arange(2 * crops).view(2, crops, 1, 1, 1, 1)
    split = loop.split_batch(Batch(lq, hr), parts, "cpu")
    assert len(split) == expected and {len(part.lq) for part in split} == {crops // expected}
    assert torch.equal(torch.cat([part.hr for part in split]), hr) and split[0].latents is None


def test_a_log_that_a_full_disk_truncated_is_resumed(tmp_path: Path) -> None:
    (tmp_path / "log.csv").write_text("stage,step,loss\ndecoder,0,1\ndecoder,10,0.5\ndeco")
    state.Log(tmp_path, STAGES[0], 10, base=0).close()
    assert [(row["step"], row["loss"]) for row in rows(tmp_path)] == [("0", "1")]


def test_a_full_disk_is_named_with_the_log(tmp_path: Path) -> None:
    log = state.Log(tmp_path, STAGES[0], 0, base=0)
    log.path = Path("/dev/full")
    with pytest.raises(OSError, match="No space left on device: '/dev/full'"):
        log.write_step(0, {"loss": 1.0})
    log.close()


@pytest.mark.slow
def test_a_finished_run_is_not_trained_again(tmp_path: Path, clips: ClipCrops, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = run(tmp_path, clips)
    monkeypatch.setattr(Objective, "forward", lambda *_: pytest.fail("a step was taken"))
    again = run(tmp_path, clips)
    assert all(torch.equal(whole[name], again[name]) for name in whole)


def test_accumulated_parts_give_the_gradient_of_the_whole_batch(
    tmp_path: Path, clips: ClipCrops, monkeypatch: pytest.MonkeyPatch
) -> None:
    gradients: list[list[torch.Tensor]] = []
    monkeypatch.setattr(
        torch.optim.AdamW,
        "step",
        lambda self: gradients.append([p.grad.clone() for group in self.param_groups for p in group["params"]]),
    )
    monkeypatch.setattr(loop, "CLIP_NORM", 1e9)
    for parts in (1, 2):
        run(tmp_path / str(parts), clips, (stage("pixel", "all", PIXELS, accumulate=parts, steps=1),))
    for whole, added in zip(*gradients, strict=True):
        torch.testing.assert_close(whole, added, rtol=1e-4, atol=1e-6 * float(whole.abs().max()) + 1e-8)
    assert any(float(whole.abs().max()) > 1e-4 for whole in gradients[0])


def test_a_stage_clips_its_gradients(tmp_path: Path, clips: ClipCrops, monkeypatch: pytest.MonkeyPatch) -> None:
    gradients = []
    monkeypatch.setattr(
        torch.optim.AdamW,
        "step",
        lambda self: gradients.extend(p.grad.flatten() for group in self.param_groups for p in group["params"]),
    )
    run(tmp_path, clips, (stage("pixel", "all", PIXELS, steps=1, clip_norm=1e-3),))
    assert float(torch.cat(gradients).norm()) == pytest.approx(1e-3, rel=0.01)


def test_recomputed_activations_change_nothing(tmp_path: Path, clips: ClipCrops) -> None:
    plain, again = (
        run(tmp_path / str(enabled), clips, STAGES[1:2], checkpointing=enabled) for enabled in (False, True)
    )
    assert all(torch.equal(plain[name], again[name]) for name in plain)


def test_a_loss_that_is_not_finite_stops_the_run_at_its_last_good_state(
    tmp_path: Path, clips: ClipCrops, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(tmp_path, clips, STAGES[:1])
    saved_bytes = (tmp_path / state.FILE).read_bytes()
    original = Objective.weighted_sum
    monkeypatch.setattr(
        Objective,
        "weighted_sum",
        lambda self, losses: original(self, losses) * (math.nan if self.stage.name == "latent" else 1),
    )
    with pytest.raises(ValueError, match=r"stage latent, step 0: .*loss is nan"):
        run(tmp_path, clips)
    assert (tmp_path / state.FILE).read_bytes() == saved_bytes


def test_gradients_that_are_not_finite_stop_the_run() -> None:
    with pytest.raises(ValueError, match=r"here: .*gradient norm is nan"):
        DivergenceMonitor().check_step(1.0, math.nan, "here")


def test_divergence_is_detected_and_no_unhealthy_state_is_saved() -> None:
    watch = DivergenceMonitor()
    for _ in range(100):
        watch.check_step(1.0, 1.0, "here")
    assert watch.is_healthy
    for _ in range(20):
        watch.check_step(2.0, 1.0, "here")
    assert not watch.is_healthy
    with pytest.raises(ValueError, match=r"here: .* diverged"):
        for _ in range(200):
            watch.check_step(30.0, 1.0, "here")


def test_noise_of_single_steps_is_no_divergence() -> None:
    watch, generator = DivergenceMonitor(), np.random.default_rng(0)
    for step in range(2000):
        watch.check_step(float(generator.lognormal(0, 0.5)) * 0.999**step, 1.0, "here")
    assert watch.is_healthy


def test_learning_rate_warms_up_and_falls_to_a_tenth() -> None:
    hundred = dataclasses.replace(STAGES[0], steps=100, warmup=10)
    rates = [loop.learning_rate_factor(step, hundred) for step in range(101)]
    assert rates[0] == pytest.approx(0.1) and max(rates) == rates[10] == pytest.approx(1)
    assert rates[100] == pytest.approx(0.1)
    assert all(a > b for a, b in itertools.pairwise(rates[10:]))


def test_progress_of_the_schedule_counts_steps_that_see_lq_clips() -> None:
    for number, expected in enumerate([[0, 0, 0, 0], [0, 0, 0, 0], [0, 0.25, 0.5, 0.75]]):
        assert [
            loop.inconsistent_probability(SCHEDULES["progressive"], STAGES, number, step) for step in range(4)
        ] == expected
