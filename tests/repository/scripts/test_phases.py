import time

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from mini_models import network
from phases import cpu_section_clock, exclusive_seconds, measure_phases, section_overhead

from oasis.core.runs.sections import section
from oasis.core.runs.timing.results import TOTAL
from oasis.core.runs.timing.rounds import wall_clock

NETWORK = ["unshuffle", "dit", "dit/self-attention", "dit/cross-attention", "dit/mlp", "skip", "decoder", "bicubic"]
Tree = dict[str, "Tree"]
trees = st.recursive(
    st.just({}), lambda inner: st.dictionaries(st.sampled_from("abc"), inner, max_size=3), max_leaves=8
)


class Ticks:
    """A clock that moves on by one whenever work is done."""

    now = 0.0

    def __call__(self) -> float:
        return self.now

    def run(self, tree: Tree) -> None:
        self.now += 1
        for name, inner in tree.items():
            with section(name):
                self.run(inner)
            self.now += 1


def size(tree: Tree) -> float:
    return 1 + sum(1 + size(inner) for inner in tree.values())


@given(trees)
def test_sections_nest_and_what_is_their_own_sums_to_the_total(tree: Tree) -> None:
    ticks = Ticks()
    result = cpu_section_clock(now=ticks)(lambda: ticks.run(tree))
    assert result[TOTAL] == size(tree)
    assert {name: result[name] for name in tree} == {name: size(inner) for name, inner in tree.items()}
    alone = exclusive_seconds(result)
    assert sum(alone.values()) == result[TOTAL] and alone[TOTAL] == 1 + len(tree)


def test_spans_of_one_name_add_up_and_unwanted_names_are_left_out() -> None:
    ticks = Ticks()
    result = cpu_section_clock(now=ticks, names=("b",))(lambda: (ticks.run({"a": {"b": {}}}), ticks.run({"b": {}})))
    assert result == {TOTAL: 8, "b": 2}


def test_the_network_passes_through_its_sections_and_recording_changes_no_bit() -> None:
    model = network().requires_grad_(False)
    clip = torch.rand(1, 3, 5, 16, 24, generator=torch.Generator().manual_seed(0))
    recorded = []
    result = cpu_section_clock()(lambda: recorded.append(model(clip)))
    assert torch.equal(recorded[0], model(clip))
    assert list(result) == [TOTAL, *NETWORK]
    assert sum(exclusive_seconds(result).values()) == pytest.approx(result[TOTAL])
    assert all(seconds > 0 for seconds in exclusive_seconds(result).values())


@pytest.mark.slow
@pytest.mark.exhaustive
def test_compiled_code_is_one_piece() -> None:
    model = network().requires_grad_(False)
    clip = torch.rand(1, 3, 1, 8, 8, generator=torch.Generator().manual_seed(0))
    compiled = torch.compile(model.decode, fullgraph=True, backend="eager")
    latents = model.latents(clip)
    expected = compiled(latents, clip)
    out = []
    result = cpu_section_clock()(lambda: out.append(compiled(latents, clip)))
    assert list(result) == [TOTAL]
    assert torch.equal(out[0], expected) and torch.equal(out[0], model.decode(latents, clip))


def test_the_wall_clock_is_that_of_the_cpu() -> None:
    assert wall_clock("cpu")(lambda: time.sleep(0.01)) >= 0.01


def test_overhead_is_that_of_as_many_empty_sections() -> None:
    now = iter(range(10**6))
    clock = cpu_section_clock(now=lambda: float(next(now)))  # a tick each time it is asked
    assert section_overhead(clock, lambda: None) == 1
    assert section_overhead(clock, lambda: Ticks().run({"a": {"b": {}}, "c": {}})) == 7


def test_each_phase_is_compared_with_that_of_the_first_candidate() -> None:
    first = iter([{TOTAL: 9.0, "warm-up": 9.0}, {TOTAL: 2.0, "part": 1.0}, {TOTAL: 4.0, "part": 2.0}])
    other = iter([{TOTAL: 9.0}, {TOTAL: 4.0, "part": 3.0}, {TOTAL: 8.0, "part": 6.0, "own": 1.0}])
    result = measure_phases({"first": first.__next__, "other": other.__next__}, 2, lambda function: function())
    assert {phase: time.p50 for phase, time in result["first"].items()} == {TOTAL: 3, "part": 1.5}
    assert {phase: time.ratio for phase, time in result["other"].items()} == {TOTAL: 2, "part": 3, "own": None}
