"""Tables of results reported in papers, and their comparison with results measured here."""

from typing import Any

import pandas as pd

from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.cells import BoardTable, Column, ColumnWithCells, Line, TableCell, fixed_decimals
from oasis.benchmark.leaderboard.rows import Rows
from oasis.score import registry


def published_tables(rows: Rows) -> dict[str, list[BoardTable]]:
    """Return the reported tables by source, largest source first, with one table per dataset and protocol."""
    papers: dict[str, list[BoardTable]] = {}
    for source, values in sorted(rows.reported.groupby("source"), key=lambda group: (-len(group[1]), group[0])):
        papers[str(source)] = [_published_table(part) for _, part in values.groupby(["dataset", "protocol"], sort=True)]
    return papers


def tables_by_source(rows: Rows) -> dict[str, list[BoardTable]]:
    """Return the reported tables, preceded by the mean opinion scores of a subjective study."""
    published = published_tables(rows)
    return {str(registry.HUMAN_STUDY["source"]): [_opinion_table()], **published} if published else {}


def _opinion_table() -> BoardTable:
    study = registry.HUMAN_STUDY
    lines = tuple(
        Line("", method, "", "reported", (TableCell(f"{score:.2f} ({low:.2f} to {high:.2f})", "", score),))
        for method, (score, low, high) in study["methods"].items()
    )
    inputs = f"36 inputs (360p and 720p) from {study['sources']} source videos"
    return BoardTable(
        name="People",
        title="Subjective study: mean opinion scores (MOS), 1 to 5",
        columns=(Column("MOS", "", "higher", "mean and 95 % confidence interval over source videos"),),
        lines=lines,
        notes=(f"28 viewers rated each method's 4K outputs for {inputs}.",),
    )


def _published_table(part: pd.DataFrame) -> BoardTable:
    first = part.iloc[0]
    venues = zip(part["method"], part["venue"], strict=True)
    lines = {method: Line("", method, venue, "reported") for method, venue in venues}
    return BoardTable(
        name=str(first["protocol"]),
        title=f"{first['dataset']}, {first['protocol']} protocol",
        notes=(f"Input: {first['card_note']}.",),
        is_aside=datasets.dataset_name(str(first["card"])) not in datasets.MAIN_DATASETS,
    ).filled_with(lines, [_published_column(rows) for _, rows in part.groupby("metric", sort=False)])


def _published_column(rows: pd.DataFrame) -> ColumnWithCells:
    first, values = rows.iloc[0], zip(rows["method"], rows["value"], strict=True)
    better = "higher" if first["higher_is_better"] else "lower"
    cells = {method: TableCell(f"{value:g}".replace("-", "\u2212"), "", float(value)) for method, value in values}
    return Column(first["metric"], first["metric"], better, _describe_metric(first)), cells


def _describe_metric(row: "pd.Series[Any]") -> str:
    metric = row["measure"]
    meanings = {"same": f"is {metric}", "inferred": f"probably {metric}", "irreproducible": "cannot be reproduced"}
    times_more = f" times {row['factor']:g}" if row["factor"] != 1 else ""
    scale = f", {row['scale']}" if row["scale"] else ""
    return f"{meanings.get(row['status'], 'definition unknown')}{times_more}{scale}: {row['note']}"


def published_beside_ours(rows: Rows) -> BoardTable | None:
    """Return a table of reported and measured values for the same method, metric and dataset, or None.

    Methods are matched case-insensitively by the title or name of their card. Partial datasets are excluded.
    """
    names = {text.casefold(): card for card in rows.cards.values() for text in (card.title, card.name)}
    our_rows = {
        (row["method"], row["dataset"], row["measure"]): row
        for row in rows.summary.to_dict("records")
        if row["complete"] and _is_whole(rows, row)
    }
    lines = []
    for row in rows.reported.to_dict("records"):
        card = names.get(row["method"].casefold())
        variants = (f"{row['card']}-dove", row["card"]) if row["protocol"] == "DOVE" else (row["card"],)
        keys = [(card.name, dataset, row["measure"]) for dataset in variants] if card else []
        our_row = next((our_rows[key] for key in keys if key in our_rows), None)
        if card and our_row:
            value = row["factor"] * our_row["mean"]
            same = "same definition" if row["status"] == "same" else f"may differ: {row['note']}"
            cells = (
                TableCell(row["dataset"]),
                TableCell(row["metric"]),
                TableCell(f"{row['value']:g}", "", row["value"]),
                TableCell(fixed_decimals(value, registry.find(row["measure"]).digits), our_row["kind"], value),
                TableCell(f"{same}; input: {row['card_note']}"),
            )
            lines.append(Line(card.name, card.title, card.venue, our_row["kind"], cells))
    columns = (Column("Dataset"), Column("Metric"), Column("Reported"), Column("Measured"), Column("Comparable?"))
    title = "Reported and measured results"
    return BoardTable(name="beside", title=title, columns=columns, lines=tuple(lines)) if lines else None


def _is_whole(rows: Rows, mean: dict[str, Any]) -> bool:
    """Return whether a summary row covers all clips and frames of its dataset."""
    has_all_clips = mean["n_expected"] >= datasets.clip_count(mean["dataset"])
    return has_all_clips and not rows.conditions[mean["file"]].part
