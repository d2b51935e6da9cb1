"""The result of a benchmark run."""

from dataclasses import dataclass
from pathlib import Path

import pandas as pd

from oasis.benchmark.leaderboard import paper_table, table_csv
from oasis.benchmark.leaderboard.cells import BoardTable
from oasis.benchmark.leaderboard.reported_rows import ReportedRow
from oasis.benchmark.leaderboard.rows import Rows
from oasis.benchmark.paper import tables
from oasis.benchmark.paper.contents import Paper
from oasis.core import files
from oasis.errors import UserError


@dataclass(frozen=True, repr=False)
class BenchResult:
    """The tables of a run: `print` shows them, `save` writes them for a paper, and `values` has all digits.

    Attributes:
        out: The output folder.
        problems: One message for each score that failed.
        figures: The PDF figures that were written.
    """

    _paper: Paper
    out: Path
    problems: tuple[str, ...] = ()
    figures: tuple[Path, ...] = ()

    @property
    def rows(self) -> Rows:
        """The scores, timings and FLOPs of this run."""
        return self._paper.rows

    @property
    def order(self) -> tuple[str, ...]:
        """The method names in the order of the table's rows."""
        return tuple(row.name for row in self._paper.selection.rows)

    @property
    def reported(self) -> tuple[ReportedRow, ...]:
        """Results from other papers that the tables include."""
        return tuple(self._paper.selection.reported)

    @property
    def complete(self) -> bool:
        """Whether every method has all scores, except for metrics whose weights are missing."""
        return not self.problems

    @property
    def tables(self) -> list[BoardTable]:
        """A table for each dataset, with a line for each method and without empty columns."""
        return self._paper.main_boards

    @property
    def values(self) -> pd.DataFrame:
        """A row for every dataset, method and metric, as in the .csv."""
        values = table_csv.value_rows(self.rows, tables.value_tables(self._paper))
        return pd.DataFrame(values, columns=table_csv.ALL_COLUMNS)

    def save(self, path: Path | str) -> Path:
        """Write the results to a file.

        Args:
            path: A .tex or .md file for the tables, or a .csv file for the values.

        Returns:
            The path.

        Raises:
            UserError: If the path has another suffix.
        """
        path = Path(path).expanduser()
        if (suffix := path.suffix.lower()) not in tables.WRITERS:
            raise UserError(
                f"{path}: a table cannot be saved as {suffix or 'a file without a suffix'}; use .tex, .md or .csv"
            )
        path.parent.mkdir(parents=True, exist_ok=True)
        files.write_text(path, tables.WRITERS[suffix](self._paper))
        return path

    def __repr__(self) -> str:
        return paper_table.as_text(self.tables)

    def _repr_markdown_(self) -> str:
        return tables.as_markdown(self._paper)
