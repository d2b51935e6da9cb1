"""Record an OASIS model from its configuration alone, without weights."""

import torch

from oasis.model.configs import OasisConfig
from oasis.model.oasis import Oasis, network_without_values
from oasis.model.tiling import Tiling
from oasis.profiling.clips import ShapeRecorder, Size
from oasis.profiling.trace.model import Metadata, Trace
from oasis.routing import RoutingTable


def preset_without_values(config: OasisConfig, table: RoutingTable | None, dtype: torch.dtype) -> Oasis:
    """Return a network on the meta device as it is after loading: routed, and with its constants folded."""
    model = network_without_values(config).eval().requires_grad_(False).to(dtype)
    if table is not None:
        model.dit.route(table)
    model.fold_constants()
    return model


def trace_preset(model: Oasis, size: Size, tiling: Tiling | None = None, shapes: ShapeRecorder | None = None) -> Trace:
    """Record one call of such a network on a clip, or its calls on all tiles."""
    shapes = shapes or ShapeRecorder()
    calls = tiling.calls(size) if tiling else {size: 1}
    return Trace(Metadata(), [shapes.record(model, call).times(number) for call, number in calls.items()])
