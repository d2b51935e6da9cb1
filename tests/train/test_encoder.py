from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import save_file
from wan_golden import REAL_SIZE, VAE_CASES, Case, read

from oasis.model.checkpoint import load_vae_half
from oasis.model.configs import VAEConfig
from oasis.train.encoder import WanEncoder, read_encoder

Shared = Callable[[str], Path]
TOLERANCE = 5e-5  # of the reference's README


def config_of(case: Case) -> VAEConfig:
    sizes = case.config["model_official_kwargs"]
    return VAEConfig(kind="wan", channels=sizes["z_dim"], width=sizes["dim"], blocks=sizes["num_res_blocks"])


@pytest.mark.parametrize("name", [*VAE_CASES, REAL_SIZE])
def test_latents_equal_the_official_ones(name: str, shared: Shared) -> None:
    skip = ("decoder.", "conv2.") if name == "real_dims" else ()  # half the numbers to draw
    case = read(shared(f"golden/wan_vae/{name}"), skip=skip)
    encoder = WanEncoder(config_of(case))
    load_vae_half(encoder, "encoder", case.weights, "official")
    stored = {key.rpartition("_")[2]: z for key, z in case.outputs.items() if key.startswith("latent_mean_normalized_")}
    assert stored
    for frames, expected in stored.items():
        assert (encoder.encode(case.inputs[f"video_{frames}"]) - expected).abs().max() < TOLERANCE


@pytest.fixture(scope="module")
def base(shared: Shared) -> Case:
    return read(shared("golden/wan_vae/base"))


def test_a_file_is_read_under_either_names(base: Case, tmp_path: Path) -> None:
    clip, config = base.inputs["video_5f"], config_of(base)
    reference = {base.to_diffusers[key]: tensor for key, tensor in base.weights.items()}
    result = []
    for number, state in enumerate((base.weights, reference)):
        save_file(state, tmp_path / f"{number}.safetensors")
        result.append(read_encoder(tmp_path / f"{number}.safetensors", config).encode(clip))
    assert torch.equal(*result) and result[0].std() > 0.01


@pytest.fixture(scope="module")
def encoder(base: Case) -> WanEncoder:
    encoder = WanEncoder(config_of(base))
    load_vae_half(encoder, "encoder", base.weights, "official")
    return encoder


def test_frames_become_latents(encoder: WanEncoder) -> None:
    frames = np.random.default_rng(0).integers(0, 256, (5, 16, 24, 3), dtype=np.uint8)
    result = encoder.encode_frames(frames)
    clip = torch.from_numpy(frames).permute(3, 0, 1, 2)[None] / 127.5 - 1
    expected = encoder.encode(clip)[0]
    assert result.shape == (16, 2, 2, 3) and result.dtype == np.float32
    np.testing.assert_allclose(result, expected, atol=1e-5)


def test_encoding_is_causal_and_frozen(base: Case, encoder: WanEncoder) -> None:
    clip = base.inputs["video_9f"].clone().requires_grad_(True)
    whole = encoder.encode(clip)
    assert not whole.requires_grad and not any(p.requires_grad for p in encoder.parameters())
    torch.testing.assert_close(encoder.encode(clip[:, :, :5]), whole[:, :, :2], atol=1e-6, rtol=0)


@pytest.mark.parametrize("shape", [(4, 16, 16), (5, 12, 16), (5, 16, 20)])
def test_clips_that_do_not_fit_are_refused(shape: tuple[int, int, int]) -> None:
    encoder = WanEncoder(VAEConfig(kind="wan", channels=16, width=6, blocks=1))
    with pytest.raises(ValueError, match=rf"4k\+1 .* got {shape[0]} .* {shape[2]}x{shape[1]}"):
        encoder.encode(torch.zeros(1, 3, *shape))


def test_another_number_of_channels_is_refused() -> None:
    with pytest.raises(ValueError, match=r"16 .* channels=8"):
        WanEncoder(VAEConfig(kind="wan", channels=8, width=6, blocks=1))
