"""Equivalence test of one metric over clips (same, worse, better or cannot tell), and the sample size that it needs."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray
from scipy import stats

from oasis.core.runs.formatting import counted
from oasis.errors import UserError
from oasis.score import intervals, registry

Answer = Literal["same", "worse", "better", "cannot tell"]
MAX_CLIPS = 10_000
"""The largest number of clips that is ever suggested."""
MIN_CLIPS_FOR_SAME = 24
"""With fewer clips, losses that fall on one video in eight are missing in more than 5 % of samples."""
RESERVED_CLIPS = 4
"""'Same' must survive this many further clips that lose as much as the worst one could."""
MIN_CLIPS_FOR_TAIL = 8
"""Fewer clips cannot reveal a heavy tail, so 'worse' and 'better' then assume normally distributed losses."""
RARE_CLIPS = 2
"""'Worse' and 'better' must hold even after this multiple of the reserve for rare, unseen clips."""
TAIL = 4
"""A loss this many median absolute deviations from the median indicates a heavy tail."""
ALPHA, POWER = 0.05, 0.8
"""The significance level, and the power that the suggested number of clips achieves."""


@dataclass(frozen=True, kw_only=True)
class Verdict:
    """The result of the equivalence test for one metric.

    Attributes:
        losses: How much worse the variant is on each clip.
        loss: The mean loss.
        low: The lower bound of its 95 % confidence interval, or NaN for fewer than 3 clips.
        high: The upper bound.
        margin: The largest difference that counts as the same.
        noise: The score of a second baseline run against the first or, with ground truth, their difference. None
            without a second run.
        more: The estimated number of further clips needed for a decision, or None if unknown or too large.
    """

    measure: str
    answer: Answer
    losses: tuple[float, ...]
    loss: float
    low: float
    high: float
    margin: float
    noise: float | None
    clips: int
    more: int | None

    def __str__(self) -> str:
        margin = with_unit(self.measure, self.margin)
        if self.noise == self.margin:
            margin += ", the difference between two runs of the baseline"
        if self.answer == "same":
            return f"the same (the difference is significantly below {margin})"
        if self.answer != "cannot tell":
            return f"{self.answer}, significantly by more than {margin}"
        return f"cannot tell whether the difference exceeds {margin}; that needs {self.clips_advice}"

    @property
    def clips_advice(self) -> str:
        """The number of further clips needed for a decision, in words."""
        if self.clips < 2:
            return f"at least {MIN_CLIPS_FOR_SAME - self.clips} more clips"
        if not self.more:
            return f"more than {MAX_CLIPS:,} clips"
        return f"about {counted(self.more, 'more clip')}"


def with_unit(name: str, number: float) -> str:
    """Format a number with a metric's precision and unit, without trailing zeros."""
    metric = registry.find(name)
    return f"{number:.{metric.digits}f}".rstrip("0").rstrip(".") + f" {metric.unit}".rstrip()


def parse_margins(text: str, option: str = "--margin") -> dict[str, float]:
    """Parse "psnr=0.1,lpips@alex=0.005" into numbers by metric or family. Errors name the `option`."""
    margin_by_name = {}
    for part in text.replace(";", ",").split(",") if text else ():
        name, _, number = part.strip().lower().partition("=")
        if not registry.is_metric(name) and not registry.metrics_of_family(name):
            raise UserError(f"{option} {text}: {name!r} is not a metric; expected margins such as psnr=0.1,lpips=0.005")
        if "@" not in name and not registry.metrics_of_family(name) and name not in registry.PROFILES:
            (name,) = registry.parse_names(name)  # lpips-vgg
        try:
            margin_by_name[name] = float(number)
        except ValueError:
            margin_by_name[name] = math.nan
        if not 0 <= margin_by_name[name] < math.inf:
            allowed = "it must be a non-negative number, such as psnr=0.1"
            raise UserError(f"{option} {text}: {name} is {number!r}; {allowed}")
    return margin_by_name


def margin_of(metric: str, stated: Mapping[str, float]) -> float | None:
    """Return the equivalence margin that was given for the metric or its family, or else the default."""
    family = metric.partition("@")[0]
    return stated.get(metric, stated.get(family, registry.find(metric).margin))


