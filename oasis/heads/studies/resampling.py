"""Bootstrap resampling and confidence intervals shared by the studies."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pandas as pd
from jaxtyping import Float, Int

from oasis.score.intervals import Mean, interval_of_resamples, mean_with_interval

RESAMPLES = 2000
SUFFIXES = ("", "_low", "_high")
"""Column suffixes for a statistic's estimate and the bounds of its confidence interval."""


def bootstrap_indices(generator: np.random.Generator, *shape: int) -> Int[np.ndarray, "draws *shape"]:
    """Return RESAMPLES bootstrap samples of the indices along the last axis; the first is the data itself."""
    indices = generator.integers(shape[-1], size=(RESAMPLES, *shape))
    indices[0] = np.arange(shape[-1])
    return indices


def bootstrap_weights(indices: Int[np.ndarray, "draws n"]) -> Float[np.ndarray, "draws n"]:
    """Return the share of every index in each bootstrap sample."""
    return np.stack([(indices == index).mean(axis=1) for index in range(indices.shape[1])], axis=1)


def interval_columns(
    resampled: Mapping[str, Float[np.ndarray, "draws"]], clips: int, **limits: float
) -> dict[str, float]:
    """Return statistics by name, with intervals, as the columns NAME, NAME_low and NAME_high of a table.

    `resampled` and `limits` are as for `interval_of_resamples`.
    """
    means = {name: interval_of_resamples(draws, clips, **limits) for name, draws in resampled.items()}
    return {name + suffix: value for name, mean in means.items() for suffix, value in zip(SUFFIXES, mean, strict=True)}


def mean_from_row(row: Mapping[Any, Any] | pd.Series, name: str) -> Mean:
    """Read an estimate from a table row; its bounds are in NAME_low and NAME_high, or else in `low` and `high`."""
    prefix = f"{name}_" if f"{name}_low" in row else ""
    return Mean(*(float(row[column]) for column in (name, f"{prefix}low", f"{prefix}high")))


def mean_over_clips(rows: pd.DataFrame, column: str) -> Mean:
    """Average a column within each clip, then return the mean over clips with its confidence interval."""
    return mean_with_interval(rows.groupby("clip")[column].mean())


def group_means(rows: pd.DataFrame, by: Sequence[str], columns: Mapping[str, str]) -> pd.DataFrame:
    """Compute means over clips with confidence intervals, in the format that `oasis.core.pages.charts` plots.

    Args:
        rows: A table with a `clip` column.
        by: Columns that define the groups.
        columns: Panel title for each column to average.

    Returns:
        One row per group and panel.
    """
    return pd.DataFrame(
        {**dict(zip(by, group, strict=True)), "panel": title, **mean_over_clips(part, column)._asdict()}
        for column, title in columns.items()
        for group, part in rows.dropna(subset=[column]).groupby(list(by), sort=False)
    )
