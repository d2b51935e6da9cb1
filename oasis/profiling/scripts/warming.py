"""Make a timed run of a script warm. It gets its clip several times, or else the probe repeats its single calls."""

import re
from collections import Counter
from dataclasses import replace

from oasis.errors import UserError
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.model_rule import ScriptModel
from oasis.profiling.scripts.programs import Program, ScriptError
from oasis.profiling.scripts.times import TimingPlan, group_of_call
from oasis.profiling.trace.steps import Call

TOLERANCE = 0.01
"""The share by which the FLOPs of a repeat may differ, as they do if a first call also builds a table."""
_IN_PLACE = re.compile(r"([a-z]\w*_|__(i(add|sub|mul|truediv|floordiv|mod|pow|and|or|xor)|setitem)__) in ")
"""Matches the callees that would change their input again."""


def warm_job(program: Program, job: Job, model: ScriptModel) -> Job:
    """Return the job of a warm run. `model` is from a count of the `job`, and the output must be thrown away.

    A module may keep a state or a cache. So a further count first checks that its repeat does the same work.
    """
    if program.takes_many_clips:
        return replace(job, warm_up=True)
    single = _single_calls(model)
    repeating = replace(job, repeats=sorted(set(map(group_of_call, single))))
    if all(call.caller.kind == "function" for call in single) or _does_same_work(program, repeating, model, single):
        return repeating
    return job


def _single_calls(model: ScriptModel) -> list[Call]:
    """Return the calls of a timed run that have no equal in their process."""
    groups = TimingPlan.of(model).calls
    single = []
    for run in model.trace.runs:
        calls = [call for call in run.calls if group_of_call(call) in groups and not call.within]
        numbers = Counter(group_of_call(call) for call in calls if model.left_out.get(call.caller.key) is None)
        single += [call for call in calls if numbers[group_of_call(call)] == 1 and _can_repeat(call)]
    return single


def _can_repeat(call: Call) -> bool:
    return call.caller.kind != "graph" and not (call.caller.is_nested or _IN_PLACE.match(call.caller.callee))


def _does_same_work(program: Program, job: Job, model: ScriptModel, single: list[Call]) -> bool:
    try:
        reports = program.run(
            replace(job, name="count", rounds=1, positions={}), "to see that its calls can be repeated"
        )
    except UserError as error:
        if isinstance(error, ScriptError):
            error.log.unlink()
        return False
    keys = {call.caller.key for call in single}
    inner = [call for run in model.trace.runs for call in run.calls if call.within in keys]
    repeated = ScriptModel(reports.trace, model.choice)
    extra = _work(model, [*single, *inner])
    return abs(_work(repeated) - _work(model) - extra) <= TOLERANCE * extra


def _work(model: ScriptModel, calls: list[Call] | None = None) -> int:
    """Return the FLOPs and the bytes moved of the model in some calls, or in all. A cache may save either."""
    calls = [call for run in model.trace.runs for call in run.calls] if calls is None else calls
    steps = (step for call in calls if call.caller.key in model.parts for step in call.steps)
    return sum(step.flops + step.depends_on_input * step.operator.moved_bytes for step in steps)
