import math

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from trends import find_crossover, fit_growth

lengths = st.lists(st.integers(1, 10**6), min_size=3, max_size=8, unique=True)


@given(lengths, st.floats(-1, 3), st.floats(1e-6, 1e3))
def test_a_fit_recovers_a_known_exponent(tokens: list[int], exponent: float, factor: float) -> None:
    result = fit_growth(tokens, [factor * n**exponent for n in tokens])
    assert result.exponent == pytest.approx(exponent, abs=1e-6)
    assert result.error == pytest.approx(0, abs=1e-6) and result.points == len(tokens)


@given(st.integers(0, 2**32 - 1), st.integers(3, 9))
def test_exponent_and_error_are_those_of_linear_regression(seed: int, points: int) -> None:
    generator = np.random.default_rng(seed)
    tokens = (generator.permutation(50)[:points] + 1).tolist()
    seconds = generator.uniform(0.1, 10, points).tolist()
    (slope, _), covariance = np.polyfit(np.log(tokens), np.log(seconds), 1, cov="unscaled")
    residual = np.log(seconds) - np.polyval(np.polyfit(np.log(tokens), np.log(seconds), 1), np.log(tokens))
    result = fit_growth(tokens, seconds)
    assert result.exponent == pytest.approx(slope, rel=1e-6, abs=1e-9)
    assert result.error == pytest.approx(
        math.sqrt(covariance[0, 0] * (residual @ residual) / (points - 2)), rel=1e-6, abs=1e-9
    )


def test_two_points_have_an_exponent_without_an_error() -> None:
    assert str(fit_growth([100, 200], [1.0, 4.0])) == "tokens^2.00 (2 points)"


@pytest.mark.parametrize("tokens, seconds", [([5, 5], [1.0, 2.0]), ([5], [1.0]), ([1, 2], [0.0, 1.0])])
def test_what_has_no_exponent_is_refused(tokens: list[int], seconds: list[float]) -> None:
    with pytest.raises(ValueError, match="growth exponent"):
        fit_growth(tokens, seconds)


@given(st.floats(100, 10_000), lengths.filter(lambda result: min(result) < 100 and max(result) > 10_000))
def test_the_crossover_of_power_laws_is_exact(where: float, tokens: list[int]) -> None:
    result = find_crossover(tokens, [math.sqrt(where / n) for n in tokens])
    assert result.tokens == pytest.approx(where) and result.between and result.longest == max(tokens)


def test_a_crossover_counts_only_if_it_lasts() -> None:
    assert find_crossover([1, 2, 4, 8], [2.0, 0.5, 2.0, 0.5]).tokens == pytest.approx(math.sqrt(32))
    assert str(find_crossover([10, 20, 40], [0.5, 0.9, 1.1])) == "none up to 40 tokens"
    assert str(find_crossover([10, 20], [0.5, 0.4])) == "below 10 tokens (measured up to 20)"
    with pytest.raises(ValueError, match="two lengths"):
        find_crossover([10], [0.5])
