"""Code may ask which GPU it has, and choose its tiles by the answer. Its trace then holds only for GPUs that it saw."""

from collections.abc import Callable, Sequence

from oasis.errors import UserError
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.trace.model import Trace
from oasis.profiling.trace.records import ASKED_ABOUT_GPU
from oasis.profiling.trace.totals import Totals


def check_same_work(title: str, trace: Trace, gpus: Sequence[Gpu], record: Callable[[Gpu], Trace]) -> None:
    """Raise UserError if code that asked about the first GPU, on which it was traced, works differently on another."""
    if not (lines := trace.assumed_at(ASKED_ABOUT_GPU)):
        return
    for gpu in gpus[1:]:
        if Totals.of(record(gpu)).differs_from(Totals.of(trace)):
            raise UserError(
                f"{title} asks about its GPU at {lines[0]}, and works differently on the {gpu.title} than on the "
                f"{gpus[0].title}; name one GPU at a time"
            )


def check_has_seen(trace: Trace, gpus: Sequence[Gpu]) -> None:
    """Raise UserError if a checked trace may not hold for some GPUs."""
    seen = {gpu.title for gpu in trace.metadata.gpus}
    unseen = [gpu.title for gpu in gpus if gpu.title not in seen]
    if unseen and trace.metadata.is_checked and (lines := trace.assumed_at(ASKED_ABOUT_GPU)):
        raise UserError(
            f"{trace.metadata.title} asks about its GPU at {lines[0]}, so its trace may not hold for the {unseen[0]}; "
            "record it again, and name that GPU in --gpu"
        )
