"""Count failures that the code recovers from, so that a cache can tell whether a result was computed undisturbed."""

import contextlib
import re
from collections.abc import Iterator

_OUT_OF_MEMORY = re.compile(
    r"out of memory|not enough memory|can't allocate memory|ALLOC_FAILED|bad_alloc|Failed to allocate"
)
_count = 0


def is_out_of_memory(error: BaseException) -> bool:
    """Return whether an error means that memory ran out; only torch's CUDA allocator has its own type for that."""
    is_typed = isinstance(error, MemoryError) or type(error).__name__ == "OutOfMemoryError"
    return is_typed or bool(_OUT_OF_MEMORY.search(str(error)))


def note() -> None:
    """Record that what is being computed may come out differently in another run."""
    global _count
    _count += 1


def count() -> int:
    """Return the number of failures noted in this process."""
    return _count


@contextlib.contextmanager
def noting_out_of_memory() -> Iterator[None]:
    """Note an out-of-memory error that leaves a block, because a caller may take it for a limit of the model."""
    try:
        yield
    except (MemoryError, RuntimeError) as error:
        if is_out_of_memory(error):
            note()
        raise
