"""How each metric is estimated from a sample: by frames, by pairs of frames, or only by whole clips."""

import functools
from collections.abc import Mapping, Sequence
from typing import Literal

from oasis.score import registry, sampling

Unit = Literal["frame", "pair", "clip"]


@functools.cache
def unit_of(name: str) -> Unit:
    """Return the smallest part of a clip that has a score whose mean is the clip's score."""
    parts = registry.split_name(name)
    metric = registry.find(name)
    covers_clip = isinstance(parts.frames, slice) and parts.frames.start is None and parts.frames.stop is None
    if parts.pooled or not covers_clip or parts.base.endswith("@tecogan"):
        return "clip"
    if metric.single_frames:
        return "frame"
    return "pair" if metric.module in ("warping", "temporal") else "clip"


def sampled_name(name: str) -> str:
    """Return the metric that a sample estimates. It replaces a fixed stride, so -everyN is dropped."""
    return name if unit_of(name) == "clip" else registry.split_frames(name)[0]


def population(name: str, frames: int) -> int:
    """Return how many scores a metric has for a clip of this length."""
    return {"frame": frames, "pair": frames - 1, "clip": 1}[unit_of(name)]


def draw(name: str, frames: int, size: int, seed: int, clip: str) -> Sequence[int]:
    """Return the sampled frames of a clip, the frames at which its sampled pairs start, or 0 for the whole clip."""
    return _order(unit_of(name), frames, seed, clip)[:size]


@functools.lru_cache(maxsize=2**15)
def _order(unit: Unit, frames: int, seed: int, clip: str) -> Sequence[int]:
    if unit == "pair":
        return sampling.sample_pairs(frames, frames, seed, clip)
    return sampling.frame_order(frames, seed, clip) if unit == "frame" else [0]


def frames_read(sample: Mapping[str, Sequence[int] | None], frames: int) -> list[int]:
    """Return the frames of a clip that are needed to score what was drawn for each metric, in ascending order."""
    needed: set[int] = set()
    for name, numbers in sample.items():
        if numbers is None:  # the whole clip
            return list(range(frames))
        length = {"frame": 1, "pair": 2, "clip": frames}[unit_of(name)]
        needed.update(number + offset for number in numbers for offset in range(length))
    return sorted(needed)
