"""Results copied from other papers, to be shown in a benchmark's table with their digits unchanged."""

import math
import re
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from pathlib import Path
from typing import Any

from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.cells import (
    CITATION,
    COSTS,
    NOT_SIGNIFICANT,
    REPORTED,
    BoardTable,
    Column,
    ColumnWithCells,
    Line,
    TableCell,
    with_ranks,
)
from oasis.benchmark.leaderboard.columns import family, metrics_named, position
from oasis.core.files import records
from oasis.core.files.cells import csv_of_rows
from oasis.errors import UserError
from oasis.score import registry

KIND = "reported"
_NOT_COMPARABLE = "published results are not comparable"
"""Marks the stored caveats on a dataset whose files are not the published ones."""
COST_COLUMNS = {"params_m": COSTS["parameters"][0], "flops_g": COSTS["flops"][0]}
"""The costs that a table shows. It has no reported runtime, which is not comparable between machines."""
RUNTIME = "runtime_s_per_frame"
_TEXT_COLUMNS = ("method", "dataset", "source", "cite", "hardware")
_NO_VALUE = ("", "-", "--", "\N{EN DASH}", "\N{EM DASH}", "n/a", "na", "#n/a")
_NUMBER = re.compile(r"\+?([-\N{MINUS SIGN}]?(?:\d+[.,]?\d*|[.,]\d+)(?:[eE][+-]?\d\d?)?)(?:\s*dB)?")
_POWERS = {"k": 3, "m": 6, "g": 9, "b": 9, "t": 12, "p": 15}
_PREFIXED = re.compile(r"(.*\d)\s*([kmgbtp])(?:\s*flops?)?", re.IGNORECASE)
_ALIASES = {
    **dict.fromkeys(("e*warp", "e*_warp", "e_warp"), "ewarp@dove-released-half-occ-x1000"),
    **dict.fromkeys(("runtime_s/frame", "time_s/frame", "s/frame"), RUNTIME),
    "clip-iqa": "clipiqa",
    "tof": "tof@tecogan",
    "tlp": "tlp@tecogan",
}


@dataclass(frozen=True, kw_only=True)
class ReportedRow:
    """One method on one dataset; `values` has the numbers as they were typed, by column name.

    `seconds` is its runtime per frame on `hardware`, and `cite` a BibTeX key.
    """

    method: str
    dataset: str
    source: str
    values: Mapping[str, str]
    cite: str = ""
    hardware: str = ""
    seconds: float | None = None

    def belongs_to(self, dataset: str) -> bool:
        """Return whether it is for a dataset of the benchmark, such as "reds4-bi"; no name matches all."""
        return not self.dataset or datasets.is_named(dataset, self.dataset)


def read_reported(path: Path) -> list[ReportedRow]:
    """Read a CSV file with a column for the method and for each metric; the other `_TEXT_COLUMNS` are optional.

    Args:
        path: The file, as a spreadsheet saves it. Metric columns are named as in `oasis metrics`; `params_m` and
            `flops_g` are also accepted, with numbers such as 6.3M or 752G too, and so is `RUNTIME`. Other columns of
            text, notes and totals are left out with a warning.

    Returns:
        Its rows, in order.

    Raises:
        UserError: If a column of numbers is unknown or repeated, a row is too long, or a value is not a number.
    """
    sheet = records.read_sheet(path, lambda text: _is_known(column_name(text)))
    header, lines = [column_name(text) for text in sheet.header], dict(sheet.rows)
    known = {name: index for index, name in enumerate(header) if _is_known(name)}
    quantities = [_cost_column(name) or name for name in header if name in known]
    if "method" not in known or len(set(quantities)) < len(quantities):
        raise UserError(f"{path}: the header is {','.join(header)!r}; expected one like 'method,dataset,psnr,ssim'")
    ignored = []
    for index, name in enumerate(header):
        texts = [line[index].strip() for line in lines.values() if line[index].strip().lower() not in _NO_VALUE]
        if name not in known and texts:
            if all(map(_NUMBER.fullmatch, texts)) and index > known["method"]:  # a misspelt metric, not row numbers
                names = ", ".join((*_TEXT_COLUMNS, *COST_COLUMNS, RUNTIME))
                raise UserError(f"{path}: unknown column {name!r}; use {names}, or a name from `oasis metrics`")
            ignored.append(f"column {name or index + 1!r}")
    cells = {number: {name: line[index].strip() for name, index in known.items()} for number, line in lines.items()}
    rows = {number: _row(f"{path}, line {number}", row, sheet.separator) for number, row in cells.items()}
    if ignored := ignored + [f"line {number}" for number, row in rows.items() if not row.values]:
        warnings.warn(f"{path}: left out {', '.join(ignored)}, which hold no method's results", stacklevel=2)
    return [row for row in rows.values() if row.values]


