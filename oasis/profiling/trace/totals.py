"""The totals by which two runs of a program are compared, to see whether they do the same work."""

from typing import NamedTuple

from oasis.profiling.table import format_flops
from oasis.profiling.trace.model import Trace

FLOPS_TOLERANCE = 1e-3
PEAK_TOLERANCE = 0.05
"""This is less than what a verdict leaves for fragmentation."""
BYTES_FACTOR = 2
"""The bytes that move may differ by this factor, which the range of an estimated time covers."""
NEGLIGIBLE_BYTES = 2**28


class Totals(NamedTuple):
    """The FLOPs of a trace, the peak of its tensors, and the bytes that move for its frames."""

    flops: float
    peak_bytes: int
    moved_bytes: float

    @classmethod
    def of(cls, trace: Trace) -> "Totals":
        """Add up all steps, whether or not they belong to the model."""
        steps = [(recording.weight, step) for recording in trace.recordings for step in recording.run.steps]
        return cls(
            flops=sum(weight * step.flops for weight, step in steps),
            peak_bytes=sum(max(run.live_bytes(), default=0) for run in trace.runs),
            moved_bytes=sum(weight * step.operator.moved_bytes for weight, step in steps if step.depends_on_input),
        )

    def exceeds(self, other: "Totals") -> bool:
        """Return whether any total is larger than another run's, by enough to change a count or a verdict."""
        return (
            self.flops > (1 + FLOPS_TOLERANCE) * other.flops
            or self.peak_bytes > other.peak_bytes + max(PEAK_TOLERANCE * other.peak_bytes, NEGLIGIBLE_BYTES)
            or self.moved_bytes > BYTES_FACTOR * other.moved_bytes + NEGLIGIBLE_BYTES
        )

    def differs_from(self, other: "Totals") -> bool:
        """Return whether either run `exceeds` the other."""
        return self.exceeds(other) or other.exceeds(self)

    def __str__(self) -> str:
        peak, moved = self.peak_bytes / 2**30, self.moved_bytes / 2**30
        return f"{format_flops(self.flops)} ({peak:,.2f} GiB of tensors at once, {moved:,.1f} GiB moved)"
