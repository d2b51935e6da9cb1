"""Collect the contents of the leaderboard for the HTML, Markdown and LaTeX templates."""

import math
from collections.abc import Iterator, Sequence
from typing import Any

from oasis.benchmark.leaderboard import captions, datasets
from oasis.benchmark.leaderboard.cells import SIGNS, TEST, BoardTable, Column, Line, TableCell, legend, three_digits
from oasis.benchmark.leaderboard.measured import measured_tables, scored_datasets
from oasis.benchmark.leaderboard.published import published_beside_ours, tables_by_source
from oasis.benchmark.leaderboard.rows import Rows
from oasis.benchmark.leaderboard.scored_dataset import badness
from oasis.score import intervals, registry

COSTS = {
    "attention_flops_ratio": "Attention FLOPs, relative to dense",
    "seconds_ratio": "Time, relative to dense",
    "kl_total": "KL, all heads",
}


def contents(rows: Rows) -> dict[str, Any]:
    """Return the template variables that all formats of the leaderboard share."""
    measured = measured_tables(rows)
    return {
        "measured": measured,
        "shared_notes": list(shared_notes(measured)),
        "unmeasured": unmeasured_datasets(rows),
        "signs": SIGNS,
        "legend": legend,
        "notes": captions.notes_by_tables(measured, with_captions=False),
        "test": TEST,
        "fidelity": fidelity_table(rows),
        "routings": list(routing_tables(rows)),
        "beside": published_beside_ours(rows),
        "papers": tables_by_source(rows),
        "irreproducible": registry.IRREPRODUCIBLE,
        "problems": rows.problems,
    }


def shared_notes(measured: Sequence[BoardTable]) -> Iterator[str]:
    """Yield what holds for the metrics of all tables."""
    columns = [column for table in measured for column in table.columns]
    metrics = {column.name: column.measure for column in columns if column.measure}
    if any(metric.name.startswith("clipiqa@pyiqa") for metric in metrics.values()):
        yield "CLIP-IQA (RGB) lacks the yuv444p round trip of DOVE and VSREval, so it is not comparable with CLIP-IQA"
    yield from filter(None, [registry.agreement_sentence(metrics)])


def unmeasured_datasets(rows: Rows) -> list[str]:
    """Return the titles of the `CORE_DATASETS` datasets that have no results."""
    measured = {datasets.dataset_name(str(name)) for name in rows.summary["dataset"].unique()}
    return [datasets.title(name) for name in datasets.CORE_DATASETS if name not in measured]


def routing_tables(rows: Rows) -> Iterator[BoardTable]:
    """Yield a table per model with the costs of each routing and its loss in every metric; lower is always better."""
    for model, data in rows.routings.groupby("model", sort=True):
        losses = {}
        for row in data.to_dict("records"):
            metric = row["measure"]
            losses[row["rule"], metric] = badness(row["quality"], metric) - badness(row["quality_dense"], metric)
        metric_names = sorted(data["measure"].unique())
        lines = []
        for row in data.drop_duplicates("rule").to_dict("records"):
            values = [row[name] for name in COSTS]
            values += [losses.get((row["rule"], metric), math.nan) for metric in metric_names]
            cells = tuple(TableCell(three_digits(value), f"{value:.6g}", float(value)) for value in values)
            lines.append(Line("", row["rule"], "control" if row["control"] else "", "", cells))
        headings = (*COSTS.values(), *(f"{registry.find(metric).title} lost" for metric in metric_names))
        yield BoardTable(
            name=str(model),
            title=f"Routings of {model}",
            columns=tuple(Column(name, "", "lower") for name in headings),
            lines=tuple(lines),
            notes=("Relative to dense attention on the same clips. A useful rule must beat its control baselines.",),
        )


def fidelity_table(rows: Rows) -> BoardTable | None:
    """Return the fidelity to the dense output of KL and random routings at each cost, or None without data."""
    if rows.fidelity.empty:
        return None
    data = rows.fidelity.assign(ratio=rows.fidelity["attention_flops_ratio"].round(2))
    lines = []
    for ratio, ratio_rows in data.groupby("ratio", sort=True):
        fidelities, drops = [], []
        for control in (0, 1):
            part = ratio_rows[ratio_rows["control"] == control]
            by_clip = part.groupby("clip")["psnr_to_dense"].mean()
            mean = intervals.mean_with_interval(by_clip)
            fidelities.append(TableCell(f"{mean:.1f dB}", f"{len(by_clip)} clips", mean.value))
            drops.append(TableCell(f"{(part['psnr_y_dense'] - part['psnr_y']).mean() + 0.0:.2f} dB"))
        cells = (TableCell(f"{ratio:.2f}", "", float(ratio)), *fidelities, *drops)
        lines.append(Line("", str(data["model"].iloc[0]), "", "", cells))
    columns = (
        Column("Attention FLOPs, relative to dense"),
        Column("PSNR to dense, KL routing", "", "higher"),
        Column("PSNR to dense, random routing", "", "higher", "the same number of heads for each pattern"),
        Column("PSNR (Y) drop, KL routing", "", "lower"),
        Column("PSNR (Y) drop, random routing", "", "lower"),
    )
    notes = ["Brackets are 95 % confidence intervals over built-in clips, some of whose frames are heavily degraded."]
    is_benchmarked = any(scored.demonstrations for scored in scored_datasets(rows).values())
    if is_benchmarked and data["model"].iloc[0] == "oasis-tiny":  # the architecture, as its checkpoint states it
        notes.append("OASIS tiny is a demonstration model, so small drops prove little.")
    title = "Head routing: KL-based against random"
    return BoardTable(name="fidelity", title=title, columns=columns, lines=tuple(lines), notes=tuple(notes))
