"""The GPU forecast against published measurements, from the rows of reports/results/gpu/forecasts.csv."""

import matplotlib
import numpy as np
import pandas as pd
from matplotlib.figure import Figure

from oasis.core.pages import plotting


def errors_in_percent(ratios: pd.Series) -> pd.Series:
    """Return by how much the larger of two values exceeds the smaller, so that too short and too long count alike."""
    return 100 * (np.maximum(ratios, 1 / ratios) - 1)


def median_errors(rows: pd.DataFrame) -> pd.DataFrame:
    """Return the errors of each group and split. "FLOPs alone" gets the median rate of the very rows that judge it."""
    errors = {}
    for key, part in rows.groupby(["split", "group"]):
        utilisation = part["seconds_at_peak_rate"] / part["seconds"]
        errors[key] = {
            "times": part["seconds"].count(),
            "time": errors_in_percent(part["forecast_seconds"] / part["seconds"]).median(),
            "FLOPs alone": errors_in_percent(utilisation / utilisation.median()).median(),
            "memories": part["gib"].count(),
            "memory": errors_in_percent(part["forecast_gib"] / part["gib"]).median(),
        }
    return pd.DataFrame.from_dict(errors, orient="index")


def worst_cases(rows: pd.DataFrame, count: int) -> pd.DataFrame:
    """Return the held-out models with the largest errors in time, and those in memory, with both ratios."""
    rows = rows[rows["split"] == "held-out"]
    rows = rows.assign(time=rows["forecast_seconds"] / rows["seconds"], memory=rows["forecast_gib"] / rows["gib"])
    ranked = (rows.sort_values(name, key=errors_in_percent, ascending=False) for name in ("time", "memory"))
    return pd.concat(part.drop_duplicates("model").head(count) for part in ranked).drop_duplicates("model")


@matplotlib.rc_context(plotting.STYLE)
def draw_errors(rows: pd.DataFrame) -> Figure:
    """Draw the ratio of forecast to reported value, for time and for memory."""
    figure = plotting.new_figure(3.6)
    titles = rows["split"].replace({"calibration": "fitted", "held-out": "seen"})
    series = titles.mask(rows["split"] != "calibration", titles + " " + rows["group"])
    series = series.astype(pd.CategoricalDtype(sorted(set(series), key=lambda title: (title != "fitted", title))))
    colors = [(0.7, 0.7, 0.7), *plotting.palette(series.nunique() - 1)]
    quantities = {"seconds": "time (s)", "gib": "peak memory (GiB)"}
    for axes, (name, label) in zip(figure.subplots(1, 2, sharey=True), quantities.items(), strict=True):
        for color, (title, part) in zip(colors, rows.groupby(series, observed=True), strict=True):
            axes.scatter(part[name], part[f"forecast_{name}"] / part[name], s=16, color=color, label=title)
        axes.axhline(1, color="black", linewidth=0.8)
        axes.set(xscale="log", yscale="log", xlabel=f"reported {label}")
        axes.set_yticks([0.5, 0.8, 1, 1.25, 2], ["0.5", "0.8", "1", "1.25", "2"])
        axes.xaxis.set_major_formatter("{x:g}")
        axes.minorticks_off()
    figure.axes[0].set_ylabel("estimate / reported")
    figure.legend(*axes.get_legend_handles_labels(), loc="outside upper center", ncols=4)
    return figure
