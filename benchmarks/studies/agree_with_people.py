"""Measure how often each metric agrees with viewers' preferences between upscaled videos, from published ratings.

    oasis fetch ratings
    python benchmarks/studies/agree_with_people.py [--write]

Herb, Göring, Raake and Ramachandra Rao (QoMEX 2026, arXiv 2605.25940) had 28 people rate the outputs of six upscalers
on 36 inputs from six sources, and published the ratings with the values of 60 metrics. A pair of videos from one input
counts if the confidence intervals of their ratings do not overlap. Confidence intervals of the agreement are computed
over sources, with the small-sample method of `oasis.score.intervals`. Most pairs include a poor upscaler (Lanczos,
SCST), so pairs of two good ones are also reported separately. `--write` updates oasis/score/registry/people.yaml, which
`oasis metrics`, `oasis score` and the leaderboard read.

Arguments:
    --file FILE  the published ratings (default: the file that `oasis fetch ratings` downloads)
    --write      update people.yaml
"""

import itertools
import json
import math
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import yaml

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.data import weights
from oasis.score import intervals

LOWER_IS_BETTER = {"lpips-alex", "lpips-vgg", "dists", "brisque", "niqe"}
"""Columns whose low values are good."""
METRIC_COLUMNS = {
    "psnr@y": ("psnr-y", "libvmaf's PSNR of the video's own luma"),
    "ssim@y": ("ssim", "libvmaf's SSIM"),
    "ms_ssim@pyiqa": ("ms-ssim", "libvmaf's MS-SSIM"),
    "lpips@alex": ("lpips-alex", ""),
    "lpips@vgg": ("lpips-vgg", ""),
    "dists@pyiqa": ("dists", ""),
    "niqe@pyiqa": ("niqe", ""),
    "brisque@pyiqa": ("brisque", ""),
    "musiq@pyiqa": ("musiq", ""),
}
"""The column for each of our metrics, and a note if its definition differs from ours."""
TITLES = {
    "source": "the original",
    "seedvr2": "SeedVR2",
    "dove": "DOVE",
    "starlightmini": "Starlight Mini",
    "rhea": "Rhea",
    "lanczos": "Lanczos",
    "scst": "SCST",
}
GOOD = ("seedvr2", "dove", "starlightmini", "rhea")
"""The upscalers that people rate above plain interpolation (Lanczos)."""
OUT = Path(__file__).parents[2] / "oasis" / "score" / "registry" / "people.yaml"


class Pair(NamedTuple):
    """Two videos that different upscalers made of one input; `apart` where people tell them apart."""

    one: Mapping[str, Any]
    two: Mapping[str, Any]
    apart: bool


def pairs_from_one_input(ratings: Iterable[Mapping[str, Any]]) -> list[Pair]:
    """Return all pairs of upscaled videos that have their input in common."""
    groups: dict[str, list[Mapping[str, Any]]] = {}
    for video in ratings:
        if video["method"] != "source":
            groups.setdefault(video["source_encoding"], []).append(video)
    return [
        Pair(one, two, abs(one["mos"] - two["mos"]) > math.hypot(one["ci"], two["ci"]))
        for videos in groups.values()
        for one, two in itertools.combinations(videos, 2)
    ]


def prefers_the_same(pair: Pair, column: str) -> bool:
    """Return whether a column prefers the video that people prefer."""
    sign = -1 if column in LOWER_IS_BETTER else 1
    return bool(sign * (pair.one[column] - pair.two[column]) * (pair.one["mos"] - pair.two["mos"]) > 0)


def pairs_of_good_upscalers(pairs: Iterable[Pair]) -> list[Pair]:
    """Return the pairs that people tell apart, although both upscalers are good."""
    return [pair for pair in pairs if pair.apart and pair.one["method"] in GOOD and pair.two["method"] in GOOD]


