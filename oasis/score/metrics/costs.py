"""Estimate the time and memory that a metric needs on one CPU thread.

The figures are rounded from measurements at one frame size on an AMD EPYC with AVX2, such as those of
benchmarks/profilers/profile_metrics.py. Those of LPIPS with VGG, tLP and RAFT's correlation volume are derived.
"""

from typing import NamedTuple

from oasis.errors import UserError
from oasis.score import registry


class Cost(NamedTuple):
    """What a metric needs.

    Attributes:
        seconds: Time per megapixel of the scored frames.
        bytes_per_pixel: Peak memory per pixel of one frame.
        megabytes: Memory at any frame size: packages, weights and buffers.
        seconds_per_clip: Time at any clip size.
    """

    seconds: float
    bytes_per_pixel: float
    megabytes: float = 50
    seconds_per_clip: float = 0.0


_COSTS = {
    "psnr": Cost(0.01, 35, 10),
    "ssim": Cost(0.07, 25, 10),
    "ms_ssim": Cost(0.15, 90, 200),
    "gmsd": Cost(0.06, 90, 200),
    "lpips": Cost(1.05, 220, 350),
    "lpips@vgg": Cost(17.0, 1500, 400),
    "tlp": Cost(2.1, 350, 350),
    "dists": Cost(11.0, 150, 800),
    "clipiqa": Cost(2.7, 60, 750),
    "musiq": Cost(3.1, 70, 450),
    "niqe": Cost(0.075, 25, 100),
    "dover": Cost(0.02, 30, 950, 105.0),
    "ewarp": Cost(0.45, 120),
    "ewarp_excess": Cost(0.48, 130),
    "tof": Cost(0.58, 100),
    "flicker": Cost(0.05, 20, 10),
    "colour": Cost(0.015, 25, 10),
    "sharpness": Cost(0.02, 20, 10),
}
"""By protocol or, for all other protocols, by family."""
_DEFAULT = Cost(0.5, 300, 300)
_RAFT = Cost(77.0, 1200, 300)


def seconds(metric_name: str, frames: int, height: int, width: int) -> float:
    """Estimate the CPU seconds of a metric for one clip, without decoding and without cached ground-truth features.

    Args:
        metric_name: The full name. A suffix such as -every10 reduces the number of scored frames.
        frames: Length of the clip.
        height: Height of the output in pixels.
        width: Width of the output in pixels.
    """
    selected = registry.split_frames(metric_name)[1]
    count = len(range(frames)[selected] if isinstance(selected, slice) else selected)
    cost = _find_cost(metric_name, height * width)
    return cost.seconds_per_clip + cost.seconds * count * height * width / 1e6


def memory(metric_name: str, frames: int, height: int, width: int) -> int:
    """Estimate a metric's peak bytes above an idle process with torch. The arguments are those of `seconds`."""
    cost = _find_cost(metric_name, height * width)
    custom = registry.find_custom(metric_name)
    held_frames = 2 * frames if custom and not custom.single_frames else 0
    return round(1e6 * cost.megabytes + (cost.bytes_per_pixel + 15 * held_frames) * height * width)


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
    return _RAFT._replace(
        seconds=share * _RAFT.seconds + 0.025 * correlations_per_pixel,
        bytes_per_pixel=share * _RAFT.bytes_per_pixel + 13.4 * correlations_per_pixel,
    )
