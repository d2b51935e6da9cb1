"""Format the tables of methods, of the leaderboard and of papers, as Markdown and LaTeX."""

from collections.abc import Callable, Iterator

from markupsafe import Markup

from oasis.files.markdown import markdown_table
from oasis.report.board.cells import BoardTable, Line, TableCell, legend
from oasis.report.escaping import escape_latex, escape_markdown


def full_caption(table: BoardTable) -> str:
    """Return all that is to be said about a table that stands alone, as in a paper."""
    definitions = [*_metric_definitions(table), *table.cost_units]
    return _sentences([*table.caveats, *table.remarks, *definitions, *legend([table])])


def _metric_definitions(table: BoardTable) -> Iterator[str]:
    """Yield the variant and the unit of each metric that is shown. Papers give different ones the same name."""
    for column in table.columns:
        if column.main and column.measure:
            variant = column.key if column.key != column.name else ""
            if definition := ", ".join(filter(None, (variant, column.unit))):
                yield f"{column.name} is {definition}"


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
