"""An analysis in which nothing is replaced. It asserts that times exist, and never how long they are."""

import planted
import pytest
from torch import nn

import oasis
from oasis.redundancy import quality

pytestmark = pytest.mark.usefixtures("undrawn")


class Smoother(nn.Module):
    """Bicubic upscaling, with a block that changes nearly nothing."""

    def __init__(self):
        super().__init__()
        self.head, self.tail = nn.Conv2d(3, planted.WIDTH, 1), nn.Conv2d(planted.WIDTH, 3, 1)
        self.block = planted.Block()
        self.tail.weight.data *= 1e-3
        self.tail.bias.data *= 0

    def forward(self, image):
        return nn.functional.interpolate(
            image + self.tail(self.block(self.head(image))), scale_factor=4, mode="bicubic"
        )


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*noisy")
def test_an_analysis_with_the_real_clock_and_real_lpips(published, monkeypatch, request):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("alexnet")))
    quality.lpips_function.cache_clear()
    request.addfinalizer(quality.lpips_function.cache_clear)
    gt = planted.clips(2, frames=2, side=96)
    options = {"axes": "blocks", "crop": (16, 16), "max_clips": 2, "budget": 5, "runtime": "torch", "device": "cpu"}
    report = oasis.analyze(Smoother(), gt=gt, layout="bchw", value_range="0..1", **options)
    timed = report.variants.dropna(subset="time_ratio")
    assert set(timed["axis"]) == {"blocks", "combined"}
    for row in timed.itertuples():
        assert (
            0 < row.time_ratio_low <= row.time_ratio <= row.time_ratio_high and row.time_ratio_low < row.time_ratio_high
        )
        assert abs(row.lpips_change) < 0.01
    assert "LPIPS" in report.findings["verified"]
