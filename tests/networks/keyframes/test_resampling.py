"""The fast operators of the transfer against torch's plain ones, and the flow against a known motion."""

import pytest
import torch
import torch.nn.functional as F

from oasis.networks.keyframes import flow, resampling

SIZES = pytest.mark.parametrize(("scale", "size"), [(1, (17, 19)), (2, (16, 23)), (3, (21, 16)), (4, (18, 17))])


def frames(scale, size):
    generator = torch.Generator().manual_seed(scale)
    small = torch.rand(1, 3, *size, generator=generator)
    return small, torch.rand(scale * size[0], scale * size[1], 3, generator=generator), generator


def bicubic(small, scale):
    """Return bicubic upscaling with repeated borders, as (y, x, 3)."""
    large = F.interpolate(F.pad(small, (2,) * 4, mode="replicate"), scale_factor=scale, mode="bicubic", antialias=True)
    return large[0, :, 2 * scale : -2 * scale, 2 * scale : -2 * scale].permute(1, 2, 0)


@SIZES
def test_resizing_equals_torch(scale, size):
    small, large, generator = frames(scale, size)
    expected = F.interpolate(large.permute(2, 0, 1)[None], size, mode="bicubic", antialias=True)
    torch.testing.assert_close(resampling.downscale(large, scale), expected)
    added, mixed = large.clone(), large.clone()
    resampling.add_upscaled(added, 1.2, small)
    torch.testing.assert_close(added, 1.2 * large + bicubic(small, scale))
    share = (torch.rand(size, generator=generator) * 3 - 2).clamp(min=0)
    resampling.mix_upscaled(mixed, small, share)
    weights = share.repeat_interleave(scale, 0).repeat_interleave(scale, 1)[..., None]
    torch.testing.assert_close(mixed, large.lerp(bicubic(small, scale), weights))


@SIZES
def test_warping_equals_bicubic_grid_sampling(scale, size):
    _, large, generator = frames(scale, size)
    steps = torch.randint(-2, 3, (2, *size), generator=generator).float()
    steps[:, 5:-5, 5:-5] *= 3
    sampler = resampling.Sampler(size, scale, large.device)
    sampler.load(large.flip(0))
    sampler.load(large)
    offsets = steps.repeat_interleave(scale, 1).repeat_interleave(scale, 2) / resampling.PHASES
    expected = flow.warp(large.permute(2, 0, 1)[None], offsets[None], "bicubic")[0].permute(1, 2, 0)
    torch.testing.assert_close(sampler.warp(steps), expected, atol=1e-4, rtol=0)
    assert torch.equal(sampler.warp(0 * steps), large)
    assert sampler.warp(1e6 * steps).isfinite().all()


@pytest.mark.parametrize("shift", [(0.0, 0.0), (0.3, -0.6), (-4.5, 2.25), (9.0, 6.0)])
def test_the_flow_recovers_a_translation(shift):
    generator = torch.Generator().manual_seed(0)
    noise = (torch.rand(1, 1, side, side, generator=generator) for side in (6, 14, 40))
    key = sum(80 * F.interpolate(layer, (96, 112), mode="bicubic") for layer in noise)
    motion = torch.tensor(shift).view(1, 2, 1, 1)
    frame = flow.warp(key, motion.expand(1, 2, 96, 112), "bicubic")
    estimate = flow.estimate_flow(flow.pyramid(torch.cat([frame, key])), [0], [1])
    assert (estimate - motion)[..., 16:-16, 16:-16].abs().mean() < 0.06
