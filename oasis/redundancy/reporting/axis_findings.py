"""What the rows of an analysis say, in sentences."""

import math
from collections.abc import Mapping
from typing import Any

import pandas as pd

from oasis.core.runs.formatting import counted
from oasis.redundancy.executing.aggregation import quality_metric, strongest_within_tolerance
from oasis.redundancy.options import Tolerance
from oasis.redundancy.ranking import temporal
from oasis.redundancy.ranking.axes.blocks import BRANCH
from oasis.redundancy.ranking.axis import IMPORTANCE, Plan

_FORMATS = {"psnr_change": ("+.2f", "dB"), "psnr_to_original": (".1f", "dB to the original")}


def describe_tolerance(tolerance: Tolerance, record: Mapping[str, Any]) -> str:
    """Return the criterion that applies to an analysis."""
    if not record["ground_truth"] and record.get("self_distance") and tolerance.min_psnr is None:
        return f"at most {tolerance.max_distance:g} self-distances to the original's output"
    if not record["ground_truth"]:
        return f"at least {tolerance.required_psnr:g} dB PSNR-Y to the original's output"
    lpips = f" and {tolerance.max_lpips:g} LPIPS" if record["lpips"] else ""
    return f"a loss of at most {tolerance.max_drop:g} dB PSNR-Y{lpips}"


def describe_quality(row: Mapping[Any, Any]) -> str:
    """Return what a variant loses."""
    distance = f"{row['psnr_to_original']:.1f} dB to the original"
    if math.isnan(row["psnr_change"]):
        units = row.get("self_lpips", math.nan)
        return distance if math.isnan(units) else f"{units:.1f} self-distances, {distance}"
    lpips = "" if math.isnan(row["lpips_change"]) else f", LPIPS {row['lpips_change']:+.3f}"
    return f"{row['psnr_change']:+.2f} dB{lpips}" + (f", {distance}" if row["psnr_change"] > 0.005 else "")


def describe_saving(row: Mapping[Any, Any]) -> str:
    """Return what a variant saves, and whether that was measured."""
    flops = f"{100 * (1 - row['flops_ratio']):.0f} % fewer FLOPs"
    if row["execution"] == "upper bound":
        return f"at most {flops}, not timed"
    if row["execution"] == "simulated":
        return "simulated, not timed"
    ratio, high = row["time_ratio_lossless"], row["time_ratio_lossless_high"]
    if math.isnan(ratio):
        return f"{flops}, not timed" if row["flops_ratio"] < 0.995 else "not timed"
    speed = f"{1 / ratio:.2f}x as fast as lossless"
    if row["time_ratio_lossless_low"] < 1 < high:
        speed += ", not significant"
    if row["execution"] == "hooked":
        return f"{flops} with a sparse kernel; {speed} through the hook"
    return f"{flops}, {speed}" if row["flops_ratio"] < 0.995 else speed


def describe_row(row: Mapping[Any, Any]) -> str:
    """Return what a variant does, loses and saves."""
    return f"{row['description']} ({describe_quality(row)}; {describe_saving(row)})"


def describe_axis(axis: str, rows: pd.DataFrame, note: str) -> str:
    """Return one line on what can go along an axis, or on why it was not analysed."""
    axis_rows = rows[(rows["axis"] == axis) & (rows["selection"] == IMPORTANCE)]
    if axis_rows.empty:
        return f"not analysed: {note}"
    best = strongest_within_tolerance(axis_rows)
    if best.empty:
        text = f"nothing can go; the mildest variant is {describe_row(axis_rows.iloc[0].to_dict())}"
    else:
        is_simulated = best["execution"] == "simulated"
        parts = [describe_row(row) for row in best[~is_simulated].to_dict("records")]
        if is_simulated.any():
            worst = best[is_simulated].nsmallest(1, "psnr_to_original").iloc[0].to_dict()
            names = ", ".join(best.loc[is_simulated, "description"])
            parts.append(f"{names} (at worst {describe_quality(worst)}; {describe_saving(worst)})")
        text = "; ".join(parts)
    return f"{text}; {note}" if note else text


