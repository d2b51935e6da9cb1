"""Independent estimates of the spread, from per-clip scores that were measured here or published."""

import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
from numpy.typing import NDArray
from wins import spreads

from oasis.core.files.dataframes import read_csv

METRICS = {"psnr@y": "PSNR", "ssim@y": "SSIM", "lpips@alex": "LPIPS", "dists@pyiqa": "DISTS"}
"""The name that papers use for each metric, regardless of frame subsampling."""
POOR = "bicubic"
VIDEOS = "21 real videos, degraded"
DATASETS = {
    "vid4-real": "Vid4, degraded",
    "vid4-bi": "Vid4, bicubic input",
    "builtin-test": "built-in clips",
}
"""Display names of the datasets in score files."""


class Scores(NamedTuple):
    """The `values` (clips, methods) of one metric on one set of clips."""

    name: str
    metric: str
    values: pd.DataFrame

    def differences(self, kind: str = "good") -> NDArray[np.float64]:
        """Return the differences (pairs, clips) of "good" pairs, "mixed" ones (with bicubic), or "neighbours"."""
        good = [name for name in self.values.mean().sort_values().index if name != POOR]
        pairs = {
            "good": list(itertools.combinations(good, 2)),
            "mixed": [(name, POOR) for name in good if POOR in self.values],
            "neighbours": list(itertools.pairwise(good)),
        }[kind]
        differences = [self.values[one] - self.values[two] for one, two in pairs]
        return np.array(differences).reshape(len(pairs), len(self.values))

    def spreads(self, kind: str = "good") -> NDArray[np.float64]:
        """Return the spread of each pair of a kind."""
        return np.asarray(self.differences(kind).std(axis=1, ddof=1))


def read_measured(results: Path) -> list[Scores]:
    """Return the per-clip scores measured here: on uniformly degraded real videos, and on the leaderboard."""
    videos = (
        read_csv(results.parent / "studies" / "results" / "films.csv")
        .query("recipe == 'standard'")
        .assign(dataset=VIDEOS)
    )
    board = pd.concat(read_csv(path) for path in sorted(results.glob("measured/*.csv")))
    board = board[~board["method"].str.endswith("-reduced")]  # nearly copies of their originals
    board["dataset"] = board["dataset"].map(DATASETS)
    rows = pd.concat([videos, board], ignore_index=True)
    rows["metric"] = rows["measure"].str.replace(r"-every\d+$", "", regex=True).map(METRICS)
    return list(_split(rows, [VIDEOS, *DATASETS.values()]))


def read_reported(path: Path) -> list[Scores]:
    """Return the published tables that give per-clip scores."""
    rows = read_csv(path)
    rows["metric"] = rows["metric"].str.removesuffix("-Y")
    return list(_split(rows, list(rows["dataset"].unique())))


def _split(rows: pd.DataFrame, datasets: list[str]) -> Iterator[Scores]:
    for dataset, metric in itertools.product(datasets, METRICS.values()):
        part = rows[(rows["dataset"] == dataset) & (rows["metric"] == metric)]
        values = part.pivot_table(index="clip", columns="method", values="value").dropna(axis=1)
        if len(set(values) - {POOR}) > 1:
            yield Scores(dataset, metric, values)


def pooled(scores: list[Scores], kind: str = "good") -> dict[str, float]:
    """Return the spread of all pairs of a kind, by metric."""
    by_metric: dict[str, list[float]] = {}
    for entry in scores:
        by_metric.setdefault(entry.metric, []).extend(entry.spreads(kind))
    return {metric: spreads.pool(entry) for metric, entry in by_metric.items() if entry}
