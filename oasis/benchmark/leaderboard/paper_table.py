"""The tables of a paper: the scores on all datasets in one table, and the costs in another."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from oasis.benchmark.leaderboard import captions, datasets
from oasis.benchmark.leaderboard.cells import COSTS, BoardTable, ColumnWithCells, Line
from oasis.benchmark.leaderboard.latex_table import Float, label_of, latex_file
from oasis.benchmark.leaderboard.measured import measured_tables
from oasis.benchmark.leaderboard.reported_rows import ReportedRow, with_reported
from oasis.benchmark.leaderboard.rows import Rows
from oasis.benchmark.leaderboard.table_formats import markdown_board
from oasis.benchmark.leaderboard.text_table import text_board
from oasis.core.pages.escaping import escape_markdown
from oasis.core.pages.html import render_template

SCORES, COSTS_NAME = "bench-scores", "bench-costs"
"""The names of the two tables of several datasets, from which their LaTeX labels are made."""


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
    scores = [
        (column._replace(dataset=captions.dataset_label(table)), cells)
        for table in tables
        for column, cells in _score_columns(table)
    ]
    main = BoardTable(
        name=SCORES,
        title="Quantitative comparison",
        is_partial=any(table.is_partial for table in tables),
        ranks_reported_apart=any(table.ranks_reported_apart for table in tables),
    )
    return [table for table in (main.filled_with(_all_lines(tables), scores), cost_table(tables)) if table.columns]


def _score_columns(table: BoardTable) -> list[ColumnWithCells]:
    return [(column, cells) for column, cells in table.columns_with_cells() if column.key not in COSTS]


def cost_table(tables: Sequence[BoardTable]) -> BoardTable:
    """Return the costs of the methods of some datasets, without the reported methods that have none."""
    filled = [column for key in COSTS for column in _cost_columns(tables, key)]
    table = BoardTable(name=COSTS_NAME, title="Computational cost").filled_with(_all_lines(tables), filled)
    lines = [line for line in table.lines if not line.is_reported or any(cell.text for cell in line.cells)]
    return replace(table, lines=tuple(lines))


def _cost_columns(tables: Sequence[BoardTable], key: str) -> list[ColumnWithCells]:
    """Return one column of a cost, or one for each dataset if the cost or its protocol differs between them."""
    filled = [
        (table.dataset_title or datasets.title(table.name), column, cells)
        for table in tables
        for column, cells in table.columns_with_cells()
        if column.key == key
    ]
    known = [(method, cell) for _, _, cells in filled for method, cell in cells.items() if cell.text]
    texts = {(method, cell.text) for method, cell in known}
    if len(texts) > len(dict(known)) or len({column.basis for _, column, _ in filled if column.note}) > 1:
        return [(column._replace(name=f"{column.name} on {dataset}"), cells) for dataset, column, cells in filled]
    fullest_first = sorted(filled, key=lambda entry: -sum(bool(cell.text) for cell in entry[2].values()))
    return [(column, cells | dict(known)) for _, column, cells in fullest_first[:1]]


def _all_lines(tables: Sequence[BoardTable]) -> dict[Any, Line]:
    """Return the methods of all tables by their keys. Reported methods stay in front."""
    fullest_first = sorted(tables, key=lambda table: -len(table.lines))
    lines = {key: line for table in fullest_first for key, line in table.lines_by_key().items()}
    return dict(sorted(lines.items(), key=lambda item: not item[1].is_reported))


def as_text(boards: Sequence[BoardTable]) -> str:
    """Return the tables of some datasets for a terminal. Several datasets share one table of costs."""
    if len(boards) > 1 and (costs := cost_table(boards)).columns:
        boards = [*(table.filled_with(table.lines_by_key(), _score_columns(table)) for table in boards), costs]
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
