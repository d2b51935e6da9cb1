"""The ablation of routings and settings: each variant beside the dense model and its random controls."""

import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from statistics import fmean, stdev
from typing import NamedTuple

from oasis.benchmark.experiment.record import RecordedRow
from oasis.benchmark.leaderboard import captions, datasets, paper_table
from oasis.benchmark.leaderboard.arrangement import SETTING, arranged
from oasis.benchmark.leaderboard.cells import (
    COSTS,
    NOT_SIGNIFICANT,
    PSNR_TO_DENSE,
    UNDECIDED,
    UNTESTED,
    BoardTable,
    Column,
    Line,
    TableCell,
    fixed_decimals,
    legend,
)
from oasis.benchmark.leaderboard.latex_table import Float, latex_file, part_count
from oasis.benchmark.leaderboard.table_csv import COST_COLUMNS
from oasis.benchmark.paper.contents import Paper
from oasis.benchmark.paper.styling import caption_of, chosen_boards
from oasis.core.files import cells
from oasis.core.runs.formatting import counted

RANDOM = "random"
_ROUTING_COLUMNS = (
    Column("Global heads (%)", "global_heads"),
    Column("Attention FLOPs (%)", "attention_flops", "lower"),
    Column("PSNR to dense", PSNR_TO_DENSE, "higher"),
)
_LEADS = {ord(mark): None for mark in (NOT_SIGNIFICANT, UNDECIDED, UNTESTED)}


class Spread(NamedTuple):
    """The mean of a quantity over the rows of a line, its sample standard deviation, and its cell."""

    mean: float = math.nan
    deviation: float = math.nan
    cell: TableCell = TableCell()


@dataclass(frozen=True)
class AblationLine:
    """A variant, or all its `controls`, with its values by the keys of the columns."""

    row: RecordedRow
    title: str
    controls: int
    values: dict[str, Spread]


@dataclass(frozen=True)
class Ablation:
    """The ablation on the dataset of a `board`. `names` are those of --vary."""

    board: BoardTable
    names: list[str]
    columns: list[Column]
    lines: list[AblationLine]


def ablations(paper: Paper) -> list[Ablation]:
    """Return an ablation for each dataset; none if no method has several settings or routings."""
    rows = _ablated_rows(paper)
    return [_ablation(paper, board, rows) for board in paper.boards(rows)] if rows else []


def _ablated_rows(paper: Paper) -> list[RecordedRow]:
    """Return the rows by model, the dense one first. A chosen row brings its controls and its dense model."""
    rows = paper.selection.rows
    sizes = Counter(row.group for row in rows)
    routed = {row.group for row in rows if not row.is_dense and sizes[row.group] > 1}
    chosen = [row for row in rows if not row.control_of and (row.setting or row.group in routed)]
    if titles := paper.request.tables.ablation.methods:
        chosen = paper.chosen(titles, "tables.ablation")[0]
    groups = list(dict.fromkeys(row.group or row.name for row in chosen))
    dense = [row for row in rows if row.is_dense and row.group in routed.intersection(groups) and row not in chosen]
    ordered = sorted([*chosen, *dense], key=lambda row: (groups.index(row.group or row.name), not row.is_dense))
    return [row for variant in ordered for row in rows if variant.name in (row.name, row.control_of)]


def _ablation(paper: Paper, board: BoardTable, rows: Sequence[RecordedRow]) -> Ablation:
    scored = {line.method: line for line in board.lines}
    rows = [row for row in rows if row.name in scored]
    has_routings = not all(row.is_dense for row in rows)
    is_chosen = bool(paper.request.tables.ablation.columns)
    measured = [column for column in board.columns if is_chosen or column.measure or column.key in ("flops", "time")]
    errors = paper.selection.record.errors.get(board.name.removesuffix(datasets.ESTIMATES), {})
    routed = {row.group for row in rows if not row.is_dense}
    columns = [*(_ROUTING_COLUMNS if has_routings else ()), *measured]
    cells_by_row = {
        row.name: board.cells_of(scored[row.name]) | _routing_cells(row, errors.get(row.name), row.group in routed)
        for row in rows
    }

    def values_of(members: Sequence[RecordedRow]) -> dict[str, Spread]:
        return {column.key: _spread([cells_by_row[row.name][column.key] for row in members]) for column in columns}

    lines = []
    for row in (row for row in rows if not row.control_of):
        lines.append(AblationLine(row, _title(row, paper, is_compared=row.group in routed), 0, values_of([row])))
        if controls := [other for other in rows if other.control_of == row.name]:
            lines.append(AblationLine(row, RANDOM, len(controls), values_of(controls)))
    return Ablation(board, list(dict.fromkeys(name for row in rows for name in row.setting)), columns, lines)


