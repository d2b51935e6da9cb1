"""The main table and the table of costs, together and in files of their own."""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from oasis.benchmark.leaderboard import captions, paper_table, table_csv
from oasis.benchmark.leaderboard.cells import BoardTable
from oasis.benchmark.leaderboard.latex_table import Float, label_of, latex_file
from oasis.benchmark.paper.contents import Paper


class _Printed(NamedTuple):
    """A table as a paper has it, and the tables of the datasets that it is made of."""

    name: str
    table: BoardTable
    caption: str
    boards: Sequence[BoardTable]


def _printed(paper: Paper) -> list[_Printed]:
    """Return the main table, and that of the costs if any is known."""
    styles = paper.request.tables
    main = paper.main_boards
    of_costs = paper.boards(*paper.chosen(styles.costs.methods, "tables.costs"))
    tables = [("main", table, main) for table in paper_table.printed_tables(main)[:1]]
    if (costs := paper_table.cost_table(of_costs)).columns:
        tables.append(("costs", costs, of_costs))
    return [
        _Printed(name, table, _caption(table, boards, getattr(styles, name).caption), boards)
        for name, table, boards in tables
    ]


def _caption(table: BoardTable, boards: Sequence[BoardTable], opening: str) -> str:
    """Return a caption that begins with the user's words, if there are any. It always explains the marks."""
    return captions.paper_caption(replace(table, title=opening.strip().rstrip(".")) if opening else table, boards)


def _together(paper: Paper) -> list[_Printed]:
    """Return the tables of table.tex and table.md. With one dataset, the main table has the costs too."""
    return _printed(paper)[: 1 if len(paper.main_boards) == 1 else None]


def as_latex(paper: Paper) -> str:
    """Return table.tex. Its tables also answer to the labels of their datasets, unless an earlier table has these."""
    floats = []
    for name, table, caption, boards in _together(paper):
        aliases = [table.name, *(board.name for board in boards if name == "main")]
        floats.append(Float(table, caption, [paper.label(name), *map(label_of, dict.fromkeys(aliases))]))
    return latex_file(floats, captions.notes_by_tables(paper.main_boards), citations=paper.citations)


def as_markdown(paper: Paper) -> str:
    """Return table.md."""
    captioned = [(printed.table, printed.caption) for printed in _together(paper)]
    return paper_table.markdown_file(captioned, captions.notes_by_tables(paper.main_boards))


def as_csv(paper: Paper) -> str:
    """Return table.csv, which has the scores of all rows."""
    return table_csv.as_csv(paper.rows, value_tables(paper))


def value_tables(paper: Paper) -> list[BoardTable]:
    """Return the tables that give the printed values of all rows. Only those of the main table have marks."""
    shown = {row.name for row in paper.chosen((), "")[0]}
    others = [row for row in paper.selection.rows if row.name not in shown]
    return [*map(_without_ranks, paper.boards(others) if others else ()), *paper.main_boards]


def _without_ranks(board: BoardTable) -> BoardTable:
    """Return a table in which no value is marked as the best or the second."""
    cells = ([cell._replace(best=False, second=False) for cell in line.cells] for line in board.lines)
    lines = (line._replace(cells=tuple(own)) for line, own in zip(board.lines, cells, strict=True))
    return replace(board, lines=tuple(lines))


WRITERS = {".tex": as_latex, ".md": as_markdown, ".csv": as_csv}
"""The writers of the tables by file suffix."""


def table_files(paper: Paper) -> dict[str, str]:
    """Return the text of each file, by its path in the folder."""
    texts = {f"table{suffix}": write(paper) for suffix, write in WRITERS.items()}
    for name, table, caption, boards in _printed(paper):
        alone = [Float(table, caption, [paper.label(name)])]
        texts[f"tables/{name}.tex"] = latex_file(alone, captions.notes_by_tables(boards), citations=paper.citations)
    return texts
