"""Bound the distance between the score of a sample and the score of the whole test set."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np
from scipy import special


@dataclass(frozen=True)
class ClipSample:
    """The scored frames of one clip. A metric of the whole clip is `ClipSample({0: value}, 1)`.

    Attributes:
        values: Scores by frame index.
        frames: Number of scores that the whole clip has.
    """

    values: Mapping[int, float]
    frames: int


@dataclass(frozen=True)
class Bound:
    """A 95 % bound on a sampling error.

    Attributes:
        error: The bound, in the metric's unit. None if the sample supports none.
        reason: Why there is no bound; otherwise empty.
    """

    error: float | None
    reason: str = ""


def sampling_error(clips: Sequence[ClipSample], total_clips: int) -> Bound:
    """Bound the distance between the mean of the clips' sample means and the full score of `total_clips` clips."""
    partial = [clip for clip in clips if len(clip.values) < clip.frames]
    count = len(clips)
    if count == total_clips and not partial:
        return Bound(0.0)
    if count < min(4, total_clips):
        return Bound(None, "fewer than 4 clips are scored")
    if any(len(clip.values) < 2 for clip in partial):
        return Bound(None, "a clip has fewer than 2 scored frames")
    if not all(math.isfinite(value) for clip in clips for value in clip.values.values()):
        return Bound(None, "a score is not finite")
    variance = sum(map(_variance_of_mean, partial)) / count / total_clips
    freedom = sum(len(clip.values) - 1 for clip in partial)
    if count < total_clips:
        means = [np.mean(list(clip.values.values())) for clip in clips]
        variance += float(np.var(means, ddof=1)) * (1 / count - 1 / total_clips)
        freedom = count - 1
    return Bound(float(special.stdtrit(freedom, 0.975)) * math.sqrt(variance))


def _variance_of_mean(clip: ClipSample) -> float:
    values = [clip.values[frame] for frame in sorted(clip.values)]
    return float(np.mean(np.diff(values) ** 2)) / 2 * (1 / len(values) - 1 / clip.frames)
