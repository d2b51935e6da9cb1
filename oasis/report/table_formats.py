"""Format the tables of methods, of the leaderboard and of papers, as text, Markdown and LaTeX."""

import textwrap
from collections.abc import Callable, Iterator

from markupsafe import Markup

from oasis.files.markdown import markdown_table
from oasis.files.tables import align_columns
from oasis.report.board.cells import BoardTable, Line, TableCell, legend
from oasis.report.escaping import escape_latex, escape_markdown

TERMINAL_WIDTH = 120
TERMINAL_CAPTION_LINES = 4
MAX_LABEL = 50


def full_caption(table: BoardTable) -> str:
    """Return all that is to be said about a table that stands alone, as in a paper."""
    return _sentences([*table.caveats, *table.remarks, *legend([table])])


def text_board(table: BoardTable) -> str:
    """Return a table for a terminal, above its warnings and its legend."""
    marks = textwrap.wrap("   ".join(legend([table], best="* best", second="")), TERMINAL_WIDTH)
    caption = _fitted_caption(table, TERMINAL_CAPTION_LINES - len(marks))
    blocks = min((list(_text_blocks(table, heading_lines)) for heading_lines in (1, 2)), key=len)
    lines = [*textwrap.wrap(table.title, TERMINAL_WIDTH), "\n\n".join(blocks), *caption, *marks]
    return "\n".join(lines).replace("\N{NO-BREAK SPACE}", " ")


def _text_blocks(table: BoardTable, heading_lines: int) -> Iterator[str]:
    """Yield the columns in as many blocks as the terminal's width needs."""
    titles = [*_heading("Method", heading_lines), *(_shortened(line.title) for line in table.lines)]
    block = [titles]
    for index, column in enumerate(table.columns):
        cells = [line.cells[index] for line in table.lines]
        texts = [*_heading(column.head, heading_lines), *(cell.text or "-" for cell in cells)]
        marks = [""] * heading_lines + ["*" * cell.best + cell.sign for cell in cells]
        marked = [text + mark.ljust(max(map(len, marks))) for text, mark in zip(texts, marks, strict=True)]
        if max(map(len, _aligned([*block, marked]))) > TERMINAL_WIDTH:
            yield "\n".join(_aligned(block))
            block = [titles]
        block.append(marked)
    yield "\n".join(_aligned(block))


def _heading(text: str, lines: int) -> list[str]:
    parts = _shortened(text).split(" ", lines - 1)
    return parts + [""] * (lines - len(parts))


def _aligned(columns: list[list[str]]) -> list[str]:
    return align_columns(zip(*columns, strict=True), right=True)


def _shortened(label: str) -> str:
    """Leave out the middle of a long label, because the names of checkpoints differ at their ends."""
    return label if len(label) <= MAX_LABEL else f"{label[: MAX_LABEL // 2]}…{label[1 - MAX_LABEL // 2 :]}"


def _fitted_caption(table: BoardTable, max_lines: int) -> list[str]:
    """Return the warnings, cut if need be, and as many whole sentences after them as fit."""
    wrapper = textwrap.TextWrapper(TERMINAL_WIDTH, break_on_hyphens=False, max_lines=max_lines)
    wrapper.placeholder = " … (more in index.html)"
    sentences = table.caption
    while len(sentences) > max(1, len(table.warnings)) and "…" in wrapper.fill(_sentences(sentences)):
        sentences.pop()
    return wrapper.wrap(_sentences(sentences))


def _sentences(texts: list[str]) -> str:
    return " ".join(f"{text}." for text in texts)


def markdown_board(table: BoardTable, format_title: Callable[[Line], str]) -> Markup:
    """Return the main columns of a table in Markdown. `format_title` returns the first cell of a row, escaped."""
    indices = table.main_indices
    header = ["Method", *(escape_markdown(table.columns[index].head) for index in indices)]
    rows = [[format_title(line), *(markdown_cell(line.cells[index]) for index in indices)] for line in table.lines]
    return Markup(markdown_table(header, rows, "lr") + "\n")


def markdown_cell(cell: TableCell) -> Markup:
    """Return a cell in Markdown: the best bold, the second underlined."""
    if cell.gap:
        return Markup(f"*{cell.gap}*")
    form = _form_of_rank(cell, best="**{}**", second="<ins>{}</ins>")
    return Markup(form.format(escape_markdown(cell.text)) + cell.sign)


def latex_cell(cell: TableCell) -> Markup:
    """Return a cell in LaTeX: the best bold, the second underlined."""
    form = _form_of_rank(cell, best=r"\textbf{{{}}}", second=r"\underline{{{}}}")
    sign = rf"\rlap{{{escape_latex(cell.sign)}}}" if cell.sign else ""
    return Markup(form.format(escape_latex(cell.text) or "--") + sign)


def _form_of_rank(cell: TableCell, *, best: str, second: str) -> str:
    if cell.best:
        return best
    return second if cell.second else "{}"
