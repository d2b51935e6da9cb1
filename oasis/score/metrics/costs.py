"""Estimate the memory that a metric needs on a CPU.

The figures are rounded from measurements at one frame size, such as those of benchmarks/profilers/profile_metrics.py.
Those of LPIPS with VGG and of RAFT's correlation volume are derived.
"""

from typing import NamedTuple

from oasis.errors import UserError
from oasis.score import registry

MAX_SHARED_BYTES = 1_100_000_000
"""Larger features of a reference frame are computed for each output. Those of DISTS reach this size at 1920x1080."""


class Cost(NamedTuple):
    """What a metric needs.

    Attributes:
        bytes_per_pixel: Peak memory per pixel of one frame.
        megabytes: Memory at any frame size: packages, weights and buffers.
        shared_bytes_per_pixel: The size of what it derives from a reference frame, which takes half of its time.
        kept: The part of its memory that each further output needs, if several are scored together.
    """

    bytes_per_pixel: float
    megabytes: float = 50
    shared_bytes_per_pixel: int = 0
    kept: float = 0.0


_COSTS = {
    "psnr": Cost(35, 10),
    "ssim": Cost(25, 10),
    "ms_ssim": Cost(90, 200),
    "gmsd": Cost(90, 200),
    "lpips": Cost(150, 250, shared_bytes_per_pixel=42),
    "lpips@vgg": Cost(1500, 600, shared_bytes_per_pixel=500),
    "tlp": Cost(250, 250, shared_bytes_per_pixel=42, kept=0.15),
    "dists": Cost(150, 800, shared_bytes_per_pixel=500),
    "clipiqa": Cost(60, 750),
    "musiq": Cost(70, 450),
    "niqe": Cost(25, 100),
    "dover": Cost(30, 950, kept=0.4),
    "ewarp": Cost(120, shared_bytes_per_pixel=9),
    "ewarp_excess": Cost(130, shared_bytes_per_pixel=9),
    "tof": Cost(100, shared_bytes_per_pixel=8),
    "flicker": Cost(20, 10),
    "colour": Cost(25, 10),
    "sharpness": Cost(20, 10),
}
"""By protocol or, for all other protocols, by family."""
_DEFAULT = Cost(300, 300, kept=1.0)
_RAFT = Cost(1200, 300, shared_bytes_per_pixel=9)


def memory(metric_name: str, frames: int, height: int, width: int) -> int:
    """Estimate a metric's peak bytes above an idle process with torch."""
    cost = _find_cost(metric_name, height * width)
    custom = registry.find_custom(metric_name)
    held_frames = 2 * frames if custom and not custom.single_frames else 0
    return round(1e6 * cost.megabytes + (cost.bytes_per_pixel + 15 * held_frames) * height * width)


def shared_bytes(metric_name: str, height: int, width: int) -> int:
    """Estimate the size of what a metric derives from a reference frame and shares between outputs, or return 0."""
    size = _find_cost(metric_name, height * width).shared_bytes_per_pixel * height * width
    return size if 0 < size <= MAX_SHARED_BYTES and registry.find(metric_name).needs_gt else 0


def memory_for_others(metric_name: str, frames: int, height: int, width: int, others: int) -> int:
    """Estimate the bytes that a metric needs in addition, if `others` outputs are scored together with the first."""
    kept = _find_cost(metric_name, height * width).kept * memory(metric_name, frames, height, width)
    return round(shared_bytes(metric_name, height, width) + others * kept) if others else 0


def _find_cost(name: str, pixels: int) -> Cost:
    try:
        metric = registry.find(name)
    except UserError:
        return _DEFAULT
    if registry.find_custom(name):
        return _DEFAULT
    if any(weight.startswith("raft") for weight in metric.weights):
        return _raft_cost(pixels, share=0.25 if "-half-" in name else 1.0)
    return _COSTS.get(registry.split_name(name).base) or _COSTS.get(name.partition("@")[0], _DEFAULT)


def _raft_cost(pixels: int, share: float) -> Cost:
    """Return the cost of two flows on `share` of the pixels. RAFT correlates every 8x8 cell with every other one."""
    correlations_per_pixel = pixels * (share / 64) ** 2
    return _RAFT._replace(bytes_per_pixel=share * _RAFT.bytes_per_pixel + 13.4 * correlations_per_pixel)
