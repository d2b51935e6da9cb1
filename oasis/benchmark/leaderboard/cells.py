"""The model of a table of methods, which every format renders: its columns, rows, cells and marks."""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any, NamedTuple, TypeAlias, TypeVar

from oasis.core.runs.formatting import counted
from oasis.profiling.record import Basis
from oasis.score.registry import Metric

ARROWS = {"higher": "↑", "lower": "↓", "zero": "→\N{NO-BREAK SPACE}0", "one": "→\N{NO-BREAK SPACE}1"}
TEST = "paired t-test"
"""The significance test of every table and file: two-sided, over clips, at 5 %."""
NOT_SIGNIFICANT = "†"
UNTESTED = "♯"
UNDECIDED = "◊"
DOUBTFUL = "‖"
BUSY = "‡"
FRAGMENT = "*"
REPORTED = "§"
SIGNS = {
    NOT_SIGNIFICANT: f"Lead not significant ({TEST})",
    UNTESTED: "Lead not tested (too few clips)",
    UNDECIDED: "Lead undecided by the sample",
    "±": "95 % sampling bound",
    "≈": "Estimate without a bound",
    BUSY: "Timed on a busy machine",
}
"""The marks in cells, and their meanings. That of `DOUBTFUL` is in each cell's `doubts`."""
CITATION = r"([A-Za-z0-9_:./+-]+(,[A-Za-z0-9_:./+-]+)*)?"
"""BibTeX keys, which can hold no LaTeX."""
CAPTION_SENTENCES = 4
NOT_SCORED = "not scored"
GAPS = {"time": "not timed", "flops": "not counted", "memory": "not counted", "parameters": "unknown"}
Key = TypeVar("Key")


class Column(NamedTuple):
    """A quantity: its heading, lookup key, direction of improvement and definition.

    `measure` is None for columns that are not metrics, such as time. In a table of several datasets, `dataset` is the
    title of the column's own. `brief` follows the name in a paper's caption, as in "Runtime is per frame".
    A cost has a `basis`, and its `setting` is that in words, with the device and the precision.
    One that `shares_cell` is printed in the cells of the column before it, as in "PSNR/SSIM".
    """

    name: str
    key: str = ""
    better: str = ""
    note: str = ""
    measure: Metric | None = None
    dataset: str = ""
    brief: str = ""
    setting: str = ""
    basis: Basis = Basis()
    shares_cell: bool = False

    @property
    def head(self) -> str:
        """The name, followed by an arrow in the direction of better values."""
        return f"{self.name}\N{NO-BREAK SPACE}{ARROWS[self.better]}" if self.better else self.name

    @property
    def unit(self) -> str:
        """The unit of its metric in words, such as "in dB"; empty if there is none."""
        unit = self.measure.unit if self.measure else ""
        if unit.startswith("x1e"):
            return f"in units of {unit.removeprefix('x')}"
        return "a ratio" if unit == "ratio" else unit and f"in {unit}"


COSTS = {
    "parameters": (Column("Params (M)", "parameters", "lower"), 1e6),
    "flops": (Column("FLOPs (G)", "flops", "lower"), 1e9),
    "time": (Column("Runtime (s/frame)", "time", "lower"), 1.0),
    "memory": (Column("Memory (MiB)", "memory", "lower"), 2.0**20),
}
"""The columns of costs, each with the unit in which it shows its values."""
PSNR_TO_DENSE = "psnr_to_dense"
OF_METHODS = {
    "params": "parameters",
    "flops": "flops",
    "runtime": "time",
    "memory": "memory",
    "global_heads": "global_heads",
    "attention_flops": "attention_flops",
}
"""The keys of the columns that describe a method whatever the dataset, by their names in an experiment."""


class TableCell(NamedTuple):
    """A table cell: the displayed text, its details, and the value (NaN if there is none).

    If it `is_ranked`, `best` and `second` are its rank within its column. `sign` holds its marks from `SIGNS`.
    `gap` says in a few words why there is no text. `error` bounds the sampling error of an estimate.
    `is_significant` is None unless its lead was tested. `doubts` say in a few words why it is marked `DOUBTFUL`.
    A value that `is_apart` is not comparable with the others, and follows them in any order.
    """

    text: str = ""
    exact: str = ""
    value: float = math.nan
    best: bool = False
    second: bool = False
    sign: str = ""
    gap: str = ""
    error: float | None = None
    is_ranked: bool = False
    is_apart: bool = False
    is_significant: bool | None = None
    doubts: tuple[str, ...] = ()

    @property
    def shown_value(self) -> float:
        """The value, rounded as it is displayed."""
        decimals = re.search(r"\.(\d+)", self.text)
        return round(self.value, len(decimals[1]) if decimals else 0)


