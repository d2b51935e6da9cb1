"""The tables of a paper: the scores on all datasets in one table, and the costs in another."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from oasis.benchmark.leaderboard import captions
from oasis.benchmark.leaderboard.arrangement import COST_NAMES, arranged
from oasis.benchmark.leaderboard.cells import COSTS, BoardTable
from oasis.benchmark.leaderboard.latex_table import Float, label_of, latex_file
from oasis.benchmark.leaderboard.measured import measured_tables
from oasis.benchmark.leaderboard.reported_rows import ReportedRow, with_reported
from oasis.benchmark.leaderboard.rows import Rows
from oasis.benchmark.leaderboard.table_formats import markdown_board
from oasis.benchmark.leaderboard.text_table import text_board
from oasis.core.pages.escaping import escape_markdown
from oasis.core.pages.html import render_template

SCORES_TABLE = BoardTable(name="bench-scores", title="Quantitative comparison")
COSTS_TABLE = BoardTable(name="bench-costs", title="Computational cost")
"""The two tables of several datasets, before they are filled. Their LaTeX labels are made from their names."""


def paper_tables(rows: Rows, *, order: Sequence[str] = (), reported: Sequence[ReportedRow] = ()) -> list[BoardTable]:
    """Return the leaderboard's table of each dataset, with the methods in an author's order.

    Args:
        rows: The results.
        order: Method names in the order of the lines. Other methods follow, the best first.
        reported: Results from other papers, which come first.

    Returns:
        The tables. Those of datasets without ground truth come last.
    """
    ranks = {name: index for index, name in enumerate(order)}
    tables = []
    for table in sorted(measured_tables(rows), key=_lacks_ground_truth):
        lines = sorted(table.lines, key=lambda line: ranks.get(line.method, len(ranks)))
        tables.append(with_reported(replace(table, lines=tuple(lines)), reported))
    return tables


def _lacks_ground_truth(table: BoardTable) -> bool:
    return not any(column.measure and column.measure.needs_gt for column in table.columns)


def printed_tables(tables: Sequence[BoardTable]) -> list[BoardTable]:
    """Return what a paper prints: the table of a single dataset, or else one of all scores and one of the costs."""
    if len(tables) < 2:
        return list(tables)
    return [table for table in (score_table(tables), cost_table(tables)) if table.columns]


def score_table(tables: Sequence[BoardTable], columns: Sequence[str] = ()) -> BoardTable:
    """Return the `arranged` table of some datasets. By default it has all scores, and for one dataset its costs."""
    if len(tables) == 1:
        return arranged(tables[0], tables, columns) if columns else tables[0]
    return arranged(SCORES_TABLE, tables if columns else list(map(_without_costs, tables)), columns)


def _without_costs(table: BoardTable) -> BoardTable:
    columns = [(column, cells) for column, cells in table.columns_with_cells() if column.key not in COSTS]
    return table.filled_with(table.lines_by_key(), columns)


def cost_table(tables: Sequence[BoardTable]) -> BoardTable:
    """Return the costs of the methods of some datasets, without the reported methods that have none."""
    return arranged(COSTS_TABLE, tables, COST_NAMES)


def as_text(boards: Sequence[BoardTable]) -> str:
    """Return the tables of some datasets for a terminal. Several datasets share one table of costs."""
    if len(boards) > 1 and (costs := cost_table(boards)).columns:
        boards = [*map(_without_costs, boards), costs]
    return "\n\n".join(map(text_board, boards))


def as_markdown(boards: Sequence[BoardTable]) -> str:
    """Return the `printed_tables` of some datasets in Markdown, and their notes."""
    captioned = [(table, captions.paper_caption(table, boards)) for table in printed_tables(boards)]
    return markdown_file(captioned, captions.notes_by_tables(boards))


def markdown_file(captioned: Sequence[tuple[BoardTable, str]], notes: Mapping[str, Sequence[str]]) -> str:
    """Return tables with their captions in Markdown, followed by some notes."""
    return render_template(
        "benchmark/leaderboard/templates/table.md.j2",
        escape_markdown,
        tables=captioned,
        board=markdown_board,
        notes=notes,
    )


def as_latex(boards: Sequence[BoardTable]) -> str:
    r"""Return the `printed_tables` in a file that compiles alone and that a paper can `\input`.

    The first table has the label of every dataset, such as tab:reds4-bi. The notes are comments.
    """
    floats: list[Float] = []
    for table in printed_tables(boards):
        others = [] if floats or len(boards) == 1 else [board.name for board in boards]
        floats.append(Float(table, captions.paper_caption(table, boards), list(map(label_of, [table.name, *others]))))
    return latex_file(floats, captions.notes_by_tables(boards))


WRITERS: dict[str, Callable[[Sequence[BoardTable]], str]] = {".tex": as_latex, ".md": as_markdown}
"""Table writers by file suffix. CSV files hold the underlying values instead; see `table_csv`."""
