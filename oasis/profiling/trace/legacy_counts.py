"""Count the traces that earlier versions made of small clips, which are extrapolated or scaled to a large one.

Scaling treats each operator by its own law. Its FLOPs are its rows, such as queries, times the work of a row, such as
its keys. Both grow linearly with frames, with height and with width, from whatever constant part they have, such as
text tokens. Scaling them apart makes global attention quadratic, and leaves windows, cross-attention and convolutions
linear.
"""

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from oasis.profiling.trace.counts import Count, FlopCount, charged_modules, weighted_sum
from oasis.profiling.trace.steps import Run


class Group(NamedTuple):
    """An operator, and the modules that its calls are charged to."""

    operator: str
    modules: frozenset[str]


class Work(NamedTuple):
    """The FLOPs of each group, and the rows of those that multiply activations with each other, as attention does."""

    flops: Counter[Group]
    rows: Counter[Group]


def extrapolated(counts: Sequence[tuple[float, Count]]) -> Count:
    """Return the weighted sum of FLOPs, calls, bytes and memory, with the parameters of the last count."""
    last = counts[-1][1]
    summed = weighted_sum(counts, (*last.SUMMED, *last.PEAKS))
    return replace(last, total=summed["by_module"].get("", 0), **summed)


def work_of(run: Run) -> Work:
    """Return the work of a pass."""
    work = Work(Counter(), Counter())
    for step in run.steps:
        if step.flops:
            operator = step.operator
            group = Group(operator.name, frozenset(charged_modules([*step.modules, step.module])))
            work.flops[group] += step.flops
            if operator.results and "conv" not in operator.name and not any(step.weights):
                work.rows[group] += math.prod(operator.results[0].shape[:-1])
    return work


def scale(runs: Sequence[tuple[float, Run]], linear: FlopCount) -> FlopCount:
    """Return a count with the FLOPs at another size. The weights of the runs extrapolate what is `linear`."""
    passes = [(weight, work_of(run)) for weight, run in runs]
    by_module, by_operator = Counter(dict.fromkeys(linear.by_module, 0)), Counter[str]()
    for group in {group for _, work in passes for group in work.flops}:
        if all(work.rows[group] for _, work in passes):
            rows = sum(weight * work.rows[group] for weight, work in passes)
            flops = rows * sum(weight * work.flops[group] / work.rows[group] for weight, work in passes)
        else:
            flops = sum(weight * work.flops[group] for weight, work in passes)
        by_module.update(dict.fromkeys(group.modules, max(0, round(flops))))
        by_operator[group.operator] += max(0, round(flops))
    # What grows faster than the linear count is attention. Memory cannot be scaled in this way.
    attention = {
        name: flops + by_module[name] - linear.by_module[name] for name, flops in linear.attention_by_module.items()
    }
    growth = attention.get("", 0) / (linear.attention_by_module.get("") or 1)
    return replace(
        linear,
        total=by_module[""],
        by_module=dict(by_module),
        by_operator=dict(by_operator.most_common()),
        attention_by_module=attention,
        attention_by_kind={kind: round(growth * flops) for kind, flops in linear.attention_by_kind.items()},
        peak_by_module={},
    )