ColumnWithCells: TypeAlias = tuple[Column, dict[Any, TableCell]]
"""A column, and its cells by the keys of their methods."""


class Line(NamedTuple):
    """A method: the name of its card (or ""), its title, venue, the origin of its values, and one cell per column.

    `clips` and `frames` count those that were scored.
    """

    method: str
    title: str
    venue: str
    kind: str
    cells: tuple[TableCell, ...] = ()
    clips: int = 0
    frames: int = 0

    @property
    def is_reported(self) -> bool:
        """Whether its values were copied from a paper."""
        return self.kind == "reported"


@dataclass(frozen=True, kw_only=True)
class BoardTable:
    """A table with one line per method.

    Attributes:
        name: The name of the dataset, or of the source of reported values.
        title: The heading.
        dataset_title: The title of the dataset alone, if it was measured.
        columns: The columns.
        lines: The methods.
        notes: Background information; for a dataset, why a column is left out.
        caveats: Sentences that accompany the numbers, the most important first.
        warnings: The first `caveats`, which cast doubt on a score.
        sorted_by: The key of the column that orders the rows.
        is_partial: Whether the table covers only some clips or frames of a dataset.
        is_aside: Whether it is a fragment or a minor dataset, which is kept off the main page.
        remarks: How the methods were run and timed.
        ranks_reported_apart: Whether reported values compete only with each other, because the data differs.
        methods_as: Whether methods are printed as "rows" or as "columns"; by default, see `is_transposed`.
    """

    name: str
    title: str
    dataset_title: str = ""
    columns: tuple[Column, ...] = ()
    lines: tuple[Line, ...] = ()
    notes: tuple[str, ...] = ()
    caveats: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    sorted_by: str = ""
    is_partial: bool = False
    is_aside: bool = False
    remarks: tuple[str, ...] = ()
    ranks_reported_apart: bool = False
    methods_as: str = ""

    @property
    def caption(self) -> list[str]:
        """The sentences directly below the table on a screen: all warnings, and a few more."""
        return list(self.caveats[: len(self.warnings) + CAPTION_SENTENCES])

    @property
    def coverage(self) -> str:
        """A sentence on how many clips and frames the scores cover, or "" if that is not known."""
        clips, frames = max(((line.clips, line.frames) for line in self.lines), default=(0, 0))
        return f"Covers {counted(frames, 'frame')} of {counted(clips, 'clip')}" if frames else ""

    @property
    def cost_settings(self) -> list[str]:
        """The sentences on the clip, the device and the precision of its costs."""
        names = defaultdict[str, list[str]](list)
        for column in filter(attrgetter("setting"), self.columns):
            names[column.setting].append(re.sub(r" \(.*?\)", "", column.name, count=1))
        if len(names) == 1:
            return [f"Costs are {setting}" for setting in names]
        return [f"{' and '.join(names[setting])}: {setting}" for setting in names]

    @property
    def other_means(self) -> list[str]:
        """The sentences on the scores that are not the plain mean of their clips' values."""
        return [f"{column.name} {column.brief}" for column in self.columns if column.measure and column.brief]

    @property
    def is_transposed(self) -> bool:
        """Whether it is printed with a column per method, as it is by default if it has several datasets."""
        return self.methods_as == "columns" if self.methods_as else any(column.dataset for column in self.columns)

    def cells_of(self, line: Line) -> dict[str, TableCell]:
        """Return the cells of a line by the keys of their columns."""
        return {column.key: cell for column, cell in zip(self.columns, line.cells, strict=True)}

    def lines_by_key(self) -> dict[Any, Line]:
        """Return the lines under keys that identify their methods in the tables of other datasets too."""
        lines, seen = {}, Counter[tuple[str, str, str]]()
        for line in self.lines:
            identity = line.method, line.title, line.kind
            lines[identity, seen[identity]] = line
            seen[identity] += 1
        return lines

    def columns_with_cells(self) -> list[ColumnWithCells]:
        """Return each column with its cells, under the keys of `lines_by_key`."""
        lines = self.lines_by_key().items()
        return [(column, {key: line.cells[i] for key, line in lines}) for i, column in enumerate(self.columns)]

    def filled_with(self, lines: Mapping[Any, Line], columns: Sequence[ColumnWithCells]) -> "BoardTable":
        """Return the table with these methods and columns. A measured method that lacks a cell gets one of `GAPS`."""
        filled = []
        for key, line in lines.items():
            cells = (by_key.get(key) or _gap(line, column) for column, by_key in columns)
            filled.append(line._replace(cells=tuple(cells)))
        return replace(self, columns=tuple(column for column, _ in columns), lines=tuple(filled))