def equivalence_test(
    metric: str, losses: Mapping[str, float], margin: float, *, noise: float | None = None, arms: int = 1
) -> Verdict:
    """Run the equivalence test on a variant's per-clip losses.

    `arms` is the number of variants compared with the same baseline, for the Bonferroni correction.
    """
    values = np.array(list(losses.values()))
    (low,), (high,), (answer,) = answers_from_losses(values[None], margin, arms)
    if answer == "same" and len(values) < MIN_CLIPS_FOR_SAME:
        answer = "cannot tell"
    return Verdict(
        measure=metric,
        answer=answer,
        losses=tuple(losses.values()),
        loss=float(values.mean()),
        low=float(low),
        high=float(high),
        margin=margin,
        noise=noise,
        clips=len(values),
        more=count_missing_clips(values, margin, arms) if answer == "cannot tell" else None,
    )


def answers_from_losses(
    losses: NDArray[np.float64], margin: float, arms: int = 1
) -> tuple[NDArray[np.floating], NDArray[np.floating], NDArray[np.str_]]:
    """Return the 95 % confidence interval of the mean of each row of `losses`, and the resulting answer.

    The answer is "worse" or "better" if the whole interval is beyond the margin, and "same" if it is within the margin
    with a reserve for unseen clips: often a few clips account for most of the difference, and a small sample misses
    one. Intervals use Student's t with a Bonferroni correction for the number of `arms`.
    """
    count = losses.shape[1]
    mean = losses.mean(axis=1)
    enough = count >= intervals.MIN_CLIPS
    reach = _quantile(count, arms) * stats.sem(losses, axis=1) if enough else np.full(len(losses), np.nan)
    low, high = mean - reach, mean + reach
    alike, rare = (reserve / max(count - 1, 1) for reserve in reserves_for_unseen_clips(losses))
    down, up = alike + rare
    rarer_down, rarer_up = RARE_CLIPS * rare if count >= MIN_CLIPS_FOR_TAIL else 0 * rare
    cases = [(low - down > -margin) & (high + up < margin), low - rarer_down >= margin, high + rarer_up <= -margin]
    return low, high, np.select(cases, ["same", "worse", "better"], "cannot tell")


def _quantile(clips: Any, arms: int) -> Any:
    return stats.t.ppf(1 - ALPHA / 2 / arms, clips - 1)


def reserves_for_unseen_clips(losses: NDArray[np.float64]) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return how much `RESERVED_CLIPS` unseen clips could add to each row's sum, below and above its median.

    The first term assumes that they deviate as much as the most extreme clip. The second term is added if that clip is
    an outlier, because rarer clips may deviate even more. It was calibrated by simulation, up to log-normal losses in
    which one clip accounts for half of the total.
    """
    middle = np.median(losses, axis=1, keepdims=True)
    usual = TAIL * np.median(np.abs(losses - middle), axis=1)
    furthest = np.stack([middle[:, 0] - losses.min(axis=1), losses.max(axis=1) - middle[:, 0]])
    rare = np.maximum(furthest**2 / np.maximum(usual, 1e-9) - furthest, 0)
    return RESERVED_CLIPS * furthest, RESERVED_CLIPS * rare


def count_missing_clips(losses: NDArray[np.float64], margin: float, arms: int = 1) -> int | None:
    """Estimate how many more clips of the same spread would decide on which side of the margin the mean lies."""
    if len(losses) < 2:
        return None
    mean = losses.mean()
    alike, rare = reserves_for_unseen_clips(losses[None])
    if abs(mean) < margin:
        count = count_clips(losses.std(ddof=1), margin - abs(mean), float((alike + rare).max()), arms)
    else:
        reserve = RARE_CLIPS * float(rare[int(mean < 0), 0])
        count = count_clips(losses.std(ddof=1), abs(mean) - margin, reserve, arms, min_clips=intervals.MIN_CLIPS)
    return count and max(count - len(losses), 1)


def count_clips(
    spread: float, distance: float, reserve: float, arms: int = 1, *, min_clips: int = MIN_CLIPS_FOR_SAME
) -> int | None:
    """Return the number of clips that separates a mean from the margin at `distance` with 80 % power.

    `spread` is the standard deviation of per-clip losses, and `reserve` is what unseen clips could add to their sum.
    Returns None if more than `MAX_CLIPS` would be needed.
    """
    counts = np.unique(np.geomspace(min_clips, MAX_CLIPS, 500).astype(int))
    reach = (_quantile(counts, arms) + stats.t.ppf((1 + POWER) / 2, counts - 1)) * spread / np.sqrt(counts)
    enough = counts[reach + reserve / (counts - 1) < distance]
    return int(enough[0]) if len(enough) else None
