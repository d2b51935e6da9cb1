"""Estimate the false-positive rate of the significance test, which is nominally 5 %."""

import numpy as np
import pandas as pd
from numpy.typing import NDArray
from scipy import stats
from wins import spreads
from wins.by_clip import POOR, Scores
from wins.printed import min_reported_lead

from oasis.score import significance
from oasis.score.equivalence import ALPHA

CLIPS = (4, 10, 15, 30, 50)
DRAWS = 20_000
"""Resamples per metric and number of clips; a rate of 5 % then has a standard error of 0.15 points."""
METHODS = len(spreads.GOOD)


def of_real_differences(scores: Scores) -> dict[str, list[float]]:
    """Return the false-positive rate for each of CLIPS, by the source of the spread.

    Two networks are made equal by subtracting their mean difference, which keeps its skew and outliers, and clips are
    drawn with replacement. "own": the spread of these clips. "borrowed": that of four other networks on six clips.
    """
    random = np.random.RandomState(0)  # its numbers are the same in all versions of NumPy
    values = scores.values.drop(columns=POOR).to_numpy().T
    values = values - values.mean(axis=1, keepdims=True)
    networks = random.rand(DRAWS, len(values)).argsort(axis=1)
    differences = values[networks[:, 0]] - values[networks[:, 1]]
    sources = random.rand(DRAWS, values.shape[1]).argsort(axis=1)[:, : spreads.SOURCES]
    borrowed = _pooled_spreads(values[networks[:, 2 : 2 + METHODS, None], sources[:, None]])
    shares: dict[str, list[float]] = {"own": [], "borrowed": []}
    for clips in CLIPS:
        resampled = np.take_along_axis(differences, random.randint(values.shape[1], size=(DRAWS, clips)), axis=1)
        shares["own"].append(float(np.mean(significance.p_values(resampled) < ALPHA)))
        shares["borrowed"].append(float(np.mean(np.abs(resampled.mean(axis=1)) > min_reported_lead(borrowed, clips))))
    return shares


def _pooled_spreads(values: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the spread over all pairs of methods for each draw of (draws, methods, clips)."""
    first, second = np.triu_indices(values.shape[1], 1)
    return np.asarray(np.sqrt((values[:, first] - values[:, second]).var(axis=2, ddof=1).mean(axis=1)))


def of_rated_pairs(pairs: pd.DataFrame) -> NDArray[np.float64]:
    """Return the false-positive rate for each metric and pair of good upscalers, using the pooled spread.

    It is computed analytically, for normal differences with the pair's own spread. The number of clips cancels out.
    """
    good = pairs[pairs["kind"] == "good"]
    common = good["metric"].map(spreads.pooled(pairs))
    return np.asarray(2 * stats.norm.sf(min_reported_lead(common, 1) / good["one_input"]))
