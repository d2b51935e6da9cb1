"""The columns, cells and rows of leaderboard tables, and number formatting."""

import math
from dataclasses import dataclass
from typing import NamedTuple

from oasis.report.board.datasets import ESTIMATES
from oasis.score.registry import Metric

ARROWS = {"higher": "↑", "lower": "↓", "zero": "→\N{NO-BREAK SPACE}0", "one": "→\N{NO-BREAK SPACE}1"}
NOT_SIGNIFICANT, BUSY = "†", "‡"
CAPTION_SENTENCES = 3
UNDECIDED = "?"
OTHER_HARDWARE = "¶"
SIGNS = {
    UNDECIDED: "the sample cannot decide this lead (95 % bound of the difference on paired frames)",
    NOT_SIGNIFICANT: "not significantly better than every other method (paired t-test over clips at the 5 % level)",
    BUSY: "timed while other programs were running",
    OTHER_HARDWARE: "timed on other hardware than the rest of the table",
}
"""Footnote marks and their meanings."""


class Column(NamedTuple):
    """A table column: its heading, lookup key, direction of improvement and tooltip.

    `main` columns are always shown, and others on request. `measure` is None for columns that are not metrics, such as
    time.
    """

    name: str
    key: str = ""
    better: str = ""
    note: str = ""
    main: bool = True
    measure: Metric | None = None

    @property
    def head(self) -> str:
        """The name, followed by an arrow in the direction of better values."""
        return f"{self.name}\N{NO-BREAK SPACE}{ARROWS[self.better]}" if self.better else self.name


class Cell(NamedTuple):
    """A table cell: the displayed text, its details, and the value (NaN if there is none).

    `best` and `second` rank it within its column, by the displayed digits. `sign` holds its marks from `SIGNS`.
    `gap` says in a few words why there is no text. `error` bounds the sampling error of an estimate.
    """

    text: str = ""
    exact: str = ""
    value: float = math.nan
    best: bool = False
    second: bool = False
    sign: str = ""
    gap: str = ""
    error: float | None = None


class Line(NamedTuple):
    """A table row: the method card's name (or ""), title, venue, origin of the values, and one cell per column.

    `clips` and `frames` count those that were scored.
    """

    method: str
    title: str
    venue: str
    kind: str
    cells: tuple[Cell, ...]
    clips: int = 0
    frames: int = 0


@dataclass(frozen=True, kw_only=True)
class BoardTable:
    """A table with one row per method.

    Attributes:
        name: The name of the dataset, or of the source of reported values.
        title: The heading.
        columns: The columns.
        lines: The rows.
        notes: Background information; for a dataset, why a column is left out.
        caveats: Sentences that must accompany the numbers wherever they are shown.
        sorted_by: The key of the column that orders the rows.
        is_partial: Whether the table covers only some clips or frames of its dataset.
        is_aside: Whether it is a fragment that follows the main tables.
        remarks: Further sentences for the leaderboard: what it covers, and why scores are missing.
    """

    name: str
    title: str
    columns: tuple[Column, ...]
    lines: tuple[Line, ...]
    notes: tuple[str, ...] = ()
    caveats: tuple[str, ...] = ()
    sorted_by: str = ""
    is_partial: bool = False
    is_aside: bool = False
    remarks: tuple[str, ...] = ()

    @property
    def caption(self) -> list[str]:
        """The first sentences below the table in the leaderboard."""
        return self._sentences()[:CAPTION_SENTENCES]

    @property
    def details(self) -> list[str]:
        """The other sentences, which are folded."""
        return self._sentences()[CAPTION_SENTENCES:]

    def _sentences(self) -> list[str]:
        texts = (*self.caveats, *self.remarks) if self.name.endswith(ESTIMATES) else (*self.remarks, *self.caveats)
        return list(texts)

    @property
    def main_indices(self) -> list[int]:
        """The indices of the columns that are always shown."""
        return [index for index, column in enumerate(self.columns) if column.main]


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
