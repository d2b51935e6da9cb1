"""Route the attention heads of your own model, and measure what that saves: `route(pipe.transformer, table)`."""

from collections.abc import Callable
from typing import Any

import torch
from torch import nn

from oasis.attention.capture.wrappers import unwrap
from oasis.attention.positions.records import keeping_positions
from oasis.heads.routed.routed import route, routing_of, unroute
from oasis.heads.savings import Savings, compare_forwards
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
    is_routed = False

    def switch() -> None:
        nonlocal is_routed
        if is_routed:
            unroute(model, warn=False)
        else:
            route(model, table, **options | {"check_weights": False})
        is_routed = not is_routed

    with keeping_positions(unwrap(model)):  # so that no timed call is traced
        route(model, table, **options)
        is_routed = True
        try:
            device = next(model.parameters(), torch.empty(0)).device
            return compare_forwards(run, run, device=device, rounds=rounds, before_call=switch)
        finally:
            if is_routed:
                unroute(model, warn=False)
