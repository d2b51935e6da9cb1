"""Legacy names for reading and writing cost tables; see `oasis.files.tables`."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from oasis.files import tables
from oasis.files.tables import Cost


def write(path: Path, rows: Iterable[Cost], fingerprint: Mapping[str, Any]) -> None:
    """Write rows below a fingerprint, atomically."""
    tables.write_rows(path, Cost, rows, fingerprint)


def read(path: Path) -> tuple[list[Cost], dict[str, Any]]:
    """Return the rows and the fingerprint of a file; UserError says what does not fit."""
    return tables.read_rows(path, Cost)
