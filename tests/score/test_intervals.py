"""Intervals that hold what they promise at few clips, and weights that pair what is paired."""

from collections.abc import Callable
from functools import cache, partial

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra.numpy import arrays
from scipy import stats

from oasis.heads.studies.stability.comparisons import changed_share
from oasis.score import intervals

pytestmark = pytest.mark.slow
REPETITIONS, RESAMPLES = 300, 200


@cache
def _weights(clips: int, of: str) -> np.ndarray:
    """Return weights for every repetition, "repetitions resamples clips"; those of the same clips are the same."""
    draws = intervals.clip_weights([f"{of}-{number}" for number in range(clips)], REPETITIONS * RESAMPLES, 0)
    return draws.reshape(REPETITIONS, RESAMPLES, clips)


def _covered(draw, true_value: float, clips: int, method) -> float:
    """Return how often the interval of the mean of `clips` numbers holds the truth."""
    hits = 0
    for weights in _weights(clips, "clip"):
        values = draw(clips)
        low, high = method(values.mean(), weights @ values, clips)
        hits += low <= true_value <= high
    return hits / REPETITIONS


def _plain(estimate, resampled, clips):
    return np.quantile(resampled, [0.025, 0.975])


@pytest.mark.parametrize("clips", [4, 10, 20])
@pytest.mark.parametrize("kind", ["normal", "gamma"])
@pytest.mark.sampled(2)
def test_intervals_of_means_hold_95_percent(clips: int, kind: str) -> None:
    generator = np.random.default_rng([clips, len(kind)])
    draw, gt = {
        "normal": (lambda n: generator.normal(size=n), 0.0),
        "gamma": (lambda n: generator.gamma(3.0, size=n), 3.0),  # skewed, as divergences are
    }[kind]
    assert 0.90 <= _covered(draw, gt, clips, intervals.percentile_interval) <= 0.98


def test_plain_percentiles_are_too_narrow_at_few_clips() -> None:
    generator = np.random.default_rng(0)
    assert _covered(lambda count: generator.normal(size=count), 0.0, 4, _plain) < 0.88


@pytest.mark.parametrize(("clips", "paired"), [(10, True), (10, False), (20, True)])
def test_intervals_of_differences_hold_95_percent(clips: int, paired: bool) -> None:
    generator = np.random.default_rng([clips, paired])
    hits = 0
    for weights, others in zip(_weights(clips, "clip"), _weights(clips, "clip" if paired else "other"), strict=True):
        shared = generator.normal(size=clips) if paired else np.zeros(clips)
        one, other = (generator.normal(shared + shift, 0.5) for shift in (0.0, 0.3))
        low, high = intervals.percentile_interval(other.mean() - one.mean(), others @ other - weights @ one, clips)
        hits += low <= 0.3 <= high
    assert 0.90 <= hits / REPETITIONS <= 0.98


def _shares_held(
    statistic: Callable, other: Callable, methods: dict[str, Callable], seed: int, clips: int = 10
) -> dict[str, float]:
    """Return how often each interval holds a statistic of two tables with 48 heads; `other` makes the second."""
    generator = np.random.default_rng(seed)
    hits = dict.fromkeys(methods, 0)
    for weights, others in zip(_weights(clips, "clip"), _weights(clips, "other"), strict=True):
        one, more = generator.normal(size=(2, 48))
        two = other(one, more)
        noisy = [item + generator.normal(size=(clips, 48)) for item in (one, two)]
        estimate = statistic(noisy[0].mean(axis=0), noisy[1].mean(axis=0))
        resampled = statistic(weights @ noisy[0], others @ noisy[1])
        for name, method in methods.items():
            low, high = method(estimate, resampled, clips)
            hits[name] += low - 1e-9 <= statistic(one, two) <= high + 1e-9
    return {name: count / REPETITIONS for name, count in hits.items()}


@pytest.mark.parametrize("true_value", [1.0, 0.7])
def test_basic_intervals_hold_rank_correlations_where_percentiles_do_not(true_value: float) -> None:
    methods = {"basic": partial(intervals.basic_interval, minimum=-1, maximum=1), "plain": _plain}
    held = _shares_held(
        intervals.spearman,
        lambda one, more: true_value * one + np.sqrt(1 - true_value**2) * more,
        methods,
        int(10 * true_value),
    )
    assert held["basic"] >= 0.90 and held["plain"] < 0.60


