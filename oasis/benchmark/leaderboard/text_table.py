"""A table of methods for a terminal. Its cells hold only numbers; what other formats mark, sentences below it say."""

import itertools
import shutil
import textwrap
from collections import defaultdict
from collections.abc import Iterator, Sequence

from oasis.benchmark.leaderboard.cells import (
    BUSY,
    NOT_SIGNIFICANT,
    SIGNS,
    TEST,
    UNDECIDED,
    UNTESTED,
    BoardTable,
    TableCell,
)
from oasis.benchmark.leaderboard.table_formats import grid_of
from oasis.core.files.tables import align_columns

DEFAULT_WIDTH = 120
"""The width for files and pipes, and the most that sentences use."""
CAPTION_LINES = 4
MIN_LABEL, MAX_LABEL = 12, 50
_LEADS = {
    "": "Best",
    NOT_SIGNIFICANT: f"Best, but not significantly ({TEST} over clips, 5 %)",
    UNTESTED: "Best, with too few clips for a significance test",
    UNDECIDED: "Best in the sample, which is too small to be sure",
}
_NUMBERS = {
    "±": "The number after ± is the 95 % bound of the sampling error",
    "≈": "A number after ≈ is an estimate that has no error bound",
}
_Texts = list[list[str]]
"""Rows of cells. The first row has the headings, and the first column the labels."""


def text_board(table: BoardTable, width: int | None = None) -> str:
    """Return a table above its warnings and its best methods. By default it fits the width of the terminal."""
    width = max(width or shutil.get_terminal_size((DEFAULT_WIDTH, 0)).columns, 40)
    corner, heads, rows, _ = grid_of(table)
    texts = [[*corner, *heads], *([*row.labels, *(cell.text or "-" for (cell,) in row.cells)] for row in rows)]
    prose = min(width, DEFAULT_WIDTH)
    notes = (line for note in _notes(table) for line in textwrap.wrap(f"{note}.", prose, break_on_hyphens=False))
    lines = [*textwrap.wrap(table.title, prose), *_fitted(texts, width), *_fitted_caption(table, prose), *notes]
    return "\n".join(lines).replace("\N{NO-BREAK SPACE}", " ")


def _fitted(texts: _Texts, width: int) -> list[str]:
    """Return the shortest layout that fits, with a row or a column for each method, or else a paragraph for each."""
    turned = [list(row) for row in zip(*texts, strict=True)]
    turned[0][0] = ""
    options = itertools.product((False, True), (texts, turned), (MAX_LABEL, 2 * MIN_LABEL, MIN_LABEL, 8))
    layouts = (_layout(rows, head_width, is_stacked=is_stacked) for is_stacked, rows, head_width in options)
    fitting = [lines for lines in layouts if max(map(len, lines)) <= width]
    return min(fitting, key=len) if fitting else list(_paragraphs(texts, width))


def _layout(rows: _Texts, head_width: int, *, is_stacked: bool) -> list[str]:
    """Align some rows under wrapped headings. If `is_stacked`, long labels wrap, and errors go under their values."""
    heads, *body = rows
    lines = _side_by_side([_wrapped(head, head_width) for head in heads])
    for label, *cells in body:
        parts = [_parts(cell) if is_stacked else [cell] for cell in cells]
        lines += _side_by_side([_wrapped(label, 2 * MIN_LABEL if is_stacked else MAX_LABEL), *parts])
    return align_columns(lines, right=True)


def _parts(cell: str) -> list[str]:
    """Split a cell before its error or its number of clips."""
    return cell.replace(" ±", "\n±").replace(" (", "\n(").split("\n")


def _side_by_side(cells: Sequence[Sequence[str]]) -> _Texts:
    return [list(line) for line in itertools.zip_longest(*cells, fillvalue="")]


def _wrapped(text: str, width: int) -> list[str]:
    return textwrap.wrap(_shortened(text), width, break_long_words=False) or [""]


def _paragraphs(texts: _Texts, width: int) -> Iterator[str]:
    (_, *heads), *body = texts
    for title, *cells in body:
        values = (f"{head} {cell}".replace(" ", "\N{NO-BREAK SPACE}") for head, cell in zip(heads, cells, strict=True))
        yield from textwrap.wrap(
            f"{_shortened(title)}: {', '.join(values)}", width, subsequent_indent="    ", break_on_hyphens=False
        )


def _shortened(label: str) -> str:
    """Leave out the middle of a long label, because the names of checkpoints differ at their ends."""
    return label if len(label) <= MAX_LABEL else f"{label[: MAX_LABEL // 2]}…{label[1 - MAX_LABEL // 2 :]}"


def _notes(table: BoardTable) -> Iterator[str]:
    """Yield which method is best in which columns, which costs are in doubt, and what ±, ≈ and the memory mean."""
    cells: list[tuple[str, str, TableCell]] = [
        (_shortened(line.title), column.name, cell)
        for line in table.lines
        for column, cell in zip(table.columns, line.cells, strict=True)
    ]
    for sign, start in _LEADS.items():
        columns = defaultdict[str, list[str]](list)
        for title, name, cell in cells:
            if cell.best and sign == next((mark for mark in cell.sign if mark in _LEADS), ""):
                columns[title].append(name)
        if columns:
            yield f"{start}: " + "; ".join(f"{title} in {', '.join(won)}" for title, won in columns.items())
    if titles := dict.fromkeys(title for title, _, cell in cells if BUSY in cell.sign):
        yield f"{SIGNS[BUSY]}: {'; '.join(titles)}"
    if meanings := [text for sign, text in _NUMBERS.items() if any(sign in cell.text for _, _, cell in cells)]:
        yield ". ".join(meanings)
    yield from table.other_means
    yield from table.cost_settings


def _fitted_caption(table: BoardTable, width: int) -> list[str]:
    """Return the warnings, cut if need be, and as many whole sentences after them as fit."""
    wrapper = textwrap.TextWrapper(width, break_on_hyphens=False, max_lines=CAPTION_LINES * DEFAULT_WIDTH // width)
    wrapper.placeholder = " … (more in index.html)"
    sentences = [f"{sentence}." for sentence in table.caption]
    while len(sentences) > max(1, len(table.warnings)) and "…" in wrapper.fill(" ".join(sentences)):
        sentences.pop()
    return wrapper.wrap(" ".join(sentences))
