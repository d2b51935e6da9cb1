"""Wan predicts a velocity: what the network makes of it, and what stays as it was for folders of earlier versions."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
import torch
import torch.nn.functional as F

from oasis.model.checkpoint import load, save
from oasis.model.configs import WAN_1_3B, WAN_1_3B_FAST, WAN_SMALL, OasisConfig
from oasis.model.loading import build
from oasis.model.oasis import with_colours_of
from oasis.model.tiling import Tiling
from oasis.model.unshuffle import unshuffle

LQ = 2 * torch.rand(1, 3, 5, 8, 8, generator=torch.Generator().manual_seed(0)) - 1


@pytest.mark.parametrize("preset", [WAN_1_3B, WAN_1_3B_FAST, WAN_SMALL], ids=lambda config: config.name)
@pytest.mark.parametrize("timestep", [200.0, 399.0, 1000.0])
def test_a_perfect_velocity_gives_the_clean_latents(preset: OasisConfig, timestep: float) -> None:
    """The oracle is diffusers' scheduler: it makes the noisy latents, and its last step takes the same way back."""
    from diffusers import FlowMatchEulerDiscreteScheduler

    model = build(replace(preset, dit=WAN_SMALL.dit, vae=WAN_SMALL.vae, prompt_tokens=1, timestep=timestep))
    clean, noise = torch.randn(2, 1, 16, 2, 4, 4, generator=torch.Generator().manual_seed(1))
    scheduler = FlowMatchEulerDiscreteScheduler()
    scheduler.set_timesteps(sigmas=[timestep / 1000])
    noisy = scheduler.scale_noise(clean, scheduler.timesteps[:1], noise)
    model.skip.register_forward_hook(lambda *_: noisy)
    model.dit.register_forward_hook(lambda *_: noise - clean)
    torch.testing.assert_close(model.latents(LQ), clean)
    torch.testing.assert_close(scheduler.step(noise - clean, scheduler.timesteps[0], noisy).prev_sample, clean)


def test_a_legacy_checkpoint_gives_the_same_output(tmp_path: Path) -> None:
    model = build(replace(WAN_SMALL, skip=False, velocity=False))
    save(model, tmp_path, trained=True)
    stored = json.loads((tmp_path / "config.json").read_text())
    legacy = {name: value for name, value in stored.items() if name not in ("velocity", "colours", "tile")}
    (tmp_path / "config.json").write_text(json.dumps(legacy))
    loaded = load(tmp_path).model
    raw = model.dit(unshuffle(LQ, 4), model.condition())
    assert torch.equal(loaded(LQ), model.vae.decode(raw).clamp(-1, 1))
    assert loaded.tiling(180, 320) == Tiling()


def test_a_model_is_run_at_the_size_that_it_was_trained_at(tmp_path: Path) -> None:
    save(build(replace(WAN_SMALL, tile=(21, 120, 200), colours="input")), tmp_path, trained=True)
    loaded = load(tmp_path).model
    assert str(loaded.tiling(180, 320)) == "21x120x200"
    latents = loaded.latents(LQ)
    assert torch.equal(loaded.decode(latents, LQ), with_colours_of(LQ, loaded.vae.decode(latents), 4))


def test_colours_come_from_the_input_and_detail_does_not() -> None:
    clip = torch.randn(2, 3, 2, 96, 96, generator=torch.Generator().manual_seed(2))
    lq = F.avg_pool3d(clip, (1, 4, 4))
    cast = torch.tensor([0.2, -0.1, 0.05])[:, None, None, None]
    torch.testing.assert_close(with_colours_of(lq, clip + cast, 4), clip)
    noise = torch.randn(lq.shape, generator=torch.Generator().manual_seed(3))
    assert (with_colours_of(lq + noise, clip, 4) - clip).std() < 0.2
