"""Operation counts, their sums by phase and layer, and their tables.

Throughout this package, FLOPs count matrix products and convolutions, at 2 per multiply-add. Norms, activations,
softmax, rotary embeddings, modulation, biases and interpolation are not counted, but their parameters are.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple, get_args

from oasis.core.files.tables import Cost, CostKind, align_columns

Phase = Literal["unshuffle", "skip", "dit", "decoder", "bicubic", "setup"]


@dataclass(frozen=True, kw_only=True)
class OperationCount:
    """FLOPs of three kinds, parameters, and numbers moved.

    `dense`: FLOPs with every head global. `useful`: on pairs inside the patterns. `executed`: what the backend
    multiplies, pairs that a mask throws away and the padding of tiles included. `weights` and `activations` are numbers
    (not bytes) that must be read or written at least: weights once per call of the network, inputs and outputs once per
    operation.
    """

    dense: int = 0
    useful: int = 0
    executed: int = 0
    parameters: int = 0
    weights: int = 0
    activations: int = 0

    def __add__(self, other: "OperationCount") -> "OperationCount":
        return OperationCount(**{name: value + getattr(other, name) for name, value in vars(self).items()})

    def repeated(self, times: int) -> "OperationCount":
        """Return the work of `times` repetitions."""
        return OperationCount(**{name: value * times for name, value in vars(self).items()})


@dataclass(frozen=True, kw_only=True)
class Operation:
    """Work and where in the network it is done.

    `layer`: of the transformer, -1 elsewhere. `detail`: the pattern of a group of heads, or the name of a convolution.
    """

    phase: Phase
    part: str
    layer: int = -1
    detail: str = ""
    work: OperationCount = field(default_factory=OperationCount)


def total(operations: Iterable[Operation]) -> OperationCount:
    """Return the sum of the work."""
    return sum((operation.work for operation in operations), OperationCount())


ITEMSIZE = {"float32": 4, "bfloat16": 2, "float16": 2}
"""Bytes of a number, by dtype."""


class SumLevel(NamedTuple):
    """What a sum covers; an empty field, or layer -1, stands for everything."""

    phase: str
    part: str = ""
    layer: int = -1
    detail: str = ""


def sums_by_level(operations: Sequence[Operation]) -> dict[SumLevel, OperationCount]:
    """Return the sums: the total, then every phase, its parts, their details and layers, each before its components.

    The total is of one call (or clip): the set-up, which runs once at load, adds its parameters and nothing else.
    """
    calls = total(operation for operation in operations if operation.phase != "setup")
    sums = {SumLevel("total"): replace(calls, parameters=total(operations).parameters)}
    for operation in operations:
        phase, part, layer, detail = operation.phase, operation.part, operation.layer, operation.detail
        of_part = [SumLevel(phase, part, *rest) for rest in ((-1, ""), (-1, detail), (layer, ""), (layer, detail))]
        for level in dict.fromkeys([SumLevel(phase), *of_part]):
            sums[level] = sums.get(level, OperationCount()) + operation.work
    order = {part: number for number, part in enumerate(dict.fromkeys(level[:2] for level in sums))}
    return dict(sorted(sums.items(), key=lambda item: (order[item[0][:2]], item[0].layer)))


def cost_rows(operations: Sequence[Operation], *, subject: str, case: str, itemsize: int) -> list[Cost]:
    """Return three rows (dense, useful, executed) for every level; a detail is named `part: detail`."""
    return [
        Cost(
            subject=subject,
            case=case,
            phase=level.phase,
            part=f"{level.part}: {level.detail}" if level.detail else level.part,
            layer=level.layer,
            kind=kind,
            flops=getattr(work, kind),
            parameters=work.parameters,
            weight_bytes=work.weights * itemsize,
            activation_bytes=work.activations * itemsize,
        )
        for level, work in sums_by_level(operations).items()
        for kind in get_args(CostKind)
    ]


def format_table(operations: Sequence[Operation], *, itemsize: int, per_layer: bool = False) -> str:
    """Return the sums as text: phases, parts and head groups; with `per_layer` every layer and convolution, too."""
    sums = sums_by_level(operations)
    whole = sums.pop(SumLevel("total"))
    scale, unit = (1e12, "TFLOP") if whole.dense >= 1e12 else (1e9, "GFLOP")
    heads = ("", unit, unit, unit, "", "MiB of", "MiB of", "FLOP per")
    names = ("", "dense", "useful", "executed", "parameters", "weights", "activations", "byte moved")
    rows = [
        (_indented_name(level), *_format_counts(work, scale, itemsize))
        for level, work in sums.items()
        if per_layer or (level.layer < 0 and (not level.detail or level.phase == "dit"))
    ]
    rows.append(("total", *_format_counts(whole, scale, itemsize)))
    return "\n".join(align_columns([heads, names, *rows], right=True))


def _indented_name(level: SumLevel) -> str:
    layer = f"layer {level.layer}" if level.layer >= 0 else ""
    deepest = level.detail or layer or level.part or level.phase
    depth = bool(level.part) + (level.layer >= 0) + bool(level.detail)
    return "  " * depth + deepest


def _format_counts(work: OperationCount, scale: float, itemsize: int) -> tuple[str, ...]:
    moved = (work.weights + work.activations) * itemsize
    return (
        *(f"{flops / scale:,.4f}" if flops else "0" for flops in (work.dense, work.useful, work.executed)),
        f"{work.parameters:,}",
        *(f"{numbers * itemsize / 2**20:,.1f}" for numbers in (work.weights, work.activations)),
        f"{work.executed / moved:,.1f}" if work.executed else "",
    )
