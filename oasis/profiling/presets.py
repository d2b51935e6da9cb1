"""Record the operators of an OASIS model from its configuration alone, without weights."""

import torch

from oasis.model.configs import OasisConfig
from oasis.model.oasis import Oasis, network_without_values
from oasis.model.tiling import Tiling
from oasis.profiling.clips import ClipCount, CounterFactory, Size, repeated
from oasis.profiling.shapes import ShapeCounter
from oasis.routing import RoutingTable


def preset_without_values(config: OasisConfig, table: RoutingTable | None, dtype: torch.dtype) -> Oasis:
    """Return a network on the meta device as it is after loading: routed, and with its constants folded."""
    model = network_without_values(config).eval().requires_grad_(False).to(dtype)
    if table is not None:
        model.dit.route(table)
    model.fold_constants()
    return model


def count_preset(
    model: Oasis, size: Size, tiling: Tiling | None = None, new_counter: CounterFactory = ShapeCounter
) -> ClipCount:
    """Count one call of such a network on a clip, or its calls on all tiles."""
    counts = []
    largest_bytes = 0
    for call, number in (tiling.calls(size) if tiling else {size: 1}).items():
        counter = new_counter(model, {}, {})
        counts.append((number, counter.run(torch.empty(1, 3, *call, device="meta", dtype=model.dtype))))
        largest_bytes = max(largest_bytes, counter.largest_bytes)
    return ClipCount(count=repeated(counts), largest_bytes=largest_bytes)
