"""Overlap reading and writing with a computation: ordered, in bounded memory, and with errors where they belong.

Decoders, hashes and NumPy release the GIL, so threads suffice. Leaving a generator or a block ends its threads.
"""

import collections
import contextlib
import itertools
import queue
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import CancelledError, Executor, Future, ThreadPoolExecutor, wait
from typing import Any, TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")
_NAME = "oasis-background"
_END: Any = object()


@contextlib.contextmanager
def thread_pool(threads: int) -> Iterator[ThreadPoolExecutor]:
    """Provide threads for a block. At its end, the running calls are awaited and the others are cancelled."""
    pool = ThreadPoolExecutor(threads, _NAME)
    try:
        yield pool
    finally:
        pool.shutdown(cancel_futures=True)


def is_background_thread() -> bool:
    """Return whether the caller runs in a `thread_pool`, which never runs a user's code."""
    return threading.current_thread().name.startswith(_NAME)


def read_ahead(items: Iterable[Item], depth: int) -> Generator[Item, None, None]:
    """Yield the items, which another thread produces up to `depth` ahead."""
    iterator = iter(items)
    closing = contextlib.closing(iterator) if isinstance(iterator, Generator) else contextlib.nullcontext()
    with closing, thread_pool(1) as pool:
        calls = (pool.submit(next, iterator, _END) for _ in itertools.count())
        yield from itertools.takewhile(lambda item: item is not _END, _results(calls, depth))


def map_ahead(function: Callable[[Item], Result], items: Iterable[Item], threads: int) -> Generator[Result, None, None]:
    """Like `map`, but so many calls run at a time. With one thread, they run in the caller's."""
    if threads == 1:
        yield from map(function, items)
        return

    def calls(pool: ThreadPoolExecutor) -> Iterator[Future[Result]]:
        try:
            yield from (pool.submit(function, item) for item in items)
        except Exception as error:  # it is raised after the results of the earlier items
            failed: Future[Result] = Future()
            failed.set_exception(error)
            yield failed

    with thread_pool(threads) as pool:
        yield from _results(calls(pool), threads)


def write_behind(
    pool: Executor, write: Callable[[Iterator[Item]], Result], items: Iterable[Item], depth: int
) -> Future[Result]:
    """Produce items in this thread, while `write` consumes them in the pool, at most `depth` behind.

    Returns as soon as the last item is handed over, or `write` has ended. If the items raise an error, `write` gets a
    `CancelledError` in their place, and has ended when that error arrives here.
    """
    queued: queue.SimpleQueue[Any] = queue.SimpleQueue()
    slots = threading.Semaphore(depth)

    def received() -> Iterator[Item]:
        while (item := queued.get()) is not _END:
            if item is CancelledError:
                raise CancelledError
            slots.release()
            yield item

    written = pool.submit(write, received())
    try:
        written.add_done_callback(lambda _: slots.release())
        for item in items:
            slots.acquire()
            if written.done():
                break
            queued.put(item)
        queued.put(_END)
    except BaseException:
        queued.put(CancelledError)
        wait([written])
        raise
    return written


def _results(calls: Iterator[Future[Result]], depth: int) -> Iterator[Result]:
    pending = collections.deque(itertools.islice(calls, depth))
    while pending:
        pending.extend(itertools.islice(calls, 1))
        yield pending.popleft().result()
