"""The parameters, FLOPs, bytes and memory of some calls in a trace."""

from __future__ import annotations

import bisect
import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, TypeVar

from oasis.profiling import kinds
from oasis.profiling.names import joined, lineage
from oasis.profiling.table import CostRow, CostTable, with_attention
from oasis.profiling.trace import legacy
from oasis.profiling.trace.records import EXPORT, OPAQUE
from oasis.profiling.trace.steps import Call, Run, Step, Weights

MASK_RULES = {
    "followed": "counted for the {share:.0%} of query-key pairs that its masks keep",
    "unknown": "estimated as dense, because its sparse mask is not known from shapes alone",
    "selected": "assumed to compute {share:.0%} of the query-key pairs, which the top-k before it selects",
    "dense": "a mask tensor saves no FLOPs, because the kernel is dense; the masks keep {share:.0%} of the pairs",
    "dense, unknown": "a mask tensor saves no FLOPs, because the kernel is dense",
    "causal": "causal attention is counted as dense, as by torch's counter",
}
"""What each rule of a `Mask` means."""


@dataclass(frozen=True)
class FlopCount:
    """The cost of one forward pass.

    Attributes:
        total: FLOPs of convolutions, matrix products and attention; 2 per multiply-add. Products that only compute a
            layer's weights, as the folding of training branches does, are left out: deployment computes them once.
        by_module: FLOPs by name in `named_modules()`, children included and summed over calls. The root is "".
        by_operator: FLOPs by operator name.
        uncounted: Number of calls of every arithmetic operator that has no FLOP formula.
        parameters: Number of parameters that the pass used.
        parameters_by_module: Used parameters by module name, children included.
        stored_parameters: Number of all parameters, used or not.
        notes: How attention with masks was counted, if there was any.
        calls_by_module: How often each module was called.
        bytes_by_module: The bytes that the operators of each module read and wrote, children included.
        peak_by_module: The most bytes of tensors that were alive while each module ran, weights and inputs included.
        fusable_bytes: The bytes of normalisation, elementwise operators and copies by module, children included.
        attention_by_module: The FLOPs of attention without its projections, children included.
        attention_by_kind: The FLOPs of attention by `oasis.profiling.kinds.AttentionKind`.
        left_out: The FLOPs that ran but are not in `total`, by the reason.
        missing: The calls of those `uncounted` that are convolutions, products or attention, which `total` lacks.
    """

    SUMMED: ClassVar[tuple[str, ...]] = (
        *("by_module", "by_operator", "uncounted", "calls_by_module", "bytes_by_module", "fusable_bytes"),
        *("attention_by_module", "attention_by_kind", "left_out", "missing"),
    )
    """The fields that add up over several passes."""
    PEAKS: ClassVar[tuple[str, ...]] = ("peak_by_module",)
    """The fields that are those of the largest pass."""

    total: int
    by_module: dict[str, int]
    by_operator: dict[str, int] = field(default_factory=dict)
    uncounted: dict[str, int] = field(default_factory=dict)
    parameters: int = 0
    parameters_by_module: dict[str, int] = field(default_factory=dict)
    stored_parameters: int = 0
    notes: tuple[str, ...] = ()
    calls_by_module: dict[str, int] = field(default_factory=dict)
    bytes_by_module: dict[str, int] = field(default_factory=dict)
    fusable_bytes: dict[str, int] = field(default_factory=dict)
    peak_by_module: dict[str, int] = field(default_factory=dict)
    attention_by_module: dict[str, int] = field(default_factory=dict)
    attention_by_kind: dict[str, int] = field(default_factory=dict)
    left_out: dict[str, int] = field(default_factory=dict)
    missing: dict[str, int] = field(default_factory=dict)

    @property
    def macs(self) -> int:
        """Multiply-adds: half of `total`. fvcore and most super-resolution papers call this number FLOPs."""
        return self.total // 2

    def cost_table(self, types: Mapping[str, str] | None = None, prefix: str = "") -> CostTable:
        """Return the table of a module. Its parts are its children, or those below a `prefix` such as "network."."""

        def row_of(name: str, shown: str) -> CostRow:
            return CostRow(
                shown,
                (types or {}).get(name, ""),
                self.parameters_by_module.get(name, 0),
                self.by_module[name],
                peak_bytes=self.peak_by_module.get(name),
                depth=shown.count("."),
                calls=self.calls_by_module.get(name),
                moved_bytes=self.bytes_by_module.get(name),
                fusable_bytes=self.fusable_bytes.get(name, 0),
            )

        rows = []
        for name in (name for name in self.by_module if name and name.startswith(prefix)):
            row = row_of(name, name.removeprefix(prefix))
            if row.flops or row.parameters or row.moved_bytes:
                rows += with_attention(row, 0 if row.depth else self.attention_by_module.get(name, 0))
        total = row_of("", "total")._replace(type="", calls=None)
        return CostTable(
            rows=rows,
            total=total,
            attention=self.attention_by_kind,
            uncounted=self.uncounted,
            notes=self.notes,
            left_out=self.left_out,
        )

    def table(self, depth: int = 1) -> str:
        """Return the parameters and FLOPs of the modules down to `depth` levels as text, with what was not counted."""
        table = self.cost_table()
        return (table.without_flops(why_incomplete(self.missing)) if self.missing else table).text(depth)

    def __str__(self) -> str:
        return self.table()


