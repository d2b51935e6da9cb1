"""An analysis in which nothing is replaced. It asserts that times exist, and never how long they are."""

import planted
import pytest
from torch import nn

import oasis
from oasis.score.metrics import of_tensors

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
    of_tensors.lpips_function.cache_clear()
    request.addfinalizer(of_tensors.lpips_function.cache_clear)
    gt = planted.clips(2, frames=2, side=96)
    options = {"axes": "blocks", "crop": (16, 16), "max_clips": 2, "budget": 5, "runtime": "torch", "device": "cpu"}
    report = oasis.analyze(Smoother(), gt=gt, layout="bchw", value_range="0..1", **options)
    timed = report.variants.dropna(subset="time_ratio")
    assert "blocks" in set(timed["axis"])
    for row in timed.itertuples():
        assert 0 < row.time_ratio_low <= row.time_ratio <= row.time_ratio_high
        assert abs(row.lpips_change) < 0.01
    pruned = timed.query("flops_ratio < 1")
    assert len(pruned) and (pruned["time_ratio_low"] < pruned["time_ratio_high"]).all()
    # On a busy machine, noise can hide the saving. The analysis then keeps the original.
    if not report.findings["reduced"].startswith("none"):
        assert "LPIPS" in report.findings["verified"]
