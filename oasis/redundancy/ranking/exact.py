"""Remove what is exactly redundant, before anything is ranked: unused modules, and convolutions that merge into one."""

import functools
import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import torch

from oasis.attention.capture.hooks import eager_mode
from oasis.core.runs import failures
from oasis.core.runs.formatting import list_names
from oasis.errors import one_line
from oasis.networks.inference import forward_clip
from oasis.networks.reduced import merging
from oasis.networks.reduced.folding import Folds, apply_folds, environment, find_folds, try_folds
from oasis.networks.reduced.stand_ins import FIRST_INPUT, outermost
from oasis.profiling.trace.dataflow import sources_of
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking.dataflow import Usage, trace_usage
from oasis.redundancy.ranking.op_graph import OperatorGraph
from oasis.redundancy.ranking.removable_modules import describe_zeros, filter_by_bisection

MAX_NAMED = 6
_LINEAR = frozenset(
    """
    convolution add sub mul div neg repeat cat clone copy to_copy fill unsafe_view empty zeros zeros_like new_zeros
    native_batch_norm native_batch_norm_legit_no_training cudnn_batch_norm pixel_shuffle pixel_unshuffle avg_pool2d
    upsample_nearest2d upsample_bilinear2d new_empty constant_pad_nd reflection_pad1d reflection_pad2d reflection_pad3d
    replication_pad1d replication_pad2d replication_pad3d
    """.split()  # noqa: SIM905
)
"""Operators without a threshold, which a test on random inputs could miss."""
_ACTIVATIONS = frozenset(("relu", "leaky_relu", "prelu_kernel", "silu", "gelu"))


class _Merge(NamedTuple):
    saving: int
    fold: dict[str, Any]


def simplify(network: OriginalModel) -> Folds:
    """Fold a network in place without changing its output, and return the folds.

    If there are any, `network.given` is a copy from before. `network.exact_findings` says what was removed, and what
    else could be if the user changed the code.
    """
    folds, lines = Folds(), {"exact": list[str](), "by hand": list[str]()}
    _apply(network, find_folds(network.model, network.small_example), folds)
    if folds:
        lines["exact"].append("folded the weights that the model computes into plain layers")
    try:
        with eager_mode():
            for label, text in _search(network, folds) if list(network.root.parameters()) else ():
                lines[label].append(text)
    except (RuntimeError, MemoryError) as error:  # such as a TorchScript module, which takes no hooks
        if failures.is_out_of_memory(error):
            failures.note()
        lines["by hand"].append(f"not analysed: the search for exact redundancy failed ({one_line(error, 200)})")
    if lines["exact"]:
        lines["exact"].append("the output is unchanged, and FLOPs below include the saving")
    network.exact_findings = {label: "; ".join(parts) for label, parts in lines.items() if parts}
    return folds


def _search(network: OriginalModel, folds: Folds) -> Iterator[tuple[str, str]]:
    """Apply what keeps the output, add it to `folds`, and yield the findings with their labels."""
    graph = OperatorGraph(network.model, network.example)
    total, merged = graph.total, "merged {} into one convolution each"
    steps = {_unused: "removed {}, whose result is never used", _within_modules: merged, _across_modules: merged}
    for find, text in steps.items():
        if found := _keeping_output(network, find(network, graph)):
            _apply(network, found, folds)
            before, graph = graph.total, OperatorGraph(network.model, network.example)
            yield "exact", f"{text.format(_named(list(found.values())))} ({_share(before - graph.total, total)})"
    yield from (("by hand", text) for text in _remaining(network, graph, total))


def _apply(network: OriginalModel, more: Folds, folds: Folds) -> None:
    if more and not folds:
        network.given = network.copy()
    apply_folds(network.model, more)
    folds.update(more)


def _keeping_output(network: OriginalModel, candidates: Sequence[dict[str, Any]]) -> Folds:
    """Return the folds with which the whole network gives the same output; a parent may use its children's weights."""
    examples = [(lq, forward_clip(network.model, lq)) for lq in network.probes] if candidates else []
    accepted = Folds()

    def accept(folds: list[dict[str, Any]]) -> bool:
        more = {f"{fold['kind']} {_named([fold])}": fold for fold in folds}
        is_equal = try_folds(network.model, examples, accepted | more) is not None
        accepted.update(more if is_equal else {})
        return is_equal

    filter_by_bisection(list(candidates), accept)
    return accepted


def _unused(network: OriginalModel, graph: OperatorGraph) -> list[dict[str, Any]]:
    """Return the removal of modules that are unused at every size and length, unless that may depend on the content."""
    operators = {name: graph.operators_of([name]) for name in graph.calls if network.selects(name)}
    names = [name for name, indices in operators.items() if indices <= graph.unused and graph.flops(indices)]
    for lq in network.probes if names else ():
        other = OperatorGraph(network.model, lq)
        names = [name for name in names if other.operators_of([name]) <= other.unused and not other.reads_values]
    if not names:
        return []
    usage = trace_usage(network.root, functools.partial(forward_clip, network.model), network.probes)
    return [
        {"kind": "unused", "modules": [name], "stand_in": describe_zeros(usage.get(name, Usage())) or FIRST_INPUT}
        for name in outermost(names)
    ]


