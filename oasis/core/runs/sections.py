"""Label sections of a computation for `oasis.core.runs.timing`. Labels have negligible cost unless they are timed."""

import contextlib
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext

# Gets the name of a section, and returns a context manager to enter for it.
Listener = Callable[[str], AbstractContextManager[None]]
_SILENT = nullcontext()
_listener: Listener | None = None


def section(name: str) -> AbstractContextManager[None]:
    """Name what runs inside the `with` block; sections nest, and may stand in code that torch compiles."""
    return _SILENT if _listener is None else _listener(name)


@contextlib.contextmanager
def report_sections_to(listener: Listener | None) -> Iterator[None]:
    """Report every section within the `with` block to `listener` only, or to no listener if it is None.

    No listener may be active while a CUDA graph is captured, because its timing events would be captured too.
    """
    global _listener
    previous = _listener
    _listener = listener
    try:
        yield
    finally:
        _listener = previous
