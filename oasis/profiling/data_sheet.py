"""What an estimate knows of a GPU."""

from __future__ import annotations

from dataclasses import dataclass

RESERVED_BYTES = 2**30
"""What the driver, the CUDA context and the libraries are assumed to take of a GPU's memory."""
FRAGMENTED_SHARE = 0.2
"""The share of the remaining memory that torch's default allocator may reserve, but fail to use.

It failed with 21 % unused in hekmon/seedvr2x (research/docs/vram.md), where `expandable_segments` passed.
"""


@dataclass(frozen=True)
class Gpu:
    """A GPU's data sheet. Tensor rates are dense, and accumulate in float32.

    Attributes:
        memory_gib: Its nominal memory.
        bandwidth_gb: The bandwidth of its memory, in GB/s.
        cache_mib: The size of its L2 cache.
        product_share: The share of the tensor rates that large convolutions and matrix products reach.
        attention_share: The share of `half_tflops` that FlashAttention-2 reaches.
        capability: Its CUDA compute capability. Below 8, it has neither TF32 nor tensor cores for bfloat16.
        usable_gib: The total capacity that torch reports, if that is less than the nominal memory.
        float64_tflops: Its rate in float64; by default a 64th of that in float32, as on GeForce cards.
    """

    title: str
    memory_gib: float
    bandwidth_gb: float
    cache_mib: float
    multiprocessors: int
    clock_ghz: float
    half_tflops: float
    tf32_tflops: float
    float32_tflops: float
    product_share: float = 0.75
    attention_share: float = 0.62
    capability: float = 8.0
    usable_gib: float | None = None
    float64_tflops: float | None = None

    @property
    def capacity_gib(self) -> float:
        """The memory that torch can use."""
        return min(self.memory_gib, self.usable_gib or self.memory_gib)

    def holds(self, peak_bytes: float, processes: int = 1) -> bool:
        """Return whether tensors of this size fit, beside the CUDA context of each process."""
        return peak_bytes + processes * RESERVED_BYTES <= self.capacity_gib * 2**30

    def is_nearly_full(self, peak_bytes: float, processes: int = 1) -> bool:
        """Return whether tensors of this size fit only if the memory is hardly fragmented."""
        return self.holds(peak_bytes, processes) and not self.holds(peak_bytes / (1 - FRAGMENTED_SHARE), processes)