def _within_modules(network: OriginalModel, graph: OperatorGraph) -> list[dict[str, Any]]:
    return [merge.fold for merge in _merges(network, graph, [[name] for name in graph.calls], is_exact=True)]


def _across_modules(network: OriginalModel, graph: OperatorGraph) -> list[dict[str, Any]]:
    return [merge.fold for merge in _merges(network, graph, _chains(network, graph), is_exact=True)]


def _is_linear(graph: OperatorGraph, name: str, last: frozenset[str] = frozenset()) -> bool:
    """Return whether a module always maps one tensor to another by linear operators, of which the last may differ."""
    for call in graph.calls[name]:
        operators = graph.operator_names(call)
        if not (call.input and call.output and operators and operators[-1] in _LINEAR | last):
            return False
        if not _LINEAR.issuperset(operators[:-1]):
            return False
    return True


def _chains(network: OriginalModel, graph: OperatorGraph) -> list[list[str]]:
    """Return all sequences of linear layers in which each is the only reader of the one before it, in every call."""
    layers = [name for name in graph.calls if not any(network.root.get_submodule(name).children())]
    layers = [name for name in layers if _is_linear(graph, name)]
    by_inputs = {tuple(call.input for call in graph.calls[name]): name for name in layers}
    readers = defaultdict[int | None, set[int]](set)
    for step in graph.steps:
        for source in sources_of(step):
            readers[source.index].add(step.index)
    chains: dict[str, list[list[str]]] = {}
    for name in reversed(layers):
        outputs = tuple(call.output for call in graph.calls[name] if call.output)
        after = by_inputs.get(outputs, "")
        is_linked = after in chains and all(readers[out.writer] <= graph.operators_of([after]) for out in outputs)
        chains[name] = [[name, *rest] for rest in ([], *(chains[after] if is_linked else ()))]
    return [chain for name in layers for chain in chains[name][1:]]


def _merges(network: OriginalModel, graph: OperatorGraph, chains: list[list[str]], *, is_exact: bool) -> list[_Merge]:
    """Return disjoint merges that save the most. They are equal at the borders too if `is_exact`, and else are not."""
    found = filter(None, (_merge(network, graph, names) for names in chains if all(map(network.selects, names))))
    chosen, taken = [], set[int]()
    for merge in sorted(found, key=lambda merge: -merge.saving):
        operators = graph.operators_of(merge.fold["modules"])
        if bool(merge.fold["convolution"]["padding_mode"]) == is_exact and taken.isdisjoint(operators):
            chosen.append(merge)
            taken |= operators
    return chosen


def _merge(network: OriginalModel, graph: OperatorGraph, names: list[str]) -> _Merge | None:
    """Return the merge of modules into a convolution with fewer FLOPs. Its padding mode is None if no mode fits."""
    first = [operator for name in names for operator in graph.operator_names(graph.calls[name][0])]
    source, modules = graph.calls[names[0]][0].input, [network.root.get_submodule(name) for name in names]
    if source is None or first.count("convolution") < 2 or not _is_linear(graph, names[0], _ACTIVATIONS):
        return None
    outputs = sum(math.prod(call.output.shape) for call in graph.calls[names[-1]] if call.output)
    try:
        with environment(network.model):
            convolution, scale = merging.find_convolution(modules, torch.Size(source.shape))
            flops = 2 * outputs * convolution["in_channels"] * math.prod(convolution["kernel_size"])
            saving = graph.flops(graph.operators_of(names)) - flops
            is_equal, mode = merging.compare(modules, convolution, scale) if saving > 0 else (False, None)
    except Exception as error:  # the user's modules may reject synthetic inputs in any way
        if failures.is_out_of_memory(error):
            raise
        return None
    fold = {"kind": "merged", "modules": names, "convolution": convolution | {"padding_mode": mode}, "scale": scale}
    return _Merge(saving, fold) if is_equal else None


def _remaining(network: OriginalModel, graph: OperatorGraph, total: int) -> Iterator[str]:
    """Describe the exact redundancy that only a change of the user's code can remove."""
    unused = {index for index in graph.unused if graph.steps[index].flops}
    # An extension may read a tensor unseen.
    if unused and OperatorGraph(network.model, network.example, unused).output.isfinite().all():
        owners = {index: name for name in reversed(graph.calls) for index in graph.operators_of([name])}  # innermost
        places = list_names(sorted({owners.get(index, "the network's own code") for index in unused}), MAX_NAMED)
        clips = " on the traced clip" if graph.reads_values else ""
        yield f"results in {places} are never used{clips} ({_share(graph.flops(unused), total)})"
    chains = [*([name] for name in graph.calls), *_chains(network, graph)]
    for is_exact, why in ((False, "would change the borders"), (True, "is prevented by the code around them")):
        if merges := _merges(network, graph, chains, is_exact=is_exact):
            names, saving = _named([merge.fold for merge in merges]), sum(merge.saving for merge in merges)
            yield f"merging {names} into one convolution each ({_share(saving, total)}) {why}"


def _named(folds: Sequence[dict[str, Any]]) -> str:
    return list_names([" + ".join(fold["modules"]) for fold in folds], MAX_NAMED)


def _share(flops: int, total: int) -> str:
    return f"{100 * flops / total:.{0 if flops >= 0.01 * total else 1}f} % of the FLOPs"
