"""The peak memory of spans, on a mock of torch's allocator that the script and its threads share."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import torch

from oasis.profiling.scripts.inside.peaks import PeakMemory

WEIGHTS = 1


class Allocator:
    peak = WEIGHTS

    def use(self, size):
        self.peak = max(self.peak, size)

    def read(self, gpu):
        sizes = {"allocated_bytes": 1, "reserved_bytes": 2}
        return {name: {"all": {"current": n * WEIGHTS, "peak": n * self.peak}} for name, n in sizes.items()}

    def reset(self, gpu):
        self.peak = WEIGHTS


@pytest.fixture
def gpu(monkeypatch):
    allocator = Allocator()
    for name in ("_cuda_memoryStats", "_accelerator_getDeviceStats"):
        monkeypatch.setattr(torch._C, name, allocator.read, raising=False)
    for name in ("_cuda_resetPeakMemoryStats", "_accelerator_resetPeakStats"):
        monkeypatch.setattr(torch._C, name, allocator.reset, raising=False)
    monkeypatch.setattr(torch.cuda.memory, "is_initialized", lambda: True)
    return allocator


@pytest.fixture
def peaks(gpu):
    peaks = PeakMemory(lambda: [0])
    peaks.install()
    return peaks


def peak_of(peaks, call, *args):
    with peaks.span():
        call(*args)
        return peaks.take()


def test_a_reader_thread_does_not_reset_the_peak_of_a_part(gpu, peaks):
    def part():
        gpu.use(20)
        with ThreadPoolExecutor(1) as reader:
            reader.submit(peak_of, peaks, gpu.use, 2).result()

    assert [peak_of(peaks, part), peak_of(peaks, gpu.use, 3)] == [20, 3]


def test_the_script_reads_the_peaks_since_its_own_reset(gpu, peaks):
    def read():
        return torch.cuda.max_memory_allocated(0), torch.cuda.max_memory_reserved(0), torch.cuda.memory_allocated(0)

    assert [peak_of(peaks, gpu.use, size) for size in (20, 5)] == [20, 5]
    assert read() == (20, 40, WEIGHTS)
    torch.cuda.reset_peak_memory_stats(0)
    assert read() == (WEIGHTS, 2 * WEIGHTS, WEIGHTS)
    peak_of(peaks, gpu.use, 7)
    assert read() == (7, 14, WEIGHTS)


def test_a_reset_by_the_script_hides_no_peak(gpu, peaks):
    def use_and_reset(size):
        gpu.use(size)
        torch.cuda.reset_peak_memory_stats(0)

    assert peak_of(peaks, use_and_reset, 20) == 20
    use_and_reset(9)
    with peaks.span() as before:
        gpu.use(3)
        assert (before, peaks.take()) == (9, 3)


@pytest.mark.parametrize(("outer", "inner"), [(20, 5), (5, 20)])
def test_a_nested_span_has_a_peak_of_its_own(gpu, peaks, outer, inner):
    with peaks.span():
        gpu.use(outer)
        assert peak_of(peaks, gpu.use, inner) == inner
        assert peaks.take() == outer
