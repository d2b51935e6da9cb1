"""The lines of code that take the time of a trace, and the work that could be left out without changing its result."""

from collections import Counter
from collections.abc import Hashable, Iterator, Sequence
from typing import NamedTuple

from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu.estimate import Launches, Scope
from oasis.profiling.gpu.rates import kernel_seconds
from oasis.profiling.trace.dataflow import unused_steps
from oasis.profiling.trace.records import Line
from oasis.profiling.trace.steps import Run, Step

UNUSED, REPEATED, INDEPENDENT = "unused", "repeated", "independent of the input"
SMALLEST_SHARE = 0.01
"""Redundant work below this share is not named."""
LINES = 5
"""How many of the most expensive lines are listed."""


class Share(NamedTuple):
    """A share of the work, with the line that has most of it. `kind` is "" for all the work of that line.

    Redundant work also has the user's own line that leads there.
    """

    share: float
    line: Line
    kind: str = ""
    user_line: Line | None = None


class Work(NamedTuple):
    """Where the work of a model is.

    Attributes:
        unit: What the shares are of: "estimated time" or "FLOPs".
        lines: The most expensive lines.
        redundant: Each kind of redundant work that exceeds `SMALLEST_SHARE`.
        redundant_share: The share of all redundant work.
        user_lines: The most expensive of the user's own lines, each with all that it calls in libraries.
    """

    unit: str
    lines: Sequence[Share]
    redundant: Sequence[Share]
    redundant_share: float
    user_lines: Sequence[Share] = ()


def find_work(scopes: Sequence[Scope], gpu: Gpu | None = None) -> Work:
    """Divide the estimated time of the model's kernels on a GPU, or else its FLOPs."""
    by_line, by_user_line = Counter[Line](), Counter[Line]()
    by_kind = {kind: Counter[tuple[Line, Line]]() for kind in (UNUSED, REPEATED, INDEPENDENT)}
    for scope in scopes:
        run = scope.run
        unused, repeated = set(unused_steps(run)), set(_repeated_steps(run))
        has_input = run.has_input
        for step, cost in _costs(scope, gpu):
            by_line[step.line] += cost
            by_user_line[step.user_line] += cost
            if step in unused:
                by_kind[UNUSED][step.line, step.user_line] += cost
            elif step in repeated:
                by_kind[REPEATED][step.line, step.user_line] += cost
            elif has_input and not step.depends_on_input:
                by_kind[INDEPENDENT][step.line, step.user_line] += cost
    total = by_line.total() or 1
    redundant = [
        Share(costs.total() / total, line, kind, user_line)
        for kind, costs in by_kind.items()
        for (line, user_line), _ in costs.most_common(1)
    ]
    return Work(
        unit="estimated time" if gpu else "FLOPs",
        lines=_most_expensive(by_line),
        redundant=[entry for entry in redundant if entry.share > SMALLEST_SHARE],
        redundant_share=sum(entry.share for entry in redundant),
        user_lines=_most_expensive(by_user_line),
    )


def _most_expensive(costs: Counter[Line]) -> list[Share]:
    return [Share(cost / costs.total(), line) for line, cost in costs.most_common(LINES) if cost]


def _costs(scope: Scope, gpu: Gpu | None) -> Iterator[tuple[Step, int]]:
    """Yield the model's steps with their nanoseconds or FLOPs. Transfers and work on the host have none."""
    launches = Launches(gpu, scope.run)
    nanoseconds: dict[int, int] = {}
    for step in scope.run.steps:
        if scope.part_of(step) is None:
            continue
        if gpu is None:
            yield step, step.flops
            continue
        if id(step.operator) not in nanoseconds:
            kernels = [kernel for kernel in launches.of(step) if kernel.unit not in ("transfer", "host")]
            nanoseconds[id(step.operator)] = round(1e9 * sum(kernel_seconds(kernel, gpu) for kernel in kernels))
        yield step, nanoseconds[id(step.operator)]


def _repeated_steps(run: Run) -> Iterator[Step]:
    """Yield the steps that apply the same operator to the same values as an earlier one."""
    first_with_inputs: dict[Hashable, Step] = {}
    equal_step: dict[Step, Step] = {}
    opaque = set(run.opaque_steps)
    for step in run.steps:
        equal_step[step] = step
        if step in opaque:  # it may have changed any tensor
            first_with_inputs.clear()
        if not step.is_repeatable:
            continue
        values = tuple(
            storage if writer is None else (equal_step[writer], writer.results.index(storage))
            for storage, writer in zip(step.operands, step.writers, strict=False)
        )
        equal_step[step] = first_with_inputs.setdefault((id(step.operator), values, step.offsets), step)
        if equal_step[step] is not step:
            yield step
