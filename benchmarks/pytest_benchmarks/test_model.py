"""Time the networks with pytest-benchmark. Times are recorded, not asserted."""

import pytest
from profile_model import TimedNetwork, build_network, upscaling_call
from pytest_benchmark.fixture import BenchmarkFixture

from oasis.routing.shares import THIRDS

CLIP = (17, 48, 80)


@pytest.mark.parametrize("routing", [None, "frame", THIRDS])
def test_model(benchmark: BenchmarkFixture, routing: str | None) -> None:
    network = TimedNetwork(model="tiny", routing=routing)
    benchmark.pedantic(upscaling_call(build_network(network), CLIP, network.setting), rounds=5, warmup_rounds=1)
