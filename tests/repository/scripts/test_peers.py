"""Networks side by side: they are what they are called, are counted rightly, and one without room stops no other."""

import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import profile_model as model
import profile_peers as peers
import pytest
import seedvr2
import torch
from messages import assert_mentions, raises_about
from phases import cpu_section_clock
from profile_peers import DOVE, SMALL
from profiler import Profile
from torch import Tensor, nn
from torch.utils.flop_counter import FlopCounterMode

from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.core.runs.timing.results import TOTAL, TimingSetting
from oasis.model.oasis import Oasis
from oasis.routing import FRAME
from oasis.routing.rules import Choices, quota
from oasis.routing.shares import THIRDS, read_or_build_table

CLIP = (9, 8, 12)
ONCE = TimingSetting(rounds=2)
STEPS = ("encode", "transformer", "decode")


class Greedy(Oasis):
    """Wants a petabyte on its first call."""

    def latents(self, lq: Tensor, **_: object) -> Tensor:
        return torch.empty(2**50, device=lq.device)


class Heavy(Oasis):
    """Wants a petabyte of weights."""

    def __init__(self) -> None:
        super().__init__(SMALL)
        self.more = nn.Linear(2**25, 2**23)


@pytest.mark.parametrize("name", peers.network_builders(small=True))
def test_steps_fill_the_time_and_give_a_finite_clip_of_four_times_the_size(name: str) -> None:
    clock = cpu_section_clock(names=peers.STEPS, now=time.thread_time)  # other processes must not count
    outputs: list[Tensor] = []
    call = peers.peer_call(peers.network_builders(small=True)[name], CLIP, ONCE)
    seconds = peers._clock_by_step(clock)(lambda: outputs.append(call()))
    assert outputs[0].shape == (1, 3, 9, 32, 48) and outputs[0].isfinite().all() and outputs[0].std() > 0
    assert 0.7 * seconds[TOTAL] < sum(seconds[step] for step in STEPS) <= seconds[TOTAL]


def test_routed_is_what_the_quota_rule_gives_with_equal_shares_per_layer() -> None:
    patterns = (GLOBAL, FRAME, window(5, 5, frames=3))
    pairs = np.array([attended_pairs(pattern, Grid(9, 45, 80)) for pattern in patterns])
    choices = Choices(patterns=patterns, pairs=pairs, loss=np.random.default_rng(0).random((2, 12, 3)) * [0, 1, 1])
    chosen = quota(choices, {pattern.name: 4 for pattern in patterns}, per_layer=True)
    expected = read_or_build_table(THIRDS, SMALL.name, 2, 12)
    for layer, heads in enumerate(chosen):
        assert sorted(patterns[head].name for head in heads) == sorted(
            item.name for item in expected.layer_patterns(layer)
        )


@pytest.mark.slow
def test_dove_is_as_large_as_published_and_costs_what_its_authors_counted(
    shared: Callable[[str], Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    with torch.device("meta"):
        network = peers.build_dove(*DOVE)
    layout = shared("golden/cogvideox_dit/names_cogvideox1.5_5b_layout_diffusers.txt").read_text().splitlines()
    assert [f"{name}\t{tuple(tensor.shape)}" for name, tensor in network.network.state_dict().items()] == layout
    # 5.78719 G parameters, 504.81 T multiply-adds for 33 frames of 720x1280: efficiency table, DOVE's supplementary
    # material.
    assert round(sum(tensor.numel() for tensor in network.state_dict().values()) / 1e9, 5) == 5.78719
    monkeypatch.setattr(
        torch, "Generator", lambda _: SimpleNamespace(manual_seed=lambda _: None)
    )  # there is none on meta
    with torch.no_grad(), FlopCounterMode(display=False) as counter:
        latents = network._encode(torch.empty(1, 3, 33, 720, 1280, device="meta"))
        network.vae.decode(network._denoise(latents))
    heads, tokens, width = 48, 226 + 5 * 45 * 80, 64
    fused_attention = 2 * 42 * heads * tokens**2 * width / 1e12
    assert counter.get_total_flops() / 2e12 - fused_attention == pytest.approx(
        504.81, rel=1e-3
    )  # which their counter left out


def test_seedvr2_is_as_large_as_published_and_its_shapes_cost_what_a_run_does() -> None:
    with torch.device("meta"):
        parts = dict(seedvr2.SeedVR2().named_children())
    sizes = {name: sum(tensor.numel() for tensor in part.state_dict().values()) for name, part in parts.items()}
    assert round(sizes.pop("transformer") / 1e9, 5) == 3.39148  # FlashVSR's Table 2; SeedVR2's own says 3.3915
    assert sizes == {"encoder": 100_046_496, "decoder": 150_601_731}  # of the published code
    small = peers.network_builders(small=True)["seedvr2-3b architecture (small)"]
    assert peers.count_parameters_and_flops(small, CLIP)[1] == peers.flops_by_step(peers.peer_call(small, CLIP, ONCE))


def test_a_network_without_memory_says_so_and_the_others_go_on() -> None:
    chosen = {"greedy": partial(Greedy, SMALL), "heavy": Heavy, "ours": partial(Oasis, SMALL)}
    result = peers.time_peers(Profile(setting=ONCE), chosen, CLIP)
    assert [row.phase for row in result.rows] == [TOTAL, *STEPS] and {row.baseline for row in result.rows} == {"ours"}
    assert sorted(result.about["not timed"]) == ["greedy", "heavy"]
    for reason in result.about["not timed"].values():
        assert_mentions(reason, "memory ours")
    with raises_about("cpu 9x8x12", ValueError):
        peers.time_peers(Profile(setting=ONCE), {"greedy": chosen["greedy"]}, CLIP)


def test_other_errors_are_not_taken_for_a_lack_of_memory() -> None:
    class Broken(Oasis):
        def latents(self, lq: Tensor, **_: object) -> Tensor:
            raise RuntimeError("another reason")

    with pytest.raises(RuntimeError, match="another reason"):
        peers.time_peers(Profile(setting=ONCE), {"broken": partial(Broken, SMALL)}, CLIP)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_every_network_runs_on_cuda_and_knows_its_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    built: list[object] = []
    monkeypatch.setattr(
        peers,
        "build_with_random_weights",
        lambda *args: built.append(args) or model.build_with_random_weights(*args),
    )
    timings = Profile(setting=TimingSetting(device="cuda", dtype="bfloat16", rounds=3), memory=True)
    result = peers.time_peers(timings, peers.network_builders(small=True), CLIP)
    assert len(result.rows) == 20 and all(row.peak_mib for row in result.rows if row.phase == TOTAL)
    assert len(built) == 5  # memory is that of the network that was timed, not of a second one
