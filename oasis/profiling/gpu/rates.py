"""The time of kernels on a GPU. `rates.json` is fitted by benchmarks/studies/gpu_forecast.py."""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple, TypeVar

from oasis.profiling import kinds
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu.kernels import Kernel

RATES_FILE = Path(__file__).with_name("rates.json")
LAUNCH_SECONDS = 8e-6
"""What Python and torch take to launch a kernel."""
MIN_KERNEL_SECONDS = 2e-6
CACHE_BYTES_PER_CYCLE = 20
"""What each multiprocessor reads from the L2 cache."""
FLOAT32_SHARE = 0.6
"""The share of the data sheet's rate that products reach without tensor cores."""
TRANSFER_BYTES = 12e9
"""Per second, between pageable memory and a GPU."""
HOST_FLOPS = 2e11
Owner = TypeVar("Owner")
Queue = Mapping[tuple[Owner, Kernel], int]
"""How often each owner, such as a module, launches each kernel, between two waits of the host for the GPU."""


class Rates(NamedTuple):
    """The fitted rates, which all GPUs share. Elements, rows and FLOPs are per multiprocessor and cycle.

    Attributes:
        memory_share: The share of the data sheet's bandwidth that kernels reach.
        cache_share: The share of the L2 cache that holds a kernel's tensors.
        strided: Elements of a kernel that is not vectorised.
        transposed: Elements of a kernel that reads across its input's rows.
        moments: Elements in the reduction of a group norm.
        rows: Rows of a layer norm.
        depthwise: FLOPs of a depthwise convolution.
        depthwise_last: FLOPs of a depthwise convolution of channels-last tensors.
        unaligned: The speed of a product whose sizes are no multiples of 8, relative to others.
        masked: The speed of the memory-efficient attention kernel, relative to FlashAttention.
        host_gb: The GB/s of operators on the CPU.
    """

    memory_share: float
    cache_share: float
    strided: float
    transposed: float
    moments: float
    rows: float
    depthwise: float
    depthwise_last: float
    unaligned: float
    masked: float
    host_gb: float


RATES = Rates(**json.loads(RATES_FILE.read_text(encoding="utf-8")))


def work_rate(unit: str, gpu: Gpu, rates: Rates) -> float:
    """Return how much work of a unit a GPU does in a second."""
    half = gpu.half_tflops * gpu.product_share
    flash = gpu.half_tflops * gpu.attention_share
    tflops = {
        "half": half,
        "unaligned": half * rates.unaligned,
        "tf32": gpu.tf32_tflops * gpu.product_share,
        "float32": gpu.float32_tflops * FLOAT32_SHARE,
        "flash": flash,
        "masked": flash * rates.masked,
        "float64": (gpu.float64_tflops or gpu.float32_tflops / 64) * gpu.product_share,
        "bfloat16": half,
    }
    if gpu.capability < 8:
        tflops |= dict.fromkeys(("tf32", "bfloat16"), tflops["float32"])
    return 1e12 * tflops[unit] if unit in tflops else getattr(rates, unit) * gpu.multiprocessors * gpu.clock_ghz * 1e9


def kernel_seconds(kernel: Kernel, gpu: Gpu, rates: Rates = RATES) -> float:
    """Return the longer of a kernel's work and its memory traffic. Where they are close, they overlap only in part."""
    if kernel.unit == "transfer":
        return kernel.moved / TRANSFER_BYTES
    if kernel.unit == "host":
        return max(kernel.moved / (1e9 * rates.host_gb), kernel.work / HOST_FLOPS)
    cached = min(kernel.moved, rates.cache_share * gpu.cache_mib * 2**20)
    traffic = (kernel.moved - cached) / (1e9 * gpu.bandwidth_gb * rates.memory_share)
    traffic += (cached + kernel.reread) / (CACHE_BYTES_PER_CYCLE * gpu.multiprocessors * gpu.clock_ghz * 1e9)
    occupancy = min(1.0, max(kernel.blocks, 1) / gpu.multiprocessors)
    return MIN_KERNEL_SECONDS + math.hypot(traffic, kernel.work / work_rate(kernel.unit, gpu, rates) / occupancy)


def seconds_of(queues: Iterable[Queue[Owner]], gpu: Gpu, rates: Rates = RATES) -> dict[tuple[Owner, str], float]:
    """Return the seconds by owner and kind. The host works ahead of the GPU, so only its excess counts."""
    seconds = defaultdict[tuple[Owner, str], float](float)
    for queue in queues:
        on_gpu = 0.0
        on_host = defaultdict[Owner, float](float)
        for (owner, kernel), launches in queue.items():
            time = launches * kernel_seconds(kernel, gpu, rates)
            on_host[owner] += launches * LAUNCH_SECONDS
            if kernel.unit == "host":
                on_host[owner] += time
                continue
            seconds[owner, kernel.kind] += time
            if kernel.unit != "transfer":
                on_gpu += time
        exposed = max(0.0, 1 - on_gpu / sum(on_host.values())) if on_host else 0.0
        for owner, time in on_host.items():
            seconds[owner, kinds.HOST] += exposed * time
    return seconds
