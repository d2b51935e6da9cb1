"""Time head statistics, routed attention, metrics and the cost profiler. Times are recorded, not asserted."""

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest
import torch
from pytest_benchmark.fixture import BenchmarkFixture
from skimage import data
from torch import Tensor, nn

import oasis
from oasis import heads

HEADS = 4
Measure = Callable[[Callable[[], Any]], Any]


class Transformer(nn.Module):
    """Two layers of global attention over the pixels of a clip."""

    def __init__(self) -> None:
        super().__init__()
        self.embed = nn.Conv3d(3, 128, 1)
        self.layers = nn.Sequential(*(nn.TransformerEncoderLayer(128, HEADS, 128, batch_first=True) for _ in range(2)))

    def forward(self, clip: Tensor) -> Tensor:
        """Return the tokens."""
        return self.layers(self.embed(clip).flatten(2).mT)


@pytest.fixture
def measure(benchmark: BenchmarkFixture) -> Iterator[Measure]:
    torch.manual_seed(0)
    with torch.no_grad():
        yield lambda call: benchmark.pedantic(call, rounds=6, warmup_rounds=1)


@pytest.mark.parametrize("observer", [heads.HeadTable, heads.HeadExplorer])
def test_head_statistics(measure: Measure, observer: type[heads.HeadTable]) -> None:
    model, clip = Transformer().eval(), torch.rand(1, 3, 5, 16, 24)
    with heads.watch(model, table := observer(model)):
        measure(lambda: model(clip))
    assert table.dataframe()["layer"].nunique() == 2


@pytest.mark.parametrize("pattern", ["global", "frame", "window-8x8", "sliding-r1x2x2", "window-8x8+summary64"])
def test_routed_attention(measure: Measure, pattern: str) -> None:
    model, clip = Transformer().eval(), torch.rand(1, 3, 5, 24, 40)
    with heads.watch(model, heads.change({(layer, head): pattern for layer in range(2) for head in range(HEADS)})):
        assert measure(lambda: model(clip)).isfinite().all()


@pytest.mark.parametrize("metric", ["psnr", "ssim", "ewarp@dis-output-full-occ-x1000", "lpips", "niqe"])
def test_metric(measure: Measure, metric: str) -> None:
    gt = np.stack([data.astronaut()[:360, left : left + 480] for left in range(0, 8, 2)])
    try:
        has_weights = oasis.evaluate(gt[:2] ^ 1, gt[:2], metrics=metric)["mean"].notna().all()
    except ValueError as error:
        if "oasis fetch" not in str(error):
            raise
        has_weights = False
    if not has_weights:
        pytest.skip(f"run `oasis fetch {metric}` first")
    measure(lambda: oasis.evaluate(gt ^ 1, gt, metrics=metric))


@pytest.mark.parametrize("name", ["tiny", "module"])
def test_cost_profiler(measure: Measure, name: str) -> None:
    layers = [nn.Conv2d(3, 48, 1), *(nn.Conv2d(48, 48, 3, padding=1) for _ in range(32)), nn.PixelShuffle(4)]
    model = oasis.load_model(name if name == "tiny" else nn.Sequential(*layers), device="cpu")
    assert measure(lambda: oasis.profile_model(model, (33, 180, 320))).macs > 0
