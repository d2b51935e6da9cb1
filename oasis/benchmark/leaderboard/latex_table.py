"""Typeset tables of methods for a two-column paper, with only the packages booktabs and graphicx.

A table gets the first layout in which it fits, judged by a generous estimate of the width of its text. One that fits
in none is split. If the estimate was too low after all, LaTeX scales the table down to the line.
"""

import itertools
import math
import re
import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from markupsafe import Markup

from oasis.benchmark.leaderboard import latex_text
from oasis.benchmark.leaderboard.cells import BoardTable, TableCell, legend
from oasis.benchmark.leaderboard.latex_text import Cited, lines_of, min_width, width_of
from oasis.benchmark.leaderboard.table_formats import Grid, GridCell, grid_of, is_blank
from oasis.core.pages.escaping import escape_latex, unicode_font
from oasis.core.pages.html import render_template

COLUMN_POINTS, PAGE_POINTS = 229, 490
"""The widths of one column and of both, in the common styles of conferences."""
MAX_LINES = 50
"""The most lines of text in one float."""
_FONT_SIZES = {9: "small", 8: "footnotesize", 7: "scriptsize"}
_SCALED_POINTS = round(1.15 * PAGE_POINTS)
"""A width from which the smallest font is scaled down to 6 points."""
_HEAD_LINES = 3
# Lengths in em:
_GAP = 0.9
_LINE = 1.5
_MAX_LABEL = {"Dataset": 7.0, "Metric": 14.0, "Method": 16.0}
_ROTATED_HEAD = 9.0, 20.0


class _Layout(NamedTuple):
    points: int
    font_size: int
    is_rotated: bool = False

    @property
    def environment(self) -> str:
        return "table" if self.points == COLUMN_POINTS else "table*"

    def holds(self, widths: Sequence[float]) -> bool:
        return (sum(widths) + _GAP * len(widths)) * self.font_size <= self.points


_LAYOUTS = (
    *(_Layout(COLUMN_POINTS, size) for size in (9, 8)),
    *(_Layout(PAGE_POINTS, size) for size in (9, 8, 7)),
    _Layout(_SCALED_POINTS, 7),
    _Layout(PAGE_POINTS, 8, is_rotated=True),
    _Layout(_SCALED_POINTS, 7, is_rotated=True),
)


class Float(NamedTuple):
    """A table with its caption and labels. It gets any but the first label only if no earlier table of a paper has.

    If it is split, each part repeats the first `key_columns`, and the later ones explain the `marks`, which by
    default are the table's legend. A `caption` of the type Markup is LaTeX, and any other is text.
    """

    table: BoardTable
    caption: str
    labels: Sequence[str]
    key_columns: int = 0
    marks: Sequence[str] | None = None


def latex_file(
    tables: Iterable[Float],
    notes: Mapping[str, Sequence[str]],
    *,
    citations: Mapping[str, str] | None = None,
    paged: bool = False,
) -> str:
    r"""Return a file that compiles alone and that a paper can `\input`.

    Args:
        tables: The tables.
        notes: Sentences by heading, which become comments.
        citations: BibTeX keys by the titles of methods.
        paged: Start a page after each table, because LaTeX cannot hold back any number of floats.
    """
    floats, taken = [], set[str]()
    for table, caption, names, key_columns, marks in tables:
        continued = ". ".join([f"{table.title} (continued)", *(legend([table]) if marks is None else marks)]) + "."
        grid = grid_of(_with_citations(table, citations or {}))
        parts = _fitted(grid, 0 if table.is_transposed else key_columns)
        for number, (grid, layout) in enumerate(parts):
            label, *aliases = (_new_label(name, taken) for name in (names[:1] if number else names))
            text = continued if number else caption
            floats.append({"caption": text, "label": label, "aliases": aliases, **_typeset(grid, layout)})
    comments = [line for heading, sentences in notes.items() for line in _comment(heading, sentences)]
    template = "benchmark/leaderboard/templates/table.tex.j2"
    font = unicode_font(render_template(template, escape_latex, floats=floats, comments=[], paged=paged, font=""))
    return render_template(template, escape_latex, floats=floats, comments=comments, paged=paged, font=font)


def part_count(table: BoardTable, key_columns: int = 0) -> int:
    """Return into how many floats a table is split."""
    return len(_fitted(grid_of(table), 0 if table.is_transposed else key_columns))


