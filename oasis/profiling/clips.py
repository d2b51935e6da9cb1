"""FLOPs and parameters of a video model on a clip of any size."""

import functools
import itertools
import warnings
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeAlias

import torch
from torch import Tensor

from oasis.errors import UserError, one_line
from oasis.profiling.flops import FlopCount
from oasis.profiling.meta_device import Answers, NeedsValues
from oasis.profiling.scaling import SiteCounter, scale
from oasis.profiling.shapes import ShapeCounter, TrialCounter, copy_sharing_weights
from oasis.stack.capabilities import capabilities_of

Size: TypeAlias = tuple[int, int, int]
"""Frames, height and width of a low-quality (LQ) clip."""

OPERATOR_BUDGET = 20_000
"""Operator calls that take a few seconds to trace. Longer clips are extrapolated if their cost is linear in frames."""
TRIAL: Size = (2, 64, 64)
"""The size of real passes, for models that cannot run on shapes alone."""
CounterFactory: TypeAlias = Callable[[Any, Answers, dict[Hashable, Any]], ShapeCounter]


@dataclass(frozen=True, kw_only=True)
class ClipCount:
    """The cost of a model on one clip.

    Attributes:
        count: FLOPs and parameters.
        notes: How the count was obtained, if not by tracing the whole clip.
        estimated: Whether it was scaled up from a smaller frame size.
        reads_values: Whether the model looks at tensor values, so that its work may depend on the content.
        largest_bytes: A lower bound for the size of the largest tensor; 0 if unknown.
    """

    count: FlopCount
    notes: tuple[str, ...] = ()
    estimated: bool = False
    reads_values: bool = False
    largest_bytes: int = 0


def format_size(size: Sequence[int]) -> str:
    """Return a size as tables and options write it, such as "33x180x320"."""
    return "x".join(map(str, size))


def random_clip(model: Any, size: Size) -> Tensor:
    """Return a seeded random input of shape `(1, 3, *size)` in [-1, 1], with the model's device and dtype."""
    clip = torch.rand(1, 3, *size, generator=torch.Generator().manual_seed(0)) * 2 - 1
    return clip.to(model.device, model.dtype)


def count_clip(model: Any, size: Size) -> ClipCount:
    """Count one call of a model, without computing it wherever possible.

    Args:
        model: The `.model` of a `LoadedModel`. It is not changed.
        size: Frames, height and width of the input.

    Returns:
        The count, and notes on what was extrapolated.
    """
    try:
        return count_from_shapes(model, size)
    except UserError:
        raise
    except Exception as error:  # NumPy code, custom kernels and data-dependent shapes each fail in their own way
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            return replace(_count_values(model, size, one_line(error, 120)), reads_values=True)


def _counter_of_copy(model: Any, answers: Answers, results: dict[Hashable, Any]) -> ShapeCounter:
    return ShapeCounter(copy_sharing_weights(model), answers, results)


