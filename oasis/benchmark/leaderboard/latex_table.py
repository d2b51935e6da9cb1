"""Typeset tables of methods for a two-column paper, with only the packages booktabs and graphicx.

A table gets the first layout in which it fits, judged by a generous estimate of the width of its text. One that fits
in none is split. If the estimate was too low after all, LaTeX scales the table down to the line.
"""

import math
import re
import textwrap
import unicodedata
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from markupsafe import Markup

from oasis.benchmark.leaderboard.cells import BoardTable, TableCell, legend
from oasis.benchmark.leaderboard.table_formats import Grid, grid_of
from oasis.core.pages.escaping import escape_latex
from oasis.core.pages.html import render_template

COLUMN_POINTS, PAGE_POINTS = 229, 490
"""The widths of one column and of both, in the common styles of conferences."""
MAX_LINES = 50
"""The most lines of text in one float."""
CITATION = r"([A-Za-z0-9_:./+-]+(,[A-Za-z0-9_:./+-]+)*)?"
"""BibTeX keys, which can hold no LaTeX."""
_FONT_SIZES = {9: "small", 8: "footnotesize", 7: "scriptsize"}
_LONGEST_WORD = 14
"""Longer words may be broken, preferably after punctuation."""
# Lengths in em:
_GAP = 0.9
_LINE = 1.2
_MAX_LABEL = {"Dataset": 7.0, "Metric": 14.0, "Method": 16.0}
_MAX_PIECE = 9.0
_ROTATED_HEAD = 9.0, 20.0


class _Layout(NamedTuple):
    points: int
    font_size: int
    is_rotated: bool = False

    @property
    def environment(self) -> str:
        return "table" if self.points == COLUMN_POINTS else "table*"


_LAYOUTS = (
    *(_Layout(COLUMN_POINTS, size) for size in (9, 8)),
    *(_Layout(PAGE_POINTS, size) for size in (9, 8, 7)),
    _Layout(PAGE_POINTS, 8, is_rotated=True),
    _Layout(round(1.1 * PAGE_POINTS), 7, is_rotated=True),  # scaled down, its text still has 6 points
)


class Float(NamedTuple):
    """A table with its caption and labels. It gets any but the first label only if no earlier table of a paper has.

    If it is split, each part repeats the first `key_columns`, and the later ones explain the `marks`, which by
    default are the table's legend.
    """

    table: BoardTable
    caption: str
    labels: Sequence[str]
    key_columns: int = 0
    marks: Sequence[str] | None = None


class _Cited(str):
    """The title of a method with a citation. As a text, it is about as wide as both together."""

    plain: str
    key: str

    def __new__(cls, title: str, key: str) -> "_Cited":
        cited = super().__new__(cls, f"{title}\N{NO-BREAK SPACE}[00]")
        cited.plain, cited.key = title, key
        return cited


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
        parts = _fitted(grid_of(_with_citations(table, citations or {})), key_columns)
        for number, (grid, layout) in enumerate(parts):
            label, *aliases = (_new_label(name, taken) for name in (names[:1] if number else names))
            text = continued if number else caption
            floats.append({"caption": text, "label": label, "aliases": aliases, **_typeset(grid, layout)})
    comments = [line for heading, sentences in notes.items() for line in _comment(heading, sentences)]
    return render_template(
        "benchmark/leaderboard/templates/table.tex.j2", escape_latex, floats=floats, comments=comments, paged=paged
    )