def describe_plan(axis: str, plan: Plan, rows: pd.DataFrame, clips: pd.DataFrame, note: str) -> dict[str, str]:
    """Return the lines of one axis by their labels. Branches and the temporal sensitivity get lines of their own.

    Args:
        axis: The name of the axis.
        plan: Its plan.
        rows: The executed variants, as in redundancy.csv.
        clips: Their scores on each clip, as in clips.csv.
        note: Remarks, or why there are no variants.
    """
    is_branch = (rows["axis"] == axis) & rows["variant"].str.startswith(BRANCH)
    if is_branch.any() and is_branch.sum() == (rows["axis"] == axis).sum():
        note = "; ".join(filter(None, ("the model has branches, but no residual block", note)))
    lines = {axis: "; ".join(filter(None, (describe_axis(axis, rows[~is_branch], note), describe_reach(plan))))}
    if is_branch.any():
        lines["branches"] = describe_branches(rows[is_branch], clips)
    if plan.profile:
        lines["context"] = describe_profile(plan.profile)
    return lines


def describe_reach(plan: Plan) -> str:
    """Return the share of the FLOPs that an axis analysed and why not the rest; nothing if that is all or none."""
    if not plan.reach or plan.reach >= 0.995:
        return ""
    reasons = f" (the rest: {plan.unreached})" if plan.unreached else ""
    return f"reach {100 * plan.reach:.0f} % of the FLOPs{reasons}"


def describe_branches(rows: pd.DataFrame, clips: pd.DataFrame) -> str:
    """Return what the removal of each executed branch costs, with the range over clips."""
    metric = quality_metric(rows)
    form, unit = _FORMATS[metric]
    can_go, needed = [], []
    for row in rows.sort_values("psnr_to_original", ascending=False).to_dict("records"):
        scores = clips[clips["variant"] == row["variant"]].sort_values(metric).to_dict("records")
        text = f"{row[metric]:{form}} {unit}"
        if len(scores) > 1:
            text += f", from {scores[-1][metric]:{form}} on {scores[-1]['clip']}"
            text += f" to {scores[0][metric]:{form}} on {scores[0]['clip']}"
        name = row["variant"].removeprefix(BRANCH)
        if row["within_tolerance"]:
            can_go.append(f"{name} ({text}; {describe_saving(row)})")
        else:
            needed.append(f"{name} ({text})")
    groups = {"each of these can go": can_go, "needed": needed}
    return "; ".join(f"{label}: {', '.join(names)}" for label, names in groups.items() if names)


def describe_profile(profile: temporal.Profile) -> str:
    """Return which frames the output depends on, and what the executed variants lose."""
    shares, table = temporal.mean_shares(profile), temporal.profile_table(profile)
    past, future = (shares[side & (shares > 0)] for side in (shares.index < 0, shares.index > 0))
    if past.empty and future.empty:
        return "the output depends on no other frame"
    sides = [
        f"{_percent(side.sum())} on {name} frames ({_describe_offsets(side, shares)})"
        if len(side)
        else f"not on {name} frames"
        for name, side in (("past", past), ("future", future))
    ]
    metric = quality_metric(table)
    form, unit = _FORMATS[metric]
    means = table[table["measurement"].isin((temporal.CONTEXT, temporal.PAST_ONLY))]
    results = []
    for (measurement, radius), score in means.groupby(["measurement", "offset"])[metric].mean().items():
        label = f"±{counted(radius, 'frame')}" if radius else "no other frame"
        results.append(f"{label if measurement == temporal.CONTEXT else 'past frames only'} {score:{form}} {unit}")
    text = f"the output depends {100 * shares[0]:.0f} % on its own frame, {sides[0]}, and {sides[1]}"
    return f"{text}; with {', '.join(results)}" if results else text


def _percent(share: float) -> str:
    return f"{100 * share:.0f} %" if share >= 0.01 else "under 1 %"


def _describe_offsets(side: "pd.Series[float]", shares: "pd.Series[float]") -> str:
    offsets = sorted(side.index, key=abs)
    if len(offsets) > 2 and abs(offsets[-1]) == len(offsets):
        text = f"t{offsets[0]:+d} to t{offsets[-1]:+d}"
    else:
        text = ", ".join(f"t{offset:+d}" for offset in offsets)
    return f"{text}, as far as measured" if offsets[-1] in (shares.index[0], shares.index[-1]) else text
