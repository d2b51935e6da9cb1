"""Draw samples from stored per-frame scores with the code of `oasis bench`, and check their error bounds."""

import functools
import itertools
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import numpy as np
import pandas as pd

from oasis.core.files.dataframes import read_csv
from oasis.score.sampling import clip_order, frame_order, sample_pairs
from oasis.score.sampling_error import ClipSample, sampling_error

SEEDS = 1000
RESAMPLED_SETS = 12
DRAWS_PER_SET = 250
TEST_SETS = ("videolq", "reds4", "vid4")
METRICS = {
    "psnr": "PSNR",
    "lpips": "LPIPS",
    "niqe": "NIQE",
    "clipiqa": "CLIP-IQA",
    "ewarp": "warping error",
    "sharpness": "sharpness",
}
Clips = list[np.ndarray]
"""The per-frame scores of some clips."""


class Coverage(NamedTuple):
    """How the bounds fare on resampled test sets.

    Attributes:
        coverage: Share of the bounds that hold.
        worst_set: That share in the test set where it is lowest.
        width: Median bound over the 95th percentile of the actual error; the median of the test sets.
        bounded: Share of the draws that get a bound, in the test sets that get any.
    """

    coverage: float
    worst_set: float
    width: float
    bounded: float


def read_scores(path: Path) -> pd.DataFrame:
    """Read the stored scores, as an array per row, with the metrics named by their family."""
    table = read_csv(path)
    table["scores"] = [np.array(text.split(), float) for text in table["scores"]]
    table["metric"] = [name.partition("@")[0] for name in table["metric"]]
    return table


def by_method(scores: pd.DataFrame, metric: str, sets: Sequence[str] = TEST_SETS) -> dict[str, Clips]:
    """Return each method's clips, sorted by name."""
    rows = scores[(scores["metric"] == metric) & scores["set"].isin(sets)].sort_values("clip")
    return {str(method): list(part["scores"]) for method, part in rows.groupby("method")}


def populations(scores: pd.DataFrame, metric: str) -> dict[str, list[Clips]]:
    """Return, for each kind of scores, the groups of clips from which test sets are resampled."""
    methods = by_method(scores, metric)
    pairs = itertools.combinations(methods.values(), 2)
    return {
        "networks": [clips for name, clips in methods.items() if name != "rlfn+keys"],
        "key frames": [methods["rlfn+keys"]],
        "published": [list(itertools.chain(*by_method(scores, metric, ["published"]).values()))],
        "differences": [list(map(np.subtract, *pair)) for pair in pairs],
        "periodic": [[with_period(clip, period) for clip in methods["rlfn"]] for period in (4, 5, 8)],
    }


def with_period(clip: np.ndarray, period: int, deviations: float = 2.0) -> np.ndarray:
    """Raise the score of every `period`-th frame by some standard deviations of the clip."""
    return clip + deviations * clip.std() * (np.arange(len(clip)) % period == 0)


@functools.cache
def orders(count: int, of_pairs: bool) -> np.ndarray:
    """Return the order of `count` frames, or pairs of frames, for each seed."""
    if of_pairs:
        return np.array([sample_pairs(count + 1, count, seed, "clip") for seed in range(SEEDS)])
    return np.array([frame_order(count, seed, "clip") for seed in range(SEEDS)])


def sampled_frames(clips: Clips, size: int, metric: str) -> Iterator[np.ndarray]:
    """Yield each clip's sample for every seed. Each clip takes the seeds in another order, to be independent."""
    for number, clip in enumerate(clips):
        yield orders(len(clip), metric == "ewarp")[np.random.RandomState(number).permutation(SEEDS), :size]


def measure_coverage(groups: list[Clips], metric: str, clips: int, size: int, scored: int | None = None) -> Coverage:
    """Sample `size` frames per clip from test sets of `clips` clips, of which `scored` (default: all) are scored."""
    random = np.random.RandomState(clips)  # unlike a Generator, the same in all versions of NumPy
    results = []
    for number in range(RESAMPLED_SETS):
        group = groups[number % len(groups)]
        test_set = [group[index] for index in random.randint(len(group), size=clips)]
        seeds = (number * DRAWS_PER_SET + np.arange(DRAWS_PER_SET)) % SEEDS
        results.append(errors_and_bounds(test_set, metric, size, seeds.tolist(), scored))
    errors, bounds = np.stack(results, axis=1)
    varies = ~np.isnan(bounds).all(axis=1)  # two methods can have the same output for a whole test set
    if not varies.any():
        return Coverage(np.nan, np.nan, np.nan, 0.0)
    errors, bounds = errors[varies], bounds[varies]
    holds, exists = errors <= bounds, ~np.isnan(bounds)
    return Coverage(
        coverage=holds.sum() / exists.sum(),
        worst_set=np.min(holds.sum(axis=1) / exists.sum(axis=1)),
        width=np.median(np.nanmedian(bounds, axis=1) / np.quantile(errors, 0.95, axis=1)),
        bounded=exists.mean(),
    )


def errors_and_bounds(
    clips: Clips, metric: str, size: int, seeds: Sequence[int] = range(SEEDS), scored: int | None = None
) -> np.ndarray:
    """Return two rows: the actual error for each seed, and its bound or NaN."""
    full = fmean(clip.mean() for clip in clips)
    frames = list(sampled_frames(clips, size, metric))
    values = [clip.tolist() for clip in clips]
    results = []
    for seed in seeds:
        sample = [
            ClipSample({frame: values[clip][frame] for frame in frames[clip][seed].tolist()}, len(values[clip]))
            for clip in _clip_order(len(clips), seed)[:scored]
        ]
        estimate = fmean([fmean(clip.values.values()) for clip in sample])
        results.append((abs(estimate - full), sampling_error(sample, len(clips), metric).error))
    return np.array(results, float).T


@functools.cache
def _clip_order(count: int, seed: int) -> list[int]:
    return [int(name) for name in clip_order(map(str, range(count)), seed)]
