"""Check the values of the Triton kernels, then time them against dense attention, torch's kernels and FlexAttention.

FlexAttention has no summary keys, so it is timed on their windows alone. Wrong values end the run with an error.

Arguments:
    --grid GRID...          token grids TxHxW (default: 9x45x80 and 6x30x50)
    --routing R...          patterns of the heads, as for profile_attention.py (default: five typical routings)
    --heads N=12            number of heads
    --d N=128               channels of a head
    --no-flex               leave out FlexAttention, which compiles for up to a minute per grid
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

import torch
from estimate_gpu_attention import GRIDS, ROUTINGS
from profile_attention import AttentionCase, attention_call, describe_patterns, patterns_of_layer, time_attention
from profiler import Profile, run_profiler

from oasis.attention.kernels import attend, choice
from oasis.attention.patterns import Pattern, parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.cli.values import parse_sizes
from oasis.errors import UserError

RAGGED = Grid(3, 11, 13)
KINDS = ("frame", "window-2x4x5-shift", "neighbour-1", "sliding-r1x2x2", "frame+summary20", "window-6x7+summary70")
"""Compared with the specification on the grid `RAGGED`, with text tokens."""


def errors(cases: Sequence[AttentionCase], routings: Sequence[tuple[Pattern, ...]]) -> Iterator[tuple[str, float]]:
    """Yield the relative errors of the Triton kernels: against the specification, then against torch's at full size."""
    setting, patterns = cases[0].setting, [parse_pattern(f"{name}+text5") for name in KINDS]
    drawn = torch.randn(3, 1, len(KINDS), 5 + RAGGED.tokens, cases[0].d, generator=torch.Generator().manual_seed(0))
    q, k, v = drawn.to(setting.device, getattr(torch, setting.dtype))
    result = attend(q, k, v, patterns, RAGGED, backend="triton").float()
    expected = attend(q.float(), k.float(), v.float(), patterns, RAGGED, backend="masked")
    for head, pattern in enumerate(patterns):
        yield f"{pattern.name} against the specification", choice.relative_error(result[:, head], expected[:, head])
    for case in cases:
        for routing in routings:
            outputs = [attention_call(case, "routed", backend, routing)() for backend in ("triton", "folded")]
            yield f"{describe_patterns(routing)} on {case.grid} against torch", choice.relative_error(*outputs)


def profile_kernels(
    timings: Profile, grid: list[str] | None, routing: list[str] | None, heads: int, d: int, no_flex: bool
) -> list[str]:
    grids = [Grid(*parse_sizes("--grid", text, 3)) for text in grid or GRIDS]
    routings = [patterns_of_layer(text, heads) for text in routing or ROUTINGS]
    cases = [AttentionCase(grid=tokens, heads=heads, d=d, setting=timings.setting) for tokens in grids]
    found = {}
    for name, error in errors(cases, routings):
        print(f"{name}: relative error {error:.1e}", flush=True)
        found[name] = error
    if wrong := [name for name, error in found.items() if not error <= choice.TOLERANCE]:
        raise UserError(f"the Triton kernels are WRONG for {'; '.join(wrong)}. Set OASIS_TRITON=0, and report this")
    routed = [(patterns, backend) for patterns in routings for backend in ("triton", "folded")]
    if not no_flex:
        routed += [(tuple(replace(pattern, summary=0) for pattern in patterns), "flex") for patterns in routings]
    timings.memory = False
    time_attention(timings, grids, routed, heads=heads, d=d, probe=False)
    return [f"the largest relative error of the Triton kernels is {max(found.values()):.1e}"]


if __name__ == "__main__":
    raise SystemExit(run_profiler(__doc__, profile_kernels))