Count = TypeVar("Count", bound=FlopCount)


def count_run(run: Run, live_bytes: Sequence[int] | None = None) -> FlopCount:
    """Return the count of all calls of a run. `live_bytes` replaces the memory at each step."""
    count = count_calls(run.calls, run.live_bytes() if live_bytes is None else live_bytes)
    modules = [module for tree in run.modules.values() for module in tree]
    used = list(used_weights(run, run.calls))
    stored = {weight for module in modules for weight in module.weights}.union(*(weights for weights, _, _ in used))
    count = replace(
        count,
        by_module=dict.fromkeys(["", *(module.name for module in modules)], 0) | count.by_module,
        stored_parameters=sum(run.weights[weight].size for weight in stored),
        notes=tuple(notes_on([run])),
        left_out=flops_for_weights(run.calls),
    )
    return with_parameters(count, [(module, size) for _, module, size in used])


def count_calls(calls: Iterable[Call], live_bytes: Sequence[int]) -> FlopCount:
    """Return the count of some calls, without their parameters. `live_bytes` has the memory at each step."""
    flops, attention = Counter[tuple[str, ...]](), Counter[tuple[str, ...]]()
    by_operator, by_kind = Counter[str](), Counter[str]()
    uncounted, missing = Counter[str](), Counter[str]()
    module_calls, moved, fusable, peaks = Counter[str](), Counter[str](), Counter[str](), Counter[str]()
    moved_by_operator: dict[int, int] = {}
    steps: list[Iterable[tuple[Step, int]]] = []
    for call in calls:
        for module in call.module_calls:
            module_calls[module.name] += call.repeats
        steps.append(zip(call.steps, itertools.repeat(call.repeats), strict=False))
    for step, repeats in itertools.chain.from_iterable(steps):
        operator = step.operator
        if id(operator) not in moved_by_operator:
            moved_by_operator[id(operator)] = operator.moved_bytes
        moved[step.module] += repeats * moved_by_operator[id(operator)]
        if not step.flops and kinds.kind_of(operator.name) in kinds.FUSABLE:
            fusable[step.module] += repeats * moved_by_operator[id(operator)]
        peaks[step.module] = max(peaks[step.module], live_bytes[step.index])
        if step.attention_flops:
            attention[step.modules] += repeats * step.attention_flops
            by_kind[step.attention_kind] += repeats * step.attention_flops
        if step.flops:
            flops[(*step.modules, step.module, *_idle_owners(step, module_calls))] += repeats * step.flops
            by_operator[operator.name] += repeats * step.flops
        elif is_uncounted(step):
            uncounted[operator.name] += repeats
            missing[operator.name] += repeats * _lacks_formula(step)
    by_module = dict.fromkeys([name for own in (*module_calls, *moved) for name in lineage(own)[::-1]], 0)
    by_module |= _with_ancestors(flops)
    return FlopCount(
        total=by_module.get("", 0),
        by_module=by_module,
        by_operator=dict(by_operator.most_common()),
        uncounted=dict(uncounted.most_common()),
        missing=dict(+missing),
        calls_by_module=dict(module_calls),
        bytes_by_module=_with_ancestors({(name,): size for name, size in moved.items()}),
        fusable_bytes=_with_ancestors({(name,): size for name, size in fusable.items()}),
        peak_by_module=peaks_with_ancestors(peaks.items()),
        attention_by_module=_with_ancestors(attention),
        attention_by_kind=dict(by_kind),
    )


