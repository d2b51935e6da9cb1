"""What all profilers share: caches that are flushed, and the memory that a call adds."""

from pathlib import Path

import profiler
import pytest
import torch

MIB = 2**18  # float32 numbers


def test_the_last_cache_is_the_largest_and_a_buffer_several_times_its_size_is_written(tmp_path: Path) -> None:
    for number, size in enumerate(["32K", "512K", "2048K"]):
        (tmp_path / f"index{number}").mkdir()
        (tmp_path / f"index{number}" / "size").write_text(f"{size}\n")
    assert profiler.last_level_cache_bytes("cpu", tmp_path) == 2 * 2**20
    with pytest.raises(ValueError, match="remove --cold"):
        profiler.last_level_cache_bytes("cpu", tmp_path / "none")


def test_a_flush_writes_every_byte_of_its_buffer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(profiler, "last_level_cache_bytes", lambda device: 4096)
    buffers = []
    zeros = torch.zeros
    monkeypatch.setattr(torch, "zeros", lambda *args, **kwargs: buffers.append(zeros(*args, **kwargs)) or buffers[0])
    write = profiler.cache_flusher("cpu")
    write()
    write()
    assert buffers[0].nbytes == profiler.FLUSHED_CACHES * 4096 and bool((buffers[0] == 2).all())


def allocating(mib: int) -> object:
    resident = torch.ones(16 * MIB)  # what is there before the call does not count
    return lambda: torch.ones(mib * MIB).sum() + resident[0]


@pytest.mark.usefixtures("default_allocator")
@pytest.mark.exhaustive
def test_peak_memory_is_what_a_call_adds() -> None:
    assert profiler.peak_memory_mib(allocating, 256) == pytest.approx(
        256, abs=24
    )  # libraries and threads start with the first call
