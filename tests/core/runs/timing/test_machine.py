import threading

import pytest
import torch

from oasis.core.runs.timing import machine
from oasis.core.runs.timing.machine import MachineState, was_throttled


def test_throttling_is_seen_not_seen_or_unknown() -> None:
    states = [MachineState(clocks_mhz=1.0, slowdowns=slowdowns) for slowdowns in (3, 3, 4, None)]
    assert was_throttled(states[0], states[1]) is False
    assert was_throttled(states[1], states[2]) is True
    assert was_throttled(states[2], states[3]) is None


def test_the_fingerprint_says_what_the_machine_is() -> None:
    now = machine.machine_state("cpu", lambda: None)
    result = machine.machine_record("cpu", now, now, {"dense": ["kernel"]}, 0.000123456)
    assert result["torch"] == torch.__version__ and result["threads"] == torch.get_num_threads()
    assert result["harness_overhead"] == 0.00012 and result["kernels"] == {"dense": ["kernel"]}
    assert result["memory_gib"] > 0 and result["processor"] and result["clocks_mhz"] == [now.clocks_mhz] * 2


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_the_clocks_of_a_gpu_are_read_under_load(monkeypatch: pytest.MonkeyPatch) -> None:
    working = threading.Event()

    def query(*_: object) -> list[float]:
        working.clear()
        return [1980.0 if working.wait(timeout=2) else 210.0]

    monkeypatch.setattr(machine, "query_nvidia_smi", query)
    assert machine.machine_state("cuda", working.set).clocks_mhz == 1980.0
