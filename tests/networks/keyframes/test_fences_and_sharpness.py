"""Fences get the network, and self-fitting key frames are as sharp as a network that invents texture."""

import math

import pytest
import torch
import torch.nn.functional as F

import oasis
from oasis.data.video.reading import read_clip
from oasis.data.video.tensors import from_network, to_network
from oasis.networks.key_frames import key_frames_of
from oasis.networks.keyframes import fences
from oasis.networks.keyframes.settings import SELF_FITTING, KeyFrameSettings
from oasis.networks.keyframes.stream import KeyFrameStream
from oasis.redundancy.quality import sharpness_ratio


def pan(speed=3):
    generator = torch.Generator().manual_seed(0)
    layers = (torch.rand(1, 3, 256 // grain, 360 // grain, generator=generator) for grain in (40, 16, 6))
    scene = sum(F.interpolate(layer, (256, 360), mode="bicubic") for layer in layers)[0] / 2 - 0.75
    return torch.stack([scene[..., speed * t : speed * t + 320] for t in range(9)])


def fenced(gt, period, degrees, colour, speed):
    """Add bars of four pixels and a colour to the lower half."""
    t, y, x = torch.meshgrid(*(torch.arange(side) for side in gt[:, 0].shape), indexing="ij")
    across = x * math.cos(math.radians(degrees)) + y * math.sin(math.radians(degrees)) + speed * t + 0.01
    return gt + ((across % period < 4) & (y > 128))[:, None] * torch.tensor(colour).view(3, 1, 1)


def downscaled(gt):
    return F.interpolate(gt, scale_factor=0.25, mode="bicubic", antialias=True)


def run(lq, known, settings=SELF_FITTING):
    def network(number, crop):
        return known[number] if crop is None else known[(number, ..., *crop.slices(4))]

    outputs = list(KeyFrameStream(lq, network, 4, settings).outputs())
    frames = torch.stack([output.frame for output in outputs]).permute(0, 3, 1, 2)
    return frames, torch.tensor([output.computed for output in outputs])


DARK, RED = (-0.7, -0.7, -0.7), (0.7, -0.357, 0.0)  # red has no luma


@pytest.mark.slow
@pytest.mark.parametrize(
    "fence",
    [(18, 0, DARK, 5), (11, 0, DARK, 4), (16, 90, DARK, 1), (20, 40, DARK, 5), (18, 0, RED, 5), (26, 90, RED, 6)],
)
def test_a_moving_fence_gets_the_network(fence):
    gt = fenced(pan(), *fence).clamp(-1, 1)
    assert run(downscaled(gt), gt)[1].min() > 0.4
    assert run(downscaled(gt), gt, KeyFrameSettings())[1].min() < 0.4  # no other limit notices


@pytest.mark.parametrize("colour", [DARK, RED])
def test_a_fence_before_a_fixed_camera_and_a_single_bar_are_transferred(colour):
    still = downscaled(gt := fenced(pan(0), 18, 0, colour, 0).clamp(-1, 1))
    noise = 0.01 * torch.randn(still.shape, generator=torch.Generator().manual_seed(0))
    assert run(still + noise, gt)[1].sum() == 2
    bar = downscaled(fenced(pan(), 200, 0, colour, 3))
    assert not fences.Fences(bar, torch.ones(1, 8, 10)).cells.any()


def test_a_faithful_network_gets_the_plain_transfer():
    gt = pan()
    (plain, _), (adapted, computed) = (
        run(downscaled(gt), gt, one) for one in (KeyFrameSettings(local=True), SELF_FITTING)
    )
    assert computed.sum() == 2
    torch.testing.assert_close(adapted, plain)


def test_loading_with_key_frames_needs_no_calibration():
    assert key_frames_of(oasis.load_model("bicubic", key_frames=True).model) == SELF_FITTING


@pytest.mark.slow
@pytest.mark.exhaustive
def test_real_esrgan_stays_sharp_on_real_footage(shared, published, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("realesr-general-x4v3")))
    lq = to_network(read_clip(shared("data/testsets/videolq/033.mp4"), 9).frames)
    top, left = (lq.shape[2] - 96) // 2, (lq.shape[3] - 128) // 2
    lq = lq[..., top : top + 96, left : left + 128]
    with torch.no_grad():
        known = oasis.load_model("realesr-general-x4v3").model(lq.transpose(0, 1)[None])[0].transpose(0, 1)
    ratios = []
    for adaptive in (False, True):
        frames, computed = run(lq, known, KeyFrameSettings(tolerance=2, adaptive=adaptive))
        ratios.append(sharpness_ratio(*(from_network(clip[computed < 1]) for clip in (frames, known))))
    assert ratios[0] + 0.02 < ratios[1] and 0.95 < ratios[1] < 1.05


@pytest.mark.parametrize("channels", [1, 3])
@pytest.mark.parametrize("levels", [3, 8])
def test_noise_that_the_network_removes_does_not_return_between_key_frames(levels, channels):
    gt = pan(0)
    noise = levels / 127.5 * torch.randn(9, channels, 64, 80, generator=torch.Generator().manual_seed(0))
    gt[..., :192, :] = 0.1
    errors = []
    for adaptive in (False, True):
        frames, computed = run(downscaled(gt) + noise, gt, KeyFrameSettings(tolerance=20, adaptive=adaptive))
        assert computed.sum() == 2
        errors.append(127.5 * (frames - gt)[1:-1, :, :160].square().mean().sqrt())
    assert errors[1] < 0.25 * levels and errors[0] > 0.5 * levels
