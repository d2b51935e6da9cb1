"""The noise filter cleans flat regions, leaves detail alone, and exports for frames of any size."""

from dataclasses import replace

import onnx_rules
import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks.deploy import denoising
from oasis.networks.deploy.denoising import NoiseFilter
from oasis.networks.deploy.export import export_graph
from oasis.networks.deploy.runtime import Session
from oasis.networks.keyframes.transfer import sharpness

NOISE = 0.006


def noise(*shape, seed=0):
    return torch.randn(shape, generator=torch.Generator().manual_seed(seed))


@pytest.fixture(scope="module")
def fitted():
    errors = NOISE * noise(1, 3, 128, 128)
    exact = torch.full_like(errors, 0.5)
    exact[..., :64] += 0.2 * noise(1, 3, 128, 64, seed=3)
    errors[..., :64] *= 20  # larger errors in textures must not raise the estimate
    return NoiseFilter.fit([exact + errors], [exact])


def test_noise_goes_from_a_gradient_and_a_faint_texture_stays(fitted):
    clean = torch.linspace(0.4, 0.5, 160).expand(1, 3, 96, 160).clone()
    clean[..., 80:] += 8 * NOISE * noise(1, 1, 96, 80, seed=1)
    noisy = clean + NOISE * noise(1, 3, 96, 160, seed=2)
    filtered = fitted.apply(noisy)
    assert (filtered - clean)[..., :64].square().mean().sqrt() < 0.3 * NOISE
    assert (filtered - noisy)[..., 96:].square().mean().sqrt() < 0.1 * NOISE


def test_flat_regions_keep_most_of_the_grain_that_the_float_network_gives_them():
    exact, outputs = (0.5 + size * noise(2, 3, 96, 96, seed=seed) for seed, size in enumerate((NOISE / 4, NOISE)))
    filtered = NoiseFilter.fit([outputs[:1]], [exact[:1]]).apply(outputs[1:])
    ours, theirs = (sharpness((255 * image).round().permute(1, 2, 0)) for image in (filtered[0], exact[1]))
    assert 0.72 < ours / theirs < 0.9


def test_without_noise_it_changes_nothing():
    image = 0.5 + 0.01 * noise(2, 3, 33, 47)
    image[..., :20] = 0
    torch.testing.assert_close(NoiseFilter.fit([image], [image]).apply(image), image, atol=1e-5, rtol=0)


def test_the_hook_filters_each_frame_of_a_clip_in_its_own_range(fitted):
    frames = 0.5 + NOISE * noise(3, 3, 32, 40)
    model = nn.Identity()
    model.register_forward_hook(fitted)
    output = model(2 * frames.transpose(0, 1)[None] - 1)
    expected = torch.cat([fitted.apply(frame[None]) for frame in frames])
    torch.testing.assert_close((output[0].transpose(0, 1) + 1) / 2, expected)


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("size", [(64, 80), (37, 51), (18, 130), (4, 4), (2, 3)])
def test_both_runtimes_compute_it_at_any_size(fitted, size, onnxruntime):
    fitted = replace(fitted, grain=0.5)
    owner, free = nn.Identity(), {2: "height", 3: "width"}
    owner.register_forward_hook(fitted)
    graph = export_graph(torch.abs, owner, [torch.rand(1, 3, 45, 33)], {"input": free}, {"output": free})
    image = 0.5 + 1.5 * NOISE * noise(1, 3, *size)
    other = torch.from_numpy(onnxruntime.InferenceSession(graph).run(None, {"input": image.numpy()})[0])
    for output in (Session(graph)(image)[0], other):
        torch.testing.assert_close(output, fitted.apply(image), atol=1e-5, rtol=0)
    assert "Cast" not in onnx_rules.operators(graph)


@pytest.mark.parametrize("coarse", [(1, 2), (3, 4), (12, 7)])
@pytest.mark.parametrize("size", [(12, 8), (23, 25), (48, 28)])
def test_enlarging_is_bilinear_interpolation(coarse, size):
    image = torch.rand(2, 3, *coarse, generator=torch.Generator().manual_seed(0))
    expected = F.interpolate(image, size, mode="bilinear")
    torch.testing.assert_close(denoising._up(image, expected), expected)
