"""Shared code of the studies: checking their output files, rendering their pages, and running `oasis` commands."""

import shlex
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from jinja2 import Environment, StrictUndefined

from oasis import cli
from oasis.cli.options import check_result_file
from oasis.core import files
from oasis.core.files.dataframes import read_csv


def check_report_files(rows: Path, columns: Collection[str], *derived: Path) -> None:
    """Raise `UserError` if writing a report would replace files that the script did not write.

    Args:
        rows: The table of measurements, which is recognised by its `columns`.
        columns: Some columns of that table.
        derived: Pages and plots, which are the script's own only if the table exists.
    """
    check_result_file(rows, lambda path: read_csv(path, usecols=columns))
    files.check_overwrite(derived, may_replace=lambda path: rows.exists())


def render_page(template: Path, **values: object) -> str:
    """Return a Markdown page from its Jinja template."""
    environment = Environment(
        undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True, keep_trailing_newline=True
    )
    return environment.from_string(template.read_text(encoding="utf-8")).render(values)


def run_commands(steps: Iterable[Sequence[object]]) -> None:
    """Run commands of `oasis`, each of them shown before; SystemExit at the first that fails, which has said why."""
    for step in steps:
        arguments = [str(word) for word in step]
        print("$ oasis", shlex.join(arguments), flush=True)
        if status := cli.main(arguments):
            raise SystemExit(status)
