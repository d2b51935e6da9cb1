"""The rows that profilers append to their CSV files, and the conditions under which they measure."""

import os
import platform
from importlib.metadata import version
from pathlib import Path

import pandas as pd

from oasis.core import files
from oasis.core.files.dataframes import read_csv

KEEPING_MEMORY = dict.fromkeys(("MALLOC_MMAP_THRESHOLD_", "MALLOC_TRIM_THRESHOLD_"), str(4 * 2**30))
"""Variables with which glibc keeps freed memory. Without them, page faults can triple the time of a peer."""


def software_and_cores(*packages: str) -> dict[str, object]:
    """Return columns that say where a table was measured."""
    versions = {f"{package}_version": version(package) for package in packages}
    return {"cores": os.cpu_count(), **versions, "python_version": platform.python_version()}


def append_rows(path: Path | None, table: pd.DataFrame) -> None:
    """Write rows below those that a CSV file has already, if there is one; without a path do nothing."""
    if path:
        files.write_csv(path, pd.concat([read_csv(path) if path.exists() else None, table]), digits=None)
