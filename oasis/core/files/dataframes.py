"""Read tables with pandas, which the light package lacks."""

from pathlib import Path
from typing import Any

from oasis.core.files import cells, first_lines, legacy


def read_csv(path: Path, **options: Any) -> Any:
    """Read an OASIS table as a DataFrame, without its fingerprint. `options` are passed to `pandas.read_csv`."""
    import pandas as pd

    fingerprint_first = bool(legacy.fingerprint_above([first_lines(path)]))
    dataframe = pd.read_csv(path, skiprows=int(fingerprint_first), **options)
    dataframe = dataframe.drop(columns=cells.FINGERPRINT, errors="ignore")
    if fingerprint_first:
        return dataframe
    for name, column in dataframe.items():
        if column.dtype.kind not in "biuf" and any(cells.unescape_cell(cell) is not cell for cell in column.tolist()):
            dataframe[name] = column.map(cells.unescape_cell)
    return dataframe
