"""The meter of a custom metric: it passes RGB frames as tensors, in the value range that the metric expects."""

import contextlib
import copy
import itertools
import pickle
import warnings
import zlib
from collections.abc import Sequence

import torch
from jaxtyping import Float32
from torch import Tensor

from oasis.core.runs.seeding import seeded
from oasis.core.runs.user_code import describe_error
from oasis.errors import UserError
from oasis.score import registry
from oasis.score.custom_metrics import CustomMetric
from oasis.score.metric_conventions import RANGES, expected_range
from oasis.score.metrics.meter import Frame, Framewise, Meter, Result, Setting, Unavailable, exact_inference, known


def make_meter(name: str, metrics: Sequence[CustomMetric], setting: Setting) -> Meter:
    """Return the meter of one of the custom `metrics`. Raises `Unavailable` if none has this name."""
    custom = next((metric for metric in metrics if metric.name == name), None)
    if custom is None:
        raise Unavailable("its function is not known; name it as FILE.py:FUNCTION")
    caller = _Caller(custom, setting)
    if registry.find(name).single_frames:
        return Framewise({name: lambda output, reference: caller([output], [reference])}, setting)
    return _WholeClip(name, caller)


class _Caller:
    """Calls a metric function on frames, and validates its result.

    Each clip gets a copy of the metric and each call a seed, so that values do not depend on what a worker ran before.
    """

    def __init__(self, metric: CustomMetric, setting: Setting) -> None:
        self.name = metric.name
        self.function = metric.load()
        self.scope = metric.scope()
        self.observing = metric.observing
        self.device = setting.device
        self.seeds = (zlib.crc32(f"{setting.clip!r} {call}".encode()) for call in itertools.count())
        self.value_range, evidence = expected_range(self.function)
        if evidence:
            warnings.warn(f"{self.name} gets frames in {self.value_range}, because {evidence}", stacklevel=1)
        if isinstance(metric.source, str) or isinstance(self.function, torch.nn.Module):
            with contextlib.suppress(RuntimeError, TypeError, ValueError, pickle.PickleError):  # it cannot be copied
                self.function = copy.deepcopy(self.function)  # share no state with other clips or the user's module
        if isinstance(self.function, torch.nn.Module):
            self.function.to(self.device).eval()

    def __call__(self, outputs: Sequence[Frame], references: Sequence[Frame | None]) -> float:
        arguments = [self._tensor(outputs)]
        if registry.find(self.name).needs_gt:
            arguments.append(self._tensor([known(frame) for frame in references]))
        try:
            with self.scope.entered(), seeded(next(self.seeds)), self.observing():
                result = self.function(*arguments)
        except SystemExit as error:
            raise UserError(f"{self.name} tried to end the program: {describe_error(error)}") from error
        try:
            return float(result.item() if hasattr(result, "item") else result)
        except (TypeError, ValueError, RuntimeError) as error:
            what = f"tensor of shape {tuple(result.shape)}" if hasattr(result, "shape") else type(result).__name__
            raise UserError(f"{self.name} returned a {what}; it must return a single number") from error

    def _tensor(self, frames: Sequence[Frame]) -> Float32[Tensor, "t 3 h w"]:
        """Return the frames as a new tensor, because other metrics share them and the function may modify its input."""
        low, high = RANGES[self.value_range]
        return torch.cat([frame.tensor for frame in frames]).contiguous().to(self.device) * (high - low) + low


class _WholeClip:
    """Buffers all frames of a clip, and calls the metric once at the end."""

    def __init__(self, name: str, caller: _Caller) -> None:
        self._name = name
        self._caller = caller
        self._outputs: list[Frame] = []
        self._references: list[Frame | None] = []

    def add(self, output: Frame, reference: Frame | None) -> None:
        self._outputs.append(Frame(output.rgb))  # without other metrics' cached conversions
        self._references.append(reference and Frame(reference.rgb))

    def result(self) -> dict[str, Result]:
        with exact_inference():
            return {self._name: Result(value=self._caller(self._outputs, self._references))}
