"""Write timings as table rows, with a record of the machine."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import torch

from oasis.core.files import tables
from oasis.core.files.tables import Timing
from oasis.core.runs.timing.machine import MachineState, machine_record, machine_state
from oasis.core.runs.timing.rounds import Measurement, StoppingRule, measure
from oasis.errors import UserError

TOTAL = "total"
"""The phase of a row that covers a whole call."""


@dataclass(frozen=True, kw_only=True)
class TimingSetting:
    """Device and dtype of everything that a run times, and how many rounds."""

    device: str = "cpu"
    dtype: str = "float32"
    rounds: int | StoppingRule = field(default_factory=StoppingRule)


@dataclass(kw_only=True)
class Timings:
    """Rows of subjects and their baselines, and how they were measured.

    `kernels` lists the kernels of each subject. `harness_overhead` is the harness's own time relative to the shortest
    measurement. `about` holds further properties of the subjects, and conclusions. `before` and `after` are the
    machine's states.
    """

    setting: TimingSetting
    rows: list[Timing] = field(default_factory=list)
    kernels: dict[str, list[str]] = field(default_factory=dict)
    harness_overhead: float = 0.0
    about: dict[str, Any] = field(default_factory=dict)
    before: MachineState | None = None
    after: MachineState | None = None

    def add(self, measurement: Measurement, **row_fields: Any) -> None:
        """Append the row of a measurement; `row_fields` are the other fields of Timing."""
        device = "cuda" if self.setting.device != "cpu" else "cpu"
        if measurement.ratio is None:
            raise UserError(f"{row_fields['subject']}: the baseline took no measurable time")
        row = Timing(
            **{name: getattr(measurement, name) for name in ("p20", "p50", "p80", "ratio", "rounds")},
            phase=TOTAL,
            dtype=self.setting.dtype,
            device=device,  # type: ignore[arg-type]
            cache="warm",
            **row_fields,
        )
        self.rows.append(row)

    def write(self, path: Path) -> None:
        """Write the rows, with the machine's record as their fingerprint."""
        assert self.before and self.after  # a profiler notes both
        path.parent.mkdir(parents=True, exist_ok=True)
        record = machine_record(self.setting.device, self.before, self.after, self.kernels, self.harness_overhead)
        tables.write_rows(path, Timing, self.rows, {**record, **self.about})


def time_functions(
    calls: Mapping[str, Callable[[], Any]], rounds: int | StoppingRule, device: str, **row: Any
) -> Timings:
    """Time functions in rounds, the first one the baseline; return a row for each, with the fields `row` in all."""
    baseline = next(iter(calls))
    timings = Timings(setting=TimingSetting(device=device, rounds=rounds))
    with torch.inference_mode():
        timings.before = machine_state(device, calls[baseline])
        measurements = measure(calls, rounds, device=device)
        timings.after = machine_state(device, calls[baseline])
    for name, measurement in measurements.items():
        timings.add(measurement, subject=name, baseline=baseline, peak_mib=None, **row)
    return timings
