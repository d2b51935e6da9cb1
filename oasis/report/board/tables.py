"""The tables of the leaderboard as data for HTML, Markdown and LaTeX: all of them, and those on routings."""

import math
from collections.abc import Iterator
from typing import Any

from oasis.report.board import clips
from oasis.report.board.cells import (
    ARROWS,
    SIGNS,
    BoardTable,
    Cell,
    Column,
    Line,
    fixed_decimals,
    three_digits,
    with_unit_prefix,
)
from oasis.report.board.costs import flops_per_frame, seconds_per_frame
from oasis.report.board.measured import badness, measured_tables
from oasis.report.board.published import published_beside_ours, published_tables, tables_by_source
from oasis.report.board.rows import Rows
from oasis.report.board.statistics import ALPHA
from oasis.score import intervals, measures

__all__ = [
    "ARROWS",
    "BoardTable",
    "Cell",
    "Column",
    "Line",
    "contents",
    "fidelity_table",
    "fixed_decimals",
    "flops_per_frame",
    "measured_tables",
    "published_beside_ours",
    "published_tables",
    "routing_tables",
    "seconds_per_frame",
    "tables_by_source",
    "three_digits",
    "unmeasured_sets",
    "warn_of_few_clips",
    "with_unit_prefix",
]

COSTS = {
    "attention_flops_ratio": "Attention FLOPs, share of dense",
    "seconds_ratio": "Time, share of dense",
    "kl_total": "KL, all heads",
}


def contents(rows: Rows) -> dict[str, Any]:
    """Return what the leaderboard says in every format, under the names of the templates."""
    return {
        "measured": list(measured_tables(rows)),
        "unmeasured": unmeasured_sets(rows),
        "signs": SIGNS,
        "few": warn_of_few_clips(rows),
        "fidelity": fidelity_table(rows),
        "routings": list(routing_tables(rows)),
        "beside": published_beside_ours(rows),
        "papers": tables_by_source(rows),
        "irreproducible": measures.IRREPRODUCIBLE,
        "problems": rows.problems,
    }


def unmeasured_sets(rows: Rows) -> list[str]:
    """Return the titles of the mission's sets on which nothing was measured."""
    measured = {clips.set_name(str(name)) for name in rows.summary["dataset"].unique()}
    return [clips.title(name) for name in clips.MISSION if name not in measured]


def warn_of_few_clips(rows: Rows) -> str:
    """Return a sentence on data sets with too few clips for a significant difference, "" if there are none."""
    counts_by_title = {}
    tested = rows.comparisons[rows.comparisons["p"].notna()]
    for dataset, part in tested.groupby("dataset", observed=True, sort=True):
        count, pairs = int(part["n"].max()), part["measure"].value_counts()
        if (
            pairs[pairs > 0].min() * 2.0 ** (1 - count) >= ALPHA
        ):  # the smallest possible p of Wilcoxon's test, corrected
            counts_by_title[clips.title(str(dataset))] = count
    every = len(counts_by_title) == rows.summary["dataset"].nunique()
    titles = (
        "every data set here" if every else "; ".join(f"{name} ({count})" for name, count in counts_by_title.items())
    )
    return (
        f"Too few clips to show that an order of methods holds for other videos: {titles}." if counts_by_title else ""
    )


def routing_tables(rows: Rows) -> Iterator[BoardTable]:
    """Yield a table per model with the costs of each routing and its loss in every measure; lower is always better."""
    for model, data in rows.routings.groupby("model", sort=True):
        losses = {
            (row["rule"], name): badness(row["quality"], name) - badness(row["quality_dense"], name)
            for row in data.to_dict("records")
            for name in [row["measure"]]
        }
        measure_names = sorted(data["measure"].unique())
        lines = []
        for row in data.drop_duplicates("rule").to_dict("records"):
            values = [
                *(row[name] for name in COSTS),
                *(losses.get((row["rule"], measure), math.nan) for measure in measure_names),
            ]
            cells = tuple(Cell(three_digits(value), f"{value:.6g}", float(value)) for value in values)
            lines.append(Line("", row["rule"], "control" if row["control"] else "", "", cells))
        heads = (*COSTS.values(), *(f"{measure} lost" for measure in measure_names))
        yield BoardTable(
            name=str(model),
            title=f"Routings of {model}",
            columns=tuple(Column(name, "", "lower") for name in heads),
            lines=tuple(lines),
            notes=(
                "Against dense attention, on the same clips: FLOPs and time as ratios. A rule must beat its controls.",
            ),
        )


def fidelity_table(rows: Rows) -> BoardTable | None:
    """Return how near routings stay to the dense output at each cost, chosen heads beside random ones; None without."""
    if rows.fidelity.empty:
        return None
    data = rows.fidelity.assign(ratio=rows.fidelity["attention_flops_ratio"].round(2))
    lines = []
    for ratio, at_cost in data.groupby("ratio", sort=True):
        near, lost = [], []
        for control in (0, 1):
            part = at_cost[at_cost["control"] == control]
            by_clip = part.groupby("clip")["psnr_to_dense"].mean()
            mean = intervals.mean_with_interval(by_clip)
            near.append(Cell(f"{mean:.1f dB}", f"{len(by_clip)} clips", mean.value))
            lost.append(Cell(f"{(part['psnr_y_dense'] - part['psnr_y']).mean() + 0.0:.2f} dB"))
        cells = (Cell(f"{ratio:.2f}", "", float(ratio)), *near, *lost)
        lines.append(Line("", str(data["model"].iloc[0]), "", "", cells))
    heads = (
        Column("Attention FLOPs, share of dense"),
        Column("Heads chosen by KL", "", "higher", "PSNR to the dense output"),
        Column("Heads chosen by chance", "", "higher", "PSNR to the dense output; as many of each pattern"),
        Column("PSNR-Y lost, chosen by KL", "", "lower"),
        Column("PSNR-Y lost, by chance", "", "lower"),
    )
    return BoardTable(
        name="fidelity",
        title="Does it matter which heads are narrowed?",
        columns=heads,
        lines=tuple(lines),
        notes=(
            "PSNR to the output of the dense network, with 95 % intervals over clips: built-in ones, held out, in "
            "which groups of frames went bad, so that heads must look at others.",
        ),
    )
