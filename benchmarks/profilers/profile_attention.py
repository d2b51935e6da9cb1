"""Benchmark routed attention and head profiling against the fastest dense backend, in time and memory.

Example: profile_attention.py --routing frame --routing global=1,window-8x8=2 --frames 1,3,5,9 --csv attention.csv

Arguments:
    --grid TxHxW=5x24x40  the token grid
    --frames T,T=1,2,3     also sweep these lengths ('' for none)
    --sizes HxW,HxW=8x16,16x24  also sweep these resolutions
    --heads N=12           number of heads
    --d N=64               width of a head
    --routing R...         pattern=share,... or routing.json:LAYER (default: {thirds})
    --backend {backends}...  backends for routed attention (default: folded)
    --no-probe             skip head profiling
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import product
from typing import Any

import torch
import torch.nn.functional as F
from profiler import DENSE, Candidate, Profile, run_profiler
from torch import Tensor

from oasis.attention.diagnostics import attention_statistics
from oasis.attention.kernels import attend, sdpa
from oasis.attention.kernels.lse import attention_lse, pattern_lse
from oasis.attention.kernels.ordered import attend_in_window_order, single_window
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.cli.options import NETWORK_BACKENDS
from oasis.cli.values import parse_sizes
from oasis.core.runs.timing.results import TimingSetting
from oasis.routing import FRAME, Pattern
from oasis.routing.shares import THIRDS, read_or_build_table

PROBES = ("probe log-sum-exps", "probe all statistics")
"""The candidates that measure heads."""
PROBED = (FRAME, window(8, 8))


@dataclass(frozen=True, kw_only=True)
class AttentionCase:
    """One grid and the other properties of a candidate; `dense`: the dense backend, also of folded attention."""

    grid: Grid
    heads: int
    d: int
    setting: TimingSetting
    dense: str = sdpa.PLAIN


def patterns_of_layer(text: str, heads: int) -> tuple[Pattern, ...]:
    """Return the patterns of one layer, equal ones together, from shares or `routing.json:3`, by default of layer 0."""
    path, _, number = text.partition(".json:")
    table = read_or_build_table(f"{path}.json" if number else text, "", 1, heads)
    if table.heads != heads or not (number or "0").isdecimal() or int(number or 0) >= len(table.layers):
        raise ValueError(
            f"routing {text!r}: the table has {len(table.layers)} layers of {table.heads} heads; it needs {heads} "
            "heads, and the layer must be one of its own"
        )
    return tuple(table.patterns[letter] for letter in sorted(table.layers[int(number or 0)]))


def describe_patterns(patterns: tuple[Pattern, ...]) -> str:
    """Return the patterns of heads as text, such as `4 global + 8 frame`."""
    counts = {pattern: patterns.count(pattern) for pattern in patterns}
    return " + ".join(f"{count} {pattern.name}" for pattern, count in counts.items())


def attention_call(case: AttentionCase, name: str, backend: str, patterns: tuple[Pattern, ...]) -> Callable[[], Any]:
    """Return a function without arguments that runs one candidate on random queries, keys and values."""
    q, k, v = _random_qkv(case)
    # Sorting tokens is not timed, as it happens once for all layers; random tokens need no sorting.
    window = single_window(patterns) if backend == "ordered" else None

    def dense() -> Tensor:
        with sdpa.force_backend(case.dense):
            return F.scaled_dot_product_attention(q, k, v)

    def routed() -> Tensor:
        with sdpa.prefer_backend(case.dense), sdpa.use_backends({}):  # `folded` without the Triton kernels
            if window is not None:
                return attend_in_window_order(q, k, v, patterns, case.grid, window)
            return attend(q, k, v, patterns, case.grid, backend=backend)

    if name not in PROBES:
        return dense if name == DENSE else routed
    lse = attention_lse(q, k, v).lse

    def log_sum_exps() -> object:
        return [pattern_lse(q, k, v, pattern, case.grid) for pattern in PROBED]

    if name == PROBES[0]:
        return log_sum_exps
    return lambda: (log_sum_exps(), attention_statistics(q, k, lse, case.grid))


def time_attention(
    timings: Profile,
    grids: Iterable[Grid],
    routed: Sequence[tuple[tuple[Pattern, ...], str]],
    *,
    heads: int,
    d: int,
    probe: bool = True,
) -> Profile:
    """Time attention on every grid: the fastest dense backend first, then each pair of a routing and a backend.

    A routing has a pattern for each head. `probe`: also time what measures heads.
    """
    timings.about |= {"heads": heads, "head_dim": d}
    others = [(describe_patterns(patterns), backend, patterns) for patterns, backend in routed]
    others += [(name, "folded", ()) for name in PROBES if probe]
    for grid in grids:
        case = AttentionCase(grid=grid, heads=heads, d=d, setting=timings.setting)
        call = partial(F.scaled_dot_product_attention, *_random_qkv(case))
        case = replace(case, dense=sdpa.fastest_backend(call, torch.device(timings.setting.device)))
        candidates = [
            Candidate(attention_call(case, subject, backend, patterns), subject, backend)
            for subject, backend, patterns in [(DENSE, case.dense, ()), *others]
        ]
        timings.time(candidates, what="attention", case=str(grid), frames=0)
    return timings


def _random_qkv(case: AttentionCase) -> tuple[Tensor, Tensor, Tensor]:
    generator = torch.Generator().manual_seed(0)
    device, dtype = case.setting.device, getattr(torch, case.setting.dtype)
    shape = (1, case.heads, case.grid.tokens, case.d)
    q, k, v = (torch.randn(shape, generator=generator).to(device, dtype) for _ in range(3))
    return q, k, v


def parse_lengths(text: str) -> list[int]:
    parts = text.split(",") if text else []
    if not all(part.isdecimal() and int(part) > 0 for part in parts):
        raise ValueError(f"--frames is {text!r}; pass comma-separated positive integers, or an empty string")
    return [int(part) for part in parts]


def profile_attention(
    timings: Profile,
    grid: str,
    frames: str,
    sizes: str,
    heads: int,
    d: int,
    routing: list[str] | None,
    backend: list[str] | None,
    no_probe: bool,
) -> list[str]:
    base = Grid(*parse_sizes("--grid", grid, 3))
    lengths = [Grid(count, base.h, base.w) for count in parse_lengths(frames)]
    shapes = [Grid(base.t, *parse_sizes("--sizes", text, 2)) for text in sizes.split(",") if text]
    routings = [patterns_of_layer(text, heads) for text in routing or [THIRDS]]
    grids = dict.fromkeys([base, *lengths, *shapes])
    routed = list(product(routings, backend or ["folded"]))
    time_attention(timings, grids, routed, heads=heads, d=d, probe=not no_probe)
    lines = []
    for patterns in routings:
        share = sum(attended_pairs(pattern, base) for pattern in patterns) / (heads * attended_pairs(GLOBAL, base))
        lines.append(f"{describe_patterns(patterns)} has {share:.3f} of the FLOPs of dense attention on {base}")
    return lines


if __name__ == "__main__":
    raise SystemExit(run_profiler(__doc__, profile_attention, backends="|".join(NETWORK_BACKENDS), thirds=THIRDS))
