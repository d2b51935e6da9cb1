"""The fast decoder: sizes, where it starts, what it reads, and that it learns from latents that are given."""

import dataclasses
import functools
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from mini_models import parameter_counts
from small_models import randomised, small_oasis
from torch import Tensor

from oasis.cli import main
from oasis.data import builtin
from oasis.model import cost
from oasis.model.configs import SCALES, WAN_1_3B, WAN_1_3B_FAST, VAEConfig
from oasis.model.cost.operations import SumLevel, sums_by_level
from oasis.model.oasis import Oasis, network_without_values
from oasis.model.vae import FastDecoder
from oasis.train import shards, stages
from oasis.train.dataset import Batch, ClipCrops, Corpus, CropSize
from oasis.train.encoder import WanEncoder
from oasis.train.initialisation import load_vae
from oasis.train.loop import TrainingRun, train
from oasis.train.losses import Objective
from oasis.train.shards import Shards
from oasis.train.stages import PRESETS, Stage

FAST = VAEConfig(kind="fast", channels=16, width=8, blocks=2)


def drawn(*shape: int, seed: int = 0) -> Tensor:
    return torch.randn(shape, generator=torch.Generator().manual_seed(seed))


@pytest.mark.parametrize("scale", SCALES)
def test_it_starts_as_the_bicubic_clip_at_every_scale(scale: int) -> None:
    vae, fold = FastDecoder(FAST, scale), 8 // scale
    lq = drawn(2, 3, 5, 3 * fold, 2 * fold)
    result = vae.decode(drawn(2, 16, 2, 3, 2), lq)
    assert result.shape == (2, 3, 5, 24, 16)
    for t in range(5):
        expected = F.interpolate(lq[:, :, t], scale_factor=scale, mode="bicubic")
        assert torch.allclose(result[:, :, t], expected, atol=1e-6)


def test_gradients_reach_latents_clip_and_every_weight() -> None:
    vae = randomised(FastDecoder(FAST, 4))
    z, lq = drawn(1, 16, 2, 3, 2).requires_grad_(True), drawn(1, 3, 5, 6, 4).requires_grad_(True)
    vae.decode(z, lq).square().sum().backward()
    assert all(x.grad is not None and x.grad.abs().max() > 0 for x in (z, lq, *vae.parameters()))


@pytest.mark.slow
def test_the_preset_differs_in_the_decoder_alone_and_costs_little() -> None:
    assert dataclasses.replace(WAN_1_3B_FAST, name=WAN_1_3B.name, vae=WAN_1_3B.vae) == WAN_1_3B
    assert 2e6 < parameter_counts(network_without_values(WAN_1_3B_FAST))["decoder"] < 5e6
    flops = [
        sums_by_level(cost.operations(config, (33, 180, 320)))[SumLevel("decoder")].executed
        for config in (WAN_1_3B_FAST, WAN_1_3B)
    ]
    assert flops[0] < flops[1] / 20


def objective(vae: VAEConfig, trains: Any = "decoder") -> Objective:
    torch.manual_seed(0)
    sizes = (CropSize(batch=2, frames=5, height=32, width=32),)
    stage = Stage(name="decoder", trains=trains, steps=1, learning_rate=1e-3, sizes=sizes, losses={"pixel": 1.0})
    return Objective(Oasis(small_oasis(vae=vae, skip=False)), stage)


def batch(latents: bool = True) -> Batch:
    hr = (
        F.interpolate(drawn(10, 3, 8, 8), scale_factor=4, mode="bicubic")
        .unflatten(0, (2, 5))
        .transpose(1, 2)
        .clamp(-1, 1)
    )
    lq = F.avg_pool3d(hr, (1, 4, 4))
    return Batch(lq, hr, drawn(2, 16, 2, 4, 4, seed=3) if latents else None)


def test_a_few_steps_lower_the_loss_of_the_decoder_stage() -> None:
    goal, crops = objective(FAST), batch()
    learned = [tensor for tensor in goal.parameters() if tensor.requires_grad]
    assert {id(tensor) for tensor in learned} == {id(tensor) for tensor in goal.model.vae.parameters()}
    optimiser = torch.optim.Adam(learned, lr=3e-3)
    losses = []
    for _ in range(30):
        loss = goal.weighted_sum(goal(crops, [0, 1]))
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
        losses.append(float(loss.detach()))
    assert losses[-1] < 0.7 * losses[0]


