"""The main table, the table of costs and the author's further tables, together and in files of their own."""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from oasis.benchmark.leaderboard import captions, paper_table, table_csv
from oasis.benchmark.leaderboard.arrangement import COST_NAMES, arranged
from oasis.benchmark.leaderboard.cells import BoardTable
from oasis.benchmark.leaderboard.latex_table import Float, label_of, latex_file
from oasis.benchmark.paper.contents import Paper
from oasis.benchmark.paper.styling import Caption, caption_of, chosen_boards


class _Printed(NamedTuple):
    """A table as a paper has it, and the tables of the datasets that it is made of."""

    name: str
    table: BoardTable
    caption: Caption
    boards: Sequence[BoardTable]


def _printed(paper: Paper) -> list[_Printed]:
    """Return the tables that have any column."""
    printed = []
    for name, style in paper.request.tables.by_name.items():
        if name == "ablation":
            continue
        boards = chosen_boards(paper.boards(*paper.chosen(style.methods, f"tables.{name}")), style)
        if name == "costs":
            table = arranged(paper_table.COSTS_TABLE, boards, style.columns or COST_NAMES)
        else:
            table = paper_table.score_table(boards, style.columns)
        if table.columns:
            table = replace(table, methods_as=style.methods_as)
            caption = caption_of(captions.opening(table, boards), style, captions.explanations(table))
            printed.append(_Printed(name, table, caption, boards))
    return printed


def _together(paper: Paper) -> list[_Printed]:
    """Return the tables of table.tex and table.md: all, but that of the costs only if the main table lacks some."""
    printed = _printed(paper)
    keys = {one.name: {column.key for column in one.table.columns} for one in printed}
    return [one for one in printed if one.name != "costs" or not keys["costs"] <= keys.get("main", set())]


def _notes(printed: Sequence[_Printed]) -> dict[str, list[str]]:
    boards = {board.name: board for one in reversed(printed) for board in one.boards}
    order = dict.fromkeys(board.name for one in printed for board in one.boards)
    return captions.notes_by_tables([boards[name] for name in order])


def as_latex(paper: Paper) -> str:
    """Return table.tex. Its tables also answer to the labels of their datasets, unless an earlier table has these."""
    printed, floats = _together(paper), []
    for name, table, caption, boards in printed:
        aliases = {"main": [table.name, *(board.name for board in boards)], "costs": [table.name]}.get(name, [])
        floats.append(Float(table, caption.latex, [paper.label(name), *map(label_of, dict.fromkeys(aliases))]))
    return latex_file(floats, _notes(printed) or captions.notes_by_tables(paper.main_boards), citations=paper.citations)


def as_markdown(paper: Paper) -> str:
    """Return table.md."""
    printed = _together(paper)
    captioned = [(one.table, one.caption.text) for one in printed]
    return paper_table.markdown_file(captioned, _notes(printed) or captions.notes_by_tables(paper.main_boards))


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
        alone = [Float(table, caption.latex, [paper.label(name)])]
        texts[f"tables/{name}.tex"] = latex_file(alone, captions.notes_by_tables(boards), citations=paper.citations)
    return texts
