"""What all profilers share: the memory that a call adds."""

import profiler
import pytest
import torch

MIB = 2**18  # float32 numbers


def allocating(mib: int) -> object:
    resident = torch.ones(16 * MIB)  # what is there before the call does not count
    return lambda: torch.ones(mib * MIB).sum() + resident[0]


@pytest.mark.usefixtures("default_allocator")
@pytest.mark.exhaustive
def test_peak_memory_is_what_a_call_adds() -> None:
    assert profiler.peak_memory_mib(allocating, 256) == pytest.approx(
        256, abs=24
    )  # libraries and threads start with the first call