def test_every_stage_runs_from_shards_that_hold_latents(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        Corpus, "loader", lambda corpus, workers: iter(corpus)
    )  # a process per stage would cost more than the steps
    wan = WanEncoder(VAEConfig(kind="wan", channels=16, width=4, blocks=1))

    def encoder(frames: np.ndarray) -> np.ndarray:
        return wan.encode(torch.from_numpy(frames).permute(3, 0, 1, 2)[None] / 127.5 - 1)[0].numpy()

    sizes = (CropSize(batch=2, frames=5, height=32, width=32),)
    clips = ClipCrops({"noise": np.random.default_rng(0).integers(0, 256, (6, 40, 40, 3), dtype=np.uint8)}, "moderate")
    shards.write_shards(tmp_path / "shards", clips, sizes, 2, seed=0, encoder=encoder)
    preset = PRESETS["wan-1.3b-fast"]
    short = tuple(
        dataclasses.replace(stage, steps=1, sizes=sizes, warmup=0, accumulate=1, losses=without_features(stage))
        for stage in preset.stages
    )
    model = Oasis(small_oasis(vae=FAST, skip=False))
    before = {name: tensor.clone() for name, tensor in model.state_dict().items()}
    run = TrainingRun(
        source=Shards(tmp_path / "shards"), schedule=preset.schedule, stages=short, folder=tmp_path / "run", seed=0
    )
    after = train(model, run).state_dict()
    changed = {name.split(".")[0] for name, tensor in before.items() if not torch.equal(tensor, after[name])}
    assert changed == {"dit", "prompt", "vae"}


@pytest.mark.slow
def test_one_command_trains_it_on_the_latents_of_an_encoder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = small_oasis(vae=FAST, skip=False)
    alone = dataclasses.replace(config, dit=dataclasses.replace(config.dit, layers=0))
    preset = PRESETS["fast-decoder"]
    monkeypatch.setitem(PRESETS, "fast-decoder", dataclasses.replace(preset, config=alone))
    monkeypatch.setattr(builtin, "CLIPS", {"chelsea-zoom": builtin.CLIPS["chelsea-zoom"]})  # held out
    monkeypatch.setattr(builtin, "render_clip", functools.partial(builtin.render_clip, frames=5, height=176, width=176))
    for module in ("run", "encoder"):
        encoder = WanEncoder(VAEConfig(kind="wan", channels=16, width=4, blocks=1))
        monkeypatch.setattr(f"oasis.train.{module}.read_encoder", lambda *_, encoder=encoder: encoder)
    (tmp_path / "vae.safetensors").touch()
    sizes = (CropSize(batch=2, frames=5, height=32, width=32),)
    clips = ClipCrops({"noise": np.random.default_rng(0).integers(0, 256, (6, 40, 40, 3), dtype=np.uint8)}, "mixed")
    shards.write_shards(tmp_path / "shards", clips, sizes, 2, seed=0)
    stages.write_stages(tmp_path / "plan.json", [dataclasses.replace(preset.stages[0], steps=2, sizes=sizes)])
    crops = ["--shards", str(tmp_path / "shards"), "--stages", str(tmp_path / "plan.json")]
    command = ["train", "--out", str(tmp_path / "run"), "--preset", "fast-decoder", *crops, "--device", "cpu"]
    assert main(command) == 2  # without an encoder
    assert main([*command, "--encoder", str(tmp_path / "vae.safetensors")]) == 0
    model = Oasis(config)
    load_vae(model, tmp_path / "run" / "decoder.safetensors")
    assert model.vae.state_dict()["leave.weight"].any()  # which starts at zero
    rows = (tmp_path / "run" / "scores.csv").read_text()
    assert "built-in,chelsea-zoom,bicubic,psnr_y" in rows and "built-in,chelsea-zoom,decoder,psnr_y" in rows


def without_features(stage: Stage) -> dict[str, float]:
    return {name: weight for name, weight in stage.losses.items() if name != "perceptual"}


def test_it_needs_latents_and_the_wan_decoder_stays_as_it_is() -> None:
    with pytest.raises(ValueError, match=r"no encoder: .* --encoder"):
        objective(FAST)(batch(latents=False), [0, 1])
    with pytest.raises(ValueError, match=r"'all'.* decoder of small"):
        objective(VAEConfig(kind="wan", channels=16, width=8, blocks=1), trains="all")


def test_its_training_begins_with_the_decoder() -> None:
    plan = PRESETS["wan-1.3b-fast"]
    assert [stage.trains for stage in plan.stages] == ["decoder", "transformer", "transformer", "all"]
    assert all(stage.trains != "decoder" for stage in plan.routed)
