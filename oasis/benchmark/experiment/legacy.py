"""The record of a run of OASIS before 0.7.0, which its table.csv and table.md stand for."""

from collections import defaultdict
from pathlib import Path

from oasis.benchmark.experiment.record import RecordedRow, RunRecord
from oasis.benchmark.leaderboard import datasets, rows, table_csv
from oasis.benchmark.leaderboard.cells import REPORTED
from oasis.core.files import records
from oasis.core.files.dataframes import read_csv
from oasis.core.pages.escaping import escape_markdown


def any_record(folder: Path) -> RunRecord | None:
    """Return the record of the last run in a folder of any version, or None if it is not that of a benchmark."""
    values = folder / "table.csv"
    if (record := RunRecord.load(folder)) or not values.is_file() or not (folder / "results").is_dir():
        return record
    if not records.read_text(values).startswith(",".join(table_csv.CSV_COLUMNS[:6])):
        return None
    listed = read_csv(values, dtype=str, keep_default_na=False).to_dict("records")
    return _record_of_table(listed, _printed(folder), rows.load(folder / "results", folder / "methods"))


def shows_reported_values(folder: Path) -> bool:
    """Return whether the tables of such a run have reported values, whose file it did not keep."""
    return RunRecord.load(folder) is None and f"{REPORTED} |" in _printed(folder)


def _printed(folder: Path) -> str:
    page = folder / "table.md"
    return records.read_text(page) if page.is_file() else ""


def _record_of_table(listed: list[dict[str, str]], page: str, stored: rows.Rows) -> RunRecord:
    shown = {(row["set"], row["input"], row["method"], f"{row['measure']}@{row['protocol']}") for row in listed}
    sampled = {(row["set"], row["input"], row["method"]) for row in listed if row["status"] == "estimate"}
    metrics = defaultdict[str, list[str]](list)
    planned: dict[str, tuple[str, list[str]]] = {}
    for file, dataset, method, metric in stored.summary[["file", "dataset", "method", "measure"]].to_numpy():
        key = datasets.dataset_name(dataset), datasets.input_name(dataset), method
        if (*key, metric) in shown and dataset.endswith(datasets.ESTIMATES) == (key in sampled):
            metrics[file].append(metric)
            planned.setdefault(dataset.partition("+")[0], ("", []))[1].append(metric)
    known = (row for row in listed if row["method"] in stored.cards)
    titles = {row["method"]: row.get("method_title") or stored.cards[row["method"]].title for row in known}
    positions = {name: page.find(f"| {escape_markdown(title)} |") for name, title in titles.items()}
    order = sorted(titles, key=lambda name: (positions[name] < 0, positions[name]))
    return RunRecord(
        rows=[RecordedRow(name=name, title=titles[name]) for name in order],
        planned=planned,
        is_sampled=bool(sampled),
        metrics=dict(metrics),
    )
