"""Report section on the stability of head statistics: tables, plots and findings."""

import json
import platform
from collections.abc import Iterator, Mapping, Sequence
from importlib import metadata
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.figure import Figure

import oasis
from oasis.core.pages import charts, plotting
from oasis.core.pages.sections import write_section
from oasis.core.runs.result_folders import replacing_results
from oasis.errors import UserError
from oasis.heads.studies.resampling import mean_from_row
from oasis.heads.studies.stability import comparisons
from oasis.heads.studies.stability.tables import (
    FEW_RESAMPLES,
    GRID_STATISTICS,
    ComparisonSettings,
    HeadStatistics,
    read_tables,
)
from oasis.routing.rules import parse_rule

RULE = "budget:ratio=0.5"
RESAMPLES = 1000
HIGH_CORRELATION = 0.9
"""Rank correlation above which two tables count as agreeing. Like HIGH_REGRET, it is a convention."""
HIGH_REGRET = 0.1
"""Regret (see `ChosenRouting.regret`) above which a routing counts as not transferring."""
FEW_CLIPS = 6
"""Number of clips below which confidence intervals are only approximate."""
METRIC_LABELS = {
    "spearman": "Spearman correlation",
    "changed": "heads that change pattern",
    "same": "heads with the same pattern",
    "regret_share": "regret",
}
STATISTIC_LABELS = {"kl_mean": "mean KL (nats)", "kl_rel": "relative KL"}


def write_page(
    paths: Mapping[str, Path],
    folder: Path,
    *,
    rule: str = RULE,
    statistic: str = "kl_mean",
    resamples: int = RESAMPLES,
    seed: int = 0,
    reference: str | None = None,
    trained: bool | None = None,
    command: str = "",
) -> None:
    """Compare tables of head statistics, and write the report section atomically and deterministically.

    Args:
        paths: The heads.csv files by name. Names of the form AXIS/NAME group the tables that differ in one factor.
        folder: The output folder.
        rule: The routing rule.
        statistic: The column to compare and route by.
        resamples: The number of bootstrap samples.
        seed: The random seed.
        reference: The table that the others are compared with; by default the first.
        trained: Whether the reference's weights are trained. By default this is read from the run.json next to its
            table, or inferred from the model's name.
        command: The command line, for the provenance record.

    Raises:
        UserError: If a setting is invalid or the tables cannot be compared.
    """
    comparison = ComparisonSettings(statistic=statistic, rule=parse_rule(rule), resamples=resamples, seed=seed)
    tables = read_tables(paths, comparison)
    if reference is not None and reference not in paths:
        raise UserError(f"--reference is {reference!r}, but must name one of the tables: {', '.join(paths)}")
    base = next(table for table in tables if reference in (None, table.name))
    others = [table for table in tables if table is not base]
    rows = {
        "intervals": comparisons.means_of_heads(tables),
        "changed": comparisons.patterns_of_heads(tables, base),
        "enough": comparisons.agreement_by_clips(base),
        "pairs": comparisons.compare_pairs(tables),
        "transfer": comparisons.transfer_to_grids(others, base),
    }
    means = rows["intervals"][rows["intervals"]["table"] == base.name]
    unseen = rows["enough"][rows["enough"]["against"] == "others"]
    drawings = {
        "against": ("pairs", lambda: _draw_comparison(rows["pairs"], base, others)),
        "matrix": ("pairs", lambda: _draw_matrices(rows["pairs"], list(paths))),
        "heads": ("intervals", lambda: _draw_heads(means, STATISTIC_LABELS.get(statistic, statistic))),
        "clips": ("enough", lambda: _draw_agreement(unseen)),
        "transfer": ("transfer", lambda: _draw_transfer(base, others)),
    }
    half = unseen[unseen["clips"] == unseen["clips"].max()]
    transfer = rows["transfer"]
    transfer = transfer[(transfer["pattern"] == comparisons.ALL) & (transfer["measure"] == "error")]
    with replacing_results(folder, "stability") as temporary:
        write_section(
            temporary,
            "stability",
            tables=rows,
            digits=9,
            figures={name: draw for name, (table, draw) in drawings.items() if len(rows[table])},
            record=_comparison_record(tables, base, command),
            trained=_has_trained_weights(paths[base.name], base.choices.model) if trained is None else trained,
            table=base.name,
            clips=len(base.clips),
            widths=[
                (pattern, ((part["high"] - part["low"]) / 2 / part["mean"]).quantile([0.5, 0.9]).tolist())
                for pattern, part in means[means["mean"] > 0].dropna().groupby("pattern", sort=False)
            ],
            halves=[(row, mean_from_row(row, "mean")) for row in half.to_dict("records")],
            high=HIGH_CORRELATION,
            high_regret=HIGH_REGRET,
            needed=lambda row: comparisons.clips_needed(row["mean"], row["clips"], HIGH_CORRELATION),
            axes=list(compare_axes(rows["pairs"], others, base)),
            transfer=[
                (name, *(mean_from_row(row, "value") for row in part.to_dict("records")))
                for name, part in transfer.groupby("b", sort=False)
            ],
            few=[table.name for table in tables if len(table.clips) < FEW_CLIPS],
            all_clips=len({clip for table in tables for clip in table.clips}),
        )


