"""The worst tile is reported with what it loses, whatever lies beside it."""

import base64
import io
import re

import pytest
import torch
from PIL import Image

from oasis.core.pages.html import render_template
from oasis.redundancy import quality
from oasis.redundancy.inputs.samples import Sample
from oasis.redundancy.options import Tolerance
from oasis.redundancy.reducing import tiles

HARMLESS = {"psnr_original": 22, "psnr_to_original": 45, "psnr_change": -0.02, "lpips_change": 0.001}


def sky_beside_foliage(foliage_error):
    """Return a clip whose left half is flat, and an output that is one level off there and noisy on the right."""
    gt = torch.full((2, 3, 128, 128), 128, dtype=torch.uint8)
    original = gt + 1
    noise = foliage_error * torch.randn(2, 1, 128, 64, generator=torch.Generator().manual_seed(0))
    original[..., 64:] = (128 + noise).clamp(0, 255).byte()
    return Sample("clip", gt[..., ::4, ::4], gt), original


@pytest.mark.parametrize("foliage_error", [1, 10, 40])
@pytest.mark.parametrize("sharpness", [1.0, float("nan")], ids=["key frames", "every frame"])
def test_a_ruined_smooth_tile_fails_however_detailed_the_rest_is(foliage_error, sharpness):
    clip, original = sky_beside_foliage(foliage_error)
    output = original.clone()
    output[1, :, 32:64, :32] = 128 + 25
    found = tiles.compare_tiles(output, original, clip)
    assert found["worst_tile"] == pytest.approx(19.9, abs=0.1) and found["crops"]["worst"]["frame"] == 1
    assert not quality.is_within(HARMLESS | {"sharpness": sharpness, "worst_tile": found["worst_tile"]}, Tolerance())


def test_an_invisible_change_of_an_exact_tile_is_a_small_loss():
    clip, _ = sky_beside_foliage(0)
    loss = tiles.compare_tiles(clip.gt + 1, clip.gt, clip)["worst_tile"]
    assert loss < 1 and quality.is_within(HARMLESS | {"worst_tile": loss}, Tolerance())


@pytest.mark.parametrize(("length", "worst", "shown"), [(6, 3, [2, 3, 4]), (6, 5, [3, 4, 5]), (2, 0, [0, 1])])
def test_the_page_shows_the_worst_tile_in_consecutive_frames_beside_the_original(length, worst, shown):
    original = torch.arange(length, dtype=torch.uint8).view(-1, 1, 1, 1).repeat(1, 3, 192, 192)
    output = original.clone()
    output[worst, :, 128:160, 32:64] = 99
    crop = tiles.compare_tiles(output, original, Sample("clip", original[..., ::4, ::4], None))["crops"]["worst"]
    crops = [crop | {"title": "", "clip": ""}]
    page = render_template(
        "redundancy/reporting/redundancy_summary.html.j2",
        comparisons=crops,
        summary={},
        findings={},
        heading="",
        image="",
    )
    images = re.findall(r'base64,([^"]+)" alt="\D+(\d+)"', page)
    levels = [Image.open(io.BytesIO(base64.b64decode(png))).getpixel((48, 48))[0] for png, _ in images]
    assert levels == shown + [99 if frame == worst else frame for frame in shown]
    assert [int(frame) for _, frame in images] == 2 * shown