def _with_citations(table: BoardTable, citations: Mapping[str, str]) -> BoardTable:
    lines = (
        line._replace(title=Cited(line.title, citations[line.title])) if line.title in citations else line
        for line in table.lines
    )
    return replace(table, lines=tuple(lines))


def label_of(name: str) -> str:
    """Return the label for the name of a table, such as tab:reds4-bi."""
    return f"tab:{re.sub('[^A-Za-z0-9]+', '-', name).strip('-') or 1}"


def _new_label(stem: str, taken: set[str]) -> Markup:
    """Return a label, with a number if it is `taken`."""
    label = stem
    number = 1
    while label in taken:
        number += 1
        label = f"{stem}-{number}"
    taken.add(label)
    return Markup(label)


def _comment(heading: str, sentences: Sequence[str]) -> Iterator[Markup]:
    """Yield lines of a comment. No text can end it, because all line breaks become spaces."""
    for indent, text in (("", f"{heading}:"), *(("- ", f"{sentence}.") for sentence in sentences)):
        printable = "".join(char if char.isprintable() else " " for char in text)
        lines = textwrap.wrap(printable, 118, initial_indent=indent, subsequent_indent="  ", break_on_hyphens=False)
        yield from (Markup(f"% {line}") for line in lines)


def _fitted(grid: Grid, key_columns: int) -> list[tuple[Grid, _Layout]]:
    """Return a grid with its layout, or its parts if it is too tall or too wide."""
    labels = _label_widths(grid)
    height = sum(len(lines_of(row.labels[-1], labels[-1])) for row in grid.rows)
    if height > MAX_LINES and len(grid.rows) > 1:
        return [part for half in _split_rows(grid) for part in _fitted(half, key_columns)]
    for layout in _LAYOUTS:
        if layout.holds([*labels, *_column_widths(grid, layout)]):
            return [(grid, layout)]
    columns = range(key_columns, len(grid.heads))
    if len(columns) < 2:
        return [(grid, _LAYOUTS[-1])]
    starts = [index for index in columns[1:] if grid.datasets[index] != grid.datasets[index - 1]] or columns[1:]
    middle = min((index - key_columns for index in starts), key=lambda size: abs(size - math.ceil(len(columns) / 2)))
    halves = [_with_columns(grid, [*range(key_columns), *half]) for half in (columns[:middle], columns[middle:])]
    return [part for half in halves for part in _fitted(half, key_columns)]


