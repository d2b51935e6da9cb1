"""The result of a benchmark run."""

from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

import pandas as pd

from oasis.benchmark.leaderboard import paper_table, table_csv
from oasis.benchmark.leaderboard.cells import BoardTable
from oasis.benchmark.leaderboard.reported_rows import ReportedRow
from oasis.benchmark.leaderboard.rows import Rows
from oasis.core import files
from oasis.errors import UserError


@dataclass(frozen=True, repr=False)
class BenchResult:
    """The tables of a run: `print` shows them, `save` writes them for a paper, and `values` has all digits.

    Attributes:
        rows: The scores, timings and FLOPs of this run.
        out: The output folder.
        problems: One message for each score that failed.
        order: The method names in the order of the table's rows.
        reported: Results from other papers that the tables include.
        remarks: Further sentences for the notes.
        figures: The PDF figures that were written.
    """

    rows: Rows
    out: Path
    problems: tuple[str, ...] = ()
    order: tuple[str, ...] = ()
    reported: tuple[ReportedRow, ...] = ()
    remarks: tuple[str, ...] = ()
    figures: tuple[Path, ...] = ()

    @property
    def complete(self) -> bool:
        """Whether every method has all scores, except for metrics whose weights are missing."""
        return not self.problems

    @cached_property
    def tables(self) -> list[BoardTable]:
        """A table for each dataset, with a line for each method and without empty columns."""
        tables = paper_table.paper_tables(self.rows, order=self.order, reported=self.reported)
        return [replace(table, caveats=(*table.caveats, *self.remarks)) for table in tables]

    @property
    def values(self) -> pd.DataFrame:
        """A row for every dataset, method and metric, as in the .csv."""
        return pd.DataFrame(table_csv.value_rows(self.rows, self.tables), columns=table_csv.csv_columns(self.rows))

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
        suffix = path.suffix.lower()
        if suffix != ".csv" and suffix not in paper_table.WRITERS:
            raise UserError(
                f"{path}: a table cannot be saved as {suffix or 'a file without a suffix'}; use .tex, .md or .csv"
            )
        path.parent.mkdir(parents=True, exist_ok=True)
        if suffix == ".csv":
            files.write_text(path, table_csv.as_csv(self.rows, self.tables))
        else:
            files.write_text(path, paper_table.WRITERS[suffix](self.tables))
        return path

    def __repr__(self) -> str:
        return paper_table.as_text(self.tables)

    def _repr_markdown_(self) -> str:
        return paper_table.as_markdown(self.tables)
