"""Time attention at the built-in sizes with pytest-benchmark. Times are recorded, not asserted."""

import pytest
from profile_attention import PROBES, AttentionCase, attention_call
from profiler import DENSE
from pytest_benchmark.fixture import BenchmarkFixture

from oasis.attention.patterns.grid import Grid
from oasis.core.runs.timing.results import TimingSetting
from oasis.routing.shares import THIRDS, patterns_by_shares

CASE = AttentionCase(grid=Grid(5, 24, 40), heads=12, d=64, setting=TimingSetting())


@pytest.mark.parametrize("name", [DENSE, "routed", *PROBES])
def test_attention(benchmark: BenchmarkFixture, name: str) -> None:
    benchmark.pedantic(
        attention_call(CASE, name, "folded", patterns_by_shares(THIRDS, CASE.heads)), rounds=5, warmup_rounds=1
    )
