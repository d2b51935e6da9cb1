"""Lay a table of methods out as rows and columns, and format it as Markdown."""

from collections.abc import Callable
from typing import NamedTuple

from markupsafe import Markup

from oasis.benchmark.leaderboard.cells import BoardTable, Line, TableCell
from oasis.core.files.markdown import markdown_table
from oasis.core.pages.escaping import escape_markdown


class GridRow(NamedTuple):
    """A printed row. `starts_group` marks the first row of a dataset, and the first measured method."""

    labels: list[str]
    cells: list[TableCell]
    starts_group: bool


class Grid(NamedTuple):
    """A table as it is printed: the headings above the labels of its rows, those above its cells, and the rows."""

    corner: list[str]
    heads: list[str]
    rows: list[GridRow]


def grid_of(table: BoardTable) -> Grid:
    """Return a row for each method or, with several datasets, a row for each dataset and metric."""
    rows = []
    if table.is_transposed:
        for index, column in enumerate(table.columns):
            is_first = index == 0 or column.dataset != table.columns[index - 1].dataset
            rows.append(GridRow([column.dataset if is_first else "", column.head], table.cells_of(index), is_first))
        return Grid(["Dataset", "Metric"], [line.title for line in table.lines], rows)
    for index, line in enumerate(table.lines):
        is_first = index == 0 or line.is_reported != table.lines[index - 1].is_reported
        rows.append(GridRow([line.title], list(line.cells), is_first))
    return Grid(["Method"], [column.head for column in table.columns], rows)


def markdown_board(table: BoardTable, format_title: Callable[[Line], str] | None = None) -> Markup:
    """Return a table in Markdown. `format_title` returns the escaped first cell of a method's row."""
    corner, heads, rows = grid_of(table)
    labels = [list(map(escape_markdown, row.labels)) for row in rows]
    if format_title:
        labels = [[format_title(line)] for line in table.lines]
    body = [[*label, *map(markdown_cell, row.cells)] for label, row in zip(labels, rows, strict=True)]
    header = list(map(escape_markdown, (*corner, *heads)))
    return Markup(markdown_table(header, body, "l" * len(corner) + "r") + "\n")


def markdown_cell(cell: TableCell) -> Markup:
    """Return a cell in Markdown: the best bold, the second underlined."""
    if cell.gap:
        return Markup(f"*{cell.gap}*{cell.sign}")
    text = escape_markdown(cell.text) or "-"
    if cell.best or cell.second:
        text = f"**{text}**" if cell.best else f"<ins>{text}</ins>"
    return Markup(text + cell.sign)
