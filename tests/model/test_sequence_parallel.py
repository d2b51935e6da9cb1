"""A clip on three processes and on two of them against one process, and how heads and tokens are shared among them."""

import itertools
from collections.abc import Callable, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple

import mini_models
import pytest
import torch
import torch.distributed as dist
from hypothesis import given
from hypothesis import strategies as st
from strategies import grids, patterns
from torch import Tensor

from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import executed_pairs
from oasis.heads.models.dit import token_grid
from oasis.model.loading import route
from oasis.model.oasis import Oasis
from oasis.model.sequence_parallel import HeadAssignment, assign_heads, share_tokens_over_processes, tokens_per_process
from oasis.model.unshuffle import pad_clip
from oasis.routing import FRAME, Pattern, RoutingTable

pytestmark = pytest.mark.slow
PATTERNS = {
    "G": GLOBAL,
    "F": FRAME,
    "W": window(2, 3),
    "S": window(4, 4, shift=True),
    "N": Pattern(kind="neighbour", frames=1),
    "R": Pattern(kind="sliding", radius=(1, 2)),
}
DENSE = "GGGGGGGG"


class Case(NamedTuple):
    """A network with one layer of heads for each string, and the clips that it gets: "b t h w"."""

    processes: int
    layers: tuple[str, ...]
    clips: tuple[int, int, int, int]


CASES = {
    "dense": Case(3, (DENSE, DENSE), (1, 9, 10, 14)),
    "routed, a batch": Case(3, ("WGFGFWSN", "RFFGWNGS"), (2, 5, 11, 14)),
    "routed on two": Case(2, ("WGFGFWSN", "RFFGWNGS"), (2, 5, 11, 14)),
    "no token for the last": Case(3, ("GF" * 4, "WN" * 4), (1, 1, 4, 4)),
}


def network(case: Case) -> Oasis:
    model = mini_models.network(layers=len(case.layers), heads=len(case.layers[0])).requires_grad_(False)
    route(model, RoutingTable(model="little", weights_sha256="", patterns=PATTERNS, layers=case.layers), None)
    return model


def clips(case: Case) -> Tensor:
    b, t, h, w = case.clips
    lq = torch.rand(b, 3, t, h, w, generator=torch.Generator().manual_seed(0)) * 2 - 1
    return pad_clip(lq, 4, (1, 1, 1))


def refusal(function: Callable[..., Any], *arguments: Any, **options: Any) -> str:
    with pytest.raises(ValueError) as error:
        function(*arguments, **options)
    return str(error.value)


def work(rank: int, folder: Path) -> None:
    """Run every case on its group of processes, and save what this one gets and sends."""
    torch.set_num_threads(1)
    meeting, wait = f"file://{folder}/meeting", timedelta(seconds=60)
    dist.init_process_group("gloo", init_method=meeting, rank=rank, world_size=3, timeout=wait)
    groups = {3: dist.group.WORLD, 2: dist.new_group([0, 1])}
    results: dict[str, Any] = {}

    sent: list[int] = []
    exchange = dist.all_to_all_single

    def counted(received: Tensor, values: Tensor, *, input_split_sizes: list[int], **options: Any) -> None:
        sent.append(values.element_size() * (values.numel() - input_split_sizes[rank]))
        exchange(received, values, input_split_sizes=input_split_sizes, **options)

    dist.all_to_all_single = counted
    for name, case in CASES.items():
        if rank < case.processes:
            sent.clear()
            model, lq = share_tokens_over_processes(network(case), groups[case.processes]), clips(case)
            results[name] = {
                "single": model.latents(lq),
                "sent": sum(sent),
                "double": model.double().latents(lq.double()),
            }

    lq = clips(CASES["dense"])
    model = share_tokens_over_processes(network(CASES["dense"]), groups[3])
    results["clip"] = model(lq)
    results["probe"] = refusal(model.latents, lq, probe=lambda *_: None)
    results["two heads"] = refusal(share_tokens_over_processes, mini_models.network(heads=2), groups[3])
    model.dit.head.requires_grad_(True)
    results["gradient of the head"] = refusal(model, lq)
    model.requires_grad_(True)
    results["gradient"] = refusal(model, lq)
    with torch.no_grad():
        model(lq)
    torch.save(results, folder / f"{rank}.pt")
    dist.destroy_process_group()


@pytest.fixture(scope="module")
def results(warm_module: None, tmp_path_factory: pytest.TempPathFactory) -> list[dict[str, Any]]:
    """What each of three processes got."""
    folder = tmp_path_factory.mktemp("context")
    torch.multiprocessing.start_processes(work, (folder,), nprocs=3, start_method="spawn")
    return [torch.load(folder / f"{rank}.pt") for rank in range(3)]


@pytest.mark.parametrize("name", CASES)
def test_several_processes_give_the_latents_of_one(name: str, results: list[dict[str, Any]]) -> None:
    case = CASES[name]
    lq = clips(case)
    single, double = network(case).latents(lq), network(case).double().latents(lq.double())
    # How far float32 puts this network off, twice for the sake of clips of few values; float64 puts it off 2^29 times
    # less.
    rounding = 2 * (single - double).abs().max().item()
    for result in results[: case.processes]:
        torch.testing.assert_close(result[name]["single"].double(), double, rtol=0, atol=2 * rounding)
        torch.testing.assert_close(result[name]["double"], double, rtol=0, atol=2 * rounding * 2.0**-29)
        assert torch.equal(result[name]["single"], results[0][name]["single"])


