"""Turn scores and timings into rows: means over clips and medians over rounds, with 95 % confidence intervals."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import pandas as pd

from oasis.core.runs.timing.comparison import median_with_interval
from oasis.redundancy import self_distance
from oasis.redundancy.options import Tolerance
from oasis.redundancy.quality import is_within, pooled_psnr
from oasis.redundancy.ranking.axis import IMPORTANCE, Variant
from oasis.score.intervals import mean_with_interval

TIMES = ("time_ratio", "time_ratio_lossless")
"""A variant's time as a share of the original's: in eager PyTorch, and in the fastest lossless way to run it."""
METRICS = ("time_ratio", "psnr_to_original", "psnr_change", "lpips_change")
_LATER_METRICS = ("time_ratio_lossless", "flicker_change")
KEYS = ("axis", "selection", "seed", "level")
COLUMNS = (
    *KEYS,
    "flops_ratio",
    *METRICS,
    *("variant", "description", "execution", "within_tolerance", "psnr_original"),
    *(f"{metric}_{bound}" for metric in METRICS for bound in ("low", "high")),
    *(f"{metric}{bound}" for metric in _LATER_METRICS for bound in ("", "_low", "_high")),
    *("sharpness", "worst_tile"),
    *self_distance.COLUMNS,
)
"""The columns of redundancy.csv."""


def identity(variant: Variant) -> dict[str, Any]:
    """Return the columns that say which variant a row is about."""
    return {key: getattr(variant, key) for key in KEYS} | {"variant": variant.name}


def summary_row(variant: Variant, result: Mapping[str, Any], tolerance: Tolerance) -> dict[str, Any]:
    """Return a variant's row of redundancy.csv."""
    row = identity(variant) | {"description": variant.description, "execution": variant.execution}
    row |= {"flops_ratio": result["flops_ratio"], **mean_scores(result["clips"])}
    for name in TIMES:
        row |= _with_bounds(name, median_with_interval(result.get("timing", {}).get(name, ())))
    return row | {"within_tolerance": is_within(row, tolerance)}


def mean_scores(rows: Sequence[Mapping[str, Any]]) -> dict[str, float]:
    """Return the means over clips with their bounds. Flat clips count only where they make the result worse."""
    everything = pd.DataFrame(rows).set_index("clip")
    clips = everything if everything["flat"].all() else everything[~everything["flat"]]
    means = {"psnr_original": float(clips["psnr_original"].mean())}
    for name in ("psnr_change", "lpips_change", "flicker_change"):
        values = clips[name].dropna() if name in clips else ()
        means |= _with_bounds(name, mean_with_interval(values) if len(values) else (math.nan,) * 3)
    guards = clips.reindex(columns=["sharpness", "worst_tile"]).astype(float)
    means |= {"sharpness": float(guards["sharpness"].mean()), "worst_tile": float(guards["worst_tile"].max())}
    textured, pooled = self_distance.pool([row for row in rows if not row["flat"]]), self_distance.pool(rows)
    means |= {name: max(value, textured[name]) for name, value in pooled.items()}  # `max` skips a second NaN
    means |= {"is_region": True} if all(row.get("is_region") for row in rows) else {}
    # Pool with and without flat clips and take the worse; the interval of the mean in dB is centred on that value.
    distances = min((part["psnr_to_original"] for part in (clips, everything)), key=pooled_psnr)
    interval = mean_with_interval(distances)
    shift = pooled_psnr(distances) - interval[0]
    return means | _with_bounds("psnr_to_original", [value + shift for value in interval])


def strongest_within_tolerance(rows: pd.DataFrame) -> pd.DataFrame:
    """Return the last row of each curve before the first one that leaves the tolerance; controls do not count."""
    ranked = rows[(rows["selection"] == IMPORTANCE) & (rows["axis"] != "combined")]
    unbroken = ranked.groupby("variant", sort=False)["within_tolerance"].cummin().astype(bool)
    return ranked[unbroken].groupby("variant", sort=False).tail(1)


def quality_metric(table: pd.DataFrame) -> str:
    """Return the column that measures quality: against the ground truth if there is one."""
    return "psnr_change" if table["psnr_change"].notna().any() else "psnr_to_original"


def _with_bounds(name: str, values: Sequence[float]) -> dict[str, float]:
    return dict(zip((name, f"{name}_low", f"{name}_high"), map(float, values), strict=True))
