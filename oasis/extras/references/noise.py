"""The decision rule: compare a new video's distance from the references with the distances among the references.

Log distances are modelled as the sum of a per-prompt mean, one term per run (some runs are atypical), and a random term
per pair. The prompt mean is estimated from its references and, if these are few, from other prompts. The run variance
is estimated from each reference's distance to the others.
"""

import itertools
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Literal, NamedTuple, TypeVar

import numpy as np
from jaxtyping import Float
from numpy import ndarray

from oasis.extras.references.distances import DISTANCE_KINDS, DistanceKind

Run = TypeVar("Run")
Answer = Literal["noise", "changed", "too few references"]
MIN_REFERENCES = 3
"""Minimum number of references needed to classify a difference as noise."""
RUN_STD, PAIR_STD = 0.25, 0.30
"""Standard deviations of the per-run and per-pair terms of a log distance."""
SURE, DOUBTFUL = 4.0, 3.0
"""Thresholds in standard deviations: changed above the first, noise below the second."""
PRIOR_WEIGHT = 12
"""Weight of the built-in spread, as an equivalent number of references."""
MAX_REFERENCES = 30
"""The largest number of references that is ever asked for."""


class Distances(NamedTuple):
    """Log distances `among` the references of a prompt, and from the new video `to` each reference."""

    among: Float[ndarray, "n n kinds"]
    to: Float[ndarray, "n kinds"]


class Prior(NamedTuple):
    """The prior from other prompts: mean and spread of log distances, and a noise scale (1 is typical)."""

    mean: Float[ndarray, "kinds"]
    spread: Float[ndarray, "kinds"]
    noise_scale: float


def default_prior(kinds: Mapping[str, DistanceKind] = DISTANCE_KINDS) -> Prior:
    """Return the built-in prior, used before any references are seen."""
    means = np.array([kind.usual for kind in kinds.values()])
    spreads = np.array([kind.spread for kind in kinds.values()])
    return Prior(means, spreads, 1.0)


class Score(NamedTuple):
    """A video's distance from the references, as a ratio to their own (`times`) and in standard `deviations`.

    `more` is the number of additional references needed to confirm a borderline change.
    """

    times: Float[ndarray, "kinds"]
    deviations: Float[ndarray, "kinds"]
    more: int


def measure_distances(
    references: Sequence[Run], new: Run | None, distance: Callable[[Run, Run], Float[ndarray, "kinds"]], size: int
) -> Distances:
    """Compute the distances among references and to a new run. `distance` returns `size` values per pair."""
    count = len(references)
    among = np.full((count, count, size), np.nan)
    for one, other in itertools.combinations(range(count), 2):
        among[one, other] = among[other, one] = distance(references[one], references[other])
    to = [distance(run, new) for run in references if new is not None]
    return Distances(among, np.array(to).reshape(-1, size))


def score_video(distances: Distances, prior: Prior) -> Score:
    """Score the new video against the references for every kind of distance."""
    count = len(distances.to)
    expected = prior.mean
    weight, deviation = _weight_and_deviation(count, prior)
    if count > 1:
        expected = weight * _mean_among(distances.among) + (1 - weight) * prior.mean
    beyond = distances.to.mean(axis=0) - expected
    counts = range(count + 1, MAX_REFERENCES)
    enough = (number for number in counts if (beyond > SURE * _weight_and_deviation(number, prior)[1]).any())
    return Score(np.exp(beyond), beyond / deviation, next(enough, MAX_REFERENCES) - count)


def _mean_among(among: Float[ndarray, "n n kinds"]) -> Float[ndarray, "kinds"]:
    return among[np.triu_indices(len(among), 1)].mean(axis=0)


def _weight_and_deviation(count: int, prior: Prior) -> tuple[Float[ndarray, "kinds"], Float[ndarray, "kinds"]]:
    """Return the weight of the references' distances against the prior, and the residual standard deviation.

    The weight minimizes that standard deviation.
    """
    prompt_variance = prior.spread**2
    run_variance = (RUN_STD * prior.noise_scale) ** 2
    pairs = count * (count - 1) / 2
    pair_variance = (PAIR_STD * prior.noise_scale) ** 2
    if count == 1:
        return np.zeros(len(prompt_variance)), np.sqrt(prompt_variance + 2 * run_variance + pair_variance)
    weight = (prompt_variance + 2 * run_variance / count) / (
        prompt_variance + 4 * run_variance / count + pair_variance / pairs
    )
    left = (1 - weight) ** 2 * prompt_variance + run_variance * (1 + (1 - 2 * weight) ** 2 / count)
    return weight, np.sqrt(left + pair_variance * (1 / count + weight**2 / pairs))


def estimate_prior(prompts: Sequence[Float[ndarray, "n n kinds"]], number: int, start: Prior) -> Prior:
    """Estimate the prior for prompt `number` from all references; `start` counts as one more prompt.

    The prompt's own references contribute to `noise_scale`; the mean and spread come from the other prompts only.
    """
    others = [among for index, among in enumerate(prompts) if index != number and len(among) > 1]
    means = np.array([_mean_among(among) for among in others]).reshape(-1, len(start.mean))
    mean = (start.mean + means.sum(axis=0)) / (1 + len(means))
    spread = np.sqrt((2 * start.spread**2 + np.square(means - mean).sum(axis=0)) / (2 + len(means)))
    scores = (score for among in prompts for score in score_references(among, start))
    squares = [float(np.square(score.deviations).mean()) for score in scores]
    return Prior(mean, spread, math.sqrt((PRIOR_WEIGHT + sum(squares)) / (PRIOR_WEIGHT + len(squares))))


def score_references(among: Float[ndarray, "n n kinds"], prior: Prior) -> list[Score]:
    """Return a leave-one-out score for each reference, or an empty list if there are fewer than three."""
    scores = []
    for number in range(len(among) if len(among) >= MIN_REFERENCES else 0):
        others = [other for other in range(len(among)) if other != number]
        scores.append(score_video(Distances(among[np.ix_(others, others)], among[number, others]), prior))
    return scores
