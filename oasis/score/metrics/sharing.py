"""Do the work on a reference frame once, while several outputs are scored against it frame by frame.

Only the latest result of each computation is kept, so memory grows neither with the clip nor with the outputs.
"""

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, TypeVar, cast

T = TypeVar("T")
_latest = ContextVar[dict[str, tuple[object, Any]] | None]("latest", default=None)


@contextlib.contextmanager
def between_outputs(count: int) -> Iterator[None]:
    """Let `once` keep its results in this block, if there are several outputs."""
    token = _latest.set({} if count > 1 else None)
    try:
        yield
    finally:
        _latest.reset(token)


def is_on() -> bool:
    """Return whether `once` keeps its results."""
    return _latest.get() is not None


def once(name: str, inputs: object, compute: Callable[[], T]) -> T:
    """Return the result of `compute`, which the caller must not modify.

    Args:
        name: Identifies the computation.
        inputs: What it depends on, such as a `Frame`.
        compute: Called unless the last call of this name had equal inputs.
    """
    latest = _latest.get()
    if latest is None:
        return compute()
    if name not in latest or latest[name][0] != inputs:
        latest.pop(name, None)  # before its successor takes as much memory
        latest[name] = inputs, compute()
    return cast(T, latest[name][1])