@pytest.mark.parametrize("name", CASES)
def test_bytes_sent_are_those_counted(name: str, results: list[dict[str, Any]]) -> None:
    case = CASES[name]
    dit, grid = network(case).dit, token_grid(network(case), clips(case))
    head_bytes = case.clips[0] * dit.config.head_dim * 4
    assignment = [assign_heads(patterns, grid, case.processes, "folded") for patterns in dit.patterns]
    expected = [bytes_sent(heads, grid, head_bytes) for heads in assignment]
    assert [result[name]["sent"] for result in results[: case.processes]] == [
        sum(sent) for sent in zip(*expected, strict=True)
    ]


def test_the_whole_network_runs_on_every_process(results: list[dict[str, Any]]) -> None:
    lq = clips(CASES["dense"])
    single, double = network(CASES["dense"])(lq), network(CASES["dense"]).double()(lq.double())
    for result in results:
        torch.testing.assert_close(
            result["clip"].double(), double, rtol=0, atol=2 * (single - double).abs().max().item()
        )


def test_what_processes_cannot_share_is_refused(results: list[dict[str, Any]]) -> None:
    for result in results:
        assert "one process" in result["probe"]
        assert "'little' has 2 heads" in result["two heads"] and "at most 2 processes, got 3" in result["two heads"]
        assert "gradients" in result["gradient"]
        assert result["gradient of the head"] == result["gradient"]


def cost(heads: Sequence[int], chosen: Sequence[Pattern], grid: Grid) -> int:
    return sum(executed_pairs(chosen[head], grid, "folded") for head in heads)


@given(st.lists(patterns, min_size=1, max_size=5), grids, st.integers(1, 3))
def test_heads_are_assigned_once_in_order_and_evenly(chosen: list[Pattern], grid: Grid, processes: int) -> None:
    assignment = assign_heads(tuple(chosen), grid, processes, "folded")
    assert len(assignment) == processes and sorted(itertools.chain(*assignment)) == list(range(len(chosen)))
    assert all(list(heads) == sorted(heads) for heads in assignment)
    assert all(assignment) or len(chosen) < processes
    longest = max(cost(heads, chosen, grid) for heads in assignment)
    shortest = min(
        max(
            cost([h for h, owner in enumerate(owners) if owner == process], chosen, grid)
            for process in range(processes)
        )
        for owners in itertools.product(range(processes), repeat=len(chosen))
    )
    assert 3 * processes * longest <= (4 * processes - 1) * shortest


def test_equal_heads_are_assigned_round_robin_and_expensive_ones_alone() -> None:
    grid = Grid(5, 8, 8)
    assert assign_heads((GLOBAL,) * 8, grid, 3, "folded") == ((0, 3, 6), (1, 4, 7), (2, 5))
    mixed = (FRAME,) * 2 + (GLOBAL,) * 2 + (window(4, 4),) * 2
    # A frame head has 1/5 of a global head's pairs, a window head 1/4.
    assert assign_heads(mixed, grid, 3, "folded") == ((2,), (3,), (0, 1, 4, 5))
    assert assign_heads(mixed, grid, 3, "masked") == ((0, 3), (1, 4), (2, 5))


@given(st.integers(1, 500), st.integers(1, 9))
def test_shares_are_the_tokens_and_all_but_the_last_are_equal(tokens: int, processes: int) -> None:
    lengths = tokens_per_process(tokens, processes)
    assert len(lengths) == processes and sum(lengths) == tokens and min(lengths) >= 0
    # What `Share.gather` relies on: behind a short share there are no more tokens.
    assert max(lengths) == lengths[0] == -(-tokens // processes)
    assert all(later == 0 for here, later in itertools.pairwise(lengths) if here < lengths[0])


@given(st.integers(1, 4), st.integers(1, 4), st.integers(1, 5))
def test_even_shares_send_four_tokens_of_every_head_to_others(processes: int, heads: int, tokens: int) -> None:
    grid = Grid(1, tokens, processes)
    assignment = assign_heads((GLOBAL,) * (heads * processes), grid, processes, "folded")
    sent = bytes_sent(assignment, grid, 6)
    assert len(set(sent)) == 1 and processes * sum(sent) == 4 * (processes - 1) * grid.tokens * heads * processes * 6


def bytes_sent(assignment: HeadAssignment, grid: Grid, head_bytes: int) -> list[int]:
    """Return the bytes that each process sends to others in one layer; `head_bytes` are those of one head of one token.

    Queries, keys and values of its tokens for the heads of others, and what its heads found for the tokens of others.
    In all 4 (1 - 1/p) n heads `head_bytes` where p processes share both evenly, so each sends less the more there are.
    """
    heads = sum(map(len, assignment))
    lengths = tokens_per_process(grid.tokens, len(assignment))
    return [
        head_bytes * (3 * length * (heads - len(mine)) + (grid.tokens - length) * len(mine))
        for length, mine in zip(lengths, assignment, strict=True)
    ]