def count_from_shapes(model: Any, size: Size, new_counter: CounterFactory = _counter_of_copy) -> ClipCount:
    """Do what `count_clip` does, but raise the model's error if it cannot run on shapes alone."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the model's own warnings are about inputs that the user never gave
        try:
            return _count_shapes(_Tracer(model, size, {}, new_counter))
        except NeedsValues:
            trial = TrialCounter(copy_sharing_weights(model))
            trial.run(random_clip(model, _at_most(size, TRIAL)))
        counted = _count_shapes(_Tracer(model, size, trial.answers, new_counter))
    note = "The model reads tensor values; its branches were followed as on a small random clip."
    return replace(counted, notes=(*counted.notes, note), reads_values=True)


def count_pass(model: Any, clip: Tensor) -> FlopCount:
    """Count a real call of a model on a clip of shape `(1, 3, t, h, w)` in [-1, 1]. The model is not changed."""
    return TrialCounter(copy_sharing_weights(model)).run(clip.to(model.device, model.dtype))


def _count_shapes(tracer: "_Tracer") -> ClipCount:
    model, size = tracer.model, tracer.size
    if capabilities_of(model).gives_single_frames:
        count, note = repeated([(size[0], tracer.count(1))]), ""
    else:
        count, note = tracer.extrapolated() or (tracer.count(size[0]), "")
    return ClipCount(count=count, notes=(note,) if note else (), largest_bytes=tracer.largest_bytes)


class _Tracer:
    """Counts a model on meta tensors of one frame size and of any length."""

    def __init__(self, model: Any, size: Size, answers: Answers, new_counter: CounterFactory) -> None:
        self._new_counter = new_counter
        self.model, self.size, self.answers = model, size, answers
        self.operations = self.largest_bytes = 0
        self._results: dict[Hashable, Any] = {}

    def count(self, frames: int) -> FlopCount:
        counter = self._new_counter(self.model, self.answers, self._results)
        count = counter.run(torch.empty(1, 3, frames, *self.size[1:], device="meta", dtype=self.model.dtype))
        self.operations, self.largest_bytes = counter.operations, counter.largest_bytes
        return count

    def extrapolated(self) -> tuple[FlopCount, str] | None:
        """Return the count of a long clip from three short ones; None unless they lie exactly on a rising line."""
        frames, short = self._padded(self.size[0]), self._padded(2)
        if frames <= 4 * short:
            return None
        first = self.count(short)
        affordable = short * OPERATOR_BUDGET // max(self.operations, 1)
        middle = self._padded(short + max(1, affordable // 6))
        long = self._padded(2 * middle - short)
        if frames <= max(affordable, middle + long):
            return None
        operations = self.operations
        second = self.count(middle)
        if self.operations == operations:  # the whole clip takes no longer to trace
            return None
        third = self.count(long)
        if not (third.total - second.total) * (middle - short) == (second.total - first.total) * (long - middle) > 0:
            return None
        steps = (frames - middle) / (long - middle)
        note = f"Extrapolated from {short}, {middle} and {long} frames, over which FLOPs grow exactly linearly."
        return _weighted_sum((1 - steps, second), (steps, third)), note

    def _padded(self, frames: int) -> int:
        return int(self.model.padded((frames, *self.size[1:]))[0])


def _count_values(model: Any, size: Size, reason: str) -> ClipCount:
    """Count real passes on small clips, and scale them to `size`."""
    small = _at_most(size, TRIAL)
    if small[1:] == size[1:] and size[0] <= 8:
        return ClipCount(count=count_pass(model, random_clip(model, size)))

    @functools.cache
    def run(shape: Size) -> tuple[SiteCounter, FlopCount]:
        counter = SiteCounter(copy_sharing_weights(model))
        return counter, counter.run(random_clip(model, shape))

    padded = model.padded(size)
    small = (model.padded(small)[0], small[1], small[2])
    has_attention = bool(run(small)[0].rows)
    axes = [_weights_along(model, axis, small, size) for axis in range(3 if has_attention else 1)]
    axes += [{small[axis]: padded[axis] / model.padded(small)[axis]} for axis in range(len(axes), 3)]
    weights = {
        (t, h, w): axes[0][t] * axes[1][h] * axes[2][w] for t, h, w in itertools.product(axes[0], axes[1], axes[2])
    }
    linear = _weighted_sum(*((weight, run(shape)[1]) for shape, weight in weights.items()))
    total = scale([(weight, run(shape)[0]) for shape, weight in weights.items()], linear)
    note = (
        f"Estimated: the model cannot run on shapes alone ({reason}), so it was run on clips of up to "
        f"{format_size(max(weights))}. Attention was scaled by its numbers of queries and keys, and the rest linearly."
    )
    return ClipCount(count=total, notes=(note,), estimated=True)


def _weights_along(model: Any, axis: int, small: Size, size: Size) -> dict[int, float]:
    """Return one or two lengths of an axis, with the weights that extrapolate a linear quantity to that of `size`."""

    def padded(length: int) -> int:
        return int(model.padded((*small[:axis], length, *small[axis + 1 :]))[axis])

    first, wanted = padded(small[axis]), padded(size[axis])
    second = min(padded(2 * first if axis else first + 1), wanted)
    if second == wanted:
        return {wanted: 1.0}
    steps = (wanted - first) / (second - first)
    return {small[axis]: 1 - steps, second: steps}


def _at_most(size: Size, limit: Size) -> Size:
    return min(size[0], limit[0]), min(size[1], limit[1]), min(size[2], limit[2])


def repeated(calls: Sequence[tuple[int, FlopCount]]) -> FlopCount:
    """Return the count of calls that run one after the other, each some number of times."""
    calls = sorted(calls, key=lambda call: call[1].peak_by_module.get("", 0))
    largest = calls[-1][1]
    return replace(_weighted_sum(*calls), **{field: getattr(largest, field) for field in largest.PEAKS})


def _weighted_sum(*terms: tuple[float, FlopCount]) -> FlopCount:
    """Return the weighted sum of FLOPs, calls and bytes, with the parameters of the last count."""
    last = terms[-1][1]
    sums: dict[str, Any] = {
        field: {
            name: max(0, round(sum(weight * getattr(count, field).get(name, 0) for weight, count in terms)))
            for name in getattr(last, field)
        }
        for field in (*last.SUMMED, *last.PEAKS)
    }
    return replace(last, total=sums["by_module"][""], **sums)
