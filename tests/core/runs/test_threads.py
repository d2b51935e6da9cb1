import itertools
import threading
import time
from concurrent.futures import CancelledError

import pytest

from oasis.core.runs.threads import map_ahead, read_ahead, thread_pool, write_behind

AHEAD = {"read": lambda items: read_ahead(items, 3), "map": lambda items: map_ahead(int, items, 3)}


def test_results_keep_their_order_although_later_calls_end_first():
    last_has_run = threading.Event()

    def call(number):
        if number == 2:
            last_has_run.set()
        assert last_has_run.wait(10)
        return number

    assert list(map_ahead(call, range(8), 3)) == list(range(8))


@pytest.mark.parametrize("kind", AHEAD)
def test_an_error_follows_the_items_before_it(kind):
    def items():
        yield from range(5)
        raise OSError("damaged")

    received = []
    with pytest.raises(OSError, match="damaged"):
        received.extend(AHEAD[kind](items()))
    assert received == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("kind", AHEAD)
def test_reading_is_bounded_and_ends_with_the_generator(kind):
    threads, numbers = set(threading.enumerate()), iter(range(100))
    ahead = AHEAD[kind](numbers)
    assert next(ahead) == 0
    time.sleep(0.05)
    ahead.close()
    assert next(numbers) <= 4 and set(threading.enumerate()) <= threads


def test_the_writer_gets_all_items_and_is_only_a_few_behind():
    made, lags = [], []

    def write(items):
        for item in items:
            time.sleep(0.001)
            lags.append(len(made) - item)

    with thread_pool(1) as pool:
        write_behind(pool, write, (made.append(number) or number for number in range(30)), 3).result()
    assert len(lags) == 30 and 2 <= max(lags) <= 5


def test_an_error_on_either_side_stops_the_other():
    def items():
        yield 1
        raise KeyboardInterrupt

    endings = []

    def write(items):
        try:
            list(items)
        except CancelledError:
            endings.append("cancelled")

    with thread_pool(1) as pool:
        with pytest.raises(KeyboardInterrupt):
            write_behind(pool, write, items(), 3)
        assert endings == ["cancelled"]
        with pytest.raises(ZeroDivisionError):
            write_behind(pool, lambda items: 1 / next(items), itertools.count(), 3).result()
