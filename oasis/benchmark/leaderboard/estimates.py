"""Means of sampled scores with their sampling errors, and comparisons on the frames that two methods share.

The sampling error is the distance from the score of all frames of these clips. It is not the spread between clips.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from statistics import fmean, variance
from typing import Any, Self

import numpy as np
import pandas as pd

from oasis.benchmark.leaderboard import datasets, statistics
from oasis.core.files.tables import Estimate
from oasis.core.runs.formatting import counted
from oasis.score import intervals, registry
from oasis.score.registry import Metric
from oasis.score.sampling_error import Bound, ClipSample, sampling_error

NOT_SAMPLED = "not in the sample"
"""How the `reason` of a clip starts that the sample has not reached."""
TOO_NEAR = "too near its ideal value for this sample, whose noise would add to it; score more frames"
MIN_ERRORS = 2
"""How many standard errors of a clip an estimate must lie from its metric's ideal value."""


@dataclass(frozen=True)
class SampledMean:
    """The sample of one method and metric: its scored `clips` by name, of `total_clips`."""

    clips: Mapping[str, ClipSample]
    total_clips: int
    metric: str

    @property
    def clip_means(self) -> list[float]:
        """The estimate of each clip."""
        return [fmean(clip.values.values()) for clip in self.clips.values()]

    @property
    def value(self) -> float:
        """The estimate of the mean over all clips."""
        return fmean(self.clip_means)

    @cached_property
    def bound(self) -> Bound:
        """The 95 % bound on its error."""
        return sampling_error(list(self.clips.values()), self.total_clips, self.metric)

    @property
    def is_representative(self) -> bool:
        """Whether it has all clips, or enough of them for a bound that allows for the others."""
        return len(self.clips) == self.total_clips or self.bound.error is not None

    def marked(self, text: str) -> str:
        """Return a value or a label, marked if the sample has no bound, and with its clips if they are too few."""
        if not self.is_representative:
            return f"≈ {text} ({counted(len(self.clips), 'clip')})"
        return f"≈ {text}" if self.bound.error is None else text

    def shared_with(self, other: "SampledMean") -> Self:
        """Return the part of the sample that another one has too."""
        clips = {}
        for name in sorted(self.clips.keys() & other.clips.keys()):
            clip = self.clips[name]
            if values := {frame: value for frame, value in clip.values.items() if frame in other.clips[name].values}:
                clips[name] = ClipSample(values, clip.frames)
        return replace(self, clips=clips)

    def is_surely_better(self, other: "SampledMean", metric: Metric) -> bool:
        """Return whether their shared frames show that it has the better score on the whole set."""
        ours, theirs = self.shared_with(other), other.shared_with(self)
        if not ours.clips:
            return False
        signs = [1]
        if metric.better in ("zero", "one"):  # |a| < |b| is certain if the signs of a - b and a + b both are
            signs.append(-1)
        for sign in signs:
            difference = ours._minus(theirs, sign)
            ideal = 1 - sign if metric.better == "one" else 0
            if difference.bound.error is None or abs(difference.value - ideal) <= difference.bound.error:
                return False
        return bool(metric.badness(ours.value) < metric.badness(theirs.value))

    def _minus(self, other: "SampledMean", sign: int) -> "SampledMean":
        clips = {}
        for name, clip in self.clips.items():
            values = {frame: value - sign * other.clips[name].values[frame] for frame, value in clip.values.items()}
            clips[name] = ClipSample(values, clip.frames)
        return replace(self, clips=clips)


def sampled_means(scores: pd.DataFrame) -> dict[tuple[str, str, str], SampledMean]:
    """Return the estimates by dataset, metric and method. A failed clip leaves none, as it leaves no exact mean."""
    means = {}
    sampled = scores[scores["dataset"].astype(str).str.endswith(datasets.ESTIMATES)]
    for (dataset, metric, method), part in sampled.groupby(["dataset", "measure", "method"], observed=True):
        scored = part[part["status"] == "ok"].to_dict("records")
        clips = {row["clip"]: _folded_sample(row, registry.find(str(metric))) for row in scored}
        if clips and not (part["status"] == "failed").any():
            means[str(dataset), str(metric), str(method)] = SampledMean(clips, len(part), str(metric))
    return means