def _gap(line: Line, column: Column) -> TableCell:
    return TableCell() if line.is_reported else TableCell(gap=GAPS.get(column.key, NOT_SCORED))


def with_ranks(cells: Mapping[Key, TableCell], metric: Metric) -> dict[Key, TableCell]:
    """Mark the best and the second of the cells that are ranked, if there are several. Equal digits share a rank."""
    badness = {key: metric.badness(cell.shown_value) for key, cell in cells.items() if cell.is_ranked}
    levels = sorted(set(badness.values())) if len(badness) > 1 else []
    ranked = {}
    for key, cell in cells.items():
        is_best = badness.get(key) in levels[:1]
        sign = cell.sign if is_best else cell.sign.lstrip(NOT_SIGNIFICANT + UNTESTED + UNDECIDED)
        ranked[key] = cell._replace(best=is_best, second=badness.get(key) in levels[1:2], sign=sign)
    return ranked


def legend(tables: Iterable[BoardTable]) -> list[str]:
    """Explain the marks that appear in the cells of some tables."""
    titled = [(line.title, cell) for table in tables for line in table.lines for cell in line.cells]
    cells = [cell for _, cell in titled]
    shown = "".join(cell.text + cell.sign for cell in cells)
    entries = [f"{sign}\N{NO-BREAK SPACE}{meaning}" for sign, meaning in SIGNS.items() if sign in shown]
    if doubts := list(grouped((title, doubt) for title, cell in titled for doubt in cell.doubts)):
        entries.append(f"{DOUBTFUL}\N{NO-BREAK SPACE}{'. '.join(doubts)}")
    if any(cell.second for cell in cells):
        return ["Best in bold, second underlined", *entries]
    return ["Best in bold", *entries] if any(cell.best for cell in cells) else entries


def grouped(notes: Iterable[tuple[str, str]], everyone: Collection[str] = ()) -> Iterator[str]:
    """Yield each text of some (subject, text) pairs once, after its subjects unless they are `everyone`."""
    subjects = defaultdict[str, set[str]](set)
    for subject, text in notes:
        subjects[text].add(subject)
    for text, names in subjects.items():
        if names in ({""}, set(everyone)):
            yield text
        else:
            yield f"{'; '.join(sorted(names))}: {text}"


def cost_cell(key: str, value: float, exact: str = "", sign: str = "") -> TableCell:
    """Return the cell of one of the `COSTS`, with three significant digits in the unit of its column."""
    scaled = value / COSTS[key][1]
    decimals = max(0, 2 - math.floor(math.log10(float(f"{scaled:.3g}")))) if scaled else 0
    return TableCell(f"{scaled:.{decimals}f}", exact, float(value), sign=sign)


def three_digits(value: float) -> str:
    """Return a number in three digits with a true minus sign."""
    if math.isnan(value):
        return "–"  # noqa: RUF001
    if math.isinf(value):
        return "∞" if value > 0 else "\u2212∞"
    text = f"{value:.0f}" if abs(value) >= 100 or value == 0 else f"{value:#.3g}"
    return text.replace("-", "\u2212")


def fixed_decimals(value: float, digits: int) -> str:
    """Return a value with fixed decimals, never as -0."""
    return f"{round(value, digits) + 0.0:.{digits}f}" if math.isfinite(value) else three_digits(value)


def with_unit_prefix(count: float, prefixes: str = "kMB") -> str:
    """Return a large number in three digits, 6.29M, with `prefixes` for thousands, millions and so on."""
    for power, prefix in reversed(list(enumerate(prefixes, start=1))):
        if count >= 1000**power:
            return f"{three_digits(count / 1000**power)}{prefix}"
    return f"{count:.3g}"
