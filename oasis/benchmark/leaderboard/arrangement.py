"""Arrange the tables of several datasets in one, with the columns that an author chose."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Any

from oasis.benchmark.leaderboard import captions, datasets
from oasis.benchmark.leaderboard.cells import (
    COSTS,
    FRAGMENT,
    OF_METHODS,
    PSNR_TO_DENSE,
    BoardTable,
    Column,
    ColumnWithCells,
    Line,
)
from oasis.benchmark.leaderboard.reported_rows import find_column

SETTING = "setting "
"""How the key of a column starts that has the values of --vary."""
COST_NAMES = tuple(name for name, key in OF_METHODS.items() if key in COSTS)


def arranged(table: BoardTable, boards: Sequence[BoardTable], names: Sequence[str] = ()) -> BoardTable:
    """Fill a table with the methods and columns of some datasets.

    Args:
        table: It has the name and the title.
        boards: The table of each dataset.
        names: The columns, by default all. Each is a metric, a key of `OF_METHODS`, or several with "/" between them,
            which share their cells. Metrics are repeated for each dataset that has them, and the other columns stand
            before or after all datasets.

    Returns:
        The table, without the reported methods that have no value in it.
    """
    chosen = [_chosen(board, names) for board in boards]
    if len(boards) == 1:
        columns = [pair for cell in chosen[0] for pair in _in_one_cell(cell)]
    else:
        columns = list(_side_by_side(boards, chosen))
    has_scores = any(column.measure for column, _ in columns)
    table = replace(
        table,
        is_partial=has_scores and any(board.is_partial for board in boards),
        ranks_reported_apart=any(board.ranks_reported_apart for board in boards),
    ).filled_with(_all_lines(boards), columns)
    lines = [line for line in table.lines if not line.is_reported or any(cell.text for cell in line.cells)]
    return replace(table, lines=tuple(lines))


def column_named(name: str, board: BoardTable) -> ColumnWithCells | None:
    """Return the column of a dataset's table that a name in an experiment stands for, if it has one."""
    columns = board.columns_with_cells()
    if name in OF_METHODS or name == PSNR_TO_DENSE:
        return next((pair for pair in columns if pair[0].key == OF_METHODS.get(name, name)), None)
    return find_column(name, board, columns)


def _chosen(board: BoardTable, names: Sequence[str]) -> list[list[ColumnWithCells]]:
    """Return the columns of each cell. Settings always come first, because they tell the lines apart."""
    columns = [[pair] for pair in board.columns_with_cells() if not names or pair[0].key.startswith(SETTING)]
    cells = ([pair for part in name.split("/") if (pair := column_named(part, board))] for name in names)
    return [*columns, *filter(None, cells)]


def _in_one_cell(columns: Sequence[ColumnWithCells], dataset: str = "") -> Iterator[ColumnWithCells]:
    for index, (column, cells) in enumerate(columns):
        yield column._replace(dataset=dataset, shares_cell=index > 0), cells


def _is_of_method(column: Column) -> bool:
    return column.key in OF_METHODS.values() or column.key.startswith(SETTING)


def _side_by_side(
    boards: Sequence[BoardTable], chosen: Sequence[Sequence[Sequence[ColumnWithCells]]]
) -> Iterator[ColumnWithCells]:
    """Yield the columns of the methods that precede all scores, the scores of each dataset, and the other columns."""
    keys = [
        [tuple(column.key for column, _ in cell if _is_of_method(column)) for cell in of_board]
        for of_board in sorted(chosen, key=len, reverse=True)
    ]
    before = dict.fromkeys(cell for of_board in keys if not all(of_board) for cell in takewhile(bool, of_board))
    after = dict.fromkeys(cell for of_board in keys for cell in of_board if cell and cell not in before)
    yield from (pair for cell in before for pair in _of_all_datasets(boards, cell))
    labels = list(map(captions.dataset_label, boards))
    for board, of_board, label in zip(boards, chosen, labels, strict=True):
        is_ambiguous = sum(other.rstrip(FRAGMENT) == label.rstrip(FRAGMENT) for other in labels) > 1
        for cell in (cell for cell in of_board if not _is_of_method(cell[0][0])):
            yield from _in_one_cell(cell, board.title + FRAGMENT * board.is_partial if is_ambiguous else label)
    yield from (pair for cell in after for pair in _of_all_datasets(boards, cell))


def _of_all_datasets(boards: Sequence[BoardTable], keys: Sequence[str]) -> Iterator[ColumnWithCells]:
    """Yield the columns of a cell that describes the methods. They share it unless one differs between datasets."""
    columns = [pair for key in keys for pair in _merged(boards, key)]
    yield from _in_one_cell(columns) if len(columns) == len(keys) else columns


def _merged(boards: Sequence[BoardTable], key: str) -> list[ColumnWithCells]:
    """Return one column, or one for each dataset if its values or its protocol differ between them."""
    filled = [
        (board.dataset_title or datasets.title(board.name), column, cells)
        for board in boards
        for column, cells in board.columns_with_cells()
        if column.key == key
    ]
    known = [(method, cell) for _, _, cells in filled for method, cell in cells.items() if cell.text]
    texts = {(method, cell.text) for method, cell in known}
    if len(texts) > len(dict(known)) or len({column.basis for _, column, _ in filled if column.note}) > 1:
        return [(column._replace(name=f"{column.name} on {dataset}"), cells) for dataset, column, cells in filled]
    fullest_first = sorted(filled, key=lambda entry: -sum(bool(cell.text) for cell in entry[2].values()))
    return [(column, cells | dict(known)) for _, column, cells in fullest_first[:1]]


def _all_lines(boards: Sequence[BoardTable]) -> dict[Any, Line]:
    """Return the methods of all tables by their keys. Reported methods stay in front."""
    fullest_first = sorted(boards, key=lambda board: -len(board.lines))
    lines = {key: line for board in fullest_first for key, line in board.lines_by_key().items()}
    return dict(sorted(lines.items(), key=lambda item: not item[1].is_reported))