def agreement(pairs: Sequence[Pair], column: str) -> dict[str, float]:
    """Return the share of pairs in which a column prefers what people prefer, and its interval.

    `among_good` is the number of such pairs among those of two good upscalers.
    """
    agreements = [(pair.one["source"], float(prefers_the_same(pair, column))) for pair in pairs if pair.apart]
    by_source = pd.DataFrame(agreements, columns=["source", "right"]).groupby("source")["right"].agg(["sum", "size"])
    share = by_source["sum"].sum() / by_source["size"].sum()
    clip_weights = intervals.clip_weights([str(name) for name in by_source.index], intervals.RESAMPLES, 0)
    resampled = (clip_weights @ by_source["sum"].to_numpy()) / (clip_weights @ by_source["size"].to_numpy())
    low, high = np.clip(intervals.percentile_interval(share, resampled, len(by_source)), 0, 1)
    return {
        "share": round(float(share), 3),
        "low": round(float(low), 2),
        "high": round(float(high), 2),
        "among_good": sum(prefers_the_same(pair, column) for pair in pairs_of_good_upscalers(pairs)),
    }


def compare_with_viewers(file: Path | None, write: bool) -> None:
    """Print how often metrics agree with viewers, and the viewers' scores; `write` stores both in `OUT`."""
    ratings = json.loads((file or weights.find_weights("ratings")).read_text(encoding="utf-8"))
    video_pairs = pairs_from_one_input(ratings)
    apart = sum(pair.apart for pair in video_pairs)
    print(_table_of_agreement(video_pairs).to_string(float_format="%.3g"))
    print(
        f"Agreement is over the {apart} pairs that viewers rate differently; {len(video_pairs) - apart} other pairs "
        "are rated alike. Random guessing scores 50 %."
    )
    print(f"{len(pairs_of_good_upscalers(video_pairs))} pairs are among {', '.join(TITLES[name] for name in GOOD)}")
    mos = _mean_opinions(ratings)
    print("\n".join(["", "mean opinion scores, 1 to 5:", *(f"  {name}: {score}" for name, score in mos.items())]))
    if write:
        _write_numbers(video_pairs, mos, sources=len({video["source"] for video in ratings}))


def _table_of_agreement(pairs: list[Pair]) -> pd.DataFrame:
    """Return a row for each of our metrics, the one that agrees most first."""
    rows = {}
    for name, (column, _) in METRIC_COLUMNS.items():
        alike = np.median([abs(pair.one[column] - pair.two[column]) for pair in pairs if not pair.apart])
        rows[name] = agreement(pairs, column) | {"median difference of pairs rated alike": alike}
    return pd.DataFrame.from_dict(rows, orient="index").sort_values("share", ascending=False)


def _mean_opinions(ratings: list[dict[str, Any]]) -> dict[str, intervals.Mean]:
    """Return every upscaler's mean over sources, best first."""
    opinions = pd.DataFrame(ratings).groupby(["method", "source"])["mos"].mean()
    scores = ((title, intervals.mean_with_interval(opinions[name])) for name, title in TITLES.items())
    return dict(sorted(scores, key=lambda item: -item[1].value))


def _write_numbers(pairs: list[Pair], mos: dict[str, intervals.Mean], *, sources: int) -> None:
    data = {
        "source": "Herb et al., QoMEX 2026 (arXiv 2605.25940)",
        "address": weights.WEIGHTS["ratings"].sources[0],
        "pairs": sum(pair.apart for pair in pairs),
        "good": [TITLES[name] for name in GOOD],
        "pairs_of_good": len(pairs_of_good_upscalers(pairs)),
        "sources": sources,
        "measures": {
            name: agreement(pairs, column) | ({"of": note} if note else {})
            for name, (column, note) in METRIC_COLUMNS.items()
        },
        "methods": {name: [round(number, 2) for number in score] for name, score in mos.items()},
    }
    text = yaml.safe_dump(data, sort_keys=False, default_flow_style=None, width=160)
    files.write_text(
        OUT, f"# Written by benchmarks/studies/agree_with_people.py, which says what the numbers are.\n{text}"
    )


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, compare_with_viewers))
