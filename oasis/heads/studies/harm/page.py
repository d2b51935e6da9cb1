"""The report of `oasis harm`: tables, figures and findings from the rows of a run."""

from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.colors import Normalize
from matplotlib.figure import Figure
from scipy.stats import rankdata

from oasis.core.pages import charts
from oasis.core.pages.sections import Section, write_section
from oasis.heads.studies.harm import tables
from oasis.heads.studies.resampling import mean_from_row
from oasis.score.intervals import Mean

SMALLEST_HARM = 1e-12
"""Stands for an error of 0 on a logarithmic axis; it is below what float32 resolves."""


def write_page(folder: Path) -> Section:
    """Read a run's rows in `folder`, and write correlations.csv, additivity.csv and the report there."""
    measured = tables.read_harm_arrays(folder)
    correlations = tables.correlation_table(measured)
    sums = tables.joint_and_summed_harm(measured.rows, "latent_mse")
    additivity = tables.additivity_table(sums)
    indexed = correlations.set_index(["harm", "pattern", "control", "statistic"]).sort_index()

    def rank_correlation(statistic: str, pattern: str = "", control: str = "none") -> Mean:
        """Return a statistic's rank correlation with the ablation error, by default over all patterns."""
        pattern = pattern or (measured.patterns[0] if len(measured.patterns) == 1 else "all")
        return mean_from_row(indexed.loc["latent_mse", pattern, control, statistic], "spearman")

    overall = {name: rank_correlation(name) for name in measured.statistics}
    losses, verdicts = measured.harms.get("psnr_y_loss"), Counter[str]()
    if losses is not None:
        verdicts.update(tables.verdicts_against_dense(losses.reshape(len(losses), -1).T).tolist())
    means = measured.harms["latent_mse" if losses is None else "psnr_y_loss"].mean(axis=0)
    top_heads = np.transpose(np.unravel_index(np.argsort(-means, axis=None)[:3], means.shape))
    return write_section(
        folder,
        "harm",
        tables={"correlations": correlations, "additivity": additivity},
        figures={
            "harm-map": partial(draw_harm_map, measured),
            "harm-forest": partial(draw_correlations, correlations),
            "harm-scatter": partial(draw_harm_scatters, measured, overall),
            **({"harm-additivity": partial(draw_additivity, sums)} if len(sums) else {}),
        },
        record=measured.record,
        rho=rank_correlation,
        best=max(set(overall) - set(tables.CONTROLS), key=lambda name: overall[name].value),
        labels=tables.STATISTICS,
        statistics=list(overall),
        verdicts=verdicts,
        upscaler=measured.record["model"] if "network" in measured.record else "",
        cases=measured.harms["latent_mse"][0].size,
        heads=measured.harms["latent_mse"][0, ..., 0].size,
        patterns=measured.patterns,
        worst=tables.harm_of_worst_head(measured),
        most_important=[(layer, head, measured.patterns[i], means[layer, head, i]) for layer, head, i in top_heads],
        margin=tables.MARGIN,
        groups=[(row, mean_from_row(row, "ratio")) for row in additivity.to_dict("records")],
        clips=tables.describe_clips(measured.record),
        grid="x".join(map(str, measured.record["grid"])),
    )


def draw_harm_map(measured: tables.HarmArrays) -> Figure:
    """Draw the error from restricting each head alone, by layer and head, with one panel per pattern."""
    has_gt = "psnr_y_loss" in measured.harms
    means = measured.harms["psnr_y_loss" if has_gt else "latent_mse"].mean(axis=0)
    return charts.heat_maps(
        {f"one head restricted to {name}": pd.DataFrame(means[..., i]) for i, name in enumerate(measured.patterns)},
        norm=Normalize(0, max(float(means.max()), SMALLEST_HARM)),
        label="PSNR-Y loss against ground truth (dB)" if has_gt else "latent MSE to the dense model",
        form="{:z.2f}".format if has_gt else "{:.0e}".format,
        xlabel="head",
        ylabel="layer",
    )


def draw_correlations(correlations: pd.DataFrame) -> Figure:
    """Draw the rank correlation of every statistic with the latent MSE of ablation."""
    rows = correlations[correlations["harm"] == "latent_mse"]
    series = rows["control"].map({"none": "over all heads", "within": "within layers and patterns"})
    rows = rows.assign(row=rows["statistic"].map(tables.STATISTICS), panel=rows["pattern"], series=series)
    return charts.interval_dots(rows.rename(columns={"spearman": "value"}), xlabel="rank correlation", xlim=(-1, 1))


def draw_harm_scatters(measured: tables.HarmArrays, overall: dict[str, Mean]) -> Figure:
    """Draw the rank of every head and pattern by latent MSE against its rank by every statistic."""
    harm = measured.harms["latent_mse"].mean(axis=0)
    layer, _, pattern = (indices.ravel() for indices in np.indices(harm.shape))
    common = {"value": rankdata(harm), "layer": layer, "series": np.array(measured.patterns)[pattern]}
    rows = []
    for name, values in measured.statistics.items():
        panel = f"{tables.STATISTICS[name]}: {overall[name].value:.2f}"
        rows.append(pd.DataFrame({**common, "x": rankdata(values.mean(axis=0)), "panel": panel}))
    title = "Rank of each head by ablation error against its rank by each statistic, with Spearman's correlation"
    return charts.scatter_chart(pd.concat(rows), title=title)


def draw_additivity(sums: pd.DataFrame) -> Figure:
    """Draw the joint error of pairs and whole layers against the sum of single-head errors, as means over clips."""
    means = sums.groupby(["group", "what"], as_index=False)[["together", "apart"]].mean()
    rows = means.assign(
        x=means["apart"].clip(lower=SMALLEST_HARM),
        value=means["together"].clip(lower=SMALLEST_HARM),
        series=means["group"],
        panel=np.where(means["group"] == tables.GROUPS[2], "whole layers", "pairs of heads"),
    )
    labels: dict[str, Any] = {"xlabel": "sum of single-head errors (latent MSE)", "ylabel": "joint error (latent MSE)"}
    return charts.scatter_chart(rows, diagonal=True, xscale="log", yscale="log", **labels)
