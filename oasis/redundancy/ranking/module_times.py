"""Price removals by the time that their modules take, because FLOPs miss copies, masks and small kernels."""

import re
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import torch
from torch import Tensor

from oasis.core.progress import logger
from oasis.core.runs.timing.rounds import seconds_of
from oasis.networks.deploy.runtime import kernel_seconds
from oasis.networks.inference import forward_clip
from oasis.profiling import breakdown
from oasis.profiling.kinds import NO_KERNELS
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking.axis import Removal

PASSES = 3


def time_shares(network: OriginalModel, lq: Tensor, graph: bytes | None = None) -> dict[str, float]:
    """Return each module's share of the time for a clip, children included. Its fastest pass counts for each.

    With `graph`, the export of the whole model, the times are those of OpenVINO, and `lq` is the graph's input.
    """
    parents = {name: name.rpartition(".")[0] for name, _ in network.root.named_modules()}
    passes = [_seconds_in_graph(network, lq, graph) if graph else self_seconds(network, lq) for _ in range(PASSES)]
    shares = dict.fromkeys(parents, 0.0)
    for name in reversed(parents):
        shares[name] += min(seconds[name] for seconds in passes)
        if name:
            shares[parents[name]] += shares[name]
    return {name: seconds / (shares[""] or 1) for name, seconds in shares.items()}


def priced_by_time(removal: Removal, shares: Mapping[str, float], flops: Mapping[str, int]) -> Removal:
    """Return a removal with the FLOPs that would, at the model's mean speed, take as long as what it removes."""
    modules = {key.partition(":")[0] for key in removal.units}
    expected = sum(flops[name] for name in modules) / max(flops[""], 1)
    measured = sum(shares.get(name, 0) for name in modules)
    factor = measured / expected if measured and expected else 1.0
    return replace(removal, flops=removal.flops * factor, error_per_flop=removal.error_per_flop / factor)


def _seconds_in_graph(network: OriginalModel, lq: Tensor, graph: bytes) -> Mapping[str, float]:
    """Add up kernels by module. The exporter names a node like /network/body/body.0/conv_1/Conv in its second call."""
    names = dict(network.root.named_modules())
    seconds: Any = Counter()
    for node, time in kernel_seconds(graph, lq).items():
        module = ""
        for scope in re.sub(r"/([^/]+)(?=/\1\.)", "", node).split("/"):
            children = (f"{module}.{child}".strip(".") for child in (scope, re.sub(r"_\d+$", "", scope)))
            module = next((child for child in children if child in names), module)
        seconds[module] += time
    return seconds


def self_seconds(network: OriginalModel, lq: Tensor) -> Mapping[str, float]:
    """Return the time spent in each module outside its children during one pass; none if it cannot be measured."""
    call = partial(forward_clip, network.model, lq)
    device = torch.device(network.options.device)
    events = breakdown.profile_module(call, network.root)
    split = breakdown.split_time(events)
    if breakdown.has_kernels(events):
        split = breakdown.without_overhead(split, seconds_of(call, device))
    elif device.type == "cuda" or not events:
        reason = NO_KERNELS if events else "the model compiled or another profiler was running"
        logger.info(f"modules are not timed, and removals are priced by FLOPs, because {reason}")
        split = {}
    return defaultdict(float, {name: sum(seconds.values()) for name, seconds in split.items()})
