"""Time candidate patterns against dense attention, on the queries, keys and values of a real call."""

from collections.abc import Sequence
from functools import partial
from statistics import median

import torch

from oasis.attention.calls import AttentionCall
from oasis.attention.candidates import candidate_calls
from oasis.attention.patterns import Pattern
from oasis.attention.patterns.grid import Grid
from oasis.core.runs.timing.rounds import device_clock, thread_clock
from oasis.heads.savings import Forward, rounds_against_dense

TIMED_ROUNDS = 7
LONG_SECONDS = 2.0
"""If dense attention takes longer than this, one round is precise enough."""


@torch.no_grad()
def relative_times(call: AttentionCall, patterns: Sequence[Pattern], grid: Grid) -> dict[str, float]:
    """Return the time of each pattern on a grid as a share of dense attention's: the median of interleaved rounds."""
    setups = {name: partial(_ready, forward) for name, forward in candidate_calls(call, patterns, grid).items()}
    clock = thread_clock if call.query.is_cpu else device_clock(call.query.device)
    (dense_seconds,), _ = rounds_against_dense(setups, 1, clock)  # the warm-up
    _, ratios = rounds_against_dense(setups, TIMED_ROUNDS if dense_seconds < LONG_SECONDS else 1, clock)
    medians = {name: median(values) for name, values in ratios.items()}
    return {name: round(ratio, 3) if ratio > 0 else 1.0 for name, ratio in medians.items()}


def _ready(forward: Forward) -> Forward:
    return forward
