"""Compare a dense and a routed forward pass in FLOPs, time and output."""

import math
import statistics
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from oasis.core.runs.formatting import describe_rounds, format_measured
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.timing.rounds import Clock, in_rounds, median_spread, ratios_of
from oasis.errors import UserError

DENSE = "dense"
Forward = Callable[[], Any]


class Median(NamedTuple):
    """A median over rounds, and half the width of its 95 % confidence interval as a share of it, if there is one."""

    value: float
    spread: float | None


@exact_float32()
def rounds_against_dense(
    setups: Mapping[str, Callable[[], Forward]], rounds: int, clock: Clock
) -> tuple[list[float], dict[str, list[float]]]:
    """Time forward passes in interleaved rounds, in the order given and without TF32.

    Args:
        setups: Functions that return a forward pass, by name; one is named `DENSE`. They run before every timed call,
            outside the clock, so that only one copy of a model needs to exist.
        rounds: How often each forward pass is timed.
        clock: The clock.

    Returns:
        For every round, the seconds of the dense pass, and by name the time as a share of those.
    """

    def seconds_of(setup: Callable[[], Forward]) -> float:
        return clock(setup())

    seconds = in_rounds({name: partial(seconds_of, setup) for name, setup in setups.items()}, rounds)
    dense = [time or math.nan for time in seconds[DENSE]]
    return seconds[DENSE], {name: ratios_of(values, dense) for name, values in seconds.items()}


def median_of(values: list[float]) -> Median:
    """Summarise the values of some rounds."""
    spread = median_spread(values)
    return Median(statistics.median(values), spread if math.isfinite(spread) else None)


@dataclass(frozen=True, kw_only=True)
class Savings:
    """What a routing saves of a whole forward pass, and how much it changes the output.

    Attributes:
        dense_flops: FLOPs that the dense model executes; 2 per multiply-add.
        routed_flops: FLOPs that the routed model executes.
        dense_seconds: Median time of the dense model.
        time_ratio: Median over interleaved rounds of the routed time divided by the dense time.
        rounds: The number of timed rounds.
        device: Where the model ran.
        error: L2 norm of the change of the first output tensor, relative to the norm of the dense one.
        dense_spread: Half the width of the 95 % confidence interval of `dense_seconds`, as a share of it. None for
            fewer than six rounds.
        ratio_spread: The same for `time_ratio`.
    """

    dense_flops: int
    routed_flops: int
    dense_seconds: float
    time_ratio: float
    rounds: int
    device: str
    error: float
    dense_spread: float | None = None
    ratio_spread: float | None = None

    @property
    def flops_ratio(self) -> float:
        """The FLOPs of the whole routed model as a share of the dense model's."""
        return self.routed_flops / self.dense_flops

    def __str__(self) -> str:
        ratio = format_measured(self.time_ratio, self.ratio_spread)
        seconds = format_measured(self.dense_seconds, self.dense_spread)
        rounds = describe_rounds(self.rounds, self.ratio_spread)
        return (
            f"model FLOPs      {self.flops_ratio:.4f} of dense ({self.dense_flops / 1e9:.4g} GFLOPs, counted)\n"
            f"model time       {ratio} of dense ({seconds} s on {self.device}, {rounds})\n"
            f"output change    {self.error:.2%} (relative L2)"
        )


@torch.no_grad()
def count_forwards(dense: Callable[[], Forward], routed: Callable[[], Forward]) -> dict[str, Any]:
    """Set up and run two forward passes, and return the fields of `Savings` that need no clock."""
    from oasis.profiling.flops import count_flops  # its imports take seconds

    flops, outputs = [], []
    for setup in (dense, routed):
        forward = _Forward(setup())
        flops.append(count_flops(forward).total)
        outputs.append(first_tensor(forward.output).float())
    error = float((outputs[1] - outputs[0]).norm() / outputs[0].norm())
    return {"dense_flops": flops[0], "routed_flops": flops[1], "error": error}


class _Forward(nn.Module):
    """A function as a module that keeps its last output."""

    def __init__(self, function: Callable[[], Any]) -> None:
        super().__init__()
        self.function = function
        self.output: Any = None

    def forward(self) -> None:
        self.output = self.function()


def first_tensor(output: Any) -> Tensor:
    """Return the first tensor of a model's output, which may be nested; UserError if it begins with none."""
    while isinstance(output, Mapping | tuple | list) and output:
        output = next(iter(output.values() if isinstance(output, Mapping) else output))
    if not isinstance(output, Tensor):
        raise UserError(f"the function returned a {type(output).__name__}; it must return the model's output tensor")
    return output
