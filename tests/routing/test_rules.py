"""The rules on arrays: analytic cases, and the knapsack against every possible choice."""

import itertools
import math
import time

import numpy as np
import pytest
from hypothesis import assume, given
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp

from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.routing import FRAME, Pattern, rules
from oasis.routing.rules import Choices

GRID = Grid(5, 24, 40)
PATTERNS = (GLOBAL, FRAME, window(8, 8), window(8, 16))


def choices(loss, pairs=None, grid=GRID, nanoseconds=None):
    """Choices from the loss of the local patterns, [layers, heads, patterns - 1]."""
    loss = np.asarray(loss, dtype=np.float64)
    patterns = PATTERNS[: loss.shape[-1] + 1]
    pairs = [attended_pairs(pattern, grid) for pattern in patterns] if pairs is None else pairs
    return Choices(
        patterns=patterns,
        pairs=np.array(pairs, np.int64),
        loss=np.concatenate([np.zeros_like(loss[..., :1]), loss], axis=-1),
        nanoseconds=nanoseconds,
    )


def every_choice(candidates):
    """(loss added from the last head to the first, cost, choice) of every choice there is."""
    flat = candidates.loss.reshape(-1, len(candidates.patterns))
    for chosen in itertools.product(range(len(candidates.patterns)), repeat=len(flat)):
        loss = 0.0
        for row, pattern in zip(flat[::-1], chosen[::-1], strict=True):
            loss = float(row[pattern]) + loss
        yield loss, int(candidates.cost[list(chosen)].sum()), chosen


TIES = st.sampled_from([0.0, 0.25, 0.5, 1.0])  # sums of these are exact
VALUES = TIES | st.sampled_from([0.1, 0.3, 1e-9]) | st.floats(0, 10)


@st.composite
def small_cases(draw, values=VALUES, timed=False):
    """Few heads; their cost is in pairs, or also in whole nanoseconds if `timed`."""
    shape = draw(st.sampled_from([(1, 1, 2), (1, 3, 2), (2, 2, 2), (2, 3, 2), (1, 4, 3), (2, 2, 3), (3, 2, 1)]))
    loss = draw(hnp.arrays(np.float64, shape, elements=values))
    pairs = [12, *draw(st.lists(st.integers(1, 12), min_size=shape[-1], max_size=shape[-1]))]
    nanoseconds = st.lists(st.integers(1, 10**9), min_size=len(pairs), max_size=len(pairs)).map(np.array)
    return choices(loss, pairs, nanoseconds=draw(st.none() | nanoseconds) if timed else None)


# A harm to quality may be negative.
@given(small_cases(VALUES | st.floats(-1, 1), timed=True), st.integers(1, 100))
def test_budget_is_the_best_of_every_choice(candidates, percent):
    allowed = [
        item
        for item in every_choice(candidates)
        if 100 * item[1] <= percent * int(candidates.cost[0]) * candidates.loss[..., 0].size
    ]
    if not allowed:
        for rule in (rules.budget, rules.greedy, lambda c, r: rules.random_within(c, r, seed=0)):
            with pytest.raises(ValueError, match=r"budget ratio .* at least"):
                rule(candidates, percent / 100)
        return
    by_choice = {item[2]: item[:2] for item in allowed}
    assert by_choice[tuple(rules.budget(candidates, percent / 100).ravel())] == min(allowed)[:2]
    for control in (
        rules.greedy(candidates, percent / 100),
        rules.random_within(candidates, percent / 100, seed=percent),
    ):
        assert by_choice[tuple(control.ravel())][0] >= min(allowed)[0]  # within the budget, and never better


@given(small_cases(TIES))
def test_budget_breaks_ties_by_pairs_then_by_head_and_pattern(candidates):
    assume(candidates.pairs.min() <= 9)
    allowed = [
        item
        for item in every_choice(candidates)
        if 4 * item[1] <= 3 * int(candidates.pairs[0]) * candidates.loss[..., 0].size
    ]
    assert tuple(rules.budget(candidates, 0.75).ravel()) == min(allowed)[2]


