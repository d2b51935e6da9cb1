"""Write the leaderboard as Markdown, LaTeX, CSV and HTML."""

from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import quote

import numpy as np
import pandas as pd
from markupsafe import Markup

from oasis.benchmark.leaderboard import captions, tables
from oasis.benchmark.leaderboard.cells import BoardTable, with_unit_prefix
from oasis.benchmark.leaderboard.latex_table import Float, label_of, latex_file
from oasis.benchmark.leaderboard.measured import measured_tables
from oasis.benchmark.leaderboard.published import published_tables
from oasis.benchmark.leaderboard.rows import KINDS, Rows
from oasis.benchmark.leaderboard.site import write_site
from oasis.benchmark.leaderboard.table_csv import PRINTED_COLUMNS, printed_fields
from oasis.benchmark.leaderboard.table_formats import markdown_board
from oasis.core import files
from oasis.core.files import cells
from oasis.core.pages.escaping import escape_markdown
from oasis.core.pages.html import render_template
from oasis.score import registry

FRAGMENTS = "leaderboard-fragments.md"
NOTES = "leaderboard-notes.md"
COLUMNS = [
    *("kind", "dataset", "measure", "protocol", "method", "mean", "low", "high", "n_ok", "n_expected"),
    *("rank", "rank_low", "rank_high", "unit", "better", "apart", "align", "source", "sampling_error"),
    *PRINTED_COLUMNS,
]


def write_leaderboard(rows: Rows, out: Path, frames: Path, home: Path | None = None) -> list[Path]:
    """Write the leaderboard's tables, figures and HTML site.

    Args:
        rows: The results.
        out: The output folder.
        frames: The folder of example frames, as DATASET/CLIP/METHOD.png.
        home: The folder from which the site will be viewed, if it is not `out`.

    Returns:
        The paths of all files written.
    """
    return [*write_tables(rows, out), *write_site(rows, out, frames, home or out)]


def write_tables(rows: Rows, out: Path) -> list[Path]:
    """Write leaderboard.md, .csv, .tex and comparisons.csv into `out`, each atomically, and return all paths.

    Fragments go into `FRAGMENTS`, results reported in papers into printed.md, and figures into pictures/.
    """
    from oasis.benchmark.leaderboard import figures  # Matplotlib is slow to import

    texts = {
        "leaderboard.md": markdown(rows),
        NOTES: markdown(rows, "benchmark/leaderboard/templates/leaderboard-notes.md.j2"),
        "leaderboard.csv": _values_csv(rows),
        "leaderboard.tex": latex(rows),
        "comparisons.csv": _comparisons_csv(rows.comparisons),
    }
    if any(table.is_aside for table in measured_tables(rows)):
        texts[FRAGMENTS] = markdown(rows, fragments=True)
    else:
        (out / FRAGMENTS).unlink(missing_ok=True)
    if not (rows.reported.empty and rows.efficiency.empty):
        texts["printed.md"] = markdown(rows, "benchmark/leaderboard/templates/printed.md.j2")
    out.mkdir(parents=True, exist_ok=True)
    for name, text in texts.items():
        files.write_text(out / name, text)
    return [*(out / name for name in texts), *figures.write_plots(rows, out)]


def markdown(
    rows: Rows, template: str = "benchmark/leaderboard/templates/leaderboard.md.j2", *, fragments: bool = False
) -> str:
    """Return the leaderboard or its `fragments` as Markdown; the template printed.md.j2 gives reported results."""
    from oasis.benchmark.leaderboard.figures import find_plots

    return render_template(
        template,
        escape_markdown,
        **tables.contents(rows),
        plots=find_plots(rows),
        efficiency=rows.efficiency.fillna("").to_dict("records"),
        with_unit_prefix=with_unit_prefix,
        links={name: Markup(quote(card.link, safe=":/?&=#%~+,;@")) for name, card in rows.cards.items()},
        measured_here=KINDS["measured"],
        board=markdown_board,
        fragments=fragments,
    )


def latex(rows: Rows) -> str:
    """Return a document with a table for every dataset, and all published tables."""
    measured = [_with_origins(table) for table in measured_tables(rows)]
    floats = [Float(table, captions.paper_caption(table, measured), [label_of(table.name)]) for table in measured]
    for source, published in published_tables(rows).items():
        floats += [
            Float(table, f"{table.title}. Reported in {source}.", [label_of(table.title)]) for table in published
        ]
    return latex_file(floats, captions.notes_by_tables(measured), paged=True)


def _with_origins(table: BoardTable) -> BoardTable:
    """Add to the titles of methods who measured them, unless that was done here."""
    lines = [
        line if line.kind == KINDS["measured"] else line._replace(title=f"{line.title} ({line.kind})")
        for line in table.lines
    ]
    return replace(table, lines=tuple(lines))


def _values_csv(rows: Rows) -> str:
    """Return all values as CSV, measured ones first; means have two more decimals than a clip's value.

    For reported rows, `measure` and `protocol` are as published and `source` names the publication; for measured ones,
    `source` is the score file.
    """
    lines: list[dict[str, Any]] = []
    printed = printed_fields(measured_tables(rows))
    for row in rows.summary.to_dict("records"):
        row |= printed.get((row["dataset"], row["measure"], row["method"], row["kind"]), {})
        metric = registry.find(row["measure"])
        numbers = {
            name: rounded_text(row[name], metric.digits + 2) for name in ("mean", "low", "high", "sampling_error")
        }
        ranks = {name: "" if pd.isna(row[name]) else row[name] for name in ("rank", "rank_low", "rank_high")}
        lines.append({**row, **numbers, **ranks, "unit": metric.unit, "better": metric.better, "source": row["file"]})
    for row in rows.reported.to_dict("records"):
        better = "higher" if row["higher_is_better"] else "lower"
        values = {"measure": row["metric"], "mean": f"{row['value']:.10g}", "better": better, "kind": "reported"}
        lines.append({name: row[name] for name in ("dataset", "protocol", "method", "source")} | values)
    return cells.csv_of_rows(COLUMNS, ([line.get(name, "") for name in COLUMNS] for line in lines))


def _comparisons_csv(comparisons: pd.DataFrame) -> str:
    """Return all comparisons as CSV: six digits, differences with at most two more decimals than a clip's value."""
    frame = comparisons.copy()
    bounds = ["difference", "low", "high"]
    for metric, rows in comparisons.groupby("measure"):
        digits = registry.find(str(metric)).digits + 2
        frame.loc[rows.index, bounds] = rows[bounds].round(digits) + 0.0  # + 0.0 turns -0 into 0
    return files.csv_of_dataframe(frame)


def rounded_text(value: float, digits: int) -> str:
    """Return a value with at most `digits` decimals, "" for NaN; rounding errors of sums do not change the text."""
    return "" if np.isnan(value) else f"{np.round(value, digits) + 0.0:.12g}"
