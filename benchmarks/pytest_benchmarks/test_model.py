"""Time the networks with pytest-benchmark. Times are recorded, not asserted."""

import pytest
from profile_model import TimedNetwork, network_call
from pytest_benchmark.fixture import BenchmarkFixture

from oasis.routing.shares import THIRDS

CLIP = (17, 48, 80)


@pytest.mark.parametrize("routing", [None, "frame", THIRDS])
def test_model(benchmark: BenchmarkFixture, routing: str | None) -> None:
    benchmark.pedantic(network_call(TimedNetwork(model="tiny", routing=routing), CLIP), rounds=5, warmup_rounds=1)
