"""Read and write per-head, per-step attention density tables, in the formats of sparse attention engines.

Their column "Sparsity" is a density: the share of keys, most attended first, that together hold 95 % of a query's
attention, averaged over queries. 0.04 means that a head needs 4 % of the keys.
"""

from collections.abc import Sequence
from dataclasses import dataclass, fields
from pathlib import Path

import numpy as np
import pandas as pd
from jaxtyping import Float

from oasis.core import files
from oasis.core.files import tables
from oasis.errors import UserError
from oasis.routing.heads import DENSITY, read_heads

Densities = Float[np.ndarray, "steps layers heads"]


@dataclass(frozen=True)
class Density:
    """A row; its fields are the columns that other engines read."""

    Step: int
    Layer: int
    Head: int
    Sparsity: float

    def __post_init__(self) -> None:
        if not 0 <= self.Sparsity <= 1:
            raise UserError(f"Sparsity is {self.Sparsity}; it must be a fraction of the keys, between 0 and 1")


COLUMNS = [field.name for field in fields(Density)]


def read(path: Path) -> Densities:
    """Return the densities of a table `Step,Layer,Head,Sparsity`, or of a heads.csv, with clips in place of steps.

    Raises UserError if the file is invalid.
    """
    if b"kl_mean" not in _first_line(path):
        return _complete_array(path, pd.DataFrame(tables.read_rows(path, Density)[0], columns=COLUMNS), COLUMNS)
    heads = read_heads(path)
    if DENSITY not in heads:
        raise UserError(f"{path} has no column {DENSITY!r}; run `oasis profile` again to add it")
    one_pattern = heads[heads["pattern"] == heads["pattern"].iloc[0]]
    return _complete_array(path, one_pattern, ["clip", "layer", "head", DENSITY])


def is_density_table(path: Path) -> bool:
    """Return whether a file is a table of densities and nothing else."""
    return COLUMNS[-1].encode() in _first_line(path)


def _first_line(path: Path) -> bytes:
    with open(path, "rb") as file:
        return file.readline(2**20)  # a binary file may have no line breaks


def write(path: Path, steps: Densities) -> None:
    """Write the densities of denoising steps, numbered from 1, the noisiest first."""
    step, layer, head = (indices.ravel() for indices in np.indices(steps.shape))
    rows = pd.DataFrame(dict(zip(COLUMNS, (step + 1, layer, head, steps.ravel()), strict=True)))
    files.write_csv(path, rows)


def for_run(
    values: Float[np.ndarray, "measured *rest"], measured: Sequence[float], run: Sequence[float]
) -> Float[np.ndarray, "run *rest"]:
    """Extend values measured at some steps to all steps of a run, taking the larger of the two neighbours.

    `measured` and `run` are timesteps or step indices, both ascending or both descending.
    """
    sign = -1 if len(run) > 1 and run[0] > run[-1] else 1
    known, targets = sign * np.asarray(measured, float), sign * np.asarray(run, float)
    before = np.clip(np.searchsorted(known, targets, "right") - 1, 0, len(known) - 1)
    after = np.clip(np.searchsorted(known, targets, "left"), 0, len(known) - 1)
    return np.maximum(values[before], values[after])


def max_density(heads: pd.DataFrame) -> Float[np.ndarray, "layers heads"]:
    """Return the largest density of every head over the clips of a heads.csv: what an engine has to give it."""
    return heads.pivot_table(DENSITY, "layer", "head", "max").to_numpy()


def _complete_array(path: Path, rows: pd.DataFrame, columns: list[str]) -> Densities:
    """Return the last of the columns as an array over the others; ValueError unless every combination is there once."""
    *axes, value = columns
    sizes = [rows[axis].nunique() for axis in axes]
    if rows.empty or len(rows) != np.prod(sizes) or rows.duplicated(axes).any():
        raise UserError(
            f"{path} has {len(rows)} rows, but needs exactly one for every {' x '.join(axes)} "
            f"({' x '.join(map(str, sizes))})"
        )
    return rows.sort_values(axes)[value].to_numpy(np.float64).reshape(sizes)
