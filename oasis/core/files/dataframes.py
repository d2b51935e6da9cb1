"""Read tables with pandas, which the light package lacks."""

from pathlib import Path
from typing import Any

from oasis.core.files import cells


def read_csv(path: Path, **options: Any) -> Any:
    """Read an OASIS table as a DataFrame, without its fingerprint. `options` are passed to `pandas.read_csv`."""
    import pandas as pd

    with open(path, encoding="utf-8-sig") as file:
        fingerprint_first = file.read(1) == "#"  # a version that wrote the fingerprint above the header
    dataframe = pd.read_csv(path, skiprows=int(fingerprint_first), **options)
    dataframe = dataframe.drop(columns=cells.FINGERPRINT, errors="ignore")
    if fingerprint_first:  # that version did not escape cells
        return dataframe
    for name, column in dataframe.items():
        if column.dtype.kind not in "biuf" and any(cells.unescape_cell(cell) is not cell for cell in column.tolist()):
            dataframe[name] = column.map(cells.unescape_cell)
    return dataframe
