"""The report of `oasis frontier`: tables, figures and findings from the rows of executed routings."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.figure import Figure

from oasis.core.files import tables
from oasis.core.files.dataframes import read_csv
from oasis.core.pages import charts
from oasis.core.pages.sections import Section, write_section
from oasis.heads.studies.frontier.tables import BUDGETS, RANDOM, means_by_arm, paired_differences, prediction_quality
from oasis.heads.studies.harm.tables import MARGIN, describe_clips
from oasis.heads.studies.resampling import mean_from_row, mean_over_clips
from oasis.score.intervals import Mean

MAIN_ARMS = {
    "budget harm": "by ablation",
    "budget importance": "by gradient importance",
    "budget written change": "by residual change",
    "budget KL": "by KL",
    RANDOM: "at random",
}
"""The selections that the first figure shows, and their labels."""
SUMMED_STATISTICS = {"latent_mse": "single-head errors", "write_change": "residual changes", "kl_mean": "KL values"}
COST_PANELS = {
    "psnr_to_dense": "fidelity: PSNR to the dense output (dB)",
    "gain": "quality: change in PSNR-Y against ground truth (dB)",
}
FRONTIER_PANELS = {
    "over_random": "fidelity gain over random selection (dB)",
    "gain": "change in PSNR-Y against ground truth (dB)",
}
GREY = {MAIN_ARMS[RANDOM]: {"color": "0.45"}}
COST: dict[str, Any] = {"xlabel": "attention FLOPs as a share of dense"}


def write_page(folder: Path) -> Section:
    """Read frontier.csv, fronts.csv and seconds.csv in `folder`; write the derived tables and the report."""
    executed, record = tables.read_rows(folder / "frontier.csv", tables.ExecutedRouting)
    rows = pd.DataFrame(executed)
    means = means_by_arm(rows)
    differences = paired_differences(rows)
    predicted = prediction_quality(rows)
    overall = differences[differences["ratio"].isna()].set_index(["measure", "first", "second"]).sort_index()

    def advantage(first: str, second: str, metric: str = "psnr_to_dense") -> Mean:
        """Return the advantage in dB of one selection over another, as a mean over all budgets."""
        return mean_from_row(overall.loc[metric, first, second], "difference")

    costs = dict(zip(rows["arm"] + rows["ratio"].map(" {:g}".format), rows["attention_flops_ratio"], strict=True))
    costs |= dict(zip(rows["arm"], rows["attention_flops_ratio"], strict=True))
    timings, _ = tables.read_rows(folder / "seconds.csv", tables.Timing)
    shares = {label: share_without_loss(means[means["arm"] == arm]) for arm, label in _main_arms(means).items()}
    middle = min(means["ratio"].dropna(), key=lambda ratio: abs(ratio - 0.5))
    controls = {arm: {"color": "0.6"} for arm in means.loc[means["control"] == 1, "arm"]}
    return write_section(
        folder,
        "frontier",
        tables={"means": means, "differences": differences, "predicted": predicted},
        figures={
            "cost": partial(
                draw_cost, means, COST_PANELS, MAIN_ARMS, title="Cost of restricting heads, by selection", styles=GREY
            ),
            "frontier": partial(draw_cost, means, FRONTIER_PANELS, {arm: arm for arm in means["arm"]}, styles=controls),
            "predicted": partial(draw_predictions, rows),
            "fronts": lambda: draw_pareto_fronts(pd.read_csv(folder / "fronts.csv")),
        },
        record=record,
        advantage=advantage,
        random=RANDOM,
        executed=set(rows["arm"]),
        arms=shares,
        min_share=min(filter(None, shares.values()), default=None),
        has_gt=bool(rows["psnr_y"].notna().all()),
        margin=MARGIN,
        predicted=[
            (label, *(mean_from_row(row, column) for column in ("spearman", "within")))
            for name, label in SUMMED_STATISTICS.items()
            for row in predicted[predicted["statistic"] == name].to_dict("records")
        ],
        timings=[(row.subject, row.ratio, costs[row.subject]) for row in timings if row.subject in costs],
        middle=middle,
        half=_results_at(means, middle),
        lpips=_lpips_by_arm(folder / "lpips.csv"),
        upscaler=record["model"] if "network" in record else "",
        routings=int(predicted["routings"].iloc[0]),
        clips=describe_clips(record),
    )


def _main_arms(rows: pd.DataFrame) -> dict[str, str]:
    return {arm: label for arm, label in MAIN_ARMS.items() if arm in set(rows["arm"])}


def _results_at(means: pd.DataFrame, ratio: float) -> dict[str, tuple[Mean, Mean]]:
    """Return the change in PSNR-Y and the fidelity gain over random by selection, at one budget."""
    rows = means[means["ratio"] == ratio].set_index("arm")
    return {
        label: (mean_from_row(rows.loc[arm], "gain"), mean_from_row(rows.loc[arm], "over_random"))
        for arm, label in _main_arms(means).items()
        if arm != RANDOM
    }


def _lpips_by_arm(path: Path) -> dict[str, Mean]:
    """Return the mean LPIPS by selection, the dense model first, if it was measured."""
    if not path.exists():
        return {}
    rows = read_csv(path)
    labels = {"dense": "dense", **_main_arms(rows)}
    return {labels[arm]: mean_over_clips(rows[rows["arm"] == arm], "lpips") for arm in labels}


def share_without_loss(steps: pd.DataFrame) -> float | None:
    """Return the least share of attention FLOPs down to which every step is as good as dense, None if there is none."""
    steps = steps.sort_values("ratio", ascending=False)
    good = steps["ratio"][steps["verdict"].isin(["same", "better"]).cummin()]
    return float(good.min()) if len(good) else None


def draw_cost(means: pd.DataFrame, panels: Mapping[str, str], arms: Mapping[str, str], **options: Any) -> Figure:
    """Draw columns of `means` against cost, one panel each; `arms` gives the selections to show and their labels."""
    common = {"x": means["ratio"].fillna(means["attention_flops_ratio"]), "series": means["arm"].map(arms)}
    parts = [
        means.assign(**common, panel=label, value=means[name], low=means[f"{name}_low"], high=means[f"{name}_high"])
        for name, label in panels.items()
    ]
    rows = pd.concat(parts).dropna(subset=["series", "value"])
    return charts.line_chart(rows, **options, **COST)


def draw_predictions(rows: pd.DataFrame) -> Figure:
    """Draw the executed latent MSE of every routing against the summed losses of its heads."""
    logarithm = np.log10(rows["latent_mse"].clip(lower=1e-15))
    columns = [f"{name}_total" for name in SUMMED_STATISTICS]
    groups = rows.assign(value=logarithm).groupby(["arm", "layers", "control"], as_index=False)
    means = groups[["value", *columns]].mean()
    series = np.where(means["control"], "control", "chosen by a statistic")
    means = means.assign(value=10 ** means["value"], series=series)
    parts = [
        means.assign(x=means[column], panel=f"against summed {label}")
        for column, label in zip(columns, SUMMED_STATISTICS.values(), strict=True)
    ]
    title = "Latent MSE of every routing on held-out clips"
    return charts.scatter_chart(pd.concat(parts), title=title, xscale="log", yscale="log")


def draw_pareto_fronts(fronts: pd.DataFrame) -> Figure:
    """Draw the exact Pareto front of every statistic: its least sum at every cost, as a share of the highest."""
    highest = fronts.groupby("statistic")["total"].transform("max").clip(lower=1e-300)
    names = {statistic: name for name, statistic in BUDGETS.items()}
    rows = fronts.assign(
        x=fronts["attention_flops_ratio"], value=fronts["total"] / highest, series=fronts["statistic"].map(names)
    )
    styles = {name: {"marker": "", "drawstyle": "steps-post"} for name in BUDGETS}
    return charts.line_chart(rows, styles=styles, ylabel="summed loss, as a share of its maximum", **COST)
