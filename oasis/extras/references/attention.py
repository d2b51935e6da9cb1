"""Find the first layer whose attention differs by more than noise, from `oasis.heads.AttentionTrace` files."""

import zipfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
from jaxtyping import Float32
from numpy import ndarray

from oasis.errors import UserError
from oasis.extras.references import noise

ROUNDING = 1e-5
"""Relative differences below this are negligible."""
SPREAD = 5.0
"""A wide prior, since the typical distance between traces is unknown without references."""


class Trace(NamedTuple):
    """The name and summary values of every attention call of a run, in execution order."""

    names: tuple[str, ...]
    values: Float32[ndarray, "attentions numbers"]


def read_trace(path: Path) -> Trace:
    """Read a trace. Raises `UserError` if the file is not a valid trace."""
    try:
        with np.load(path, allow_pickle=False) as stored:
            trace = Trace(tuple(stored["names"].tolist()), stored["values"])
        if trace.values.ndim != 2 or len(trace.names) != len(trace.values):
            raise UserError("its arrays are inconsistent")
        return trace
    except (OSError, ValueError, KeyError, EOFError, zipfile.BadZipFile) as error:
        raise UserError(
            f"{path}: not a trace written by AttentionTrace, or damaged ({error}); record it again"
        ) from error


def first_difference(references: Sequence[Trace], new: Trace) -> str:
    """Return the name of the first call that differs beyond noise; "" if none does or references are too few."""
    names = [name for name in new.names if all(name in trace.names for trace in references)]
    if len(references) < noise.MIN_REFERENCES or not names:
        return ""
    values = [trace.values[[trace.names.index(name) for name in names]] for trace in (*references, new)]

    def distance(one: ndarray, other: ndarray) -> ndarray:
        size = np.linalg.norm(one, axis=1) + np.linalg.norm(other, axis=1)
        return np.log(np.linalg.norm(one - other, axis=1) / np.maximum(size, 1e-30) + ROUNDING)

    prior = noise.Prior(np.full(len(names), np.log(ROUNDING)), np.full(len(names), SPREAD), 1.0)
    distances = noise.measure_distances(values[:-1], values[-1], distance, len(names))
    beyond = noise.score_video(distances, prior).deviations > noise.SURE
    return names[int(beyond.argmax())] if beyond.any() else ""
