"""Count the parameters, FLOPs and peak memory of a loaded model by its protocol."""

from collections.abc import Iterable, Iterator
from typing import Any

import oasis
from oasis.benchmark.costs import peak_memory, timing
from oasis.benchmark.costs.fvcore_count import count_with_fvcore
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.benchmark.store.records import CostRecord
from oasis.core.files import tables
from oasis.errors import UserError
from oasis.model import cost
from oasis.model.configs import WAN_1_3B
from oasis.model.cost.operations import cost_rows, total
from oasis.model.oasis import Oasis
from oasis.networks.loader import LoadedModel
from oasis.profiling.api import profile_loaded
from oasis.profiling.clips import DependsOnContent, Size
from oasis.profiling.gpu.module_costs import format_size
from oasis.routing import RoutingTable
from oasis.routing.shares import THIRDS, read_or_build_table

SMALL = (5, 48, 80)
"""The clip on which fvcore counts an OASIS model, as a cross-check."""
FULL_SIZE_MODEL = "random-wan-1.3b"
"""The model whose FLOPs a study of the heads counts by formula, dense and routed. It has the paper's size."""
FULL_SIZE = (33, 180, 320)
"""The frames, height and width of the LQ clip on which that model is counted."""


def count_model(loaded: LoadedModel, protocol: InferenceProtocol, size: Size) -> CostRecord:
    """Count a model on noise. A record that `reads_values` has no rows if each dataset needs a count of its own."""
    try:
        profiles = [(profile_loaded(loaded, call), number) for call, number in protocol.calls(size).items()]
    except UserError as error:
        if not isinstance(error.__cause__, DependsOnContent):
            raise
        return CostRecord(parameters=error.__cause__.parameters, reads_values=True)
    first = profiles[0][0]
    peak_bytes = peak_memory.count_peak(loaded, protocol, size, {x.size: x.recorded for x, _ in profiles})
    if reason := next(filter(None, (profile.costs and profile.costs.why_no_flops for profile, _ in profiles)), ""):
        remark = f"were not counted, because {reason}"
        return CostRecord(parameters=first.parameters or None, peak_bytes=peak_bytes, remark=remark)
    flops = sum((profile.flops or 0) * number for profile, number in profiles)
    return CostRecord(
        rows=_summary([_total_row(size, "executed", flops, first.parameters)]),
        parameters=first.parameters,
        peak_bytes=peak_bytes,
        reads_values=first.reads_values,
        remark=f"do not include {', '.join(first.missing_operators)}" if first.missing_operators else "",
    )


def _summary(rows: Iterable[tables.Cost]) -> list[dict[str, Any]]:
    """Leave out single layers, and convolutions within a part of the decoder."""
    return [vars(row) for row in rows if row.layer < 0 and (row.phase in ("dit", "total") or ": " not in row.part)]


def count_settings() -> dict[str, Any]:
    """Return what every count depends on, apart from the model and our code."""
    return {"oasis": oasis.__version__, "backend": "folded", "kernel_tile": None, "size": format_size(timing.SIZE)}


def count_oasis(
    loaded: LoadedModel, protocol: InferenceProtocol, routing: RoutingTable | None, with_fvcore: bool
) -> CostRecord:
    """Count an OASIS model by formula, and if asked to also with fvcore."""
    assert isinstance(loaded.model, Oasis)
    return CostRecord(
        rows=_summary(_rows_of_oasis(loaded.model, protocol, routing, with_fvcore=with_fvcore)),
        peak_bytes=peak_memory.count_peak(loaded, protocol, timing.SIZE),
    )


def _rows_of_oasis(
    network: Oasis, protocol: InferenceProtocol, routing: RoutingTable | None, *, with_fvcore: bool
) -> Iterator[tables.Cost]:
    size = timing.SIZE
    tiled = cost.operations(network.config, size, routing, tiling=protocol.tiling)
    yield from cost_rows(tiled, subject="", case=format_size(size), itemsize=network.dtype.itemsize)
    if not with_fvcore:
        return
    untiled = cost.operations(network.config, SMALL, routing)
    yield from cost_rows(untiled, subject="", case=format_size(SMALL), itemsize=4)
    try:
        flops = count_with_fvcore(network, SMALL)
    except (RuntimeError, TypeError, ValueError):  # it cannot trace every attention backend
        return
    yield _total_row(SMALL, "fvcore", flops, total(untiled).parameters)


def count_full_size() -> list[dict[str, Any]]:
    """Count the OASIS model of the paper's size by formula, dense and routed."""
    rows: list[tables.Cost] = []
    thirds = read_or_build_table(THIRDS, WAN_1_3B.name, WAN_1_3B.dit.layers, WAN_1_3B.dit.heads)
    for name, table in {"dense": None, THIRDS: thirds}.items():
        counted = cost.operations(WAN_1_3B, FULL_SIZE, table)
        rows += cost_rows(counted, subject=f"{FULL_SIZE_MODEL} {name}", case=format_size(FULL_SIZE), itemsize=2)
    return _summary(rows)


def _total_row(size: Size, kind: Any, flops: int, parameters: int) -> tables.Cost:
    return tables.Cost(
        subject="",
        case=format_size(size),
        phase="total",
        part="",
        layer=-1,
        kind=kind,
        flops=flops,
        parameters=parameters,
        weight_bytes=0,
        activation_bytes=0,
    )
