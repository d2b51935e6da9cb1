"""Find the blocks and branches that a network can run without, and fit their stand-ins.

A block adds its result to its input, and is replaced by the identity. A branch is a module whose output meets other
features before any weights do. It is replaced by zeros if it is added, and by its mean if it is concatenated or
multiplied. Attention gates, which scale their input, and alignment modules, which warp it, count as branches.
"""

import functools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

import torch
from torch import Tensor, nn

from oasis.core.runs.precision import exact_float32
from oasis.errors import UserError
from oasis.networks.deploy.calibration import TRANSPOSED
from oasis.networks.inference import forward_clip, hooked, root_of
from oasis.networks.reduced import layers
from oasis.networks.reduced.stand_ins import (
    Description,
    Output,
    StandIn,
    is_inside,
    make_stand_ins,
    outermost,
    replace_modules,
)
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.refit import InputStatistics
from oasis.redundancy.ranking.dataflow import ADDED, CONCATENATED, Call, Path, Usage, returned_values, trace_usage
from oasis.redundancy.ranking.op_graph import OperatorGraph

_WHOLE_BLOCK = 0.95
"""A branch with this share of the FLOPs of the block around it is the same unit as that block."""
_MAX_STRIDE = 32


@dataclass(frozen=True)
class Removable:
    """A module that can be replaced by the stand-in that `description` describes."""

    description: Description
    is_block: bool


def find_removable(network: OriginalModel) -> dict[str, Removable]:
    """Return the blocks and branches that run on the calibration clips, in execution order."""
    traced = trace_usage(network.root, functools.partial(forward_clip, network.model), network.probes)
    usage = {name: use for name, use in traced.items() if _has_one_signature(use)}
    gains = _gains_without_weights(network, [name for name, use in usage.items() if _keeps_shape(use)])
    blocks = _innermost([name for name, gain in gains.items() if gain == 1])
    # Blocks such as SPAN's gate or project the sum, so that they are no identity without weights.
    summing = _innermost([name for name in gains if usage[name].adds_input and gains[name] != 1])
    blocks += [name for name in summing if not is_inside(name, blocks) and not _contains(name, blocks)]
    removable = {}
    for name, use in usage.items():
        if name in blocks:
            description = _describe(use, "input", "mean")
        elif _duplicates_block(name, use, blocks, network.flops):
            continue
        else:
            description = _describe_branch(use, gains.get(name))
        if description is not None and network.flops[name]:
            removable[name] = Removable(description, name in blocks)
    return _verified(network, removable)


def _has_one_signature(use: Usage) -> bool:
    """Return whether a module always takes tensors, and always returns the same kinds of values."""
    signatures = {
        (call.container, tuple(len(out) if isinstance(out, torch.Size) else out for out in call.outputs))
        for call in use.calls
    }
    return len(signatures) == 1 and all(call.inputs and call.outputs for call in use.calls)


def _keeps_shape(use: Usage) -> bool:
    return all(call.inputs[0] == ((0,), call.outputs[0]) for call in use.calls)


def _contains(name: str, others: Sequence[str]) -> bool:
    return any(other.startswith(f"{name}.") for other in others)


def _innermost(names: Sequence[str]) -> list[str]:
    return [name for name in names if not _contains(name, names)]


def _duplicates_block(name: str, use: Usage, blocks: Sequence[str], flops: Mapping[str, int]) -> bool:
    """Return whether a module is a single layer of a block, or nearly all of it."""
    block = next((block for block in blocks if name.startswith(f"{block}.")), None)
    return block is not None and (len(use.layers) < 2 or flops[name] >= _WHOLE_BLOCK * flops[block])


def _gains_without_weights(network: OriginalModel, names: Sequence[str]) -> dict[str, float | None]:
    """Return the factor by which each composite module multiplies its input if its weights are zero, if any."""
    model = network.copy()
    modules = {name: module for name in names if any((module := root_of(model).get_submodule(name)).children())}
    arguments: dict[str, tuple[Any, Any]] = {}

    def record(name: str, _: nn.Module, args: Any, kwargs: Any) -> None:
        arguments.setdefault(name, (args, kwargs))

    with hooked(root_of(model), modules, before=record):
        for lq in network.probes:
            if len(arguments) < len(modules):
                forward_clip(model, lq)
    return {name: _gain(module, *arguments[name]) for name, module in modules.items() if name in arguments}