def check_datasets(rows: Sequence[ReportedRow], names: Sequence[str], path: Path | None) -> None:
    """Raise UserError unless each row says to which of a run's datasets it belongs. Warn of other datasets."""
    if len(names) > 1 and (unplaced := [row.method for row in rows if not row.dataset]):
        raise UserError(f"{path}: {unplaced[0]} has no dataset; enter one of {', '.join(names)} in every row")
    if unused := {row.dataset for row in rows if not any(map(row.belongs_to, names))}:
        message = f"{path}: the rows for {', '.join(sorted(unused))} are not shown"
        warnings.warn(f"{message}; this run has {', '.join(names)}", stacklevel=2)


def reported_text(rows: Sequence[ReportedRow]) -> str:
    """Return a CSV file that `read_reported` reads as these rows."""
    names = list(dict.fromkeys(name for row in rows for name in row.values))
    lines = (
        [*(getattr(row, name) for name in _TEXT_COLUMNS), row.seconds, *map(row.values.get, names)] for row in rows
    )
    return csv_of_rows([*_TEXT_COLUMNS, RUNTIME, *names], lines)


def column_name(text: str) -> str:
    """Return "psnr" for "PSNR (dB) ↑", and "params_m" for "Params (M)"."""
    name = "_".join(re.sub(r"[(\[]db[)\]]|[↑↓()\[\]]", " ", text.lower()).split())
    name = re.sub(r"^#?_?param(?:eter)?s?\.?(?=_|$)", "params", name)
    name = re.sub(r"^#?_?([mgt]?)flops$", lambda match: f"flops_{match[1]}".rstrip("_"), name)
    return _ALIASES.get(name, name)


def _cost_column(name: str) -> str | None:
    """Return the key in `COST_COLUMNS` for a column in any unit, such as "params" or "flops_t"; None for others."""
    quantity, _, prefix = name.partition("_")
    return {"params": "params_m", "flops": "flops_g"}.get(quantity) if prefix in ("", *_POWERS) else None


def _is_known(name: str) -> bool:
    try:
        return name in (*_TEXT_COLUMNS, RUNTIME) or bool(_column_for(name))
    except ValueError:
        return False


def _column_for(name: str) -> Column:
    if cost := _cost_column(name):
        return COST_COLUMNS[cost]
    (metric,) = map(registry.find, registry.parse_names(name))
    title, key = (metric.label, name) if name == family(metric.name) else (metric.title, metric.name)
    return Column(title, key, metric.better, "reported values only, by the protocol of their source", metric)


def _row(location: str, cells: dict[str, str], separator: str) -> ReportedRow:
    texts = {name: " ".join(cells.pop(name, "").split()) for name in _TEXT_COLUMNS}
    method = texts["method"]
    if not re.fullmatch(CITATION, texts["cite"]):
        raise UserError(f"{location}: cite is {texts['cite']!r}; expected a BibTeX key, such as chan2021basicvsr")
    values = {}
    for name, text in cells.items():
        if text.lower() not in _NO_VALUE:
            cell = f"{location}: {name} is {text!r}"
            cost = _cost_column(name)
            values[cost or name] = _read_cost(cell, text, name, cost, separator) if cost else _read_number(cell, text)
            _check_range(cell, cost or name, float(values[cost or name]))
    if values and not method:
        raise UserError(f"{location}: the method has no name; give one in every row")
    is_summary = method.lower() in ("total", "sum", "average", "mean")
    seconds = float(values.pop(RUNTIME)) if RUNTIME in values else None
    return ReportedRow(**texts, values={} if is_summary else values, seconds=seconds)


def _check_range(cell: str, name: str, value: float) -> None:
    """Raise UserError for a value that a score file could not have either, or for a negative cost."""
    metric = None if name == RUNTIME else _column_for(name).measure
    low, high = metric.bounds if metric else (0, math.inf)
    if not low <= value <= high:
        raise UserError(f"{cell}, but must be between {low:g} and {high:g}; check its unit")


def _read_number(cell: str, text: str) -> str:
    number = _NUMBER.fullmatch(text)
    if not number:
        raise UserError(f"{cell}; expected a number such as 1031.42, or an empty cell")
    digits = number[1].replace(",", ".").replace("\N{MINUS SIGN}", "-")
    return format(Decimal(digits), "f") if "e" in digits.lower() else digits


