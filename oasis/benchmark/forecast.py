"""Estimate the time and disk space of a benchmark run, from clip sizes and then from measured times."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from oasis.benchmark.inputs import PreparedDataset
from oasis.benchmark.method_types import Method, NetworkMethod
from oasis.report.board.columns import family
from oasis.runs import limits
from oasis.runs.formatting import format_duration
from oasis.score import registry
from oasis.score.metrics import feature_cache

FRAME = 720 * 1280
"""Output pixels per frame to which the following constants refer."""
NETWORK_SECONDS = {
    "bicubic": 0.05,
    "tiny-routed": 5.0,
    "tiny": 6.5,
    "basicvsr": 8.0,
    "dat": 30.0,
    "realesrgan": 40.0,
    "realesr": 1.0,
    "animesr": 2.0,
    "imdn": 1.2,
    "rlfn": 0.7,
    "span": 0.8,
}
"""Seconds per frame on two cores, by prefix of the network's name. Used until the network has been timed."""
METRIC_SECONDS = {
    "psnr": 0.04,
    "ssim": 0.15,
    "lpips": 1.0,
    "dists": 15.0,
    "clipiqa": 5.0,
    "niqe": 1.1,
    "sharpness": 0.02,
}
"""Seconds per frame on one core, by metric family. For DISTS, a few methods share the ground-truth features."""
OTHER_METRIC_SECONDS = 0.5
FILE_SECONDS = 0.1
"""Seconds to write a frame and read it back."""
STORED_BYTES = 0.6 * FRAME
HEADS_SECONDS = 150.0


class Step(NamedTuple):
    """One method on one dataset, with the metrics whose weights are available."""

    method: Method
    prepared: PreparedDataset
    metrics: tuple[str, ...]

    @property
    def frames(self) -> float:
        """The amount of output, in frames of `FRAME` pixels."""
        return self._count_frames(slice(None))

    def measured_frames(self, metric: str) -> float:
        """Return how many of these frames a metric scores. An -everyN metric scores the first frame of every clip."""
        taken = registry.split_frames(metric)[1]
        return self._count_frames(taken if isinstance(taken, slice) else slice(None))

    def _count_frames(self, taken: slice) -> float:
        sizes = self.prepared.sizes.values()
        return sum(len(range(size.frames)[taken]) * size.height * size.width * size.scale**2 for size in sizes) / FRAME


@dataclass
class Forecast:
    """A time estimator. `measured` holds each method's seconds per frame of `FRAME` pixels on this machine."""

    device: str
    workers: int
    measured: dict[str, float] = field(default_factory=dict)

    def seconds_for_frame(self, method: Method) -> float | None:
        """Return a method's seconds per frame, or None if unknown."""
        if method.name in self.measured or not method.gets_input:
            return self.measured.get(method.name, 0.0)
        if not isinstance(method, NetworkMethod) or method.choice.is_path or self.device != "cpu":
            return None
        known = (seconds for start, seconds in NETWORK_SECONDS.items() if method.choice.model.startswith(start))
        on_two_cores = next(known, None)
        return on_two_cores and on_two_cores * (2 / limits.available_cpus()) ** 0.7  # sublinear speed-up

    def seconds(self, steps: Iterable[Step]) -> float:
        """Return the estimated seconds of these steps, excluding the run time of methods whose speed is unknown."""
        total = 0.0
        for step in steps:
            upscaling = step.frames * ((self.seconds_for_frame(step.method) or 0.0) + FILE_SECONDS)
            rates = {name: METRIC_SECONDS.get(family(name), OTHER_METRIC_SECONDS) for name in step.metrics}
            scoring = sum(rates[name] * step.measured_frames(name) for name in step.metrics)
            total += upscaling + scoring / min(self.workers, len(step.prepared.sizes))
        return total

    def describe(self, steps: Sequence[Step], *, studies_heads: bool, free_bytes: int) -> Iterator[str]:
        """Yield sentences about the estimated time and disk space."""
        total = format_duration(self.seconds(steps) + (HEADS_SECONDS if studies_heads else 0))
        needed = STORED_BYTES * sum(step.frames for step in steps if step.method.gets_input)
        space = f"{max(needed / 1e9, 0.1):.1f} GB of disk space ({free_bytes / 1e9:.0f} GB are free)"
        yield f"estimated: about {total} and {space}"
        if first := [step for step in steps if step.prepared.provisional]:
            yield f"a provisional table of all methods will be ready after about {format_duration(self.seconds(first))}"
        untimed = dict.fromkeys(step.method.title for step in steps if self.seconds_for_frame(step.method) is None)
        if untimed:
            yield f"the estimate excludes the run time of these methods, which is not known yet: {', '.join(untimed)}"
        if (cached := _cached_bytes(steps)) > 1e9 and self.device == "cpu":
            spared = feature_cache.SPARED_BYTES / 1e9
            yield f"DISTS temporarily caches up to {cached / 1e9:.0f} GB more, but leaves at least {spared:.0f} GB free"
        if needed > free_bytes:
            yield (
                "the disk will fill up before the run ends; put --work on another disk, or use less data with "
                "--limit or --clips"
            )


def _cached_bytes(steps: Sequence[Step]) -> float:
    """Return the peak size in bytes of the cached ground-truth features."""
    if len({step.method for step in steps}) < 2:
        return 0.0
    frames = (step.measured_frames(name) for step in steps for name in step.metrics if family(name) == "dists")
    return max(frames, default=0.0) * FRAME * feature_cache.BYTES_PER_PIXEL
