"""Fill the README's tables from the stored rows, so that it repeats no figure by hand."""

import re
from pathlib import Path

import pandas as pd

from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.cells import BUSY, TableCell
from oasis.benchmark.leaderboard.columns import family
from oasis.benchmark.leaderboard.measured import scored_datasets
from oasis.benchmark.leaderboard.rows import Rows
from oasis.core.files.markdown import markdown_table
from oasis.core.pages.escaping import escape_markdown
from oasis.errors import UserError

BLOCK = re.compile(r"(<!-- generated: ([^\n]+) -->\n).*?(<!-- end -->)", re.DOTALL)
"""A generated table: columns of the leaderboard such as "videolq:niqe reds4-bi:time"."""


def outdated_readme(rows: Rows, folder: Path) -> dict[Path, str]:
    """Return the README beside a report with its new text, if a `BLOCK` is out of date."""
    path = folder.resolve().parent / "README.md"
    text = path.read_text(encoding="utf-8") if path.is_file() else ""

    def regenerate(block: re.Match[str]) -> str:
        return f"{block[1]}\n{_short_leaderboard(rows, block[2].split())}\n\n{block[3]}"

    current = BLOCK.sub(regenerate, text)
    return {} if current == text else {path: current}


def _column(rows: Rows, name: str) -> tuple[str, dict[str, TableCell]]:
    """Return the heading of the leaderboard's column DATASET:METRIC, and its values by method in the table's order.

    Methods with fewer clips than others are left out, because the README has no caption that would say so.
    """
    dataset, _, key = name.partition(":")
    if scored := scored_datasets(rows).get(dataset):
        table = scored.table
        clips = max(line.clips for line in table.lines)
        lines = [line for line in table.lines if line.clips == clips]
        for index, column in enumerate(table.columns):
            if family(column.key) == key:
                cells = {line.method: line.cells[index] for line in lines if pd.notna(line.cells[index].value)}
                return column.head, cells
    raise UserError(f"README.md has a generated column {name!r}, which the leaderboard lacks. Use DATASET:METRIC.")


def _short_leaderboard(rows: Rows, names: list[str]) -> str:
    """Return the original methods that have all columns. Ranks are not marked, because others are left out."""
    headings, columns = zip(*(_column(rows, name) for name in names), strict=True)
    titles = [datasets.title(name.partition(":")[0]) for name in names]
    if len(set(titles)) > 1:
        headings = tuple(f"{title}: {heading}" for title, heading in zip(titles, headings, strict=True))
    reduced = {
        row["method"] for row in rows.summary.to_dict("records") if rows.conditions[row["file"]].original_weights
    }
    lines = [
        [escape_markdown(rows.cards[method].title), *(_unranked(cells[method]) for cells in columns)]
        for method in columns[0]
        if method not in reduced and all(method in cells for cells in columns)
    ]
    return markdown_table(["Method", *map(escape_markdown, headings)], lines, "lr")


def _unranked(cell: TableCell) -> str:
    return escape_markdown(cell.text) + (BUSY if BUSY in cell.sign else "")
