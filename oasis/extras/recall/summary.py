"""Text summary of recall.csv and of a kernel's error, without the plotting dependencies."""

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import pandas as pd

from oasis.extras.recall.choices import ALL

ROUNDING, MIN_ROUNDING = 3, 1e-4
"""Kernel tolerance: a multiple of dense attention's rounding error at the same precision, and a lower bound."""


class Summary(NamedTuple):
    """The summary text (one line, plus one for a kernel) and the mean attention mass that the choice retains.

    `error` is the largest output error of any head. With a kernel it is the kernel's error, and infinite if the kernel
    returned NaN.
    """

    line: str
    kept: float
    error: float = 0.0


def summarize(rows: pd.DataFrame, lines: Sequence[str]) -> Summary:
    """Combine the summary lines with the values that decide whether a run passes."""
    errors = rows["kernel_error"].fillna(math.inf) if "kernel_error" in rows else rows["error"]
    return Summary("\n".join(lines), float(rows.groupby("clip")["kept"].mean().mean()), float(errors.max()))


def summary_without_page(rows: pd.DataFrame, record: Mapping[str, Any]) -> Summary:
    """Return the summary for the light package, which has no plotting dependencies."""
    means = rows.groupby("clip")[["kept", "best", "density"]].mean().mean()
    line = (
        f"It retains {means['kept']:.0%} of the attention mass with {means['density']:.0%} of the blocks; the best "
        f"choice retains {means['best']:.0%}. For the HTML page and confidence intervals, run `pip install matplotlib "
        "scipy`."
    )
    return summarize(rows, [line, *describe_kernel(rows, record)])


def describe_kernel(rows: pd.DataFrame, record: Mapping[str, Any]) -> list[str]:
    """Return a line that describes the kernel's output error, or no lines if there is no kernel."""
    if "kernel" not in record:
        return []
    name = record["kernel"]
    broken = rows[~(rows["kernel_error"] < math.inf)]
    if len(broken):
        first = _describe_head(broken.iloc[0])
        return [f"The kernel {name} returns NaN or infinity for {len(broken)} of {len(rows)} heads, first for {first}."]
    error = f"The output of the kernel {name} differs from dense attention by {_describe_error(rows, 'kernel_error')}."
    rounding = f"rounding accounts for {rows['rounding'].mean():.2%}"
    dense = record["choice"] == ALL
    explained = (ROUNDING * rows["rounding"]).clip(lower=MIN_ROUNDING)
    if (rows["kernel_error" if dense else "kernel_mismatch"] <= explained).all():
        computed = "dense attention" if dense else "attention to the chosen keys"
        return [f"{error} It computes {computed}, up to rounding."]
    if dense:
        return [f"{error} In this precision {rounding}."]
    return [
        f"{error} It does not match the choice: it differs from exact attention to the chosen keys by "
        f"{_describe_error(rows, 'kernel_mismatch')}, while {rounding}."
    ]


def _describe_error(rows: pd.DataFrame, column: str) -> str:
    worst = rows.iloc[int(rows[column].argmax())]
    return f"{rows[column].mean():.2%} on average and {worst[column]:.2%} at most ({_describe_head(worst)})"


def _describe_head(row: "pd.Series[Any]") -> str:
    return f"step {row['step']} layer {row['layer']} head {row['head']}"