def _title(row: RecordedRow, paper: Paper, *, is_compared: bool) -> str:
    """Return a title without the setting, which has columns of its own."""
    title = paper.titles[row.name]
    if row.setting and title == row.title:
        return f"{row.base_title} (dense)" if row.is_dense and is_compared else row.base_title
    return title


def _routing_cells(row: RecordedRow, error: float | None, is_compared: bool) -> dict[str, TableCell]:
    """Return the cells of the `_ROUTING_COLUMNS`. `error` is the row's mean squared error to the dense output."""
    shares = (1.0, 1.0) if row.is_dense and is_compared else (row.global_heads, row.attention_flops)
    values = [TableCell() if share is None else TableCell(f"{100 * share:.0f}", value=share) for share in shares]
    if error is None:
        values.append(TableCell())
    else:
        psnr = -10 * math.log10(error) if error else math.inf
        values.append(TableCell(fixed_decimals(psnr, 1), value=psnr))
    return {column.key: cell for column, cell in zip(_ROUTING_COLUMNS, values, strict=True)}


def _spread(members: Sequence[TableCell]) -> Spread:
    """Return the mean of some cells in their unit and digits. A missing value leaves none."""
    signs = "".join(dict.fromkeys("".join(cell.sign for cell in members))).translate(_LEADS)
    doubts = tuple(dict.fromkeys(doubt for cell in members for doubt in cell.doubts))
    first = members[0]._replace(best=False, second=False, sign=signs, doubts=doubts)
    values = [cell.value for cell in members]
    if len(members) == 1 or len(set(values)) == 1:
        return Spread(first.value, 0.0 if len(members) > 1 else math.nan, first)
    if not all(map(math.isfinite, values)):
        return Spread(cell=TableCell(gap=first.gap, sign=signs))
    return Spread(fmean(values), stdev(values), first)


def _cell(spread: Spread, column: Column) -> TableCell:
    if not spread.deviation > 0:
        return spread.cell
    number = spread.cell.text.removeprefix("≈ ").partition(" ")[0]
    unit, decimals = COSTS[column.key][1] if column.key in COSTS else 1, len(number.partition(".")[2])
    mean, deviation = (fixed_decimals(value / unit, decimals) for value in spread[:2])
    return spread.cell._replace(text=f"{mean} ± {deviation}".replace("-", "\N{MINUS SIGN}"))


def _board(ablation: Ablation, cell: Callable[[Spread, Column], TableCell]) -> BoardTable:
    """Return the table of one dataset. `cell` formats its values."""
    lines = []
    for line in ablation.lines:
        setting = (line.row.setting.get(name) for name in ablation.names)
        texts = [TableCell("off" if value == "" else value or "") for value in setting]
        values = [cell(line.values[column.key], column) for column in ablation.columns]
        lines.append(Line(line.row.name, line.title, "", line.row.group, (*texts, *values)))
    columns = (*(Column(name, SETTING + name) for name in ablation.names), *ablation.columns)
    return replace(ablation.board, columns=columns, lines=tuple(lines))


def boards_of(found: Sequence[Ablation]) -> list[BoardTable]:
    """Return the table of each dataset."""
    return [_board(ablation, _cell) for ablation in found]