def _has_trained_weights(table: Path, model: str) -> bool:
    try:
        return bool(json.loads(table.with_name("run.json").read_text(encoding="utf-8"))["trained"])
    except (OSError, ValueError, KeyError, TypeError):
        return not model.startswith("random-")


def _comparison_record(tables: Sequence[HeadStatistics], reference: HeadStatistics, command: str) -> dict[str, Any]:
    comparison = reference.comparison
    return {
        "command": command,
        "reference": reference.name,
        "statistic": comparison.statistic,
        "rule": str(comparison.rule),
        "resamples": comparison.resamples,
        "resamples of rules and Kendall's tau": min(FEW_RESAMPLES, comparison.resamples),
        "seed": comparison.seed,
        "tables": {
            table.name: {
                "sha256": table.choices.record["heads_csv_sha256"],
                "model": table.choices.model,
                "weights_sha256": table.choices.weights_sha256,
                "timestep": table.timestep,
                "grid": str(table.grid),
                "clips": list(table.clips),
            }
            for table in tables
        },
        "versions": {
            "oasis": oasis.__version__,
            "python": platform.python_version(),
            **{name: metadata.version(name) for name in ("numpy", "scipy", "pandas", "matplotlib")},
        },
    }


def compare_axes(
    pairs: pd.DataFrame, others: Sequence[HeadStatistics], reference: HeadStatistics
) -> Iterator[dict[str, Any]]:
    """Yield, for each axis and metric, the least similar pair of tables and its resampling baseline."""
    values = pairs.dropna(subset="value").set_index(["a", "b", "pattern", "measure"]).sort_index()
    for axis, compared in _pairs_by_axis(others, reference).items():
        names = dict.fromkeys(name.removeprefix(f"{axis}/") for _, name in compared)
        summary: dict[str, Any] = {"label": f"{axis.capitalize() or 'Other conditions'} ({', '.join(names)})"}
        for metric in ("spearman", "changed", "regret_share"):
            if worst := _worst_pair(values, compared, metric):
                summary[metric] = worst
        yield summary


def _pairs_by_axis(others: Sequence[HeadStatistics], reference: HeadStatistics) -> dict[str, list[tuple[str, str]]]:
    """Return the pairs of table names to compare on each axis.

    Tables are compared with the reference. A subset of the reference's clips would agree with it by construction, so it
    is compared with the disjoint subsets instead.
    """
    axes: dict[str, list[tuple[str, str]]] = {}
    for table in others:
        parts = [part.name for part in others if part.axis == table.axis and not {*table.clips} & {*part.clips}]
        is_part = {*table.clips} < {*reference.clips}
        partners = parts if is_part and parts else [reference.name]
        axes.setdefault(table.axis, []).extend((name, table.name) for name in partners)
    return axes


