"""`oasis flops` for a script: count and time its model, and fill the table that every kind of model has."""

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.core.progress import logger
from oasis.core.runs.formatting import list_names
from oasis.errors import UserError
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu import module_costs
from oasis.profiling.gpu.estimate import LOADING, REST
from oasis.profiling.gpu.other_gpus import check_same_work
from oasis.profiling.gpu.verdict import Forecast, with_estimates
from oasis.profiling.idle.text import ExactRedundancy
from oasis.profiling.kinds import KINDS, NO_KERNELS
from oasis.profiling.scripts.costs import PartCount, ScriptCount, forecast_script
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.model_rule import ScriptModel
from oasis.profiling.scripts.part_names import PartChoice
from oasis.profiling.scripts.programs import Program
from oasis.profiling.scripts.times import ScriptKinds, ScriptTimes
from oasis.profiling.scripts.value_trials import check_invented_values
from oasis.profiling.table import CostRow, CostTable, with_attention
from oasis.profiling.trace.model import Trace

if TYPE_CHECKING:
    from oasis.profiling.scripts.rounds import Rounds

WARM_UP = "warm-up"


def trace_script(program: Program, job: Job, gpus: Sequence[Gpu] = ()) -> tuple[Trace, Reports]:
    """Record a script, and return its trace with all reports. `gpus` are all that the user asks about.

    Raises:
        UserError: If the script fails, or if it runs on shapes and values decide its work.
    """
    purpose = "on shapes, to estimate it" if job.gpu else "to count it"
    logger.info(f"running {program.title} {purpose}")
    job = replace(job, name="count")
    reports = program.run(job)
    check_invented_values(program, job, reports)
    check_same_work(
        program.title, reports.trace, gpus, lambda gpu: program.run(replace(job, gpu=gpu), f"on the {gpu.title}").trace
    )
    trace = reports.trace.with_metadata(
        title=program.title,
        size=(program.length,) if program.length else (),
        gpus=tuple(gpus or filter(None, [job.gpu])),
        is_routed=bool(job.routing),
        notes=tuple(_notes_of_run(program, reports)),
        exclude=tuple(job.parts.exclude or ()),
        include=tuple(job.parts.include or ()),
        is_checked=True,
    )
    return trace, reports


def _notes_of_run(program: Program, reports: Reports) -> Iterator[str]:
    if program.is_input_unread:
        yield "The script never read its input, so these figures do not depend on --size or --data."
    if reports.saves_nothing:
        yield f"The routing saves nothing, because {reports.saves_nothing}."
    if missing := reports.missing_kernels(only_imported=True):
        yield f"The script ran without {list_names(missing)}, which it would use if installed."
    if reports.extensions:
        yield f"Warning: the script went on without {reports.extensions}. With it, its costs may differ."


def model_of(trace: Trace) -> ScriptModel:
    """Return the model of a script, by the choice of parts that its trace states."""
    return ScriptModel(trace, PartChoice(trace.metadata.exclude, trace.metadata.include))


def estimate_trace(trace: Trace, gpus: Sequence[Gpu]) -> tuple[CostTable, Sequence[Forecast]]:
    """Return the table of a script's or a module's trace, and the estimates for some GPUs that it shows."""
    if trace.metadata.is_script:
        cost = ScriptCost.of(trace, gpus)
        return cost.costs, cost.forecasts
    forecasts = module_costs.forecast_trace(trace, gpus)
    return module_costs.table_of(trace, module_costs.count_trace(trace), forecasts), forecasts


def table_of_trace(trace: Trace, gpus: Sequence[Gpu] = ()) -> CostTable:
    """Return the table of a trace, with estimates for some GPUs."""
    return estimate_trace(trace, gpus)[0]


def redundancy_of_trace(trace: Trace, gpus: Sequence[Gpu] = ()) -> ExactRedundancy:
    """Return the idle memory and the redundant work of a script's or a module's trace, with verdicts for some GPUs."""
    if trace.metadata.is_script:
        forecasts = ScriptCost.of(trace, gpus).forecasts if gpus else ()
        scopes = forecasts[0].scopes if forecasts else list(map(model_of(trace).scope_of, trace.runs))
    else:
        forecasts = module_costs.forecast_trace(trace, gpus)
        scopes = [module_costs.scope_of(trace.metadata, run) for run in trace.runs]
    return ExactRedundancy.of(trace, scopes, forecasts)


