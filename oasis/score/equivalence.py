"""Equivalence test of one metric over clips (same, worse, better or cannot tell), and the sample size that it needs."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray
from scipy import stats

from oasis.errors import UserError
from oasis.score import intervals, measures

Answer = Literal["same", "worse", "better", "cannot tell"]
MOST_CLIPS = 10_000
"""The largest number of clips that is ever suggested."""
LEAST_FOR_SAME = 24
"""With fewer clips, losses that fall on one video in eight are missing in more than 5 % of samples."""
RESERVED_CLIPS = 4
"""'Same' must survive this many further clips that lose as much as the worst one could."""
LEAST_FOR_TAIL = 8
"""Of fewer clips it is not known how far off they usually are; 'worse' and 'better' then take losses as normal."""
RARE_CLIPS = 2
"""'Worse' and 'better' must survive so many times the reserve for clips that are rarer than those here."""
TAIL = 4
"""Distances from the median that show a heavy tail, in median ones; beyond, unseen clips may lose ever more."""
ALPHA, POWER = 0.05, 0.8
"""The share of wrong answers, and of right ones with as many clips as are suggested."""


@dataclass(frozen=True, kw_only=True)
class Verdict:
    """What the clips say of one measure.

    `losses`: by how much the variant is worse on each clip; `loss`: their mean; `low`, `high`: its 95 % interval, NaN
    for fewer than 3 clips. `margin`: how much counts as the same; `noise`: what a second run of the base scores against
    it or, with a ground truth, differs by; None without one. `more`: about how many more clips would tell, None where
    that is not known or beyond reason.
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
        """Say how many more clips would tell."""
        if self.clips < 2:
            return f"at least {LEAST_FOR_SAME - self.clips} more clips"
        if not self.more:
            return f"more than {MOST_CLIPS:,} clips"
        return f"about {self.more} more {'clips' if self.more > 1 else 'clip'}"


def with_unit(measure: str, number: float) -> str:
    """Return a number as text with the unit of a measure, and without zeros at its end."""
    about = measures.find(measure)
    return f"{number:.{about.digits}f}".rstrip("0").rstrip(".") + f" {about.unit}".rstrip()


def parse_margins(text: str, option: str = "--margin") -> dict[str, float]:
    """Return what "psnr=0.1,lpips@alex=0.005" says: numbers by measure or family.

    ValueError for other texts, which names the `option` that they were given for.
    """
    margin_by_name = {}
    for part in text.replace(";", ",").split(",") if text else ():
        name, _, number = part.strip().lower().partition("=")
        if not measures.is_measure(name) and not measures.measures_of_family(name):
            raise UserError(f"{option} {text}: {name!r} is not a metric; expected margins such as psnr=0.1,lpips=0.005")
        if "@" not in name and not measures.measures_of_family(name) and name not in measures.PROFILES:
            (name,) = measures.parse_names(name)  # lpips-vgg
        try:
            margin_by_name[name] = float(number)
        except ValueError:
            margin_by_name[name] = math.nan
        if not 0 <= margin_by_name[name] < math.inf:
            raise UserError(
                f"{option} {text}: {name} is {number!r}; it must be a non-negative number, such as psnr=0.1"
            )
    return margin_by_name


def margin_of(measure: str, stated: Mapping[str, float]) -> float | None:
    """Return how much counts as the same: what was stated for the measure or its family, else the usual."""
    family = measure.partition("@")[0]
    return stated.get(measure, stated.get(family, measures.find(measure).margin))


def judge_measure(
    measure: str, losses: Mapping[str, float], margin: float, *, noise: float | None = None, arms: int = 1
) -> Verdict:
    """Return the verdict on how much worse a variant is, by clip.

    `arms`: variants of one base that are judged together.
    """
    values = np.array(list(losses.values()))
    (low,), (high,), (answer,) = answers_from_losses(values[None], margin, arms)
    if answer == "same" and len(values) < LEAST_FOR_SAME:
        answer = "cannot tell"
    return Verdict(
        measure=measure,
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
    """Return the 95 % interval of the mean over clips of each row of `losses`, and what follows from it.

    "worse" and "better" where the whole interval lies beyond the margin, "same" where it lies within, with room for
    clips that differ more than any here: often a few clips lose, or gain, nearly everything, and a small sample holds
    one of them too few. Intervals are Student's, Bonferroni-corrected for the number of `arms`.
    """
    count = losses.shape[1]
    mean = losses.mean(axis=1)
    enough = count >= intervals.LEAST_CLIPS
    reach = _quantile(count, arms) * stats.sem(losses, axis=1) if enough else np.full(len(losses), np.nan)
    low, high = mean - reach, mean + reach
    alike, rare = (each / max(count - 1, 1) for each in reserves_for_unseen_clips(losses))
    down, up = alike + rare
    rarer_down, rarer_up = RARE_CLIPS * rare if count >= LEAST_FOR_TAIL else 0 * rare
    cases = [(low - down > -margin) & (high + up < margin), low - rarer_down >= margin, high + rarer_up <= -margin]
    return low, high, np.select(cases, ["same", "worse", "better"], "cannot tell")


def _quantile(clips: Any, arms: int) -> Any:
    return stats.t.ppf(1 - ALPHA / 2 / arms, clips - 1)


def reserves_for_unseen_clips(losses: NDArray[np.float64]) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return what `RESERVED_CLIPS` clips could add to the sum of each row of losses, below and above its median.

    First as much as the clip that is furthest off; then what comes to it where that one is further off than others
    usually are, so that rarer ones may be further still: found by simulation, up to log-normal losses of which one clip
    makes up half.
    """
    middle = np.median(losses, axis=1, keepdims=True)
    usual = TAIL * np.median(np.abs(losses - middle), axis=1)
    furthest = np.stack([middle[:, 0] - losses.min(axis=1), losses.max(axis=1) - middle[:, 0]])
    rare = np.maximum(furthest**2 / np.maximum(usual, 1e-9) - furthest, 0)
    return RESERVED_CLIPS * furthest, RESERVED_CLIPS * rare


def count_missing_clips(losses: NDArray[np.float64], margin: float, arms: int = 1) -> int | None:
    """Return how many more clips of the same spread would tell on which side of the margin the mean lies."""
    if len(losses) < 2:
        return None
    mean = losses.mean()
    alike, rare = reserves_for_unseen_clips(losses[None])
    if abs(mean) < margin:
        count = count_clips(losses.std(ddof=1), margin - abs(mean), float((alike + rare).max()), arms)
    else:
        reserve = RARE_CLIPS * float(rare[int(mean < 0), 0])
        count = count_clips(losses.std(ddof=1), abs(mean) - margin, reserve, arms, least=intervals.LEAST_CLIPS)
    return count and max(count - len(losses), 1)


def count_clips(
    spread: float, distance: float, reserve: float, arms: int = 1, *, least: int = LEAST_FOR_SAME
) -> int | None:
    """Return with how many clips a mean that lies `distance` off the margin is told from it in 80 % of cases.

    `spread`: standard deviation of losses between clips. `reserve`: what unseen clips could add to their sum. The
    result is None where more than `MOST_CLIPS` would be needed.
    """
    counts = np.unique(np.geomspace(least, MOST_CLIPS, 500).astype(int))
    reach = (_quantile(counts, arms) + stats.t.ppf((1 + POWER) / 2, counts - 1)) * spread / np.sqrt(counts)
    enough = counts[reach + reserve / (counts - 1) < distance]
    return int(enough[0]) if len(enough) else None
