"""A cell is judged by its own content, regions cover the failing cells, and no block border shows."""

import math
from dataclasses import replace

import numpy as np
import pytest
import torch
import torch.nn.functional as F

import oasis
from oasis.data.video.reading import read_clip
from oasis.networks.keyframes import amplification, covering, resampling
from oasis.networks.keyframes.flow import blur
from oasis.networks.keyframes.settings import SELF_FITTING, KeyFrameSettings
from oasis.networks.keyframes.stream import KeyFrameStream
from oasis.redundancy.reducing import fresh_process

FORMAT_4 = KeyFrameSettings(adaptive=True)
FORMAT_5 = KeyFrameSettings(adaptive=True, local=True)


def random(*shape):
    return torch.rand(shape, generator=torch.Generator().manual_seed(sum(shape)))


def pan(length=5, contrast=1.0):
    layers = (random(1, 1, 324 // grain, 400 // grain) - 0.5 for grain in (40, 16, 8))
    scene = sum(F.interpolate(layer, (324, 400), mode="bicubic") for layer in layers)[0].expand(3, -1, -1)
    return torch.stack([0.7 * contrast * scene[..., t : t + 388] for t in range(length)]).clamp(-1, 1)


def run(gt, settings, degrade=lambda lq: lq):
    def network(number, crop):
        return gt[number] if crop is None else gt[(number, ..., *crop.slices(4))]

    lq = degrade(F.interpolate(gt, scale_factor=0.25, mode="bicubic", antialias=True))
    outputs = list(KeyFrameStream(lq, network, 4, settings).outputs())
    errors = 127.5 * (torch.stack([output.frame for output in outputs]).permute(0, 3, 1, 2) - gt)
    return errors, [output.computed for output in outputs]


@pytest.mark.slow
@pytest.mark.parametrize("regions", [True, False])
@pytest.mark.parametrize("colour", [(-0.3, -0.3, -0.3), (0.5, -0.255, 0.0)], ids=["dark", "no luma"])
def test_a_small_drawn_mouth_before_a_detailed_background_opens(colour, regions):
    gt = pan()
    gt[..., 100:200, 130:230] = 0.4
    for frame, gap in zip(gt, (1, 3, 5, 3, 1), strict=True):
        frame[:, 150 - gap : 150 + gap, 170:188] += torch.tensor(colour).view(3, 1, 1)
    before, _ = run(gt, FORMAT_4)
    after, computed = run(gt, replace(SELF_FITTING, regions=regions))
    assert after[2, :, 142:158, 166:190].abs().max() < 1 and before[2, :, 142:158, 166:190].abs().max() > 15
    assert sum(computed) < 4.5 if regions else set(computed) <= {0, 1}


def occluded():
    gt = pan(contrast=0.6)
    for number, frame in enumerate(gt):
        frame[:, 130:190, 140 + 3 * number : 190 + 3 * number] = 0.7 + 0.4 * gt[0, :, :60, :50]
    return gt


def test_an_occlusion_gets_a_network_that_sharpens_and_the_rest_is_transferred():
    before, _ = run(occluded(), FORMAT_4, blur)
    after, computed = run(occluded(), SELF_FITTING, blur)
    worst = [F.avg_pool2d(errors[..., 96:224, 96:256].square(), 32).max() for errors in (before, after)]
    assert worst[1] < worst[0] / 3 and 0 < min(computed) < 0.5


@pytest.mark.slow
@pytest.mark.exhaustive
def test_aliasing_gets_a_network_that_invents_texture(shared, published, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("realesr-general-x4v3")))
    model = oasis.load_model("realesr-general-x4v3", device="cpu").model
    lq = read_clip(shared("data/lq_real/dove_demo_004.mp4"), 29).frames[20:, :, :, 64:192]

    def luma(frames, settings=None):
        outputs = fresh_process.upscale(model, frames, "cpu", key_frames=settings).frames
        return outputs.float().movedim(1, -1) @ torch.tensor([65.481, 128.553, 24.966]) / 255

    original = luma(lq)

    def tile_errors(frames):
        return F.avg_pool2d((frames - original).square(), 32).clamp(min=9)

    limit = 10 * tile_errors(luma(lq.flip(-1)).flip(-1))
    assert (tile_errors(luma(lq, SELF_FITTING)) <= limit).all()
    monkeypatch.setattr(amplification, "LIMIT", math.inf)
    assert (tile_errors(luma(lq, SELF_FITTING)) > limit).any()


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        (KeyFrameSettings(), [3.035, 5.358, 3.457]),
        (FORMAT_4, [2.605, 5.088, 3.279]),
        (FORMAT_5, [0.06135, 0.09515, 0.09743]),
    ],
)
def test_the_settings_of_stored_folders_keep_their_output(settings, expected):
    errors, _ = run(occluded(), settings, blur)
    assert errors[1:-1].square().mean((1, 2, 3)).tolist() == pytest.approx(expected, rel=2e-3)


@pytest.mark.parametrize("share", [0, 0.002, 0.02, 0.3, 1])
@pytest.mark.parametrize("size", [(17, 23), (203, 330), (600, 40)])
def test_regions_cover_each_failing_pixel_once(size, share):
    cells = (random(*(-(-side // 8) for side in size)) < share).numpy()
    counts = np.zeros(size)
    for box in covering.cover(cells, *size, 8):
        assert counts[box.slices()].size == box.area
        counts[box.slices()] += 1
    assert counts.max() == cells.any() and counts[cells.repeat(8, 0).repeat(8, 1)[: size[0], : size[1]]].all()


def test_near_cells_share_a_region_and_distant_ones_do_not():
    cells = np.zeros((30, 30), bool)
    cells[[2, 3, 2, 25], [2, 4, 25, 3]] = True
    assert set(covering.cover(cells, 240, 240, 8)) == {(16, 32, 16, 40), (16, 24, 200, 208), (200, 208, 24, 32)}


@pytest.mark.parametrize("scale", [1, 2, 3, 4])
def test_shares_are_interpolated_between_blocks(scale):
    frame, small = random(9 * scale, 11 * scale, 3), random(1, 3, 9, 11)
    share = (10 * random(9, 11) - 9).relu()
    resampling.add_upscaled(other := torch.zeros_like(frame), 0, small)
    expected = frame.lerp(other, F.interpolate(share[None, None], scale_factor=scale, mode="bilinear")[0, 0, ..., None])
    resampling.mix_smoothly(dense := frame.clone(), other, share)
    resampling.mix_upscaled(frame, small, share, smooth=True)
    torch.testing.assert_close([dense, frame], [expected, expected])


@pytest.mark.parametrize("scale", [2, 3, 4])
@pytest.mark.parametrize("axis", [0, 1])
def test_blocks_from_different_sources_are_cross_faded(scale, axis):
    sampler = resampling.Sampler((12, 12), scale, torch.device("cpu"))
    sampler.load(frame := random(12 * scale, 12 * scale, 3))
    moves = torch.zeros(12, 12)
    moves.narrow(axis, 5, 7).fill_(1)
    offset = torch.tensor([-7.0, 4.0]).view(2, 1, 1).expand(2, 12, 12)
    weights = F.interpolate(moves[None, None], scale_factor=scale, mode="bilinear")[0, 0, ..., None]
    expected = frame.lerp(sampler.warp(offset), weights)
    sampler.join_blocks(offset * moves, warped := sampler.warp(offset * moves))
    torch.testing.assert_close(warped, expected)
