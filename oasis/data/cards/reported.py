"""Published results with their sources, and the metrics of this project that correspond to them."""

import functools
import math
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from oasis.core.files import records
from oasis.errors import UserError


@dataclass(frozen=True, kw_only=True)
class Reported:
    """One published result; `protocol` names the evaluation protocol, and `source` the table or page."""

    method: str
    venue: str
    dataset: str
    metric: str
    value: float
    higher_is_better: bool
    protocol: str
    source: str

    def __post_init__(self) -> None:
        _check_reported_numbers(self, self.value)


@dataclass(frozen=True, kw_only=True)
class Efficiency:
    """Published size (in billions) and speed (in seconds for `frames` at `resolution`) of a method."""

    method: str
    params_b: float | None
    runtime_s: float | None
    hardware: str
    frames: str
    resolution: str
    source: str

    def __post_init__(self) -> None:
        _check_reported_numbers(self, self.params_b, self.runtime_s)


@dataclass(frozen=True, kw_only=True)
class Comparable:
    """The metric of this project that corresponds to a published column.

    `status` is "same" if the column has the definition of `measure`, "inferred" if that is very likely but not stated,
    "unknown" if the authors do not say what they computed, and "irreproducible" if the published code gives other
    numbers. The published value is `factor` times ours. `scale` is the range of published values, if papers use
    several. The input clips may still differ.
    """

    measure: str | None
    status: Literal["same", "inferred", "unknown", "irreproducible"]
    note: str
    factor: float = 1.0
    scale: str = ""


def _check_reported_numbers(row: Reported | Efficiency, *numbers: float | None) -> None:
    if not row.method.strip() or not row.source.strip():
        raise UserError(f"{'source' if row.method.strip() else 'method'} is empty; a reported number needs one")
    if any(number is not None and not math.isfinite(number) for number in numbers):
        raise UserError("a reported number is NaN or infinite; it must be finite")


def metric_of_reported_column(metric: str, protocol: str) -> Comparable:
    """Return the metric that corresponds to a published column."""
    for column in _read_correspondences()["columns"]:
        if re.fullmatch(column["metric"], metric) and re.fullmatch(column["protocol"], protocol):
            return Comparable(**{name: value for name, value in column.items() if name not in ("metric", "protocol")})
    return Comparable(measure=None, status="unknown", note="its authors do not say how it was computed")


def card_of_reported_dataset(dataset: str) -> tuple[str | None, str]:
    """Return the card of a reported dataset, None if there is none, and a note on its input."""
    for entry in _read_correspondences()["datasets"]:
        if re.fullmatch(entry["dataset"], dataset):
            return entry["card"], entry["note"]
    return None, "no card of this project describes this set"


@functools.cache
def _read_correspondences() -> dict[str, list[dict[str, Any]]]:
    return records.parse_file(Path(__file__).with_name("reported.yaml"), lambda file: file.value)