def measure_cost(
    program: Program, job: Job, *, time: bool, rounds: int = 1, trace: bool = False, gpus: Sequence[Gpu] = ()
) -> "ScriptCost":
    """Run a script once to count it and, with `time`, again to time it and to split that time by kind.

    Args:
        program: The script.
        job: Has the device, the GPU to estimate for, the routing and the user's choice of parts.
        time: Whether to time it.
        rounds: The number of timed runs.
        trace: Whether to keep the events of the profiler.
        gpus: All GPUs to estimate for, if there are more than that of the job.

    Raises:
        UserError: If the script fails, or cannot be observed.
    """
    from oasis.profiling.scripts.kinds import measure_kinds  # a question about a saved trace need not import torch
    from oasis.profiling.scripts.rounds import NotTimed, time_rounds
    from oasis.profiling.scripts.warming import warm_job

    def run(job: Job, purpose: str) -> Reports:
        logger.info(f"running {program.title} {purpose}")
        return program.run(job)

    recorded, counted = trace_script(program, job, gpus)
    cost = ScriptCost.of(recorded, recorded.metadata.gpus)
    count = cost.count
    if trace and count.why_no_flops:
        raise UserError(f"{program.title} cannot be traced, because {count.why_no_flops}; leave out --trace")
    if job.gpu and time:
        measured = measure_cost(program, replace(job, gpu=None), time=True, rounds=rounds, trace=trace)
        return replace(measured, forecasts=cost.forecasts, recorded=recorded)
    if not time:
        return cost
    job = replace(job, positions=counted.positions, options={"memory": True})
    if program.discards_output:
        job = warm_job(program, job, model_of(recorded))
    try:
        timed = time_rounds(run, job, count.plan, rounds)
        kinds = cost.kinds if count.why_no_flops else measure_kinds(run, job, count.plan, timed.reports, trace=trace)
    except NotTimed as reason:
        return replace(cost, notes=(*cost.notes, f"Warning: the model was not timed, because {reason}."))
    except UserError as error:
        raise UserError(f"{error}. It had run before; it must not skip or refuse existing outputs") from error
    if job.routing:
        times, speed_up = timed.describe_routing()
        cost = replace(cost, conclusion=f"{cost.conclusion}\nTime of the script: {times}.\n{speed_up.capitalize()}.")
    return replace(cost, times=timed.median, rounds=timed, kinds=kinds)


