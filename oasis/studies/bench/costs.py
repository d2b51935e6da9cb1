"""FLOPs of every method: ours counted from shapes, others by fvcore, and both counters beside each other on ours."""

import math
from collections.abc import Mapping, Sequence
from importlib.metadata import version
from pathlib import Path

from torch import nn

import oasis
from oasis.files import tables
from oasis.model import cost
from oasis.model.configs import WAN_1_3B
from oasis.model.oasis import Oasis
from oasis.routing.shares import THIRDS, read_or_build_table
from oasis.studies.bench.fvcore_count import count_with_fvcore
from oasis.studies.bench.methods import Method
from oasis.studies.bench.speeds import SIZE
from oasis.upscale.network import LoadedNetwork

SMALL = (5, 48, 80)
"""Frames, rows and columns of the clip on which fvcore follows a network."""
FULL_SIZE_MODEL = "random-wan-1.3b"
FULL_SIZE = (33, 180, 320)


def write_costs(methods: Sequence[Method], loaded: Mapping[str, LoadedNetwork], path: Path) -> None:
    """Write the FLOPs of methods on the timed clip, of the full-size network, and what fvcore says of ours.

    What fvcore cannot follow is left out. Others than ours are followed on a small clip and counted up by its pixels:
    convolutions, and attention inside windows, cost the same for each.
    """
    rows = list[tables.Cost]()
    for method in methods:
        if method.name not in loaded or (not method.ours and method.card(None).kind == "classic"):
            continue
        network = loaded[method.name].model
        if isinstance(network, Oasis):
            tiled = cost.operations(network.config, SIZE, method.table, tiling=network.tiling(*SIZE[1:]))
            rows += cost.cost_rows(tiled, subject=method.name, case=_case(SIZE), itemsize=4)
            whole = cost.operations(network.config, SMALL, method.table)
            rows += cost.cost_rows(whole, subject=method.name, case=_case(SMALL), itemsize=4)
            rows += _fvcore_row(method.name, network, SMALL, 1.0)
        else:
            rows += _fvcore_row(method.name, network, SIZE, math.prod(SIZE) / math.prod(SMALL))
    thirds = read_or_build_table(THIRDS, WAN_1_3B.name, WAN_1_3B.dit.layers, WAN_1_3B.dit.heads)
    for name, table in {"dense": None, THIRDS: thirds}.items():
        counted = cost.operations(WAN_1_3B, FULL_SIZE, table)
        rows += cost.cost_rows(counted, subject=f"{FULL_SIZE_MODEL} {name}", case=_case(FULL_SIZE), itemsize=2)
    # Single layers, and convolutions within a part of the decoder, are left out.
    summary = (row for row in rows if row.layer < 0 and (row.phase in ("dit", "total") or ": " not in row.part))
    about = {"oasis": oasis.__version__, "fvcore": version("fvcore"), "backend": "folded", "kernel_tile": None}
    tables.write_rows(path, tables.Cost, summary, about)


def _fvcore_row(name: str, network: nn.Module, case: tuple[int, int, int], pixels: float) -> list[tables.Cost]:
    try:
        flops = count_with_fvcore(network, SMALL)
    except (RuntimeError, TypeError, ValueError):  # it follows no network with its own control flow
        return []
    return [
        tables.Cost(
            subject=name,
            case=_case(case),
            phase="total",
            part="",
            layer=-1,
            kind="fvcore",
            flops=round(flops * pixels),
            parameters=sum(one.numel() for one in network.parameters()),
            weight_bytes=0,
            activation_bytes=0,
        )
    ]


def _case(size: tuple[int, int, int]) -> str:
    return "x".join(map(str, size))
