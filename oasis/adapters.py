"""Route the attention heads of your own model, and measure what that saves: `route(pipe.transformer, table)`."""

from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from torch import nn

from oasis.attention.capture.wrappers import unwrap
from oasis.attention.positions.records import keeping_positions
from oasis.core.options import COUNT
from oasis.core.runs.timing.rounds import wall_clock
from oasis.heads.routed.routed import route, routing_of, unroute
from oasis.heads.savings import DENSE, Savings, count_forwards, median_of, rounds_against_dense
from oasis.routing import RoutingTable

__all__ = ["measure_savings", "route", "routing_of", "unroute"]


def measure_savings(
    model: nn.Module, table: RoutingTable, run: Callable[[], Any], *, rounds: int = 3, **options: Any
) -> Savings:
    """Run a model dense and routed in turns, and compare FLOPs, time and output. The model is left unrouted.

    Args:
        model: A model that is not routed.
        table: The routing to try.
        run: Calls the model once and returns its output, such as `lambda: model(image)`.
        rounds: The number of timed rounds, after one untimed round that counts FLOPs.
        **options: Further arguments of `route`.

    Returns:
        The comparison; `print` it for a summary.

    Raises:
        UserError: For the reasons of `route`, or if `run` returns no tensor.
    """
    COUNT.checked("rounds", rounds)
    is_routed = False

    def set_up(routed: bool) -> Callable[[], Any]:
        nonlocal is_routed
        if is_routed:
            unroute(model, warn=False)
            is_routed = False
        if routed:
            route(model, table, **options | {"check_weights": False})
            is_routed = True
        return run

    setups = {DENSE: partial(set_up, False), "routed": partial(set_up, True)}
    with torch.no_grad(), keeping_positions(unwrap(model)):  # so that no timed call is traced
        route(model, table, **options)
        is_routed = True
        try:
            device = next(model.parameters(), torch.empty(0)).device
            counts = count_forwards(*setups.values())
            seconds, ratios = rounds_against_dense(setups, rounds, wall_clock(device))
        finally:
            set_up(False)
    dense_time, ratio = median_of(seconds), median_of(ratios["routed"])
    return Savings(
        **counts,
        dense_seconds=dense_time.value,
        dense_spread=dense_time.spread,
        time_ratio=ratio.value,
        ratio_spread=ratio.spread,
        rounds=rounds,
        device=str(device),
    )
