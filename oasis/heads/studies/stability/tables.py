"""Named tables of head statistics (heads.csv): consistency checks, resampling over clips, and routing."""

import functools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pandas as pd
from einops import rearrange
from jaxtyping import Float

from oasis.attention.patterns.pairs import uniform_kl
from oasis.core import files
from oasis.errors import UserError
from oasis.routing import rules
from oasis.routing.heads import KEY_COLUMNS, column_array, read_heads
from oasis.routing.rules import Rule
from oasis.score import intervals

FEW_RESAMPLES = 200
"""Number of leading bootstrap samples used for the slow statistics: routings and Kendall's tau."""
MIN_RESAMPLES = 40
"""The fewest bootstrap samples with which one lies beyond each bound of a 95 % interval."""
GRID_STATISTICS = ("kl_mean", "kl_rel")
"""Statistics whose transfer to other token grids is tested: KL in nats, and KL relative to uniform attention."""


@dataclass(frozen=True, kw_only=True)
class ComparisonSettings:
    """The statistic, routing rule and bootstrap settings with which tables are compared."""

    statistic: str
    rule: Rule
    resamples: int
    seed: int

    def __post_init__(self) -> None:
        if self.resamples < MIN_RESAMPLES:
            raise UserError(f"resamples is {self.resamples}, but must be an integer of at least {MIN_RESAMPLES}")
        if self.seed < 0:
            raise UserError(f"seed is {self.seed}, but must be a non-negative integer")


class ChosenRouting:
    """The routing chosen by a rule, with heads flattened layer by layer; the rule must be feasible."""

    def __init__(self, rule: Rule, choices: rules.Choices) -> None:
        self.pairs = choices.pairs
        self.loss = rearrange(choices.loss, "layers heads patterns -> (layers heads) patterns")
        self.chosen = rule.choose(choices).ravel()
        self._choices = choices

    @functools.cached_property
    def front(self) -> list[Float[np.ndarray, "choices"]]:
        """The Pareto front of query-key pairs against loss; cached because it takes longer than applying the rule."""
        return [np.array(side) for side in zip(*rules.pareto_front(self._choices), strict=True)]

    def regret(self, other: "ChosenRouting") -> tuple[float, float]:
        """Return this routing's extra loss on the statistics of `other`, over the best routing with no more FLOPs.

        The first number is summed over heads. The second divides it by the gain of the best routing over a random
        placement of the same patterns: 0 is optimal, and 1 is as good as random in expectation.
        """
        # Sum in the order of `rules.pareto_front` (last head first), so that rounding cannot beat the front.
        total = float(np.cumsum(np.take_along_axis(other.loss, self.chosen[:, None], axis=1)[::-1])[-1])
        pairs, loss = other.front
        best = float(loss[np.searchsorted(pairs, other.pairs[self.chosen].sum(), side="right") - 1])
        possible_gain = float(other.loss.mean(axis=0)[self.chosen].sum()) - best
        regret = max(total - best, 0.0)
        # If the possible gain is only rounding error, all placements are equally good and the regret is 0.
        return regret, regret / possible_gain if possible_gain > 1e-9 * total else 0.0