@given(small_cases(VALUES | st.floats(-1, 1), timed=True))
def test_front_holds_every_undominated_point(candidates):
    expected, best = [], math.inf
    for cost, loss in sorted((cost, loss) for loss, cost, _ in every_choice(candidates)):
        if loss < best:
            expected.append((cost, loss))
            best = loss
    assert rules.pareto_front(candidates) == expected


def test_budget_of_a_full_size_network_takes_seconds():
    generator = np.random.default_rng(0)
    candidates = choices(generator.gamma(1.0, 1.0, (30, 12, 3)), grid=Grid(21, 45, 80))
    start = time.perf_counter()
    chosen = rules.budget(candidates, 0.35)
    assert time.perf_counter() - start < 20  # measured: below one second
    assert candidates.ratio(chosen) <= 0.35
    same_counts = {pattern.name: int((chosen == i).sum()) for i, pattern in enumerate(candidates.patterns)}
    assert (
        candidates.total(chosen)
        <= candidates.total(rules.quota(candidates, same_counts))
        < candidates.total(rules.random(candidates, same_counts, seed=0))
    )


def test_budget_names_the_lowest_ratio():
    with pytest.raises(ValueError, match=r"ratio 0\.1 .* at least 0\.2,"):
        rules.budget(choices([[[1.0], [2.0]]]), 0.1)


PAIRS = [10, 4, 2]
MIXED = [[[0.1, 0.2], [3.0, 0.5]], [[2.0, 9.0], [0.0, 4.0]]]
DEAR = [[[1.0, 5.0], [2.0, 2.1]]]
"""Of 9 pairs frame saves 6, window 8."""
HALVES = [[[0.1, 0.6], [0.6, 0.1], [0.4, 0.4], [0.5, 0.5]]]
RANKED = np.stack([[[5.0, 0.1, 0.2, 0.3, 9.0, 0.0]], [[0.1, 0.2, 9.0, 9.0, 9.0, 0.3]]], axis=-1)


@pytest.mark.parametrize(
    ("rule", "loss", "pairs", "chosen"),
    [
        ("budget:ratio=1.0", MIXED, PAIRS, [[0, 0], [0, 1]]),  # all that is free of loss, the cheaper if both are
        # 18 of 40 pairs: head (1, 0) is worth its 10, head (1, 1) loses nothing at 4, and 2 each are left for others.
        ("budget:ratio=0.45", MIXED, PAIRS, [[2, 2], [0, 1]]),
        ("budget:ratio=2e-1", MIXED, PAIRS, [[2, 2], [2, 2]]),
        ("budget:ratio=0.2", [[[1.0], [2.0]]], None, [[1, 1]]),
        # 0.7 as a float is below 7/10; seven of ten heads' worth must still fit.
        ("budget:ratio=0.7", np.ones((1, 10, 1)), [10, 0], [[0] * 7 + [1] * 3]),
        ("greedy:ratio=1.0", DEAR, [9, 3, 1], [[0, 0]]),
        ("greedy:ratio=0.99", DEAR, [9, 3, 1], [[1, 0]]),
        ("greedy:ratio=0.6", DEAR, [9, 3, 1], [[1, 2]]),  # 12 of 18 is too much: then window for head 1, at 2.1 / 8
        ("budget:ratio=0.6", DEAR, [9, 3, 1], [[0, 2]]),  # which is better
        ("threshold:tau=.5", HALVES, None, [[1, 2, 2, 0]]),
        ("threshold:tau=0.0", HALVES, None, [[0, 0, 0, 0]]),
        # The window is the cheapest and takes the two heads that lose least by it; frame takes of the others the two
        # that lose least by frame; global keeps the last two.
        ("quota:global=2,frame=2,window=2", RANKED, PAIRS, [[2, 2, 1, 0, 0, 1]]),
        ("quota:global=0.5,frame=0.5", np.ones((2, 3, 1)), None, [[1, 1, 1], [0, 0, 0]]),  # ties go by layer and head
        # By the window the heads rank 3, 2, 1, 0; the tie by frame must not inherit that.
        ("quota:window=1,frame=1,global=2", [[[1.0, 0.4], [1.0, 0.3], [1.0, 0.2], [1.0, 0.1]]], None, [[1, 0, 0, 2]]),
        ("quota:global=0.34,frame=0.33,window=0.33", np.ones((1, 10, 2)), None, [[2] * 3 + [1] * 3 + [0] * 4]),
        ("uniform:pattern=window-8x8", np.ones((2, 3, 2)), None, [[2, 2, 2], [2, 2, 2]]),
    ],
)
def test_rules_by_hand(rule, loss, pairs, chosen):
    assert rules.parse_rule(rule).choose(choices(loss, pairs)).tolist() == chosen