@pytest.mark.parametrize("apart", [0.0, 0.5])
def test_widened_intervals_hold_shares_of_changed_heads(apart: float) -> None:
    def widened(estimate: np.ndarray, resampled: np.ndarray, clips: int) -> intervals.Interval:
        return intervals.widen_to_resamples(
            intervals.distance_interval(estimate, resampled, clips, maximum=1), resampled
        )

    held = _shares_held(
        lambda one, other: changed_share(one > 0, other > 0),
        lambda one, more: one + apart * more,
        {"widened": widened, "plain": _plain},
        int(10 * apart),
    )
    assert held["widened"] >= 0.90 and held["plain"] < 0.90


def test_resampled_means_vary_as_means_do() -> None:
    values = np.random.default_rng(3).normal(size=7)
    resampled = intervals.clip_weights([f"clip-{number}" for number in range(7)], 40_000, 0) @ values
    assert resampled.mean() == pytest.approx(values.mean(), abs=0.01)
    assert resampled.var() == pytest.approx(values.var(ddof=1) / 7, rel=0.03)


def test_a_clip_draws_from_its_name() -> None:
    names = [f"clip-{number}" for number in range(5)]
    weights = intervals.clip_weights(names, 50, 0)
    assert np.allclose(weights[:, ::-1], intervals.clip_weights(names[::-1], 50, 0), rtol=1e-12)
    assert np.allclose(weights.sum(axis=1), 1) and (weights >= 0).all()
    assert not np.array_equal(weights, intervals.clip_weights(names, 50, 1))
    apart = intervals.clip_weights([*names[:4], "another"], 2000, 0)
    again = intervals.clip_weights(names, 2000, 0)
    correlations = [np.corrcoef(apart[:, column], again[:, column])[0, 1] for column in range(5)]
    assert min(correlations[:4]) > 0.7 and abs(correlations[4]) < 0.3  # all share the sum


@pytest.mark.parametrize("clips", [1, 2])
def test_there_is_no_interval_of_two_clips(clips: int) -> None:
    names = [f"clip-{number}" for number in range(clips)]
    weights = intervals.clip_weights(names, 10, 0)
    assert np.array_equal(weights, np.full((10, clips), 1 / clips))
    assert np.isnan(intervals.percentile_interval(np.array(1.0), weights.sum(axis=1), clips)).all()
    assert np.isnan(intervals.basic_interval(np.array(1.0), weights.sum(axis=1), clips)).all()


def test_a_basic_interval_holds_its_estimate_and_stays_in_its_bounds() -> None:
    resampled = np.random.default_rng(0).uniform(0.7, 0.9, 1000)  # all below the estimate: noise pulls down
    low, high = intervals.basic_interval(np.array(0.95), resampled, 8, minimum=-1, maximum=1)
    assert low == 0.95 and high == 1


@pytest.mark.parametrize("clips", [4, 6, 10])
def test_replaced_clips_cover_the_mean_where_plain_percentiles_are_too_narrow(clips: int) -> None:
    generator = np.random.default_rng(clips)
    inside, plain, repetitions = 0, 0, 400
    for _ in range(repetitions):
        values = generator.normal(size=clips)
        resampled = values[generator.integers(clips, size=(500, clips))].mean(axis=1)
        _, low, high = intervals.interval_of_resamples(resampled, clips, values.mean())
        inside += low <= 0 <= high
        low, high = np.quantile(resampled, [0.025, 0.975])
        plain += low <= 0 <= high
    assert 0.91 <= inside / repetitions <= 0.985
    assert plain < inside and (clips > 4 or plain / repetitions < 0.87)


def test_of_one_clip_the_interval_is_that_of_what_else_was_drawn() -> None:
    draws = np.linspace(-1, 1, 1001)
    assert intervals.interval_of_resamples(draws, 1, 0.0) == pytest.approx((0, -0.95, 0.95))
    assert intervals.interval_of_resamples(draws, 1, maximum=0.5) == pytest.approx((-1, -0.95, 0.5))


CLIPS = tuple(f"clip-{number}" for number in range(8))


