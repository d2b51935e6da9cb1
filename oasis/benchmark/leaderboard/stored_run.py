"""The files for a paper in the folder of a benchmark, which can be written again from its stored scores."""

import re
import warnings
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from oasis.benchmark.leaderboard import datasets, paper_table, table_csv
from oasis.benchmark.leaderboard.cells import REPORTED
from oasis.benchmark.leaderboard.reported_rows import ReportedRow
from oasis.benchmark.leaderboard.rows import Rows
from oasis.core import files
from oasis.core.files import records
from oasis.core.files.dataframes import read_csv
from oasis.core.pages.escaping import escape_markdown
from oasis.core.pages.html import file_name
from oasis.errors import errors_as_warnings

FIGURES = "figures"


def write_quality_plots(rows: Rows, out: Path) -> list[Path]:
    """Write figures/quality-time-DATASET.pdf for each dataset on which two methods have a score and a time."""
    from oasis.benchmark.leaderboard import figures
    from oasis.core.pages import plotting  # Matplotlib is slow to import

    written = []
    for dataset, scores in rows.scores.groupby("dataset", observed=True):
        path = out / FIGURES / f"quality-time-{file_name(str(dataset).removesuffix(datasets.ESTIMATES))}.pdf"
        with errors_as_warnings(path.name):
            points = figures.quality_and_time(rows.of_files(set(scores["file"])))
            if not points.empty and path not in written:
                written.append(plotting.save_figure(figures.draw_quality(points), path))
    return written


def rewrite_last_run(rows: Rows, folder: Path, reported: Sequence[ReportedRow] = ()) -> list[Path]:
    """Write table.tex, .md and .csv and the plots of the last `oasis bench` in a folder again, and return the paths.

    Its table.csv says which scores it showed, and its table.md in which order. Other folders are left as they are.
    """
    values, page = folder / "table.csv", folder / "table.md"
    if not values.is_file() or not records.read_text(values).startswith(",".join(table_csv.CSV_COLUMNS[:6])):
        return []
    shown = records.read_text(page) if page.is_file() else ""
    if not reported and re.search(rf"{REPORTED} \|", shown):
        warnings.warn(f"{page} has reported results, and is kept; pass their file as --reported", stacklevel=2)
        return []
    rows = _rows_in(rows, values)
    positions = {name: shown.find(f"| {escape_markdown(card.title)} |") for name, card in rows.cards.items()}
    order = sorted(positions, key=lambda name: (positions[name] < 0, positions[name]))
    tables = paper_table.paper_tables(rows, order=order, reported=reported)
    texts = {folder / f"table{suffix}": write(tables) for suffix, write in paper_table.WRITERS.items()}
    texts[values] = table_csv.as_csv(rows, tables)
    for path, text in texts.items():
        files.write_text(path, text)
    return [*texts, *write_quality_plots(rows, folder)]


def _rows_in(rows: Rows, values: Path) -> Rows:
    """Return the rows that a table.csv lists."""
    table = read_csv(values, dtype=str, keep_default_na=False)
    listed, sampled = set(), set()
    for row in table.to_dict("records"):
        key = row["set"], row["input"], row["method"]
        listed.add((*key, f"{row['measure']}@{row['protocol']}"))
        if row["status"] == "estimate":
            sampled.add(key)
    metrics = defaultdict[str, set[str]](set)
    for file, dataset, method, metric in rows.summary[["file", "dataset", "method", "measure"]].to_numpy():
        key = datasets.dataset_name(dataset), datasets.input_name(dataset), method
        if (*key, metric) in listed and dataset.endswith(datasets.ESTIMATES) == (key in sampled):
            metrics[file].add(metric)
    return rows.of_run(metrics, set(rows.timings["subject"]))
