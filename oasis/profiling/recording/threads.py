"""Follow the work that a module hands to other threads. torch's modes hold only in the thread that entered them."""

import contextlib
import functools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from ...core.observer.patching import patched
from .recorder import Recorder

InThread = Callable[[], contextlib.AbstractContextManager[Any]]
"""Returns a block that a thread enters before it works."""


@contextlib.contextmanager
def following_threads(recorder: Recorder, in_thread: InThread) -> Iterator[None]:
    """Let the threads that recorded code starts, and the tasks that it submits, run within `in_thread`."""
    start, submit = threading.Thread.start, ThreadPoolExecutor.submit

    def followed(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        with contextlib.nullcontext() if recorder.is_closed else in_thread():
            return function(*args, **kwargs)

    def start_thread(thread: threading.Thread) -> None:
        is_monitor = type(thread).__module__.startswith("tqdm")
        if recorder.is_recording and not is_monitor:
            thread.run = functools.partial(followed, thread.run)  # type: ignore[method-assign]
        start(thread)

    def submit_task(pool: ThreadPoolExecutor, task: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        if not recorder.is_recording:
            return submit(pool, task, *args, **kwargs)
        with recorder.in_phase("hidden"):  # the pool's own threads outlive the task
            return submit(pool, followed, task, *args, **kwargs)

    recorder.is_closed = False
    try:
        with patched(threading.Thread, {"start": start_thread}), patched(ThreadPoolExecutor, {"submit": submit_task}):
            yield
    finally:
        recorder.is_closed = True