class HeadStatistics:
    """The statistics of one heads.csv, their bootstrap samples, and the resulting routings.

    Names of the form AXIS/NAME group tables that differ in one factor. Heads are flattened in all arrays but `values`.
    The constructor raises `UserError` if the rule is infeasible.

    Attributes:
        choices: The routing problem for the compared statistic, averaged over clips.
        local: The pattern names without `global`, for which every statistic is 0.
        unlimited_patterns: The patterns that cover the whole token grid, and so do not distinguish heads.
        values: Arrays of shape (layers, heads, local, clips), by statistic.
        mean: The compared statistic averaged over clips, of shape (local, heads).
        resampled: The same mean for every bootstrap sample, of shape (local, resamples, heads).
        routing: The routing chosen from `mean`.
        resampled_routings: The routings chosen from the first FEW_RESAMPLES bootstrap samples.
        resampled_patterns: Their pattern indices, of shape (resamples, heads).
    """

    def __init__(self, name: str, path: Path, comparison: ComparisonSettings) -> None:
        heads = read_heads(path)
        self.name = name
        self.comparison = comparison
        self.timestep = float(heads["timestep"].iloc[0])
        self.axis = name.partition("/")[0] if "/" in name else ""
        self.choices = rules.Choices.of(heads, comparison.statistic, files.sha256(path))
        self.grid = self.choices.grid
        self.clips: tuple[str, ...] = tuple(self.choices.record["clips"])
        self.local = [pattern.name for pattern in self.choices.patterns[1:]]
        self.unlimited_patterns = {
            pattern.name for pattern in self.choices.patterns if uniform_kl(pattern, self.grid) == 0
        }
        self.values = {
            statistic: column_array(heads, statistic, self.local, KEY_COLUMNS)
            for statistic in {comparison.statistic, *GRID_STATISTICS}
        }
        self.mean = self.means(comparison.statistic)
        self.resampled = self.resampled_means(comparison.statistic)
        self.routing = self._route(self.mean)
        self.resampled_routings = [self._route(means) for means in self.resampled[:, :FEW_RESAMPLES].swapaxes(0, 1)]
        self.resampled_patterns = np.stack([routing.chosen for routing in self.resampled_routings])

    def means(self, statistic: str) -> Float[np.ndarray, "local heads"]:
        """Return the means of a statistic over all clips."""
        return _flatten_heads(self.values[statistic].mean(axis=-1))

    def resampled_means(self, statistic: str) -> Float[np.ndarray, "local resamples heads"]:
        """Return the same means for every resample of the clips."""
        weights = intervals.clip_weights(self.clips, self.comparison.resamples, self.comparison.seed)
        return _flatten_heads(np.einsum("rc,lhpc->rlhp", weights, self.values[statistic]))

    def routing_of_clips(self, clips: Sequence[int]) -> ChosenRouting:
        """Return the rule's routing for some clips, given by their indices."""
        return self._route(_flatten_heads(self.values[self.comparison.statistic][..., list(clips)].mean(axis=-1)))

    def head_rows(self) -> pd.DataFrame:
        """Return the table's name, layer and head of every head, in the order of the arrays."""
        layer, head = (indices.ravel() for indices in np.indices(self.choices.loss.shape[:2]))
        return pd.DataFrame({"table": self.name, "layer": layer, "head": head})

    def _route(self, means: Float[np.ndarray, "local heads"]) -> ChosenRouting:
        loss = np.zeros_like(self.choices.loss)
        loss[..., 1:] = means.T.reshape(loss[..., 1:].shape)
        try:
            return ChosenRouting(self.comparison.rule, replace(self.choices, loss=loss))
        except ValueError as error:
            raise UserError(f"table {self.name!r}: {error}") from error


def _flatten_heads(
    means: Float[np.ndarray, "*resamples layers heads local"],
) -> Float[np.ndarray, "local *resamples all"]:
    """Flatten layers and heads, and clip at 0, because rounding can make a KL slightly negative."""
    return rearrange(means.clip(min=0), "... layers heads local -> local ... (layers heads)")


def read_tables(paths: Mapping[str, Path], comparison: ComparisonSettings) -> list[HeadStatistics]:
    """Read tables with the same layers, heads and patterns; their clips, grids and weights may differ.

    Raises:
        UserError: If a table does not match the first one.
    """
    first, *others = tables = [HeadStatistics(name, path, comparison) for name, path in paths.items()]
    for other in others:
        heads = [table.choices.loss.shape[:2] for table in (first, other)]
        if heads[0] != heads[1]:
            raise UserError(
                f"table {other.name!r} has {heads[1][0]} layers of {heads[1][1]} heads, but {first.name!r} has "
                f"{heads[0][0]} of {heads[0][1]}. Compare only tables of the same architecture."
            )
        if first.choices.patterns != other.choices.patterns:
            raise UserError(
                f"table {other.name!r} has the patterns {', '.join(other.local)}, but {first.name!r} has "
                f"{', '.join(first.local)}. Profile both with the same --patterns."
            )
    return tables