def without_biased_estimates(estimates: pd.DataFrame) -> pd.DataFrame:
    """Return the rows of a file of estimates, without the values of a metric that is too near its ideal value.

    Its score is a mean of distances, to which sampling noise only adds: noise alone gives 0.8 standard errors.
    """
    for metric, part in estimates[estimates["status"] == "ok"].groupby("measure", observed=True):
        if _is_within_noise(part.to_dict("records"), str(metric)):
            texts = {name: estimates[name].astype(str) for name in ("status", "reason")}
            estimates = estimates.assign(**texts)
            estimates.loc[part.index, ["status", "reason", "value"]] = ["unavailable", TOO_NEAR, math.nan]
    return estimates


def _is_within_noise(rows: Sequence[Mapping[Any, Any]], name: str) -> bool:
    if not registry.is_metric(name) or (metric := registry.find(name)).better not in ("zero", "one"):
        return False
    clips = [(list(Estimate.parse_sample(row["sample"]).values()), int(row["population"])) for row in rows]
    incomplete = [(values, frames) for values, frames in clips if len(values) < frames]
    variances = [variance(values) * (1 / len(values) - 1 / frames) for values, frames in incomplete if len(values) > 1]
    if not variances:  # single frames show their noise only by lying on both sides
        return len({metric.folded(value) == value for values, _ in incomplete for value in values}) > 1
    return bool(fmean(metric.badness(fmean(values)) for values, _ in clips) < MIN_ERRORS * math.sqrt(fmean(variances)))


def _folded_sample(row: Mapping[Any, Any], metric: Metric) -> ClipSample:
    """Return the sample of a clip, with all its frames mirrored so that their mean is `Metric.folded`."""
    values = Estimate.parse_sample(row["sample"])
    if (folded := metric.folded(mean := fmean(values.values()))) != mean:
        values = {frame: folded + mean - value for frame, value in values.items()}
    return ClipSample(values, int(row["population"]))


def add_to_summary(summary: pd.DataFrame, means: Mapping[tuple[str, str, str], SampledMean]) -> pd.DataFrame:
    """Return `statistics.summary` with the estimates, which have no ranks, and with the column `sampling_error`."""
    summary = summary.assign(sampling_error=float("nan"))
    for index, key in enumerate(zip(summary["dataset"], summary["measure"], summary["method"], strict=True)):
        if mean := means.get(key):
            summary.loc[index, ["rank", "rank_low", "rank_high"]] = pd.NA
            summary.loc[index, ["mean", "complete", "apart"]] = [mean.value, True, ""]
            summary.loc[index, "sampling_error"] = mean.bound.error
    return summary


def add_to_comparisons(pairs: pd.DataFrame, means: Mapping[tuple[str, str, str], SampledMean]) -> pd.DataFrame:
    """Return `statistics.comparisons` with samples compared on the frames that they share.

    A sample is `better` only if its lead is significant and also exceeds the sampling error.
    """
    for index, pair in pairs[pairs["dataset"].astype(str).str.endswith(datasets.ESTIMATES)].iterrows():
        one, other = (means.get((pair["dataset"], pair["measure"], pair[f"method_{side}"])) for side in "ab")
        if not (one and other and (shared := one.shared_with(other)).clips):
            continue
        metric = registry.find(pair["measure"])
        values = np.array([shared.clip_means]), np.array([other.shared_with(one).clip_means])
        test = {name: column[0] for name, column in statistics.paired_tests(metric, *values).items()}
        winner, loser = (one, other) if test["better"] == "a" else (other, one)
        if test["better"] != "neither" and not winner.is_surely_better(loser, metric):
            test["better"] = "neither"
        pairs.loc[index, ["n", *test]] = [len(shared.clips), *test.values()]
    by_metric = pairs.groupby(["dataset", "measure"])["p"]
    return pairs.assign(p_holm=by_metric.transform(lambda p: intervals.correct_by_holm(p.to_numpy(float))))


def describe_sizes(means: Sequence[SampledMean]) -> str:
    """Return the sizes of some samples, such as "2 to 4 frames of 50 clips"."""
    clips = _span([len(mean.clips) for mean in means], "clip")
    frames = [len(clip.values) for mean in means for clip in mean.clips.values() if clip.frames > 1]
    return f"{_span(frames, 'frame')} of {clips}" if frames else clips


def _span(numbers: Sequence[int], noun: str) -> str:
    most = counted(max(numbers), noun)
    return most if min(numbers) == max(numbers) else f"{min(numbers)} to {most}"