def _idle_owners(step: Step, module_calls: Mapping[str, int]) -> list[str]:
    """Return the name that has the parameters of a step's module, if that module runs only under other names."""
    owners = (step.call.owners_of(min(weights)) for weights in step.weights if len(weights) == 1)
    return [names[0] for names in owners if step.module in names and names[0] not in module_calls]


def flops_for_weights(calls: Iterable[Call]) -> dict[str, int]:
    """Return the FLOPs of some calls that only compute weights, by a reason that names their first line."""
    products = [(call, step) for call in calls for step in call.steps if step.computes_weights and step.operator.flops]
    flops = sum(call.repeats * (step.operator.flops or 0) for call, step in products)
    return {f"products of weights alone, from {products[0][1].line} on": flops} if flops else {}


def is_uncounted(step: Step) -> bool:
    """Return whether a step computes something that has no FLOP formula."""
    name = step.operator.name
    if step.operator.flops is not None or step.is_multiply_add or name == EXPORT or step.computes_weights:
        return False
    return kinds.kind_of(name) != kinds.COPIES


def _lacks_formula(step: Step) -> bool:
    """Return whether an uncounted step is of a kind that counts: by its name, or because it applies a weight matrix."""
    if not kinds.is_expensive(step.operator.name):
        return False
    if "kernel" in step.operator.name and "::" not in step.operator.name:  # it has the name of a Python function
        return OPAQUE in step.operator.traits
    layouts = zip(step.operator.operands, step.weights, strict=True)
    has_matrix = any(weights and sum(side > 1 for side in layout.shape) > 1 for layout, weights in layouts)
    is_layer = has_matrix and "::" in step.operator.name
    return is_layer or kinds.kind_of(step.operator.name) in (kinds.CONVOLUTION, kinds.PRODUCT, kinds.ATTENTION)


def why_incomplete(missing: Iterable[str], runs: Sequence[Run] = ()) -> str:
    """Return why the FLOPs of some runs cannot be stated, as the end of a sentence, or "" if they can."""
    if names := ", ".join(missing):
        return f"there is no formula for {names}; add one with --formulas"
    if names := ", ".join(dict.fromkeys(kernel for run in runs for kernel in run.unknown_masks)):
        return f"the sparse mask of {names} depends on values; count them without --gpu"
    return legacy.why_incomplete(runs)


def charged_modules(names: Iterable[str]) -> set[str]:
    """Return some modules and all their ancestors."""
    return {ancestor for name in names for ancestor in lineage(name)}


def _with_ancestors(amounts: dict[tuple[str, ...], int]) -> dict[str, int]:
    """Add each amount to its modules and their ancestors, once to each."""
    sums = Counter[str]()
    for names, amount in amounts.items():
        for name in charged_modules(names):
            sums[name] += amount
    return dict(sums)


def peaks_with_ancestors(peaks: Iterable[tuple[str, int]]) -> dict[str, int]:
    """Return the highest peak of each module and its children."""
    highest: dict[str, int] = {}
    for name, peak in peaks:
        for ancestor in lineage(name):
            highest[ancestor] = max(highest.get(ancestor, 0), peak)
    return highest


def used_weights(run: Run, calls: Iterable[Call]) -> Iterator[tuple[Weights, str, int]]:
    """Yield each weight that reaches an activation in some calls, with its module and its number of parameters.

    Checkpoints often store training branches that are folded into a single convolution before it runs, as in SPAN.
    Papers report the folded size, so such a group is yielded as one weight of that size.
    """
    plain: dict[int, Call] = {}
    folded: dict[Weights, tuple[Call, int]] = {}
    module_starts = sorted(call.steps[0].index for call in run.calls if call.steps and call.caller.kind == "module")
    for call in (call for call in calls if not _replaces_weights(call, module_starts)):
        for weights, size in _applied_weights(run, call):
            if size is not None:
                folded.setdefault(weights, (call, size))
            else:
                plain.update((weight, call) for weight in weights if weight not in plain)
    for weight, call in plain.items():
        yield frozenset([weight]), _common_owner(call, [weight]), run.weights[weight].size
    for weights, (call, size) in folded.items():
        if not weights <= plain.keys():
            yield weights, _common_owner(call, weights), size