@torch.no_grad()
@exact_float32()
def _gain(module: nn.Module, args: Any, kwargs: Any) -> float | None:
    if not args[0].is_floating_point():
        return None
    probe = torch.randn(args[0].shape, generator=torch.Generator().manual_seed(0)).to(args[0])
    zeros = {name: torch.zeros_like(weight) for name, weight in module.named_parameters()}
    output = returned_values(torch.func.functional_call(module, zeros, (probe.clone(), *args[1:]), kwargs))[0]
    # Some blocks end with a ReLU after the sum; they are the identity on what the block before them returns.
    if torch.allclose(output, probe, atol=1e-4) or (args[0].min() >= 0 and output.equal(probe.relu())):
        return 1.0
    gain = float((output * probe).sum() / probe.square().sum())
    return gain if gain > 0.01 and torch.allclose(output, gain * probe, atol=1e-4) else None


def _describe_branch(use: Usage, gain: float | None) -> Description | None:
    if gain not in (None, 1):
        return _describe(use, "gain", "mean")
    if use.merges and not use.is_essential and gain is None:
        kind = "zeros" if use.merges == {ADDED} else "mean"
        return _describe(use, kind, kind)
    if use.warps and all(len(call.inputs) > 1 and call.inputs[0][1] == call.outputs[0] for call in use.calls):
        return _describe(use, "input", "mean")
    return None


def describe_zeros(use: Usage) -> Description | None:
    """Return a stand-in that gives zeros in the shapes of a module's results, if these follow from its arguments."""
    return _describe(use, "zeros", "zeros") if _has_one_signature(use) else None


def _describe(use: Usage, first_kind: str, other_kind: str) -> Description | None:
    """Return the description of a stand-in, or None if the shape of a result does not follow from the arguments."""
    call = use.calls[0]
    outputs: list[Description | None] = []
    for index, output in enumerate(call.outputs):
        kind = other_kind if index else first_kind
        if not isinstance(output, torch.Size):
            outputs.append({"kind": "none"} if output is None else {"kind": "input", "path": list(output)})
        elif kind == "input":
            outputs.append({"kind": kind, "path": list(call.inputs[0][0])})
        else:
            outputs.append(_describe_per_channel(use, index, kind))
    return None if None in outputs else {"container": call.container, "outputs": outputs}


def _describe_per_channel(use: Usage, index: int, kind: str) -> Description | None:
    shapes: list[Any] = [call.outputs[index] for call in use.calls]
    dim = _channel_dim(shapes, list(use.layers.values()))
    if dim is None:
        return None
    description = {"kind": kind, "dim": dim, "width": shapes[0][dim]}
    if kind == "gain":
        return description | {"path": [0]}
    for path, _ in use.calls[0].inputs:
        if (sizes := _sizes(use.calls, path, shapes, dim)) is not None:
            return description | {"path": list(path), "sizes": sizes}
    return None


def _channel_dim(shapes: Sequence[torch.Size], layer_widths: Sequence[int]) -> int | None:
    """Return the dimension of a fixed size, preferably one that is as wide as the last layer."""
    fixed = [dim for dim in range(1 - len(shapes[0]), 0) if len({shape[dim] for shape in shapes}) == 1]
    return next((dim for dim in fixed if shapes[0][dim] in layer_widths[-1:]), fixed[0] if fixed else None)


def _sizes(calls: Sequence[Call], path: Path, shapes: Sequence[torch.Size], channel_dim: int) -> list[Any] | None:
    """Return how the sizes of an output follow from those of one argument, in all observed calls."""
    sources: list[Any] = [dict(call.inputs).get(path) for call in calls]
    if None in sources or len({len(source) for source in sources}) > 1 or not sources[0]:
        return None
    rank, sizes = len(sources[0]), list[Any]()
    for dim in range(-len(shapes[0]), 0):
        observed = [shape[dim] for shape in shapes]
        is_batch, is_fixed = dim == -len(shapes[0]), len(set(observed)) == 1
        candidates = _matching_dims(dim, rank, is_batch=is_batch)
        if not is_fixed:
            candidates += range(rank)
        rules = [_size_rule(candidate, [source[candidate] for source in sources], observed) for candidate in candidates]
        rule = next(filter(None, rules), None)
        # A size that never varied is a constant, unless it follows the batch or equals a size of the argument.
        if is_fixed and (rule is None or dim == channel_dim or not (is_batch or rule[1:3] == [1, 1])):
            sizes.append(observed[0])
        else:
            sizes.append(rule)
    return None if None in sizes else sizes


def _matching_dims(dim: int, rank: int, *, is_batch: bool) -> list[int]:
    """Return the dimension of an argument that matches a negative one of the output, if the argument has it."""
    if is_batch:
        return [0]
    return [rank + dim] if rank + dim > 0 else []


