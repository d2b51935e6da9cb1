"""Verdicts and intervals hold in simulations of a shared machine."""

import itertools

import numpy as np
import pytest
from scipy.stats import binom

from oasis.core.runs.timing import comparison
from oasis.core.runs.timing.rounds import median_bounds, ratios_of


def simulate(ratio, noise, generator):
    """Return the time ratios of one comparison: jitter, a slowly drifting speed, and bursts of another process."""
    drift, is_busy = 0.0, False

    def call(seconds):
        nonlocal drift, is_busy
        drift = 0.95 * drift + noise / 3 * generator.normal()
        is_busy = generator.random() < (0.6 if is_busy else noise)
        return seconds * np.exp(drift + noise * generator.normal()) * (generator.uniform(1.2, 2) if is_busy else 1)

    def ratios(seconds):
        return ratios_of(seconds["variant"], seconds["baseline"])

    calls = {"baseline": lambda: call(1.0), "variant": lambda: call(ratio)}
    return ratios(
        comparison.time_in_turns(calls, lambda seconds: 1e9 * (comparison.verdict(ratios(seconds)) == "unclear"))
    )


@pytest.mark.slow
@pytest.mark.parametrize("noise", [0.01, 0.05, 0.2])
def test_an_unchanged_model_is_rarely_faster_and_the_interval_covers_wherever_timing_stops(noise):
    generator = np.random.default_rng(0)
    runs = [simulate(1.0, noise, generator) for _ in range(400)]
    assert np.mean([comparison.verdict(ratios) == "faster" for ratios in runs]) <= 0.025
    intervals = [comparison.median_with_interval(ratios)[1:] for ratios in runs]
    assert np.mean([low <= 1 <= high for low, high in intervals]) >= 0.95


def test_noise_leads_to_more_rounds_and_never_hides_a_gain_silently():
    generator = np.random.default_rng(0)
    quiet, busy = ([simulate(0.8, noise, generator) for _ in range(200)] for noise in (0.01, 0.2))
    assert np.median(list(map(len, quiet))) == 8 < np.median(list(map(len, busy)))
    verdicts = list(map(comparison.verdict, quiet + busy))
    assert "no faster" not in verdicts and verdicts.count("faster") >= 0.9 * len(verdicts)


def test_three_rounds_show_nothing():
    assert comparison.verdict([0.5, 0.5, 0.5]) == "unclear"


@pytest.mark.parametrize(("count", "confidence"), list(itertools.product([8, 9, 16, 25, 64], [0.95, 0.9875])))
def test_the_interval_is_the_narrowest_with_its_coverage(count, confidence):
    low, high = median_bounds(range(1, count + 1), confidence)
    assert high == count + 1 - low
    assert 1 - 2 * binom.cdf(low - 1, count, 0.5) >= confidence > 1 - 2 * binom.cdf(low, count, 0.5)


def test_no_function_is_always_first():
    order = []
    comparison.time_in_turns({name: lambda name=name: order.append(name) or 1.0 for name in "ab"}, lambda _: 0)
    assert order[::2] == ["a", "b"] * 4