def _worst_pair(values: pd.DataFrame, compared: Sequence[tuple[str, str]], metric: str) -> dict[str, Any] | None:
    """Return the least similar pair by one metric, with its value and resampling baseline; None without values."""
    directed = set(compared)
    if metric != "regret_share":  # only regret is asymmetric
        directed |= {(b, a) for a, b in compared}
    rows = values[values.index.get_level_values("measure") == metric]
    rows = rows[[key[:2] in directed for key in rows.index]]
    if not len(rows):
        return None
    sign = 1 if metric == "spearman" else -1
    a, b, pattern, _ = worst = (sign * rows["value"]).idxmin()
    baseline = (a, b, pattern, metric + comparisons.BASELINE_SUFFIX)
    return {
        "mean": mean_from_row(rows.loc[worst], "value"),
        "pair": f"{a} and {b}",
        "baseline": mean_from_row(values.loc[baseline], "value") if baseline in values.index else None,
    }


def _draw_heads(means: pd.DataFrame, label: str) -> Figure:
    """Draw the sorted means of all heads of one table, with confidence intervals over clips."""
    rows = means.sort_values(["pattern", "mean"]).rename(columns={"mean": "value", "pattern": "panel"})
    rows = rows.assign(x=rows.groupby("panel").cumcount())
    styles = {"": {"linestyle": "", "markersize": 3}}
    return charts.line_chart(rows, styles=styles, beside=1, xlabel="heads, sorted by mean", ylabel=label)


def _draw_comparison(pairs: pd.DataFrame, reference: HeadStatistics, others: Sequence[HeadStatistics]) -> Figure:
    """Draw the agreement of every table with the reference, and the resampling baseline, with a panel per metric."""
    rows = pairs[pairs["measure"].str.removesuffix(comparisons.BASELINE_SUFFIX).isin(METRIC_LABELS)]
    rows = rows[(rows["a"] == reference.name) | ((rows["b"] == reference.name) & (rows["measure"] != "regret_share"))]
    metrics = rows["measure"].str.removesuffix(comparisons.BASELINE_SUFFIX)
    series = np.where(rows["measure"] == metrics, rows["pattern"].replace("", "routing"), "resampling baseline")
    names = np.where(rows["a"] == reference.name, rows["b"], rows["a"])
    rows = rows.assign(row=names, panel=metrics.map(METRIC_LABELS), series=series)
    rows = rows.sort_values("row", key=lambda names: names.map([table.name for table in others].index), kind="stable")
    return charts.interval_dots(rows, zero=False, title=f"Agreement with {plotting.shorten(reference.name)}")


def _draw_matrices(pairs: pd.DataFrame, names: Sequence[str]) -> Figure:
    """Draw the rank correlation between all pairs of tables, with one matrix per pattern."""
    rows = pairs[pairs["measure"] == "spearman"]
    panels = {str(pattern): part for pattern, part in rows.groupby("pattern", sort=False)}
    return charts.pair_matrices(panels, names, vmin=0.5, label="Spearman correlation")


def _draw_agreement(unseen: pd.DataFrame) -> Figure:
    """Draw the agreement between two disjoint sets of clips against their size."""
    rows = unseen.rename(columns={"clips": "x", "mean": "value"})
    rows = rows.assign(panel=unseen["measure"].map(METRIC_LABELS), series=unseen["pattern"].replace("", "routing"))
    return charts.line_chart(rows, band=True, xlabel="clips per set")


def _draw_transfer(reference: HeadStatistics, others: Sequence[HeadStatistics]) -> Figure:
    """Draw KL and relative KL on other token grids against their values on the reference grid."""
    parts = [
        pd.DataFrame({"x": reference.means(name).ravel(), "value": table.means(name).ravel()}).assign(
            panel=STATISTIC_LABELS[name], series=f"{plotting.shorten(table.name)}: {table.grid}"
        )
        for name in GRID_STATISTICS
        for table in others
        if table.grid != reference.grid
    ]
    label = f"reference grid ({reference.name}: {reference.grid})"
    return charts.scatter_chart(pd.concat(parts), diagonal=True, xlabel=label, ylabel="other grid")