@dataclass(frozen=True)
class ScriptCost:
    """What a script costs. `times` and `rounds` are None unless it was timed; see `CostTable` for the rest."""

    title: str
    count: ScriptCount
    times: ScriptTimes | None
    notes: tuple[str, ...] = ()
    frames: int | None = None
    conclusion: str = ""
    rounds: "Rounds | None" = None
    kinds: ScriptKinds = field(default_factory=ScriptKinds)
    forecasts: Sequence[Forecast] = ()
    recorded: Trace | None = None

    @classmethod
    def of(cls, trace: Trace, gpus: Sequence[Gpu] = ()) -> "ScriptCost":
        """Return the costs of a trace, with estimates for some GPUs. Raises UserError if it has no model."""
        metadata = trace.metadata
        model = model_of(trace)
        count = ScriptCount.of_model(model)
        if not count.parts:
            raise UserError(f"{metadata.title} ran only {', '.join(count.left_out)}; name its model with --include")
        cost = cls(metadata.title, count, None, frames=metadata.size[0] if metadata.size else None, recorded=trace)
        if metadata.is_routed:
            cost = replace(cost, conclusion=cost.costs.as_routed(count.saved_flops).conclusion)
        return replace(cost, forecasts=forecast_script(model, count, gpus))

    def _rows_of(self, name: str) -> Iterator[CostRow]:
        """Yield a part, followed by its attention and by its modules."""
        part = self.count.parts.get(name, PartCount(""))
        count = part.count
        kinds = self.kinds.parts.get(name, {})

        def row_of(module: str) -> CostRow:
            return CostRow(
                f"{name}.{module}",
                parameters=count.parameters_by_module.get(module, 0),
                flops=count.by_module.get(module, 0),
                depth=module.count(".") + 1,
                calls=count.calls_by_module.get(module) or None,
                moved_bytes=count.bytes_by_module.get(module, 0),
                fusable_bytes=count.fusable_bytes.get(module, 0),
                kinds=kinds.get(module),
            )

        whole = row_of("")._replace(module=name, type=part.type, depth=0, calls=part.calls)
        whole = whole._replace(peak_bytes=count.peak_by_module.get("") or None)
        if times := self.times:
            whole = whole._replace(seconds=times.seconds.get(name), first_seconds=times.first_seconds.get(name))
            whole = whole._replace(peak_bytes=times.peak_bytes.get(name)) if times.peak else whole
        yield from with_attention(whole, part.attention)
        for module in filter(None, dict.fromkeys([*count.by_module, *count.parameters_by_module])):
            yield row_of(module).with_share_of(whole)

    def _total(self, parts: list[CostRow]) -> CostRow:
        total = CostRow(
            "total",
            parameters=self.count.parameters,
            flops=self.count.flops,
            peak_bytes=max((part.peak_bytes or 0 for part in parts), default=None),
            moved_bytes=sum(part.moved_bytes or 0 for part in parts),
            fusable_bytes=sum(part.fusable_bytes for part in parts),
        )
        if self.times is None:
            return total
        kinds = {kind: sum(part.kinds[kind] for part in parts if part.kinds) for kind in KINDS}
        return total._replace(
            seconds=self.times.modules,
            first_seconds=sum(self.times.first_seconds.values()),
            peak_bytes=self.times.peak or total.peak_bytes,
            kinds=kinds if self.kinds.parts and not self.kinds.missing else None,
        )

    @property
    def costs(self) -> CostTable:
        """The table."""
        names = dict.fromkeys([*self.count.parts, *(self.times.seconds if self.times else ())])
        rows = [row for name in names for row in self._rows_of(name)]
        overheads = {}
        if times := self.times:
            overheads = {LOADING: times.loading, WARM_UP: times.warm_up, REST: times.rest, "whole command": times.total}
        table = CostTable(
            title=self.title,
            heading=f"one run on {self.frames} frames" if self.frames else "all calls of one run",
            rows=rows,
            total=self._total([row for row in rows if not row.depth]),
            frames=self.frames,
            overheads={name: seconds for name, seconds in overheads.items() if seconds or name != WARM_UP},
            attention=self.count.attention,
            uncounted=self.count.uncounted,
            left_out=self.count.left_out_flops,
            notes=(*self.count.notes, *self._notes(), *self.notes),
            details=tuple(self._details()),
            is_warm=self.times is None or self.times.is_warm,
            conclusion=self.conclusion,
            depth=2 if len(self.count.working_parts) == 1 else 1,
        )
        if self.count.why_no_flops:
            return table.without_flops(self.count.why_no_flops)
        if self.count.why_incomplete:
            table = table.without_flops(self.count.why_incomplete)
        return with_estimates(table, self.forecasts) if self.forecasts else table

    def _details(self) -> Iterator[str]:
        yield f"The figures cover {self.count.describe_parts()}. --exclude and --include change that."
        if not self.frames:
            yield "For the cost per frame, pass the number of frames as --frames."
        if self.times and self.times.is_warm:
            yield "The seconds are warm: each first call counts as much as the later calls with the same shapes."

    def _notes(self) -> Iterator[str]:
        if self.count.left_out:
            yield f"Left out: {', '.join(self.count.left_out)}. --include and --exclude change that."
        if self.rounds is None or self.times is None:
            return
        yield f"Measured on {self.rounds.hardware}. {self.rounds.describe_time()}"
        if not self.times.is_warm:
            yield (
                "* These times include warm-up and any compilation, because the script never repeated its first "
                "calls. For warm times, pass it with placeholders, or give it several clips of one size."
            )
        if hidden := ", ".join(name for name in self.count.working_parts if name not in self.times.seconds):
            yield f"The time of {hidden} is in the row of the compiled function or CUDA graph that runs it."
        if unseen := ", ".join(self.kinds.without_kernels):
            yield f"Warning: the time of {unseen} is not split by layer or kind, because {NO_KERNELS}."
        if missing := ", ".join(part for part in self.kinds.missing if part not in self.kinds.without_kernels):
            yield f"The time of {missing} is not split by kind, because it compiled or another profiler was running."

    def table(self, *, per_layer: bool = False, is_brief: bool = False) -> str:
        """Return the table and its notes. A model that is a single part is shown with its top-level modules."""
        costs = self.costs
        return costs.text(sys.maxsize if per_layer else costs.depth, is_brief=is_brief)

    def save(self, path: Path) -> None:
        """Write the total and then every row as CSV. The fingerprint has the seconds of all rounds."""
        rounds = {variant: self.rounds.seconds(variant) for variant in self.rounds.times} if self.rounds else {}
        self.costs.save(path, {"frames": self.frames, "rounds": rounds})
