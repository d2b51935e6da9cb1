"""Write the table and the teaser figure of the OASIS paper from its reported numbers."""

from pathlib import Path

import matplotlib
import pandas as pd
from matplotlib.figure import Figure

from oasis.benchmark.leaderboard import paper_table
from oasis.benchmark.leaderboard.cells import BoardTable
from oasis.benchmark.leaderboard.datasets import dataset_name
from oasis.benchmark.leaderboard.reported_rows import ReportedRow, column_name, with_reported
from oasis.core import files
from oasis.core.pages import charts, plotting

PROTOCOL = "OASIS"
"""The paper's protocol in the table of reported results, which is also the name of its method."""
TEASER = "OASIS figs/teaser.png"
"""Prefix of the `source` of runtimes that were read from the authors' teaser figure."""
DATASET, METRIC = "MVSR4x", "DOVER"
"""The dataset and metric that the teaser plots against runtime."""


def write_figures(reported: pd.DataFrame, efficiency: pd.DataFrame, folder: Path) -> list[Path]:
    """Write table.md, table.tex and the teaser figure; return their paths."""
    scores = reported[reported["protocol"] == PROTOCOL].sort_values("line")  # the order of the paper
    runtimes = efficiency[efficiency["source"].str.startswith(TEASER)]
    written = plotting.write_figures(folder, {"teaser": draw_teaser(scores, runtimes)})
    for suffix, write in paper_table.WRITERS.items():
        written.append(folder / f"table{suffix}")
        files.write_text(written[-1], write(reported_tables(scores)))
    return written


def reported_tables(scores: pd.DataFrame) -> list[BoardTable]:
    """Return the table of each dataset of the paper, as `oasis bench --reported` would show its values."""
    decimals = scores["value"].map(lambda value: len(str(value).partition(".")[2])).groupby(scores["metric"]).max()
    tables = []
    for card, part in scores.groupby("card", sort=False):
        rows = []
        for (method, source), cells in part.groupby(["method", "source"], sort=False):
            pairs = zip(cells["metric"], cells["value"], strict=True)
            values = {column_name(metric): f"{value:.{decimals[metric]}f}" for metric, value in pairs}
            rows.append(ReportedRow(method=str(method), dataset="", source=str(source), values=values))
        tables.append(with_reported(BoardTable(name=dataset_name(card), title=""), rows))
    return tables


@matplotlib.rc_context(plotting.STYLE)
def draw_teaser(reported: pd.DataFrame, runtimes: pd.DataFrame) -> Figure:
    """Return DOVER on MVSR4x against runtime, a point for each method whose runtime the authors' figure shows."""
    scores = reported[(reported["dataset"] == DATASET) & (reported["metric"] == METRIC)]
    points = runtimes.merge(scores, on="method").rename(columns={"runtime_s": "x"})
    points["series"] = [f"{method} ({size:g} B)" for method, size in points[["method", "params_b"]].to_numpy()]
    return charts.labelled_points(points, xlabel="Reported runtime (s)", ylabel=f"Reported {METRIC} ↑ on {DATASET}")
