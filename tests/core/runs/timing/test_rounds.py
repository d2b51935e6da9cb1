import math
import time
from collections.abc import Callable, Mapping

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from messages import raises_about

from oasis.core.runs.timing.rounds import Measurement, StoppingRule, measure, median_spread, wall_clock


class Played:
    """Candidates whose times are given, and the clock that shows them."""

    def __init__(self, seconds: Mapping[str, list[float]]) -> None:
        self.seconds = seconds
        self.calls: list[str] = []
        self.functions: dict[str, Callable[[], None]] = {
            name: lambda name=name: self.calls.append(name) for name in seconds
        }

    def clock(self, function: Callable[[], None]) -> float:
        function()
        name = self.calls[-1]
        return self.seconds[name][(self.calls.count(name) - 1) % len(self.seconds[name])]


def test_candidates_take_turns_and_warm_up_is_not_counted() -> None:
    played = Played({"fast": [9.0, 1.0, 2.0, 4.0], "slow": [9.0, 2.0, 4.0, 12.0]})
    result = measure(played.functions, rounds=3, clock=played.clock)
    assert played.calls == ["fast", "slow"] * 4
    assert result["fast"] == Measurement(
        p20=pytest.approx(1.4), p50=2.0, p80=pytest.approx(3.2), ratio=1.0, spread=math.inf, rounds=3, stopped="rounds"
    )
    assert result["slow"].ratio == 2.0 and result["slow"].p50 == 4.0


@given(st.lists(st.floats(0.1, 10), min_size=1, max_size=20), st.floats(0.1, 10))
def test_ratios_do_not_see_a_machine_that_drifts(drift: list[float], factor: float) -> None:
    played = Played({"base": drift, "other": [factor * x for x in drift]})
    result = measure(played.functions, rounds=len(drift), warm_up=0, clock=played.clock)
    assert result["other"].ratio == pytest.approx(factor)


def test_rounds_end_when_the_medians_are_known() -> None:
    steady = Played({"a": [9.0] + [1.0] * 6, "b": [9.0] + [2.0] * 6})
    result = measure(steady.functions, StoppingRule(spread=0.02, seconds=1000, min_rounds=3), clock=steady.clock)
    assert result["a"].stopped == "spread" and result["a"].rounds == 6


def test_or_when_the_measured_time_is_used_up() -> None:
    noisy = Played({"a": [1.0, 2.0], "b": [1.0, 1.0]})
    result = measure(noisy.functions, StoppingRule(spread=0.02, seconds=25, min_rounds=3), clock=noisy.clock)
    assert result["b"].stopped == "seconds" and result["b"].rounds == 10


def test_the_spread_covers_the_true_median_95_times_in_100() -> None:
    generator = np.random.default_rng(0)
    hits = 0
    for values in generator.exponential(1.0, (400, 25)):
        ordered, half = np.sort(values), median_spread(values.tolist()) * np.median(values)
        low, high = ordered[7], ordered[17]  # the order statistics of n = 25: ranks 8 and 18
        assert half == pytest.approx((high - low) / 2)
        hits += low <= np.log(2) <= high
    assert 0.93 <= hits / 400 <= 1
    assert median_spread([1.0] * 5) == math.inf  # their range covers only 94 %


def test_a_median_is_never_known_exactly() -> None:
    with raises_about("spread positive"):
        StoppingRule(spread=0)


def test_the_wall_clock_is_that_of_the_cpu() -> None:
    assert wall_clock("cpu")(lambda: time.sleep(0.01)) >= 0.01
