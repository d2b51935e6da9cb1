"""What the search proposes, given how much of the tolerance each change uses."""

from types import SimpleNamespace

import pytest
import torch
from torch import nn

from oasis.networks.base import SingleImage
from oasis.networks.reduced.steps import Step
from oasis.redundancy.options import Tolerance
from oasis.redundancy.ranking.axes.precision import STATIC_INT8
from oasis.redundancy.reducing.search import FILTER_FLOPS, INT8, Change, Search

LEVELS = [Change((Step("precision", {}, STATIC_INT8),), f"int8 {time}", time) for time in (0.5, 0.6, 0.8)]
LADDER = [Change((Step("channels"),), f"pruned {time}", time) for time in (0.95, 0.85, 0.7)]


def search_with(used, *, filter_cost=0.01, axes=()):
    """Return a search without ground truth. Changes that `used` lacks exceed the tolerance."""

    class Planted(Search):
        def _used(self, precision, pruning, *_):
            return sum(used.get(change.description, 1) for change in (precision, pruning) if change.steps)

        def _pruning_levels(self, axes):
            return LADDER

    network = SimpleNamespace(
        model=SingleImage("identity", 1, nn.Identity()),
        calibration=[None],
        output=lambda _: torch.zeros(1, 3, 1, 1, 1),
        count=SimpleNamespace(total=FILTER_FLOPS / filter_cost),
    )
    held_out = SimpleNamespace(samples=[SimpleNamespace(gt=None)], with_lpips=True)
    return Planted(network, dict.fromkeys(axes), held_out, None, None)


def proposed(search):
    return search.propose(INT8, LEVELS, [], Tolerance(), 0.8, 0, can_filter=True)


@pytest.mark.parametrize(
    ("filter_cost", "expected"),
    [(0.01, [(0.51, True)]), (0.05, [(0.55, True), (0.6, False)]), (0.09, [(0.6, False)])],
)
def test_the_noise_filter_is_proposed_if_it_is_cheap_or_saves_time(filter_cost, expected):
    search = search_with(
        {"int8 0.6": 0.5, "int8 0.8": 0.2, "int8 0.5 with a noise filter": 0.5}, filter_cost=filter_cost
    )
    assert [(round(item.expected_time, 2), item.precision.is_filtered) for item in proposed(search)] == expected


def test_a_rejection_without_the_filter_leaves_the_filter_to_try():
    used = {"int8 0.5": 0.7, "int8 0.6": 0.6, "int8 0.8": 0.2, "int8 0.5 with a noise filter": 0.5}
    search = search_with(used, filter_cost=0.05)
    (plain,) = proposed(search)
    search.reject(plain, 0.65)
    filtered, milder = proposed(search)
    search.reject(filtered, 0.65)
    assert filtered.precision.is_filtered and proposed(search) == [milder]


def test_a_rejected_mix_leaves_its_precision_to_try():
    search = search_with({"int8 0.5": 0.3, "int8 0.6": 0.2, "pruned 0.95": 0.1}, filter_cost=0.1)
    unpruned, mix = proposed(search)
    search.reject(mix, 0.55)
    assert proposed(search) == [unpruned]


@pytest.mark.parametrize(
    ("axes", "cost", "expected"), [((), 0.2, [1, 0.85]), (("frames",), 0.2, [1]), (("frames",), 0.05, [1, 0.85])]
)
def test_beside_key_frames_only_nearly_free_pruning_is_proposed(axes, cost, expected):
    search = search_with({"int8 0.5": 0.3, "pruned 0.95": 0.01, "pruned 0.85": cost}, filter_cost=0.1, axes=axes)
    assert [item.pruning.time for item in proposed(search)] == expected
