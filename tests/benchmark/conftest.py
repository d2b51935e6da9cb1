from collections.abc import Iterator

import pytest
from bench_methods import use_cost_size

from oasis.score.align.inspection import Inspection
from oasis.score.align.sketches import Sketch


@pytest.fixture(scope="module")
def small_traced_clip() -> Iterator[None]:
    """Let fvcore trace the OASIS models on fewer tokens; it executes their attention."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("oasis.benchmark.costs.head_study.SMALL", (5, 16, 24))
        yield


@pytest.fixture(scope="module")
def no_alignment_check() -> Iterator[None]:
    """Skip the search for shifts and temporal offsets, which takes longer than scoring a small clip."""

    def find_nothing(first: Sketch, second: Sketch, reference: object, degraded: bool) -> Inspection:
        return Inspection(output=first.size, reference=second.size, degraded=degraded)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("oasis.score.alignment.measure_alignment", find_nothing)
        yield


@pytest.fixture(autouse=True)
def small_cost_clip(monkeypatch: pytest.MonkeyPatch) -> None:
    """A script really runs on the cost clip, which takes minutes at the default size."""
    use_cost_size(monkeypatch, "2x24x32")
