"""Time file-to-file upscaling with pytest-benchmark. Times are recorded, not asserted."""

from pathlib import Path

import pytest
from profile_model import TimedNetwork
from profile_pipeline import file_upscaling_call, write_builtin_clip
from pytest_benchmark.fixture import BenchmarkFixture

from oasis.model.tiling import Tiling
from oasis.routing.shares import THIRDS


@pytest.mark.parametrize("routing", [None, THIRDS])
def test_pipeline(benchmark: BenchmarkFixture, routing: str | None, tmp_path: Path) -> None:
    run = file_upscaling_call(
        TimedNetwork(model="tiny", routing=routing), write_builtin_clip(tmp_path), tmp_path / "out.mp4", Tiling()
    )
    benchmark.pedantic(run, rounds=3, warmup_rounds=1)