def _split_rows(grid: Grid) -> tuple[Grid, Grid]:
    """Split a grid between the groups nearest to its middle. A single group is split, and its label repeated."""
    starts = [index for index, row in enumerate(grid.rows) if index and row.starts_group] or [len(grid.rows) // 2]
    middle = min(starts, key=lambda index: abs(2 * index - len(grid.rows)))
    first = grid.rows[middle]
    labels = [first.labels[0] or grid.rows[0].labels[0], *first.labels[1:]]
    rest = [first._replace(labels=labels, starts_group=True), *grid.rows[middle + 1 :]]
    return grid._replace(rows=grid.rows[:middle]), grid._replace(rows=rest)


def _with_columns(grid: Grid, columns: Sequence[int]) -> Grid:
    rows = [row._replace(cells=[row.cells[index] for index in columns]) for row in grid.rows]
    heads, datasets = ([texts[index] for index in columns] for texts in (grid.heads, grid.datasets))
    return Grid(grid.corner, heads, rows, datasets)


def _label_widths(grid: Grid) -> list[float]:
    widths = []
    for index, heading in enumerate(grid.corner):
        texts = [heading, *(row.labels[index] for row in grid.rows)]
        widths.append(max(min(max(map(width_of, texts)), _MAX_LABEL[heading]), *map(min_width, texts)))
    return widths


def _column_widths(grid: Grid, layout: _Layout) -> list[float]:
    """Return the width of each column of cells."""
    widths = []
    for index, head in enumerate(grid.heads):
        needed = _LINE * len(lines_of(head, _rotated_length(head))) if layout.is_rotated else _upright_width(head)
        widths.append(max([needed, *(_cell_width(row.cells[index]) for row in grid.rows)]))
    for dataset, span in _spans(grid):
        widths[span[-1]] += max(0, _upright_width(dataset) - _span_width(widths, span))
    return widths


def _upright_width(head: str) -> float:
    """Return about the least width in which a heading takes `_HEAD_LINES` lines."""
    widths = itertools.count(max(min_width(head), width_of(head) / 2.5), 0.5)
    return next(width for width in widths if len(lines_of(head, width)) <= _HEAD_LINES)


def _spans(grid: Grid) -> Iterator[tuple[str, list[int]]]:
    """Yield each dataset of the heading with its columns."""
    for dataset, span in itertools.groupby(range(len(grid.heads)), grid.datasets.__getitem__):
        yield dataset, list(span)


def _span_width(widths: Sequence[float], span: Sequence[int]) -> float:
    return sum(widths[index] + _GAP for index in span) - _GAP


def _cell_width(cell: GridCell) -> float:
    """Return the width of a cell without the mark that hangs into the gap."""
    marks = sum(len(part.sign) for part in cell) - bool(cell[0].sign and len(cell) == 1)
    return width_of("/".join(part.text for part in cell)) + 0.55 * marks


def _rotated_length(head: str) -> float:
    """Return the length of the lines of a rotated heading, which has three of them unless it is very long."""
    shortest, longest = _ROTATED_HEAD
    return min(max(shortest, width_of(head) / 2.4), longest)


def _typeset(grid: Grid, layout: _Layout) -> dict[str, object]:
    """Return the variables of one float in table.tex.j2."""
    label_widths, widths = _label_widths(grid), _column_widths(grid, layout)
    unbroken = list(map(max, widths, map(width_of, grid.heads)))
    widths = unbroken if layout.points <= PAGE_POINTS and layout.holds([*label_widths, *unbroken]) else widths
    heads = [_head(text, width, layout) for text, width in zip(grid.heads, widths, strict=True)]
    rows = []
    for index, row in enumerate(grid.rows):
        labels = list(map(latex_text.label, row.labels, label_widths))
        height = len(lines_of(row.labels[0], label_widths[0]))
        below = grid.rows[index + 1 : index + height]
        if below and len(below) + 1 == height and not any(other.labels[0] or other.starts_group for other in below):
            labels[0] = rf"\smash{{{labels[0]}}}"  # a dataset's title runs on beside its next metrics
        rows.append((row.starts_group, Markup(" & ".join([*labels, *map(latex_cell, row.cells)]))))
    has_plain_columns = grid.corner == ["Method"] and all(len(cell) == 1 for row in grid.rows for cell in row.cells)
    return {
        "environment": Markup(layout.environment),
        "font": _FONT_SIZES[layout.font_size],
        "columns": "l" * len(grid.corner) + ("r" if has_plain_columns else "c") * len(heads),
        "datasets": _dataset_heading(grid, widths),
        "header": Markup(" & ".join([*grid.corner, *heads])),
        "rows": rows,
    }


def _dataset_heading(grid: Grid, widths: Sequence[float]) -> list[Markup]:
    """Return the row with the datasets above their columns, and its rules; nothing if it would be empty."""
    cells, rules = [""] * len(grid.corner), []
    for dataset, span in _spans(grid):
        if dataset:
            title = latex_text.heading(dataset, _span_width(widths, span))
            cells.append(rf"\multicolumn{{{len(span)}}}{{c}}{{{title}}}")
            first = len(grid.corner) + span[0] + 1
            rules.append(rf"\cmidrule(lr){{{first}-{first + len(span) - 1}}}")
        else:
            cells += [""] * len(span)
    return [Markup(" & ".join(cells) + r" \\"), Markup("".join(rules))] if rules else []


def _head(text: str, width: float, layout: _Layout) -> str:
    if layout.is_rotated:
        return rf"\rotatebox{{90}}{{{latex_text.heading(text, _rotated_length(text), 'l')}}}"
    return latex_text.heading(text, width)


def latex_cell(cell: GridCell) -> Markup:
    """Return a cell in LaTeX. The last mark of a single value hangs into the gap, which leaves the digits aligned."""
    first, *others = cell[:1] if is_blank(cell) else cell
    if others or not first.sign:
        return Markup("/".join(_ranked(part) + escape_latex(part.sign) for part in (first, *others)))
    return Markup(rf"{_ranked(first)}{escape_latex(first.sign[:-1])}\rlap{{{escape_latex(first.sign[-1])}}}")


def _ranked(cell: TableCell) -> str:
    """Return a value: the best bold, the second underlined."""
    text = escape_latex(cell.text) or "--"
    if cell.best:
        return rf"\textbf{{{text}}}"
    return rf"\underline{{{text}}}" if cell.second else text
