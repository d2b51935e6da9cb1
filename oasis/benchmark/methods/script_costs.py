"""The parameters, FLOPs and time of a command's model on one clip, and what a caption says about them."""

from dataclasses import asdict, dataclass, field, replace
from typing import Any

from oasis.benchmark.store.records import OutputRecord
from oasis.core.provenance import code_version
from oasis.core.runs.timing.machine import processor_name
from oasis.profiling.kinds import expensive_operators
from oasis.profiling.scripts.costs import ScriptCount
from oasis.profiling.scripts.jobs import Reports
from oasis.profiling.scripts.model_rule import ScriptModel
from oasis.profiling.scripts.part_names import PartChoice
from oasis.profiling.scripts.times import ScriptTimes

_ON_COSTS = ("has ", "saves ")
"""How the remarks on a count begin."""


@dataclass(frozen=True, kw_only=True)
class SizeCount:
    """What the counting run on one input size found. Its fields are JSON values.

    Attributes:
        flops: Those of the whole clip, or None if it could not be counted.
        table_flops: Those of a clip of this length with frames of 320x180, if they were counted.
        parameters: Those that it used.
        peak_bytes: The most bytes of tensors that were alive while its model ran, if they could be counted.
        parts: The parts with FLOPs.
        remarks: Ends of sentences about the method, for the caption.
        positions: For `Job.positions`.
        plan: The fields of a `TimingPlan`.
    """

    flops: int | None = None
    table_flops: int | None = None
    parameters: int | None = None
    peak_bytes: int | None = None
    parts: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    positions: dict[str, Any] = field(default_factory=dict)
    plan: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def of(cls, reports: Reports, choice: PartChoice | None = None) -> "SizeCount":
        """Summarise the reports of a counting run. Raises UserError if the `choice` names no part."""
        if reports.obstacle:
            return cls.failed(reports.obstacle)
        model = ScriptModel(reports.trace, choice or PartChoice())
        count = ScriptCount.of_model(model)
        if not count.parts:
            return cls.failed(f"it ran only {', '.join(count.left_out)}")
        remarks = [f"has the parameters, FLOPs and time of {count.describe_parts()}"]
        if why_no_flops := count.why_no_flops or count.why_incomplete:
            remarks = [f"has the parameters and time of {count.describe_parts()}"]
            remarks.append(f"has no FLOPs, because {why_no_flops}")
        elif missing := ", ".join(expensive_operators(count.uncounted)):
            remarks.append(f"has FLOPs that do not include {missing}")
        if reports.saves_nothing:
            remarks.append(f"saves nothing by its routing, because {reports.saves_nothing}")
        return cls(
            flops=None if why_no_flops else count.flops,
            parameters=count.parameters,
            peak_bytes=_peak_bytes(model, count),
            parts=count.working_parts,
            remarks=remarks,
            positions=reports.positions,
            plan=asdict(count.plan),
        )

    @classmethod
    def failed(cls, reason: str) -> "SizeCount":
        """Return the count of a run that failed."""
        return cls(remarks=[f"has no parameters, FLOPs or time of its modules, because {reason}"])


def _peak_bytes(model: ScriptModel, count: ScriptCount) -> int | None:
    """Return the peak memory of a script's model, or None unless the operators of one process show all of it."""
    processes = sum(bool(model.calls_in(run)) for run in model.trace.runs)
    if count.why_no_flops or processes != 1:
        return None
    return max(part.count.peak_by_module.get("", 0) for part in count.parts.values())


@dataclass(frozen=True, kw_only=True)
class ClipTime:
    """The time of a command's model on one clip; see `OutputRecord` for the fields."""

    module_seconds: float | None = None
    is_warm: bool = False
    hardware: str = ""
    time_remark: str = ""

    @classmethod
    def of(cls, times: ScriptTimes, reports: Reports, share: float = 1.0) -> "ClipTime":
        """Return a clip's share of a timed run."""
        hardware = reports.gpus or processor_name("cpu")
        return cls(module_seconds=share * times.modules, is_warm=times.is_warm, hardware=hardware)

    @classmethod
    def withheld(cls, reason: object) -> "ClipTime":
        """Return no time, with the reason."""
        return cls(time_remark=f"has a model that was not timed, because {reason}")


def hash_of_counter() -> str:
    """Return the version of the code that counts a script."""
    return code_version.current()


def with_count(record: OutputRecord, count: SizeCount) -> OutputRecord:
    """Return a record with the FLOPs, parameters and memory of a count, in place of any that it had."""
    return replace(
        record,
        flops=count.flops,
        table_flops=count.table_flops,
        parameters=count.parameters,
        peak_bytes=count.peak_bytes,
        remarks=[*count.remarks, *(remark for remark in record.remarks if not remark.startswith(_ON_COSTS))],
    )


def with_time(record: OutputRecord, time: ClipTime) -> OutputRecord:
    """Return a record with a time, in place of any that it had."""
    return replace(record, **asdict(time) | {"hardware": time.hardware or record.hardware})
