"""The record of what a method costs on one clip and device. Every table of the benchmark reads only this."""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

COST_SIZE = "32x180x320"
"""The default frames, height and width of the clip. Its 4x output is 1280x720, and as long as the clips of UDM10."""
ROUNDS, TIMED_SECONDS = 6, 20.0
"""A clip is timed that often, or fewer times if those would take longer than that."""
MAX_ROUNDS, SHORTEST_SECONDS = 30, 5.0
"""A fast clip gets up to that many rounds, to fill that time. Otherwise one slow second could decide its median."""
SCRIPT_SECONDS = 60.0
"""The same limit for a script, of which only the duration with its start and its file I/O is known beforehand."""
COUNTED, MEASURED = "counted from its tensors", "measured by torch's allocator"
"""The protocols of the peak memory. Only a timed run on a GPU measures it."""
QUANTITIES = {"flops": "FLOPs", "time": "runtime", "memory": "peak memory"}
"""The costs besides the parameters, with their names in sentences."""


class Basis(NamedTuple):
    """All that must be equal within a column; see `Quantity`."""

    size: str = ""
    protocol: str = ""
    hardware: str = ""


@dataclass(frozen=True, kw_only=True)
class Quantity:
    """The FLOPs or the seconds per frame, or the peak bytes. Two are comparable if their `basis` is equal.

    Attributes:
        value: None if it is not known.
        reason: Why it is not known, as the end of a sentence.
        size: The input clip, as frames x height x width.
        protocol: How it was obtained, where there are several ways.
        hardware: The processor, where the value depends on it.
    """

    value: float | None = None
    reason: str = ""
    size: str = ""
    protocol: str = ""
    hardware: str = ""

    @property
    def basis(self) -> Basis:
        """What it can be compared by."""
        return Basis(self.size, self.protocol, self.hardware)


@dataclass(frozen=True, kw_only=True)
class CostRecord:
    """The costs of a method.

    Attributes:
        parameters: Those that inference uses.
        flops: Per frame.
        time: The median of the warm seconds per frame.
        memory: The peak in bytes, as counted.
        gpu_peak: The peak that was measured while it was timed on a GPU.
        device: The processor on which it runs.
        precision: Its dtypes.
        tf32: The operators that could round float32 to TF32 while it was timed on a GPU; None otherwise.
        spread: The 20th and the 80th percentile of the time.
        rounds: How often it was timed.
        is_busy: Whether other programs disturbed that.
        covers: The parts of a script that are its model.
        caveats: What limits these figures, as sentences.
    """

    parameters: int | None = None
    flops: Quantity = field(default_factory=Quantity)
    time: Quantity = field(default_factory=Quantity)
    memory: Quantity = field(default_factory=Quantity)
    gpu_peak: int | None = None
    device: str = ""
    precision: str = ""
    tf32: str | None = None
    spread: Sequence[float] = ()
    rounds: int = 0
    is_busy: bool = False
    covers: str = ""
    caveats: Sequence[str] = ()

    def __getitem__(self, key: str) -> Quantity:
        """Return one of the `QUANTITIES`. A measured peak replaces the counted one."""
        if key == "memory" and self.gpu_peak:
            return Quantity(value=self.gpu_peak, size=self.time.size, protocol=MEASURED)
        return getattr(self, key)

    @classmethod
    def withheld(cls, reason: str) -> "CostRecord":
        """Return the record of a method of which nothing could be measured."""
        return cls(flops=Quantity(reason=reason), time=Quantity(reason=reason), memory=Quantity(reason=reason))

    @classmethod
    def of_json(cls, stored: Mapping[str, Any]) -> "CostRecord":
        """Return the record that `dataclasses.asdict` gave as these fields."""
        return cls(**{**stored, **{name: Quantity(**stored[name]) for name in QUANTITIES}})

    def without_time(self, reason: str = "") -> "CostRecord":
        """Return the record as if it had not been timed."""
        return replace(self, time=Quantity(reason=reason), gpu_peak=None, tf32=None, spread=(), rounds=0, is_busy=False)


def describe_missing(reasons: Mapping[str, str]) -> Iterator[str]:
    """Yield a phrase such as "runtime, because ..." for each reason that some of the `QUANTITIES` have."""
    for reason in dict.fromkeys(filter(None, reasons.values())):
        names = [QUANTITIES[key] for key in reasons if reasons[key] == reason]
        yield f"{'costs' if len(names) == len(QUANTITIES) else ' or '.join(names)}, because {reason}"


def rounds_within(seconds: float, budget: float = TIMED_SECONDS) -> int:
    """Return how often a clip that takes so long is timed."""
    seconds = max(seconds, 1e-9)
    wanted = min(MAX_ROUNDS, max(ROUNDS, math.ceil(SHORTEST_SECONDS / seconds)))
    return max(1, min(wanted, int(budget / seconds)))
