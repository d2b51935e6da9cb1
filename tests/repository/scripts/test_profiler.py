"""What all profilers share: the memory that a call adds."""

import profiler
import pytest
import torch

from oasis.core.runs.timing.results import TimingSetting

MIB = 2**18  # float32 numbers


def test_peak_memory_is_what_a_call_adds() -> None:
    resident = torch.ones(16 * MIB)  # what is there before the call does not count
    candidate = profiler.Candidate(lambda: torch.ones(64 * MIB).sum() + resident[0], "dense", "sdpa")
    timings = profiler.Profile(setting=TimingSetting(rounds=1), memory=True)
    timings.time([candidate, candidate._replace(subject="graph", allocates=False)], what="model", case="", frames=1)
    assert [row.peak_mib for row in timings.rows] == [pytest.approx(64, abs=0.1), None]
