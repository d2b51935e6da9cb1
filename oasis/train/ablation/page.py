"""Tables and plots of each ablation arm's difference from the reference, with confidence intervals."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pandas as pd
from matplotlib.figure import Figure

from oasis.core import files
from oasis.core.files import tables
from oasis.core.pages import charts, plotting
from oasis.score import intervals, registry
from oasis.score.equivalence import equivalence_test, margin_of

PLOTTED_METRICS = ("psnr@y", "ssim@y", "ms_ssim@pyiqa", "gmsd@pyiqa", "ewarp_excess@dis-full-occ-x1000")


def write_figures(rows: Path) -> Iterator[Path]:
    """Write the difference tables and figures next to a CSV file of ablation results, and yield their paths."""
    records, _ = tables.read_rows(rows, tables.Ablation)
    scores = pd.DataFrame(records)
    table = differences_to_reference(scores[scores["steps"].isin([0, scores["steps"].max()])])
    growth = differences_by_steps(scores)
    named_tables = {"differences": table} | ({"by-steps": growth} if growth["steps"].nunique() > 1 else {})
    for name, rows_of_table in named_tables.items():
        path = rows.with_name(f"{rows.stem}-{name}.csv")
        files.write_csv(path, rows_of_table)
        yield path
    figures = {f"{rows.stem}-{lq}": partial(difference_figure, part, str(lq)) for lq, part in table.groupby("lq")}
    if "by-steps" in named_tables:
        figures[f"{rows.stem}-by-steps"] = partial(growth_figure, growth)
    if table["study"].iloc[0] == "routing":
        figures[f"{rows.stem}-kl"] = partial(kl_figure, table)
    yield from plotting.write_figures(rows.parent, figures)


def differences_to_reference(rows: pd.DataFrame) -> pd.DataFrame:
    """Return each arm's mean difference from the reference (the first trained arm), positive where the arm is better.

    Untrained arms are compared with the untrained reference if there is one. Seeds are averaged within each clip,
    because they are correlated, and the 95 % confidence interval is taken over clips. `verdict` is that of `oasis
    verify`; it is empty for the reference and for metrics without a margin.
    """
    summaries = []
    rows = rows.assign(trained=(rows["steps"] > 0).astype(int))
    reference = rows.loc[rows["trained"] == 1, "arm"].iloc[0]
    variants = rows["arm"].nunique() - 1
    for (study, lq, metric), part in rows.groupby(["study", "lq", "measure"], sort=False):
        badness = part.assign(badness=registry.find(str(metric)).badness(part["value"]))
        by_clip = badness.pivot_table(index="clip", columns=["trained", "arm"], values="badness")
        margin = margin_of(str(metric), {})
        for (trained, arm), arm_rows in part.groupby(["trained", "arm"], sort=False):
            base = (trained, reference) if (trained, reference) in by_clip else (1, reference)
            losses = by_clip[trained, arm] - by_clip[base]
            difference = intervals.mean_with_interval(-losses)
            verdict = ""
            if margin is not None and (trained, arm) != base:
                verdict = str(equivalence_test(str(metric), losses.to_dict(), margin, arms=variants))
            summaries.append(
                {
                    "study": study,
                    "lq": lq,
                    "measure": metric,
                    "arm": arm,
                    "control": arm_rows["control"].iloc[0],
                    "trained": trained,
                    "attention_flops_ratio": arm_rows["attention_flops_ratio"].iloc[0],
                    "kl_total": arm_rows["kl_total"].mean(),
                    "seconds_ratio": arm_rows["seconds_ratio"].iloc[0],
                    "mean": arm_rows["value"].mean(),
                    "difference": difference.value,
                    "low": difference.low,
                    "high": difference.high,
                    "clips": len(losses),
                    "seeds": arm_rows["seed"].nunique(dropna=False),
                    "verdict": verdict,
                }
            )
    return pd.DataFrame(summaries)


def differences_by_steps(rows: pd.DataFrame) -> pd.DataFrame:
    """Return `differences_to_reference` of the trained arms for each number of training `steps`."""
    trained = rows[rows["steps"] > 0]
    parts = [differences_to_reference(part).assign(steps=steps) for steps, part in trained.groupby("steps")]
    return pd.concat(parts, ignore_index=True)


def verdict_lines(differences: pd.DataFrame) -> Iterator[str]:
    """Yield one line per trained arm with its PSNR-Y difference from the reference."""
    trained = differences[(differences["trained"] == 1) & (differences["measure"] == "psnr@y")]
    reference = trained["arm"].iloc[0]
    for row in trained[trained["arm"] != reference].to_dict("records"):
        difference = intervals.Mean(row["difference"], row["low"], row["high"])
        yield f"{row['lq']}: {row['arm']} vs. {reference}: {difference:+.2f dB}, {row['verdict']}"


def difference_figure(table: pd.DataFrame, lq: str) -> Figure:
    """Draw the differences of all arms on one input type, before and after training, with a panel per metric."""
    reference = table.loc[table["trained"] == 1, "arm"].iloc[0]
    rows = _rows_to_draw(table[table["measure"].isin(PLOTTED_METRICS)]).assign(panel=lambda rows: rows["measure"])
    figure = charts.interval_dots(rows, title=f"Difference from {reference} on {_input_label(lq)}; positive is better")
    for axes in figure.axes:
        axes.locator_params(axis="x", nbins=4)  # labels with many decimals would overlap
    return figure


def growth_figure(table: pd.DataFrame) -> Figure:
    """Draw the PSNR-Y difference from the reference against training steps, with a panel per input type."""
    reference = table["arm"].iloc[0]
    rows = table[(table["measure"] == "psnr@y") & (table["arm"] != reference)]
    rows = rows.rename(columns={"difference": "value", "steps": "x", "arm": "series"})
    rows = rows.assign(panel=rows["lq"].map(_input_label))
    title = f"Difference from {reference} after equal training"
    return charts.line_chart(rows, title=title, beside=2, xlabel="training steps", ylabel="PSNR-Y difference (dB)")


def kl_figure(table: pd.DataFrame) -> Figure:
    """Draw each routing's PSNR-Y difference against its total KL, before and after training."""
    rows = _rows_to_draw(table[(table["measure"] == "psnr@y") & (table["kl_total"] > 0)])
    panel = rows["lq"].map(_input_label) + ", " + rows["series"]
    rows = rows.assign(panel=panel, series=rows["row"], x=rows["kl_total"])
    return charts.scatter_chart(
        rows, beside=2, xlabel="KL of the routing, summed over heads (nats)", ylabel="PSNR-Y difference from dense (dB)"
    )


def _input_label(lq: str) -> str:
    """Return the figure label of an input type: a recipe, optionally followed by "-good" or "-bad"."""
    recipe, _, frames = lq.rpartition("-")
    kind = {"good": "undamaged", "bad": "damaged"}.get(frames)
    return f"{kind} frames (recipe {recipe})" if kind else f"recipe {lq}"


def _rows_to_draw(table: pd.DataFrame) -> pd.DataFrame:
    """Return differences with the columns that charts read."""
    return table.assign(
        value=table["difference"],
        row=table["arm"] + table["control"].map({0: "", 1: " (control)"}),
        series=table["trained"].map({0: "before training", 1: "after training"}),
    )
