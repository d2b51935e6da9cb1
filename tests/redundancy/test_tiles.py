"""The worst tile is reported with what it loses, whatever lies beside it."""

import pytest
import torch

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