def _size_rule(dim: int, source: Sequence[int], observed: Sequence[int]) -> list[int] | None:
    """Return the one rule [dim, factor, stride, offset] with observed = (source * factor + offset) // stride."""
    ratio = Fraction(observed[0], max(source[0], 1))
    pairs = list(zip(source, observed, strict=True))
    if ratio.denominator == 1 and all(size * ratio == result for size, result in pairs):
        return [dim, ratio.numerator, 1, 0]
    rules = [
        [dim, 1, stride, offset]
        for stride in range(2, _MAX_STRIDE + 1)
        for offset in (0, stride - 1)
        if all((size + offset) // stride == result for size, result in pairs)
    ]
    return rules[0] if len(rules) == 1 else None


def _verified(network: OriginalModel, removable: Mapping[str, Removable]) -> dict[str, Removable]:
    """Return the modules without which the model still runs; a parent may read their attributes."""

    def runs_without(names: Sequence[str]) -> bool:
        model = network.copy()
        descriptions = {name: removable[name].description for name in names}
        replace_modules(root_of(model), make_stand_ins(root_of(model), descriptions))
        try:
            forward_clip(model, network.probes[-1])
        except (AttributeError, TypeError, RuntimeError, LookupError, ValueError, AssertionError, UserError):
            return False
        return True

    remaining, verified = list(removable), set[str]()
    while remaining:  # one level of nesting at a time
        level = outermost(remaining)
        verified.update(filter_by_bisection(level, runs_without))
        remaining = [name for name in remaining if name not in level]
    return {name: unit for name, unit in removable.items() if name in verified}


def filter_by_bisection(items: list[Any], test: Callable[[list[Any]], bool]) -> list[Any]:
    """Return the items that pass a test, which is applied to as many of them at once as possible."""
    if not items or test(items):
        return items
    half = len(items) // 2
    return filter_by_bisection(items[:half], test) + filter_by_bisection(items[half:], test) if half else []


def flops_in_graph(network: OriginalModel, model: nn.Module) -> int:
    """Return the FLOPs of a variant that its output needs, without the layers that only feed removed branches.

    A stand-in reads only the shape of their result. PyTorch still runs them, but a graph that is compiled for one input
    size does not.
    """
    graph = OperatorGraph(model, network.example)
    return graph.total - graph.flops(graph.unused)


def fit_stand_ins(model: nn.Module, stand_ins: Mapping[str, nn.Module], inputs: Sequence[Tensor]) -> None:
    """Set the widths, means and gains of stand-ins from what the modules that they will replace return."""
    to_fit = {name: stand_in for name, stand_in in stand_ins.items() if isinstance(stand_in, StandIn)}
    sums: dict[Output, Any] = {}

    def accumulate(name: str, _: nn.Module, args: Any, kwargs: Any, result: Any) -> None:
        """Add one call to the two sums of a least-squares fit for each channel."""
        for output, actual in zip(to_fit[name].outputs, returned_values(result), strict=True):
            if output.is_per_channel:
                basis = output.argument(args, kwargs) if output.kind == "gain" else torch.ones_like(actual)
                products = torch.stack([actual.float() * basis, basis.float().square()])
                sums[output] = sums.get(output, 0) + products.movedim(output.dim, 1).flatten(2).sum(2)

    with hooked(root_of(model), to_fit, after=accumulate):
        for lq in inputs:
            forward_clip(model, lq)
    for output, (products, squares) in sums.items():
        fitted = products / squares.clamp(min=1e-30)
        output.value = (torch.zeros_like(fitted) if output.kind == "zeros" else fitted).to(output.value)


@torch.no_grad()
def refit_readers(model: nn.Module, branches: Sequence[str], inputs: Sequence[Tensor], probe: Tensor) -> None:
    """Refit the layers that read the concatenated output of `branches` to predict it from their other inputs."""
    root, lost = root_of(model), dict[str, set[int]]()
    usage = trace_usage(root, functools.partial(forward_clip, model), [probe])
    for use in (usage[name] for name in branches if name in usage and CONCATENATED in usage[name].merges):
        for reader, channels in use.readers.items():
            if not is_inside(reader, branches):
                lost.setdefault(reader, set()).update(channels)
    if not lost:
        return
    passes = [functools.partial(forward_clip, model, lq) for lq in inputs]
    statistics = InputStatistics(root, list(lost), passes, inputs[0].shape[2])
    for reader, indices in lost.items():
        layer: Any = root.get_submodule(reader)
        # A layer without a bias needs the constant input to supply the mean.
        has_bias = layer.bias is not None and not isinstance(layer, TRANSPOSED)
        if has_bias and len(indices) < layers.widths(layer)[0]:
            statistics.refit(reader, layer, sorted(indices))
            layers.filters(layer)[:, sorted(indices)] = 0
