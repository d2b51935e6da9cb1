"""Results copied from other papers, to be shown in a benchmark's table with their digits unchanged."""

import csv
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from oasis.errors import UserError
from oasis.report.board import datasets
from oasis.report.board.cells import BoardTable, Cell, Column, Line
from oasis.report.board.columns import family
from oasis.score import registry

KIND = "reported"
MARK = "§"
COST_COLUMNS = {"params_m": Column("Params (M)", "parameters"), "flops_g": Column("FLOPs (G)", "flops")}
"""The columns of a file that are not metrics. There is no runtime, which is not comparable between machines."""
_TEXT_COLUMNS = ("method", "dataset", "source")
_NO_VALUE = ("", "-", "--", "n/a")


@dataclass(frozen=True, kw_only=True)
class ReportedRow:
    """One method on one dataset; `values` has the numbers as they were typed, by column name."""

    method: str
    dataset: str
    source: str
    values: Mapping[str, str]

    def belongs_to(self, dataset: str) -> bool:
        """Return whether it is for a dataset of the benchmark, such as "reds4-bi"; no name matches all."""
        card = datasets.card_of(dataset)
        names = (dataset.removesuffix(datasets.PROVISIONAL), datasets.dataset_name(dataset), card.title if card else "")
        return not self.dataset or datasets.canonical_name(self.dataset).casefold() in map(str.casefold, names)


def read_reported(path: Path) -> list[ReportedRow]:
    """Read a CSV file with the columns method, dataset, source (both optional) and one column per metric.

    Args:
        path: The file. Metric columns are named as in `oasis metrics`; `params_m` and `flops_g` are also accepted.

    Returns:
        Its rows, in order.

    Raises:
        UserError: If a column is unknown or repeated, a row has the wrong length, or a value is not a number.
    """
    try:
        with path.open(encoding="utf-8-sig", newline="") as file:
            lines = [[cell.strip() for cell in line] for line in csv.reader(file)]
    except (UnicodeDecodeError, csv.Error) as error:
        raise UserError(f"{path} is not a UTF-8 CSV file: {error}") from error
    header = [name.lower() for name in lines[0]] if lines else []
    if "method" not in header or len(set(header)) < len(header):
        raise UserError(f"{path}: the header is {','.join(header)!r}; expected one like 'method,dataset,psnr,ssim'")
    for name in header:
        if name not in _TEXT_COLUMNS:
            _check_column(path, name)
    return [_row(f"{path}, line {number}", header, line) for number, line in enumerate(lines[1:], start=2) if any(line)]


def _check_column(path: Path, name: str) -> None:
    try:
        _column_for(name)
    except ValueError as error:
        known = ", ".join((*_TEXT_COLUMNS, *COST_COLUMNS))
        raise UserError(f"{path}: unknown column {name!r}; use {known}, or a name from `oasis metrics`") from error


def _column_for(name: str) -> Column:
    if name in COST_COLUMNS:
        return COST_COLUMNS[name]
    (metric,) = map(registry.find, registry.parse_names(name))
    return Column(name if "@" in name else metric.label, name, metric.better)


def _row(location: str, header: Sequence[str], line: Sequence[str]) -> ReportedRow:
    if len(line) != len(header) or not line[header.index("method")]:
        raise UserError(f"{location}: expected a method name and {len(header)} cells in all, got {','.join(line)!r}")
    cells = dict(zip(header, line, strict=True))
    method, dataset, source = (cells.pop(name, "") for name in _TEXT_COLUMNS)
    values = {name: text for name, text in cells.items() if text.lower() not in _NO_VALUE}
    for name, text in values.items():
        if not re.fullmatch(r"-?(\d+\.?\d*|\.\d+)", text):
            raise UserError(f"{location}: {name} is {text!r}; expected a number such as 31.42, or an empty cell")
    return ReportedRow(method=method, dataset=dataset, source=source, values=values)


def with_reported(table: BoardTable, rows: Sequence[ReportedRow]) -> BoardTable:
    """Return a table with the reported rows of its dataset on top, marked and not ranked.

    A value whose metric or protocol was not measured gets a column of its own.
    """
    matching = [row for row in rows if row.belongs_to(table.name)]
    if not matching:
        return table
    columns = list(table.columns)
    indices = {
        name: _column_index(name, columns) for name in dict.fromkeys(name for row in matching for name in row.values)
    }
    lines = []
    for row in matching:
        texts = {indices[name]: text.replace("-", "\N{MINUS SIGN}") for name, text in row.values.items()}
        cells = tuple(Cell(texts.get(index, "")) for index in range(len(columns)))
        lines.append(Line("", f"{row.method}{MARK}", "", KIND, cells))
    padding = (Cell(),) * (len(columns) - len(table.columns))
    lines += [line._replace(cells=line.cells + padding) for line in table.lines]
    sources = "; ".join(dict.fromkeys(row.source for row in matching if row.source))
    note = f"{MARK} Reported {f'in {sources}' if sources else 'by others'}, not measured here and not ranked"
    return replace(table, columns=tuple(columns), lines=tuple(lines), caveats=(*table.caveats, note))


def _column_index(name: str, columns: list[Column]) -> int:
    """Return the index of the column for a name of the file, which is appended if the table has none."""
    target = _column_for(name)
    for index, column in enumerate(columns):
        if target.key in (column.key, family(column.key)):
            return index
    columns.append(target)
    return len(columns) - 1
