"""Sparsity schedules for engines that have one density and can leave some steps and layers dense."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pandas as pd
from jaxtyping import Float, Int

from oasis.core.runs.formatting import runs_of
from oasis.errors import UserError
from oasis.routing import densities

SERVED = 0.9
"""Fraction of the heads in a layer or step whose need must be met; engines use one density for all."""
DENSE = 0.5
"""Density above which a layer or step stays dense, because a sparse kernel saves nothing there."""
DENSITIES = tuple(percent / 100 for percent in range(1, round(100 * DENSE) + 1))


@dataclass(frozen=True, eq=False)
class Needs:
    """The densities that heads need in a run, from the rows of recall.csv measured with `blocks`.

    The run has `run_steps` updates, by default the number measured. Raises `UserError` if a measured step is outside
    the run.
    """

    rows: pd.DataFrame
    blocks: tuple[int, ...]
    run_steps: int | None = None

    def __post_init__(self) -> None:
        last = self.rows["step"].max()
        if self.run_steps is not None and self.run_steps <= last:
            raise UserError(
                f"the measurements include step {last} (counted from 0), but the run has only {self.run_steps} steps; "
                "give the run's real number of steps"
            )

    @property
    def steps(self) -> range:
        """The steps of the run."""
        return range(self.run_steps or self.rows["step"].nunique())

    def for_run(self, values: Float[np.ndarray, "measured *rest"]) -> Float[np.ndarray, "run *rest"]:
        """Expand values to every step of the run; an unmeasured step gets the larger of its measured neighbours."""
        measured = sorted(self.rows["step"].unique()) if self.run_steps else self.steps
        return densities.for_run(values, measured, self.steps)

    def of(self, column: str) -> "pd.Series[float]":
        """Return a density column indexed by step, layer and head, taking the maximum over clips.

        A head that was not measured at some step gets its maximum over the other steps.
        """
        column = column if column in self.rows else "needed"  # the only column that every table has
        table = self.rows.pivot_table(column, "step", ["layer", "head"], "max")
        values = self.for_run(table.fillna(table.max()).to_numpy())
        keys = [(step, layer, head) for step in self.steps for layer, head in table.columns]
        return pd.Series(values.ravel(), pd.MultiIndex.from_tuples(keys, names=["step", "layer", "head"]))


class Schedule(NamedTuple):
    """During `steps`, all layers except `dense_layers` run at `density`; everything else is dense."""

    density: float
    steps: range
    dense_layers: list[int]


def needed_by_most(heads: "pd.Series[float]", axis: str) -> "pd.Series[float]":
    """Return by step or layer the density that is enough for most of its heads."""
    return heads.groupby(axis).quantile(SERVED, interpolation="higher")


def density_for_all(heads: "pd.Series[float]") -> float:
    """Return the density that is enough for most heads of every layer and of every step."""
    return float(max(needed_by_most(heads, axis).max() for axis in ("step", "layer")))


def cheapest(heads: "pd.Series[float]", *, to_the_end: bool = False, first_layers: bool = False) -> Schedule:
    """Return the cheapest schedule found that satisfies `SERVED` of the heads in each sparse step and layer.

    `heads` comes from `Needs.of`. With `to_the_end`, the sparse steps must include the last step. With `first_layers`,
    only leading layers can be dense; otherwise the most demanding layers are. If nothing can be skipped, the density is
    1 and no step is sparse.
    """
    table = heads.unstack("head")
    layers = table.index.unique("layer").to_numpy()
    needs = table.to_numpy().reshape(-1, len(layers), table.shape[1])  # NaN where a layer has fewer heads
    best, saved = Schedule(1.0, range(len(needs), len(needs)), layers.tolist()), 0.0
    for density in DENSITIES:
        spare = (1 - SERVED) * np.isfinite(needs).sum(axis=2) - (needs > density + 1e-9).sum(axis=2) + 1e-9
        order = np.arange(len(layers)) if first_layers else spare.sum(axis=0).argsort(kind="stable")
        for steps, sparse in _sparse_parts(spare, order, to_the_end):
            if (saving := (1 - density) * len(steps) * len(sparse)) > saved:
                dense = range(layers[sparse].min()) if first_layers else np.delete(layers, sparse).tolist()
                best, saved = Schedule(density, steps, list(dense)), saving
    return best


def _sparse_parts(
    spare: Float[np.ndarray, "steps layers"], order: Int[np.ndarray, "layers"], to_the_end: bool
) -> Iterator[tuple[range, Int[np.ndarray, "sparse"]]]:
    """Yield feasible pairs of sparse steps and layers, leaving a growing prefix of `order` dense.

    `spare` is the number of further heads that may be underserved; it is negative where too many are.
    """
    for dense in range(len(order)):
        sparse = order[dense:]
        for steps in runs_of(np.flatnonzero(spare[:, sparse].sum(axis=1) >= 0).tolist()):
            served = (spare[steps.start : steps.stop, sparse].sum(axis=0) >= 0).all()
            if served and (steps.stop == len(spare) or not to_the_end):
                yield steps, sparse