def _with_citations(table: BoardTable, citations: Mapping[str, str]) -> BoardTable:
    lines = (
        line._replace(title=_Cited(line.title, citations[line.title])) if line.title in citations else line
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
    height = sum(max(map(_line_count, row.labels[-1:], labels[-1:])) for row in grid.rows)
    if height > MAX_LINES and len(grid.rows) > 1:
        return [part for half in _split_rows(grid) for part in _fitted(half, key_columns)]
    for layout in _LAYOUTS:
        widths = [*labels, *_column_widths(grid, layout)]
        if (sum(widths) + _GAP * len(widths)) * layout.font_size <= layout.points:
            return [(grid, layout)]
    columns = range(key_columns, len(grid.heads))
    if len(columns) < 2:
        return [(grid, _LAYOUTS[-1])]
    middle = math.ceil(len(columns) / 2)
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
    return Grid(grid.corner, [grid.heads[index] for index in columns], rows)


def _label_widths(grid: Grid) -> list[float]:
    widths = []
    for index, heading in enumerate(grid.corner):
        texts = [heading, *(row.labels[index] for row in grid.rows)]
        widths.append(max(min(max(map(_width, texts)), _MAX_LABEL[heading]), *map(_widest_word, texts)))
    return widths


def _column_widths(grid: Grid, layout: _Layout) -> list[float]:
    """Return the width of each column of cells. A heading takes at most about three lines, unless it is rotated."""
    widths = []
    for index, head in enumerate(grid.heads):
        needed = max(_widest_word(head), _width(head) / 2.5)
        if layout.is_rotated:
            needed = _LINE * _line_count(head, _rotated_length(head))
        widths.append(
            max([needed, *(_width(row.cells[index].text) + _marks_width(row.cells[index]) for row in grid.rows)])
        )
    return widths


def _marks_width(cell: TableCell) -> float:
    """Return the width of a cell's marks but the last, which hangs into the gap."""
    return 0.55 * len(cell.sign[:-1])


def _rotated_length(head: str) -> float:
    """Return the length of the lines of a rotated heading, which has three of them unless it is very long."""
    shortest, longest = _ROTATED_HEAD
    return min(max(shortest, _width(head) / 2.4), longest)


def _width(text: str) -> float:
    """Return an upper estimate of the width of a text in em, for Computer Modern and narrower fonts."""
    classes = {r"[MWmw@%&#↑↓→±≈]": 1.0, r"[A-Z]": 0.82, r"[iljft.,:;()' -]": 0.38, r"[ -ÿ−§]": 0.58}  # noqa: RUF001
    letters = [char for char in unicodedata.normalize("NFD", text) if not unicodedata.combining(char)]
    widths = (next((width for chars, width in classes.items() if re.match(chars, char)), 1.0) for char in letters)
    return sum(widths) + 4.5 * escape_latex(text).count("U+")


def _pieces(word: str) -> list[str]:
    """Return the parts of a word between which a line may break."""
    if len(word.strip()) <= _LONGEST_WORD and _width(word) <= _MAX_PIECE:
        return [word]
    return re.findall(r"[ -ÿ]{1,10}?[-_/.]|[ -ÿ]{1,8}|.", unicodedata.normalize("NFC", word))


def _words(text: str) -> list[str]:
    """Split a text where TeX breaks by itself, and before the arrow of a heading. Nothing is left out."""
    return re.split(r"(?<=\w-)(?=\w)|(?= )", re.sub(r"\s(?=[↑↓→])", " ", text))


def _widest_word(text: str) -> float:
    return max((_width(piece) for word in _words(text) for piece in _pieces(word)), default=0)


def _line_count(text: str, width: float) -> int:
    return 1 if _width(text) <= width else math.ceil(1.2 * _width(text) / width)


def _boxed(text: str, width: float, position: str, alignment: str) -> str:
    """Return escaped text, in a paragraph of its own if it is wider than `width`."""
    plain, citation = (text.plain, rf"\ \cite{{{text.key}}}") if isinstance(text, _Cited) else (text, "")
    if _width(text) <= width:
        return f"{escape_latex(plain)}{citation}"
    words = (r"\allowbreak{}".join(map(escape_latex, _pieces(word))) for word in _words(plain))
    return rf"\parbox[{position}]{{{width + 0.05:.1f}em}}{{\{alignment}\strut {''.join(words)}{citation}\strut}}"


def _typeset(grid: Grid, layout: _Layout) -> dict[str, object]:
    """Return the variables of one float in table.tex.j2."""
    label_widths = _label_widths(grid)
    heads = [_head(text, width, layout) for text, width in zip(grid.heads, _column_widths(grid, layout), strict=True)]
    rows = []
    for index, row in enumerate(grid.rows):
        labels = [_boxed(text, width, "t", "raggedright") for text, width in zip(row.labels, label_widths, strict=True)]
        below = grid.rows[index + 1 : index + _line_count(row.labels[0], label_widths[0])]
        has_enough_rows = len(below) + 1 == _line_count(row.labels[0], label_widths[0])
        if below and has_enough_rows and not any(other.labels[0] for other in below):
            labels[0] = rf"\smash{{{labels[0]}}}"  # a dataset's title runs on beside its next metrics
        rows.append((row.starts_group, Markup(" & ".join([*labels, *map(latex_cell, row.cells)]))))
    return {
        "environment": Markup(layout.environment),
        "font": _FONT_SIZES[layout.font_size],
        "columns": "l" * len(grid.corner) + ("c" if len(grid.corner) > 1 else "r") * len(heads),
        "header": Markup(" & ".join([*grid.corner, *heads])),
        "rows": rows,
    }


def _head(text: str, width: float, layout: _Layout) -> str:
    if layout.is_rotated:
        return rf"\rotatebox{{90}}{{{_boxed(text, _rotated_length(text), 'c', 'raggedright')}}}"
    return _boxed(text, width, "b", "centering")


def latex_cell(cell: TableCell) -> Markup:
    """Return a cell in LaTeX: the best bold, the second underlined. Its marks leave the digits aligned."""
    text = str(escape_latex(cell.text)) or "--"
    if cell.best or cell.second:
        text = rf"\textbf{{{text}}}" if cell.best else rf"\underline{{{text}}}"
    if cell.sign:  # only one mark fits between two columns
        text += rf"{escape_latex(cell.sign[:-1])}\rlap{{{escape_latex(cell.sign[-1])}}}"
    return Markup(text)
