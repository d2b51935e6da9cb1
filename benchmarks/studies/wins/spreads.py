"""The spread: the standard deviation between clips of the difference between two methods."""

import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import yaml
from scipy import stats

from oasis.core.files import records
from oasis.score.intervals import Mean


class Rated(NamedTuple):
    """A metric of the rated videos: its `column`, its name here, and the divisors to the papers' units and ours."""

    column: str
    metric: str
    to_reported: float = 1
    to_ours: float = 1


RATED = {
    "PSNR": Rated("psnr-y", "psnr"),
    "SSIM": Rated("ssim", "ssim"),
    "LPIPS": Rated("lpips-alex", "lpips"),
    "DISTS": Rated("dists", "dists"),
    "NIQE": Rated("niqe", "niqe"),
    "MUSIQ": Rated("musiq", "musiq"),
    "CLIP-IQA": Rated("clipiqa+", "clipiqa"),
    "DOVER": Rated("dover", "dover@fused", to_reported=100, to_ours=100),
    "DOVER-technical": Rated("dover_technical", "dover@technical", to_ours=100),
    "FasterVQA": Rated("fastervqa", "fastervqa"),
    "VMAF": Rated("vmaf", "vmaf"),
}
"""The metrics by their name in published tables."""
GOOD = ("dove", "rhea", "seedvr2", "starlightmini")
"""The upscalers that people rated 2.8 to 3.1; Lanczos and SCST got 2.5 and 2.4."""
KINDS = ("poor", "mixed", "good")
"""The kind of a pair, by how many of its two upscalers are good."""
SOURCES = 6
"""Videos from which all rated inputs were made."""
CREDIT = "derived from Herb et al., QoMEX 2026 (arXiv 2605.25940), AVT-VQDB-UHD-1-VSR@d81eea1"


def derive_from_ratings(ratings: Path) -> pd.DataFrame:
    """Return the spreads of every pair of upscalers for every metric, without any per-video values.

    `one_input`: between sources at one resolution and codec, pooled over these. `any_input`: between all inputs.
    `mean_input`: between the sources' means over their inputs. `without_N`: `one_input` without the Nth source.
    ValueError for another file than the published one.
    """
    content = records.parse_file(ratings, lambda file: file.value)
    videos = pd.DataFrame(content if isinstance(content, list) else [])
    needed = {"source", "method", "resolution", "codec", *(rated.column for rated in RATED.values())}
    if not needed <= set(videos) or videos["source"].nunique() != SOURCES:
        raise ValueError(f"{ratings} is not the published ratings file. Download it with `oasis fetch ratings`.")
    upscaled = videos[videos["method"] != "source"]
    return pd.DataFrame([row for metric in RATED for row in _rows_of_metric(upscaled, metric)])


def _rows_of_metric(videos: pd.DataFrame, metric: str) -> Iterator[dict[str, object]]:
    rated = RATED[metric]
    values = videos.pivot(index="source", columns=["method", "resolution", "codec"], values=rated.column)
    for one, two in itertools.combinations(sorted(set(videos["method"])), 2):
        differences = (values[one] - values[two]).to_numpy() / rated.to_reported  # (sources, inputs)
        without = [np.delete(differences, source, axis=0) for source in range(len(differences))]
        yield {
            "metric": metric,
            "pair": f"{one} / {two}",
            "kind": KINDS[(one in GOOD) + (two in GOOD)],
            "one_input": pool(differences.std(axis=0, ddof=1)),
            "any_input": differences.std(ddof=1),
            "mean_input": differences.mean(axis=1).std(ddof=1),
            **{f"without_{number}": pool(rest.std(axis=0, ddof=1)) for number, rest in enumerate(without, 1)},
            "source": CREDIT,
        }


def pool(spreads: Any) -> float:
    """Return the spread of a pair that is drawn from several: the root of their mean square."""
    return float(np.sqrt(np.mean(np.square(spreads))))


def pooled(pairs: pd.DataFrame, column: str = "one_input", kind: str = "good") -> dict[str, float]:
    """Return the spread of one kind of pairs by metric, from the rows of `derive_from_ratings`."""
    chosen = pairs[pairs["kind"] == kind]
    return {str(metric): pool(rows[column]) for metric, rows in chosen.groupby("metric", sort=False)}


def with_intervals(pairs: pd.DataFrame) -> dict[str, Mean]:
    """Return the spread among good upscalers with its 95 % interval: a jackknife of its logarithm over sources."""
    left_out = pd.DataFrame([pooled(pairs, column) for column in pairs if str(column).startswith("without_")])
    errors = np.log(left_out).std(ddof=0) * np.sqrt(SOURCES - 1)
    factors = np.exp(stats.t.ppf(0.975, SOURCES - 1) * errors)
    return {
        metric: Mean(spread, spread / factors[metric], spread * factors[metric])
        for metric, spread in pooled(pairs).items()
    }


def package_file(pairs: pd.DataFrame) -> str:
    """Return oasis/score/spreads.yaml, by which `oasis verify --plan --lead` counts clips."""
    by_metric = {}
    for metric, spread in with_intervals(pairs).items():
        rated = RATED[metric]
        by_metric[rated.metric] = [float(f"{value * rated.to_reported / rated.to_ours:.3g}") for value in spread]
    return (
        "# Written by benchmarks/studies/worth_of_wins.py; reports/studies/wins.md says what limits these numbers.\n"
        "# Standard deviation between clips of the difference of two good upscalers, and its 95 % interval;\n"
        f"# {CREDIT}.\n{yaml.safe_dump(by_metric, sort_keys=False, default_flow_style=None)}"
    )
