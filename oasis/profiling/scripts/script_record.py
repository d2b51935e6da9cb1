"""Count and time the model of a script on its clip."""

import time
import warnings
from collections import Counter
from dataclasses import replace

import numpy as np

from oasis.core.runs.timing.load import LoadWatch
from oasis.core.runs.timing.machine import describe_processor
from oasis.profiling.kinds import expensive_operators
from oasis.profiling.record import COUNTED, SCRIPT_SECONDS, CostRecord, Quantity, rounds_within
from oasis.profiling.scripts.costs import ScriptCount
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.model_rule import ScriptModel
from oasis.profiling.scripts.programs import Program, ScriptError
from oasis.profiling.scripts.rounds import NotTimed, Rounds, time_rounds
from oasis.profiling.scripts.warming import warm_job
from oasis.profiling.trace.records import GPU

NOT_WARM = (
    "its first calls fail or do other work when they are repeated, so it is never warm; let it take {input_clips}, or "
    "pass a longer --cost-size"
)


def profile_script(program: Program, job: Job, size: str, *, is_timed: bool, advice: str) -> CostRecord:
    """Return the costs of a script.

    Args:
        program: The script on its clip.
        job: Has its device, its routing and the user's choice of parts.
        size: The frames x height x width of the clip, without the script's padding.
        is_timed: Whether to time it too.
        advice: Ends the reason for a figure that cannot be had on this clip.

    Raises:
        UserError: If it cannot be counted on this clip.
        UnknownPart: If the choice of parts does not fit it.
    """
    started = time.monotonic()
    reports = program.run(replace(job, name="count"))
    rounds = rounds_within(time.monotonic() - started, SCRIPT_SECONDS)
    model = ScriptModel(reports.trace, job.parts)
    count = ScriptCount.of_model(model)
    if not count.parts:
        return CostRecord.withheld(f"it ran only {', '.join(count.left_out)}; name its model with --include")
    record = _counted(model, count, reports, size)
    if not is_timed:
        return record
    job = replace(job, positions=reports.positions, rounds=rounds, options={"memory": True})
    try:
        return _with_time(record, program, warm_job(program, job, model), count, size, is_on_gpu=_uses_gpu(model))
    except NotTimed as reason:
        return record.without_time(str(reason))
    except ScriptError as error:
        warnings.warn(f"while it was timed, {error}", stacklevel=2)
        return record.without_time(f"it failed when it was timed; {advice}")


def _uses_gpu(model: ScriptModel) -> bool:
    return any(run.device == GPU for run in model.trace.runs)


def _counted(model: ScriptModel, count: ScriptCount, reports: Reports, size: str) -> CostRecord:
    flops = Quantity(value=count.flops / int(size.partition("x")[0]), size=size)
    caveats = [f"The routing saves nothing, because {reports.saves_nothing}"] if reports.saves_nothing else []
    if reason := count.why_no_flops or count.why_incomplete:
        flops = Quantity(reason=reason)
    elif missing := ", ".join(expensive_operators(count.uncounted)):
        caveats.append(f"The FLOPs do not include {missing}")
    peak = max(part.count.peak_by_module.get("", 0) for part in count.parts.values())
    memory = Quantity(value=peak, size=size, protocol=COUNTED)
    if count.why_no_flops or sum(bool(model.calls_in(run)) for run in model.trace.runs) != 1:
        memory = Quantity(reason=count.why_no_flops or "its model runs in several processes")
    return CostRecord(
        parameters=count.parameters,
        flops=flops,
        memory=memory,
        device=describe_processor("cuda" if _uses_gpu(model) else "cpu"),
        precision=_precision(model),
        covers=count.describe_parts(),
        caveats=caveats,
    )


def _precision(model: ScriptModel) -> str:
    """Return the dtypes in which at least a hundredth of the FLOPs are computed, the most common first."""
    flops = Counter[str]()
    for call in (call for run in model.trace.runs for call in model.calls_in(run)):
        for step in (step for step in call.steps if step.flops and step.operator.results):
            flops[step.operator.results[0].dtype] += step.flops
    return " and ".join(dtype for dtype, amount in flops.most_common() if 100 * amount >= flops.total())


def _with_time(
    record: CostRecord, program: Program, job: Job, count: ScriptCount, size: str, *, is_on_gpu: bool
) -> CostRecord:
    watch = LoadWatch("cuda" if is_on_gpu else "cpu")
    timed = _warm_rounds(program, job, count)
    calls = timed.reports.calls
    fitting = rounds_within(float(calls["end"].max() - calls["start"].min()) / (job.rounds + 1))
    if job.is_warmed_up and fitting >= 2 * job.rounds:  # its start, which the first estimate includes, took most time
        job = replace(job, rounds=fitting)
        timed = _warm_rounds(program, job, count)
    times, reports = timed.median, timed.reports
    device = reports.gpus or describe_processor("cpu")
    low, median, high = (np.array([times.low, times.modules, times.high]) / int(size.partition("x")[0])).tolist()
    return replace(
        record,
        time=Quantity(value=median, size=size, hardware=device),
        gpu_peak=times.peak or None,
        device=device,
        tf32=reports.tf32,
        spread=(low, high),
        rounds=job.rounds if job.is_warmed_up else 1,
        is_busy=watch.was_busy(),
    )


def _warm_rounds(program: Program, job: Job, count: ScriptCount) -> Rounds:
    timed = time_rounds(lambda job, _: program.run(job), job, count.plan, compare=False)
    if not timed.median.is_warm:
        raise NotTimed(NOT_WARM)
    return timed
