"""Lay a table of methods out as rows and columns, and format it as Markdown."""

import re
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from markupsafe import Markup

from oasis.benchmark.leaderboard.cells import BoardTable, Column, Line, TableCell
from oasis.core.files.markdown import markdown_table
from oasis.core.pages.escaping import escape_markdown

GridCell: TypeAlias = Sequence[TableCell]
"""The values that are printed in one cell, with slashes between them."""


class GridRow(NamedTuple):
    """A printed row. `starts_group` marks the first row of a dataset, and the first measured method."""

    labels: list[str]
    cells: list[GridCell]
    starts_group: bool


class Grid(NamedTuple):
    """A table as it is printed.

    Attributes:
        corner: The headings above the labels of its rows.
        heads: The headings above its cells.
        rows: The rows.
        datasets: For each of the `heads`, the dataset that stands above it, or "".
    """

    corner: list[str]
    heads: list[str]
    rows: list[GridRow]
    datasets: list[str]


def grid_of(table: BoardTable) -> Grid:
    """Return a row for each method or, if the table is transposed, a row for each dataset and metric."""
    quantities: list[list[int]] = []
    for index, column in enumerate(table.columns):
        if column.shares_cell:
            quantities[-1].append(index)
        else:
            quantities.append([index])
    heads = [_head([table.columns[index] for index in indices]) for indices in quantities]
    datasets = [table.columns[indices[0]].dataset for indices in quantities]
    cells: list[list[GridCell]] = [[[line.cells[i] for i in indices] for indices in quantities] for line in table.lines]
    rows = []
    if table.is_transposed:
        corner = ["Dataset", "Metric"] if any(datasets) else ["Metric"]
        for index, (dataset, head) in enumerate(zip(datasets, heads, strict=True)):
            is_first = index == 0 or dataset != datasets[index - 1]
            labels = [dataset if is_first else "", head][-len(corner) :]
            rows.append(GridRow(labels, [of_line[index] for of_line in cells], is_first))
        return Grid(corner, [line.title for line in table.lines], rows, [""] * len(table.lines))
    for index, line in enumerate(table.lines):
        is_first = index == 0 or line.is_reported != table.lines[index - 1].is_reported
        rows.append(GridRow([line.title], cells[index], is_first))
    return Grid(["Method"], heads, rows, datasets)


def _head(columns: Sequence[Column]) -> str:
    """Return the heading of columns that share their cells. What all have stands once: "PSNR/SSIM (Y) ↑"."""
    parts = [re.split(r"(?= \(|\s[↑↓→])", column.head, maxsplit=1) for column in columns]
    if len({tuple(rest) for _, *rest in parts}) > 1:
        return "/".join(column.head for column in columns)
    return "/".join(name for name, *_ in parts) + "".join(parts[0][1:])


def is_blank(cell: GridCell) -> bool:
    """Return whether a cell has no value and only one reason for that, so that one dash stands for all."""
    return not any(part.text for part in cell) and len({(part.gap, part.sign) for part in cell}) == 1


def markdown_board(table: BoardTable, format_title: Callable[[Line], str] | None = None) -> Markup:
    """Return a table in Markdown. `format_title` returns the escaped first cell of a method's row."""
    corner, heads, rows, datasets = grid_of(table)
    labels = [list(map(escape_markdown, row.labels)) for row in rows]
    if format_title:
        labels = [[format_title(line)] for line in table.lines]
    body = [[*label, *map(_markdown_cells, row.cells)] for label, row in zip(labels, rows, strict=True)]
    heads = [f"{dataset}: {head}" if dataset else head for dataset, head in zip(datasets, heads, strict=True)]
    header = list(map(escape_markdown, (*corner, *heads)))
    return Markup(markdown_table(header, body, "l" * len(corner) + "r") + "\n")


def _markdown_cells(cell: GridCell) -> str:
    return "/".join(map(markdown_cell, cell[:1] if is_blank(cell) else cell))


def markdown_cell(cell: TableCell) -> Markup:
    """Return a cell in Markdown: the best bold, the second underlined."""
    if cell.gap:
        return Markup(f"*{cell.gap}*{cell.sign}")
    text = escape_markdown(cell.text) or "-"
    if cell.best or cell.second:
        text = f"**{text}**" if cell.best else f"<ins>{text}</ins>"
    return Markup(text + cell.sign)
