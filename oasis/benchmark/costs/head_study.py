"""What a study of OASIS's heads adds to the leaderboard: FLOPs by component, and the time of one attention layer."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import torch

from oasis.attention.kernels import attend
from oasis.attention.patterns.grid import Grid
from oasis.benchmark.costs.fvcore_count import count_with_fvcore
from oasis.benchmark.methods.exclusive_gpus import call_on
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.store.store import ResultStore
from oasis.core.files import tables
from oasis.core.provenance import code_version
from oasis.core.runs.timing.machine import describe_processor
from oasis.core.runs.timing.rounds import MIN_ROUNDS, measure
from oasis.model import cost
from oasis.model.configs import WAN_1_3B
from oasis.model.cost.operations import cost_rows
from oasis.networks.loader import LoadedModel
from oasis.profiling.gpu.module_costs import format_size
from oasis.routing.shares import THIRDS, patterns_by_shares, read_or_build_table

SIZE, FULL_SIZE, SMALL = (32, 180, 320), (33, 180, 320), (5, 48, 80)
"""The clips of the studied model, of one with the paper's size, and of the cross-check with fvcore."""
LENGTHS, FRAME = (1, 3, 5, 9), (16, 24)
"""Latent frames on which attention is timed, and the tokens of each; nine stand for 33 frames."""
HEADS, HEAD_WIDTH = 12, 64
"""The timed attention layer has the heads of Wan2.1-1.3B at half their width."""
ATTENTION = {"dense": "global", "a third each": THIRDS} | {x: x for x in ("frame", "window-8x8", "window-3x5x5")}
"""The patterns of each timed layer, by its label in the plot."""


def flops_by_component(networks: Sequence[NetworkMethod], store: ResultStore) -> list[tables.Cost]:
    """Count the OASIS models among some networks by formula, and one of the paper's size, dense and routed."""
    rows = []
    for network in (network for network in networks if network.choice.ours):
        count = partial(network.call, network.title, _count, network)
        stored = store.cached(["FLOPs by component", network.identity, code_version.current()], count)
        rows += [replace(tables.Cost(**row), subject=network.title) for row in stored]
    return rows + [tables.Cost(**row) for row in store.cached(["full size", code_version.current()], _count_full_size)]


def _count(loaded: LoadedModel, network: NetworkMethod) -> list[dict[str, Any]]:
    model: Any = loaded.model
    tiled = cost.operations(model.config, SIZE, network.routing, tiling=network.protocol.tiling)
    rows = list(cost_rows(tiled, subject="", case=format_size(SIZE), itemsize=model.dtype.itemsize))
    small = cost.operations(model.config, SMALL, network.routing)
    rows += cost_rows(small, subject="", case=format_size(SMALL), itemsize=4)
    if model.device.type == "cpu":  # fvcore cannot trace the kernels of a GPU
        total = next(row for row in reversed(rows) if row.phase == "total")
        flops = count_with_fvcore(model, SMALL)
        rows.append(replace(total, kind="fvcore", flops=flops, weight_bytes=0, activation_bytes=0))
    return _summary(rows)


def _count_full_size() -> list[dict[str, Any]]:
    rows: list[tables.Cost] = []
    thirds = read_or_build_table(THIRDS, WAN_1_3B.name, WAN_1_3B.dit.layers, WAN_1_3B.dit.heads)
    for name, table in {"dense": None, THIRDS: thirds}.items():
        counted = cost.operations(WAN_1_3B, FULL_SIZE, table)
        rows += cost_rows(counted, subject=f"random-wan-1.3b {name}", case=format_size(FULL_SIZE), itemsize=2)
    return _summary(rows)


def _summary(rows: Iterable[tables.Cost]) -> list[dict[str, Any]]:
    """Leave out single layers, and convolutions within a part of the decoder."""
    return [vars(row) for row in rows if row.layer < 0 and (row.phase in ("dit", "total") or ": " not in row.part)]


def attention_times(device: str, store: ResultStore) -> list[tables.Timing]:
    """Time one layer's self-attention for each clip length and set of patterns."""
    topic = ["attention times", describe_processor(device), code_version.current()]
    stored = store.cached(topic, partial(call_on, device, "attention cannot be timed", _time_attention, device))
    return [tables.Timing(**row) for row in stored]


@torch.inference_mode()
def _time_attention(device: str) -> list[dict[str, Any]]:
    dtype = "float32" if device == "cpu" else "bfloat16"
    common = {"what": "attention", "phase": "total", "backend": "", "dtype": dtype, "device": device.partition(":")[0]}
    common |= {"cache": "warm", "baseline": "dense"}
    rows = []
    for grid in (Grid(length, *FRAME) for length in LENGTHS):
        noise = torch.randn(3, 1, HEADS, grid.tokens, HEAD_WIDTH, generator=torch.Generator().manual_seed(0))
        q, k, v = noise.to(device, getattr(torch, dtype))
        calls = {name: partial(attend, q, k, v, patterns_by_shares(x, HEADS), grid) for name, x in ATTENTION.items()}
        for name, times in measure(calls, MIN_ROUNDS, device=device).items():
            figures = {key: getattr(times, key) for key in ("p20", "p50", "p80", "ratio", "rounds")}
            case = format_size((grid.t, *FRAME))
            rows.append({"subject": name, "case": case, "peak_mib": None, "frames": 0, **common, **figures})
    return rows