def test_bounds_of_many_methods_are_those_of_one_mean() -> None:
    values = np.random.default_rng(1).normal(30, 2, size=(3, 8))
    low, high = intervals.bounds_of_resamples(intervals.resampled_means(values, CLIPS))
    for row, lower, upper in zip(values, low, high, strict=True):
        resampled = intervals.clip_weights(CLIPS, intervals.SORTED_RESAMPLES, 0) @ row
        np.testing.assert_allclose([lower, upper], intervals.percentile_interval(row.mean(), resampled, 8), rtol=1e-12)


def test_ranks_count_who_is_better_in_each_resample() -> None:
    distances = np.random.default_rng(2).normal(size=(5, 8)) + np.arange(5)[:, None] / 4
    rank, low, high = intervals.rank_methods(distances, CLIPS, 6)
    means = np.round(intervals.resampled_means(distances, CLIPS), 6)
    ordered = np.sort(1 + (means[None, :, :] < means[:, None, :]).sum(axis=1), axis=1)
    np.testing.assert_array_equal(
        rank, 1 + (distances.mean(axis=1)[None] < distances.mean(axis=1)[:, None]).sum(axis=1)
    )
    np.testing.assert_array_equal(low, np.minimum(rank, ordered[:, 25]))
    np.testing.assert_array_equal(high, np.maximum(rank, ordered[:, 975]))


def test_means_that_print_alike_share_a_rank() -> None:
    rank, low, high = intervals.rank_methods(np.array([[1.0, 2, 3], [1.0, 2, 3 + 1e-9], [9.0, 9, 9]]), CLIPS[:3], 6)
    assert (rank.tolist(), low.tolist(), high.tolist()) == ([1, 1, 3], [1, 1, 3], [1, 1, 3])


def test_two_clips_give_ranks_without_bounds() -> None:
    rank, low, high = intervals.rank_methods(np.array([[1.0, 2], [0.5, 1]]), CLIPS[:2], 6)
    assert rank.tolist() == [2, 1] and np.isnan([low, high]).all()


def test_an_infinite_clip_leaves_no_bounds_and_the_best_rank() -> None:
    values = np.array([[np.inf, 1, 2], [1.0, 2, 3]])
    assert (intervals.resampled_means(values, CLIPS[:3])[0] == np.inf).all()
    assert intervals.rank_methods(-values, CLIPS[:3], 6)[2].tolist() == [1, 2]


# Few values, so that there are ties.
lists = arrays(np.float64, st.tuples(st.just(2), st.integers(2, 12)), elements=st.integers(0, 4).map(float))


@given(lists)
def test_rank_correlations_are_scipys(values: np.ndarray) -> None:
    one, other = values
    for result, expected in (
        (intervals.spearman(one, other), stats.spearmanr),
        (intervals.kendall(one, other), stats.kendalltau),
    ):
        if len(set(one)) == 1 or len(set(other)) == 1:
            assert result == 0
        else:
            assert result == pytest.approx(expected(one, other).statistic, abs=1e-12)


def test_many_resamples_at_once_are_each_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    generator = np.random.default_rng(0)
    one, other = generator.integers(0, 9, (2, 7, 3, 10)).astype(float)
    monkeypatch.setattr(intervals, "PAIRS_AT_ONCE", 100)  # so that there are several chunks
    for correlation in (intervals.spearman, intervals.kendall):
        item = [[correlation(one[i, j], other[i, j]) for j in range(3)] for i in range(7)]
        assert np.allclose(correlation(one, other), item, rtol=0, atol=1e-12)


@given(st.lists(st.floats(0, 1), max_size=12))
def test_holm_is_monotone_never_smaller_and_the_smallest_is_bonferronis(values: list[float]) -> None:
    p = np.array(values)
    corrected = intervals.correct_by_holm(p)
    assert (corrected >= p).all() and (corrected <= 1).all()
    order = np.argsort(p)
    assert (np.diff(corrected[order]) >= 0).all()
    if values:
        assert corrected[order[0]] == min(1, len(values) * p[order[0]])


def test_holm_by_hand_and_without_what_was_not_tested() -> None:
    corrected = intervals.correct_by_holm(np.array([0.01, np.nan, 0.04, 0.03]))
    np.testing.assert_allclose(corrected, [0.03, np.nan, 0.06, 0.06])
