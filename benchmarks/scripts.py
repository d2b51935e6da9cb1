"""Shared code of the scripts: argument parsing from usage texts, running `oasis` commands, and result tables."""

import contextlib
import os
import platform
import shlex
import shutil
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from importlib.metadata import version
from pathlib import Path
from typing import Any

import pandas as pd

from oasis import cli
from oasis.cli.failures import exit_status
from oasis.cli.options import check_result_file
from oasis.cli.parser import Parser
from oasis.core import files
from oasis.core.files.dataframes import read_csv
from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob

KEEPING_MEMORY = dict.fromkeys(("MALLOC_MMAP_THRESHOLD_", "MALLOC_TRIM_THRESHOLD_"), str(4 * 2**30))
"""Variables with which glibc keeps freed memory. Without them, page faults can triple the time of a peer."""


def run_script(doc: str, run: Callable[..., int | None], columns: Collection[str] = (), **values: object) -> int:
    """Run a script and return its exit status.

    `doc` ends with its arguments, as `Parser.add_usage` reads them, below "Arguments:"; `run` gets each by its name.
    `values` fill the placeholders in braces. With `columns`, a file that --csv names and that lacks one
    of them is somebody else's, and refused.
    """
    description, _, usage = doc.partition("\nArguments:\n")
    parser = Parser(description=description)
    parser.add_usage(usage.format(**values))

    def run_with_arguments() -> int | None:
        arguments = vars(parser.parse_args())
        if columns and arguments["csv"]:
            check_result_file(arguments["csv"], lambda path: read_csv(path, usecols=columns))
        return run(**arguments)

    return exit_status(run_with_arguments)


def check_report_files(rows: Path, columns: Collection[str], *derived: Path) -> None:
    """Raise `UserError` if writing a report would replace files that the script did not write.

    Args:
        rows: The table of measurements, which is recognised by its `columns`.
        columns: Some columns of that table.
        derived: Pages and plots, which are the script's own only if the table exists.
    """
    check_result_file(rows, lambda path: read_csv(path, usecols=columns))
    files.check_overwrite(derived, may_replace=lambda path: rows.exists())


def run_commands(steps: Iterable[Sequence[object]]) -> None:
    """Run commands of `oasis`, each of them shown before; SystemExit at the first that fails, which has said why."""
    for step in steps:
        arguments = [str(word) for word in step]
        print("$ oasis", shlex.join(arguments), flush=True)
        if status := cli.main(arguments):
            raise SystemExit(status)


def run_jobs(function: Callable[[Any], Any], jobs: Sequence[Any], workers: int) -> list[Any]:
    """Return the answers of a function to all jobs, in any order; `LostJob` is raised where a worker died."""
    results = [result for _, result in dist.run_jobs(function, jobs, workers=workers)]
    for lost in (result for result in results if isinstance(result, LostJob)):
        raise lost
    return results


def software_and_cores(*packages: str) -> dict[str, object]:
    """Return columns that say where a table was measured."""
    versions = {f"{package}_version": version(package) for package in packages}
    return {"cores": os.cpu_count(), **versions, "python_version": platform.python_version()}


def append_rows(path: Path | None, table: pd.DataFrame) -> None:
    """Write rows below those that a CSV file has already, if there is one; without a path do nothing."""
    if path:
        files.write_csv(path, pd.concat([read_csv(path) if path.exists() else None, table]), digits=None)


@contextlib.contextmanager
def chromium() -> Iterator[Any]:
    """Yield Playwright's handle of the installed Chromium; SystemExit if there is none."""
    from playwright.sync_api import sync_playwright

    names = ("chromium", "chromium-browser", "google-chrome")
    path = next(filter(None, map(shutil.which, names)), None)
    if path is None:
        raise SystemExit(f"none of {', '.join(names)} is installed, so the page cannot be opened")
    with sync_playwright() as driver:
        browser = driver.chromium.launch(executable_path=path, args=["--no-sandbox"])
        print("Chromium", browser.version)
        yield browser
        browser.close()
