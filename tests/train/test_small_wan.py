"""The path of the full size on weights that know something: the Wan in small of this package."""

import functools
import json
import shlex
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from mini_models import moving

from oasis.cli import main
from oasis.data import builtin
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.model import tensors
from oasis.model.configs import SMALL_WAN, WAN_SMALL
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis
from oasis.routing import RoutingTable
from oasis.train import dataset, sanity_checks
from oasis.train.convert import ConversionRequest, convert
from oasis.train.encoder import read_encoder
from oasis.train.loop import TrainingRun
from oasis.train.pretrain import autoencoder, layouts, muon
from oasis.train.shards import Shards
from oasis.train.stages import PRESETS

PRESET = PRESETS["wan-small"]


def oasis(line: str) -> None:
    assert main([*shlex.split(line)]) == 0


@pytest.fixture(scope="module")
def workspace(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Work in a folder with the converted model and crops, of short built-in clips along one path each."""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(tmp_path_factory.mktemp("wan"))
        patch.setattr(dataset, "BUILTIN_PATHS", 0)
        patch.setattr(dataset, "BUILTIN_SHAPE", (9, 176, 176))
        short = functools.partial(builtin.render_clip, frames=9, height=176, width=176)
        patch.setattr(builtin, "render_clip", functools.cache(short))
        patch.setattr("oasis.train.initialisation.FIT_BATCHES", 8)
        oasis("convert wan-small --out runs/wan --device cpu")
        crops = "--crops 9x160x160=8,5x80x80=2"
        oasis(f"shards --out runs/crops --preset wan-small --encoder wan-small {crops} --device cpu")
        yield Path.cwd()


@pytest.mark.slow
@pytest.mark.exhaustive  # CI runs the same steps in tests/documents/test_full_size_path.py
def test_convert_profile_route_train_and_upscale(workspace: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    latent, pixel = PRESET.routed
    monkeypatch.setitem(
        PRESETS, "wan-small", replace(PRESET, routed=(replace(latent, steps=30), replace(pixel, steps=2)))
    )
    names = [*builtin.builtin_clip_names("train")[:2], builtin.builtin_clip_names("test")[0]]
    monkeypatch.setattr(builtin, "CLIPS", {name: builtin.CLIPS[name] for name in names})
    oasis("profile --model runs/wan --data builtin-train --frames 9 --crop 40x40 --out runs/heads --device cpu")
    oasis("route runs/heads/heads.csv --rule quota:global=0.5,frame=0.25,window=0.25 --out runs/routing.json")
    start = "--start runs/wan --routing runs/routing.json"
    oasis(f"train --out runs/trained --preset wan-small {start} --shards runs/crops --device cpu")
    clip = builtin.render_clip(builtin.builtin_clip_names("test")[0])
    write_clip(Path("film.mkv"), frames_to_tensor(clip.lq[:9]), 25)
    oasis("upscale film.mkv larger.mkv --model runs/trained/model --routing runs/trained/model/routing.json")
    oasis("upscale film.mkv untrained.mkv --model runs/wan")

    assert json.loads(Path("runs/trained/trial.json").read_text())["first_loss"] < 1.5
    assert (
        RoutingTable.load(Path("runs/trained/model/routing.json")).layers
        == RoutingTable.load(Path("runs/routing.json")).layers
    )
    assert load_model("runs/trained/model").model.config.tile == (9, 40, 40)
    assert "frame and sliding-r1x2x2" in Path("runs/trained/model/README.md").read_text()
    gt = frames_to_tensor(clip.hr[:9]).float()
    trained, untrained = (
        (read_clip(Path(name)).frames - gt).square().mean() for name in ("larger.mkv", "untrained.mkv")
    )
    assert trained < untrained < 0.5 * gt.var()


def run_of(workspace: Path, folder: Path, **changes: object) -> tuple[Oasis, TrainingRun]:
    model = load_model(workspace / "runs/wan").model
    model.unfold_constants()
    stage = replace(PRESET.stages[0], **changes)
    source = Shards(workspace / "runs/crops")
    return model, TrainingRun(source=source, schedule=PRESET.schedule, stages=(stage,), folder=folder, seed=0)


@pytest.mark.slow
def test_a_trial_leaves_the_weights_as_they_were(
    workspace: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sanity_checks, "LEARNED", 1.0)
    model, run = run_of(workspace, tmp_path)
    result = sanity_checks.run_sanity_checks(model, run)
    assert result["last_loss"] <= sanity_checks.LEARNED and result["first_loss"] < 1.5
    torch.testing.assert_close(
        model.state_dict(), load_model(workspace / "runs/wan").model.state_dict(), rtol=0, atol=0
    )


@pytest.mark.slow
@pytest.mark.exhaustive
def test_a_trial_stops_what_would_waste_hours(workspace: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    model, run = run_of(workspace, tmp_path)
    monkeypatch.setattr(model, "add_skip", lambda folded, velocity: velocity)
    with pytest.raises(ValueError, match=r"initial loss .* --no-trial"):
        sanity_checks.run_sanity_checks(model, run)
    model, run = run_of(workspace, tmp_path)
    model.vae.post_quant_conv.weight.copy_(model.vae.post_quant_conv.weight.roll(1, dims=1))
    with pytest.raises(ValueError, match=r"do not decode.* --encoder"):
        sanity_checks.run_sanity_checks(model, run)
    monkeypatch.setattr(sanity_checks, "STEPS", 4)
    with pytest.raises(ValueError, match="overfit 8 crops in 4 steps"):
        sanity_checks.run_sanity_checks(*run_of(workspace, tmp_path, learning_rate=1e-9))

    def run_out(*_: object) -> None:
        raise torch.OutOfMemoryError

    model, run = run_of(workspace, tmp_path)
    model.dit.register_forward_hook(run_out)
    with pytest.raises(ValueError, match=r"stage latent .* memory .*'accumulate'"):
        sanity_checks.run_sanity_checks(model, run)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_the_start_survives_bfloat16(workspace: Path) -> None:
    model = load_model(workspace / "runs/wan").model
    batch = dataset.Corpus(Shards(workspace / "runs/crops"), [replace(PRESET.stages[0].sizes[0], batch=1)], 0).batch(0)
    exact = model.latents(batch.lq)
    rounded = model.bfloat16().latents(batch.lq.bfloat16())
    assert (rounded - exact).square().mean() < 0.05 * (exact - batch.latents).square().mean()


def test_both_layouts_convert_to_the_same_weights(tmp_path: Path) -> None:
    layouts.write_official(tmp_path / "official", SMALL_WAN, WAN_SMALL)
    records = [
        convert(ConversionRequest(source=source, embedding="random"), tmp_path / name)
        for name, source in (("a", SMALL_WAN), ("b", tmp_path / "official"))
    ]
    assert [record["vae"]["names"] for record in records] == ["diffusers", "official"]
    assert records[0]["weights_sha256"] == records[1]["weights_sha256"]


@pytest.mark.slow
@torch.no_grad()
def test_diffusers_loads_it_and_it_denoises_a_clip_that_it_never_saw() -> None:
    from diffusers import AutoencoderKLWan, WanTransformer3DModel

    assert sum(path.stat().st_size for path in SMALL_WAN.rglob("*") if path.is_file()) <= 2 * 2**20
    vae = AutoencoderKLWan.from_pretrained(SMALL_WAN / "vae").float()
    transformer = WanTransformer3DModel.from_pretrained(SMALL_WAN / "transformer").float()
    frames = builtin.render_clip(builtin.builtin_clip_names("test")[0], frames=9, height=128, width=128).hr
    clip = torch.from_numpy(frames).permute(3, 0, 1, 2)[None] / 127.5 - 1
    assert (vae(clip).sample - clip).square().mean() < 0.2 * clip.var()
    clean = read_encoder(SMALL_WAN / "vae", WAN_SMALL.vae).encode(clip)
    sigma = WAN_SMALL.sigma
    noisy = torch.lerp(clean, torch.randn(clean.shape, generator=torch.Generator().manual_seed(0)), sigma)
    velocity = transformer(noisy, torch.tensor([WAN_SMALL.timestep]), torch.zeros(1, 512, 16)).sample
    best_scaling = (noisy * clean).sum() / noisy.square().sum() * noisy
    assert (noisy - sigma * velocity - clean).square().mean() < 0.9 * (best_scaling - clean).square().mean()


@pytest.mark.slow
def test_pretraining_that_is_stopped_resumes_to_the_same_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("videos").mkdir()
    write_clip(Path("videos/moving.mkv"), moving(17, 160, 160), 25)
    monkeypatch.setattr(muon, "SAVE_SECONDS", 0.0)
    monkeypatch.setattr(autoencoder, "IMAGES", replace(autoencoder.IMAGES, batch=8))
    command = "pretrain --videos videos --vae-steps 1 --steps 3 --pieces 1 --out"
    oasis(f"{command} whole")
    muon_step, steps = muon._muon_step, iter(range(3))
    with monkeypatch.context() as patch:
        patch.setattr(muon, "_muon_step", lambda *args: (next(steps), muon_step(*args)))
        assert main(f"{command} stopped".split()) == 70  # the StopIteration is an unexpected error
    oasis(f"{command} stopped")
    for part in ("diffusers/transformer", "diffusers/vae", "official/Wan2.1_VAE.pth"):
        assert tensors.sha256(Path("whole", part)) == tensors.sha256(Path("stopped", part))
    assert main(f"{command} stopped --seed 1".split()) == 2


@torch.no_grad()
def test_latents_get_the_statistics_of_wan_and_decode_as_before() -> None:
    torch.manual_seed(0)
    from diffusers import AutoencoderKLWan

    vae = AutoencoderKLWan(base_dim=2, num_res_blocks=1)
    clips = torch.from_numpy(np.random.default_rng(0).uniform(-1, 1, (2, 3, 5, 32, 32))).float()
    before = vae(clips).sample
    normalised = autoencoder.give_statistics_of_wan(vae, vae.encode(clips).latent_dist.mode())
    mean, std = (torch.tensor(vae.config[name])[:, None, None, None] for name in ("latents_mean", "latents_std"))
    torch.testing.assert_close((vae.encode(clips).latent_dist.mode() - mean) / std, normalised, atol=1e-3, rtol=0)
    torch.testing.assert_close(vae(clips).sample, before, atol=1e-4, rtol=0)