def _printed(paper: Paper, found: Sequence[Ablation]) -> tuple[Float, str]:
    """Return the table of all datasets, and its caption as plain text.

    Unless the author chose, its methods are rows, or columns if LaTeX then needs fewer floats.
    """
    style = paper.request.tables.ablation
    boards = chosen_boards(boards_of(found), style)
    title = f"Ablation: {captions.dataset_label(boards[0])}" if len(boards) == 1 else "Ablation"
    table = arranged(BoardTable(name="ablation", title=title), boards, style.columns)
    key_columns = sum(column.key.startswith(SETTING) for column in table.columns)
    orientations = [replace(table, methods_as=one) for one in ("rows", "columns") if style.methods_as in ("", one)]
    table = min(orientations, key=lambda one: part_count(one, key_columns))
    # The legend would take the ± of the controls for a sampling bound.
    plain = {ablation.board.name: _board(ablation, lambda spread, _: spread.cell) for ablation in found}
    without_spreads = arranged(table, [plain[board.name] for board in boards], style.columns)
    controls = _about_controls(found, table)
    sentences = [f"{sentence}." for sentence in (*_explanations(table), *controls)]
    if len(boards) == 1 and (style.caption or style.latex_caption):
        sentences.insert(0, f"Scored on {captions.dataset_label(boards[0])}.")
    caption = caption_of(title, style, " ".join([captions.explanations(without_spreads), *sentences]).strip())
    marks = [*legend([without_spreads]), *controls]
    return Float(table, caption.latex, [paper.label("ablation")], key_columns, marks), caption.text


def _explanations(table: BoardTable) -> Iterator[str]:
    keys = {column.key for column in table.columns}
    if "attention_flops" in keys:
        yield "Attention FLOPs are relative to dense attention, on the profiled token grid"
    if PSNR_TO_DENSE in keys:
        yield "PSNR to dense, in dB, compares with the dense output in RGB, over all clips"


def _about_controls(found: Sequence[Ablation], table: BoardTable) -> list[str]:
    if not (controls := max(line.controls for ablation in found for line in ablation.lines)):
        return []
    spread = "the mean ± standard deviation of " if controls > 1 else ""
    lines, partner = ("Columns", "column before") if table.is_transposed else ("Rows", "row above")
    return [f"{lines} named {RANDOM} have {spread}{counted(controls, 'random routing')} with the cost of the {partner}"]


def ablation_files(paper: Paper, found: Sequence[Ablation]) -> dict[str, str]:
    """Return the text of ablation.csv, .tex and .md, by their names."""
    if not found:
        return {}
    printed, caption = _printed(paper, found)
    notes = captions.notes_by_tables([ablation.board for ablation in found])
    return {
        "ablation.csv": _as_csv(found),
        "ablation.tex": latex_file([printed], notes),
        "ablation.md": paper_table.markdown_file([(printed.table, caption)], notes),
    }


def _as_csv(found: Sequence[Ablation]) -> str:
    """Return all values at full precision. Shares are fractions, and KEY_std is the deviation of controls."""
    names = list(dict.fromkeys(name for ablation in found for name in ablation.names))
    keys = list(dict.fromkeys(column.key for ablation in found for column in ablation.columns))
    keys.sort(key=COSTS.__contains__)
    varying = [key for key in keys if key not in ("global_heads", "attention_flops")]
    has_controls = any(line.controls for ablation in found for line in ablation.lines)
    quantities = [(key, part) for key in keys for part in range(2 if has_controls and key in varying else 1)]
    header = [COST_COLUMNS.get(key, key) + ("_std" if part else "") for key, part in quantities]
    rows = []
    for ablation in found:
        for line in ablation.lines:
            kind = RANDOM if line.controls else "dense" if line.row.is_dense else "routed"
            values = [_number(line.values.get(key, Spread())[part], key) for key, part in quantities]  # type: ignore[arg-type]
            setting = map(line.row.setting.get, names)
            rows.append(
                [ablation.board.name, line.row.base_title, line.row.name, kind, line.controls, *setting, *values]
            )
    return cells.csv_of_rows(["dataset", "method", "row", "routing", "controls", *names, *header], rows)


def _number(value: float, key: str) -> float | None:
    return None if math.isnan(value) else value / (COSTS[key][1] if key in COSTS else 1)
