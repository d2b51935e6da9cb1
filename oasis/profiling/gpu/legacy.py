"""Warn of what earlier versions did not check when they recorded a trace."""

from collections.abc import Callable, Iterator, Sequence

from oasis.profiling.data_sheet import Gpu
from oasis.profiling.trace import records
from oasis.profiling.trace.model import Trace


def unchecked_assumptions(
    trace: Trace, gpus: Sequence[Gpu], listed: Callable[[list[records.Line]], str]
) -> Iterator[str]:
    """Yield what a new recording would check."""
    if trace.metadata.is_checked:
        return
    if lines := trace.assumed_at(records.ZERO_NUMBER):
        yield f"This older trace assumes that the values read at {listed(lines)} decide nothing; record it again."
    lines = trace.assumed_at(records.ASKED_ABOUT_GPU)
    seen = trace.metadata.gpus[:1]
    if lines and seen and any(gpu.title != seen[0].title for gpu in gpus):
        yield (
            f"Warning: the code asked about its GPU at {listed(lines)}, and saw the {seen[0].title}. It may work "
            "differently on another; record it again, and name that one in --gpu."
        )