def _replaces_weights(call: Call, module_starts: Sequence[int]) -> bool:
    """Return whether a function only prepares weights that are gone when the next module runs, as quantising does."""
    if call.caller.kind == "module" or call.used or any(step.flops or step.depends_on_input for step in call.steps):
        return False
    position = bisect.bisect(module_starts, call.steps[-1].index) if call.steps else len(module_starts)
    read = (x for step in call.steps for x, weights in zip(step.operands, step.weights, strict=True) if weights)
    return position < len(module_starts) and not any(x.is_alive_at(module_starts[position]) for x in read)


def _applied_weights(run: Run, call: Call) -> Iterator[tuple[Weights, int | None]]:
    """Yield the weights behind each operand, with its size if it is a kernel into which they were folded."""
    yield frozenset(call.used), None
    quantised = {name for weight in set(call.used) for name in call.owners_of(weight)}
    for step in call.steps:
        if OPAQUE in step.operator.traits:  # it may use any weight of the running module
            yield frozenset(x for x in call.owners if step.modules[-1] in charged_modules(call.owners_of(x))), None
        is_shared_in_module = any(step.operator.option("shares_memory")) and call.module_calls
        if step.is_on_weights and not is_shared_in_module:
            continue
        if step.modules[-1] in quantised:  # its scales were computed from weights that it no longer holds
            yield frozenset(x for weights in step.weights for x in weights if x in call.owners), None
        else:
            yield from _weights_of_operands(run, step)


def _weights_of_operands(run: Run, step: Step) -> Iterator[tuple[Weights, int | None]]:
    for position, (layout, weights) in enumerate(zip(step.operator.operands, step.weights, strict=True)):
        may_be_folded = len(weights) > 1 and position > 0 and step.operator.name == "convolution"
        if may_be_folded and 2 * layout.elements <= sum(run.weights[weight].size for weight in weights):
            yield weights, layout.elements
        elif weights:
            yield weights, None


def _common_owner(call: Call, weights: Iterable[int]) -> str:
    owners = (joined(call.caller.path, call.owners.get(weight, [""])[0]) for weight in weights)
    return max(set.intersection(*(set(lineage(owner)) for owner in owners)), key=len)


def with_parameters(count: FlopCount, sizes: Iterable[tuple[str, int]]) -> FlopCount:
    """Return a count with parameters, which are given by the names of their modules."""
    own = Counter[tuple[str, ...]]()
    for name, size in sizes:
        own[(name,)] += size
    by_module = dict.fromkeys(count.by_module, 0) | _with_ancestors(own)
    return replace(count, parameters=by_module.get("", 0), parameters_by_module=by_module)


def notes_on(runs: Sequence[Run]) -> Iterator[str]:
    """Yield a sentence for each way in which a masked attention kernel was counted."""
    kept, pairs = Counter[tuple[str, str]](), Counter[tuple[str, str]]()
    for run in runs:
        kept.update(run.kept_pairs)
        pairs.update(run.masked_pairs)
    for (kernel, rule), number in kept.items():
        yield f"{kernel}: {MASK_RULES[rule].format(share=number / max(pairs[kernel, rule], 1))}."


def repeated(counts: Sequence[tuple[float, Count]]) -> Count:
    """Return the count of passes that run one after the other, each some number of times."""
    largest = max(reversed([count for _, count in counts]), key=lambda count: count.peak_by_module.get("", 0))
    summed = weighted_sum(counts, largest.SUMMED)
    return replace(largest, total=summed["by_module"].get("", 0), **summed)


def weighted_sum(counts: Sequence[tuple[float, Count]], fields: Iterable[str]) -> dict[str, Any]:
    """Return some fields of counts, each summed by key with the weights of the counts."""
    sums: dict[str, Any] = {}
    for name in fields:
        terms = [(int(weight) if weight % 1 == 0 else weight, getattr(count, name)) for weight, count in counts]
        keys = dict.fromkeys(key for _, amounts in terms for key in amounts)
        sums[name] = {key: max(0, round(sum(weight * x.get(key, 0) for weight, x in terms))) for key in keys}
    return sums