def _read_cost(cell: str, text: str, column: str, target: str, separator: str) -> str:
    """Convert a cost to the unit of the column `target`. A prefix in the cell overrides that of its `column`."""
    prefixed = _PREFIXED.fullmatch(text)
    number, prefix = prefixed.groups() if prefixed else (text, column.partition("_")[2])
    if re.fullmatch(r"[1-9]\d{0,2}(,\d{3})+\.\d+", number):
        number = number.replace(",", "")
    if separator != ";" and re.fullmatch(r"[1-9]\d{0,2},\d{3}", number):
        raise UserError(f"{cell}, whose comma is ambiguous; expected a number such as 1031.42, or an empty cell")
    digits = _read_number(cell, number)
    if not prefix:
        raise UserError(f"{cell}, which has no unit; write it like 6.3M or 752G, or name the column {target}")
    shift = _POWERS[prefix.lower()] - _POWERS[target[-1]]
    return format(Decimal(digits).scaleb(shift), "f") if shift else digits


def with_reported(table: BoardTable, rows: Sequence[ReportedRow]) -> BoardTable:
    """Return a table that begins with the reported rows of its dataset, which are marked and ranked.

    They compete with the measured methods, unless those were scored on other data than papers use. A value whose metric
    or protocol was not measured gets a column of its own.
    """
    matching = [row for row in rows if row.belongs_to(table.name)]
    if not matching:
        return table
    if table.name.endswith(datasets.ESTIMATES):
        return replace(table, caveats=(*table.caveats, "Reported results are shown only beside exact scores"))
    reported = {number: Line("", f"{row.method}{REPORTED}", "", KIND) for number, row in enumerate(matching)}
    measured, columns = table.lines_by_key(), table.columns_with_cells()
    for number, row in enumerate(matching):
        for name, text in row.values.items():
            if (found := find_column(name, table, columns)) is None:
                columns.append(found := (_column_for(_by_protocol(name, table)), dict.fromkeys(measured, TableCell())))
            column, cells = found
            cells[number] = _cell(column, text)
    is_apart = table.is_partial or any(_NOT_COMPARABLE in caveat for caveat in table.caveats)
    sources = "; ".join(dict.fromkeys(row.source for row in matching if row.source))
    note = f"{REPORTED} Reported {f'in {sources}' if sources else 'by others'}, and not measured here"
    if is_apart:
        note += ". These values are ranked separately, because the methods here were scored on other data"
    caveats = (*table.warnings, note, *table.caveats[len(table.warnings) :])
    for column, cells in columns:
        cells |= _ranked_again({key: cell for key, cell in cells.items() if key in reported or not is_apart}, column)
    columns.sort(key=lambda pair: position(pair[0].key))
    return replace(table, caveats=caveats, ranks_reported_apart=is_apart).filled_with(reported | measured, columns)


def _by_protocol(name: str, table: BoardTable) -> str:
    """Return the metric that papers on a published dataset mean by a bare name, if the table has one of its kind."""
    card = datasets.card_of(table.name)
    if card is None or card.task == "own" or all(family(column.key) != name for column in table.columns):
        return name
    return metrics_named(name, card)[0]


def _cell(column: Column, text: str) -> TableCell:
    unit = COSTS[column.key][1] if column.key in COSTS else 1
    return TableCell(text.replace("-", "\N{MINUS SIGN}"), "", float(text) * unit, is_ranked=column.key not in COSTS)


def _ranked_again(cells: dict[Any, TableCell], column: Column) -> dict[Any, TableCell]:
    """Return the cells of a column with new ranks. A cell that no longer leads loses the mark of its lead."""
    ranked = with_ranks(cells, column.measure) if column.measure else cells
    return {
        key: cell if cell.best else cell._replace(sign=cell.sign.replace(NOT_SIGNIFICANT, ""))
        for key, cell in ranked.items()
    }


def find_column(name: str, table: BoardTable, columns: Sequence[ColumnWithCells]) -> ColumnWithCells | None:
    """Return which of the `columns` of a dataset's table a name stands for, or None."""
    wanted = _column_for(_by_protocol(name, table))
    for column, cells in columns:
        skips_frames = column.measure is not None and registry.selects_frames(column.key)
        if column.key in (name, wanted.key) or (wanted.key == family(column.key) and not skips_frames):
            return column, cells
    return None