@given(small_cases(), st.floats(0, 10), st.floats(0, 10))
def test_threshold_cost_falls_with_tau(candidates, one, other):
    low, high = sorted((one, other))
    assert candidates.ratio(rules.threshold(candidates, high)) <= candidates.ratio(rules.threshold(candidates, low))


@given(small_cases(), st.integers(1, 100), st.integers(1, 100))
def test_budget_loss_falls_with_ratio(candidates, one, other):
    low, high = sorted((one, other))
    try:
        tight = rules.budget(candidates, low / 100)
    except ValueError:
        return
    loose = rules.budget(candidates, high / 100)
    assert candidates.total(loose) <= candidates.total(tight) + 1e-12
    assert candidates.ratio(tight) <= low / 100 + 1e-12


def test_where_a_pattern_covers_the_grid_global_wins():
    grid = Grid(1, 6, 6)  # one frame: `frame` is global, and a window of 8x8 covers it
    candidates = choices(np.zeros((2, 2, 2)), grid=grid)
    assert set(candidates.pairs) == {grid.tokens**2}
    assert not rules.budget(candidates, 1.0).any()
    assert not rules.threshold(candidates, 0.5).any()


@given(small_cases(), st.booleans(), st.data())
def test_quota_and_random_meet_their_numbers(candidates, per_layer, data):
    parts = data.draw(
        st.lists(st.integers(0, 20), min_size=len(candidates.patterns), max_size=len(candidates.patterns)).filter(any)
    )
    shares = {pattern.name: part / sum(parts) for pattern, part in zip(candidates.patterns, parts, strict=True)}
    chosen = rules.quota(candidates, shares, per_layer=per_layer)
    for row in chosen if per_layer else [chosen.ravel()]:
        for number, share in enumerate(shares.values()):
            assert abs(int((row == number).sum()) - share * len(row)) < 1 + 1e-9
    counts = {pattern.name: int((chosen == number).sum()) for number, pattern in enumerate(candidates.patterns)}
    shuffled = rules.random(candidates, counts, seed=3)
    assert sorted(shuffled.ravel()) == sorted(chosen.ravel())
    assert (shuffled == rules.random(candidates, counts, seed=3)).all()


def test_random_depends_on_its_seed():
    candidates = choices(np.ones((4, 8, 1)))
    draws = {rules.random(candidates, {"global": 16, "frame": 16}, seed=seed).tobytes() for seed in range(4)}
    assert len(draws) == 4


@pytest.mark.parametrize(
    ("shares", "message"),
    [
        ({"global": 0.5, "frame": 0.4}, r"shares .* 0\.9;.*\(4\)"),
        ({}, r"shares .* 0;"),
        (
            {"frame": 1.0, "neighbour-1": 0.0},
            r"'neighbour-1' .* global, frame, window-8x8",
        ),
        ({"global": 0.5, "window": 0.5}, r"'window' .* several"),
    ],
)
def test_shares_that_do_not_fit(shares, message):
    candidates = choices(np.ones((1, 4, 3)))
    with pytest.raises(ValueError, match=message):
        rules.quota(candidates, shares)


def test_uniform_gives_every_head_the_pattern():
    candidates = choices(np.ones((2, 3, 2)))
    assert candidates.ratio(rules.uniform(candidates, "global")) == 1
    assert candidates.ratio(rules.uniform(candidates, "frame")) == 1 / 5
    assert candidates.total(rules.uniform(candidates, "frame")) == 6


def test_order_of_patterns_is_by_kind_and_size():
    mixed = [window(8, 16), Pattern(kind="sliding", radius=(1, 1)), window(8, 8, shift=True), FRAME, window(8, 8)]
    assert [p.name for p in sorted(mixed, key=rules._pattern_sort_key)] == [
        "frame",
        "window-8x8",
        "window-8x8-shift",
        "window-8x16",
        "sliding-r1x1",
    ]
