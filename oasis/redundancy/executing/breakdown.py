"""Where the FLOPs and the time of a model go, and what can be removed, by part."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import pandas as pd
import torch

from oasis.networks.reduced import layers
from oasis.networks.reduced.stand_ins import is_inside, outermost
from oasis.networks.reduced.steps import Step
from oasis.redundancy.executing.aggregation import strongest_within_tolerance
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking.axes.blocks import BRANCH
from oasis.redundancy.ranking.axis import Variant
from oasis.redundancy.ranking.module_times import self_seconds

MAX_PARTS = 10
MAX_SHARE = 0.3
"""A part with more of the FLOPs is split into its children, as long as they fit into the list."""
REDUCED_MODEL = "reduced model"
REMOVABLE = {
    **{name: f"removable_{name}" for name in ("channels", "blocks", "branches", "heads")},
    REDUCED_MODEL: "removed",
}
"""Columns of costs.csv: the share of a part's FLOPs that one axis can remove, and that the reduced model lacks."""


def cost_by_part(network: OriginalModel) -> list[dict[str, Any]]:
    """Return rows with `part`, `flops_share` and `time_share`; what belongs to no listed part is "other"."""
    is_scripted = any(isinstance(module, torch.jit.ScriptModule) for module in network.root.modules())  # takes no hooks
    if is_scripted or not network.count.total:
        return []
    seconds = self_seconds(network, network.example)
    whole = sum(seconds.values()) or math.nan  # without times, their shares stay empty
    rows: list[dict[str, Any]] = [
        {
            "part": name,
            "flops_share": network.flops[name] / network.count.total,
            "time_share": sum(time for inner, time in seconds.items() if f"{inner}.".startswith(f"{name}.")) / whole,
        }
        for name in _parts(network)
    ]
    rest = {column: max(1 - sum(row[column] for row in rows), 0.0) for column in ("flops_share", "time_share")}
    return [*rows, {"part": "other", **rest}]


def tolerated_removals(variants: Sequence[Variant], rows: pd.DataFrame) -> dict[str, list[Sequence[Step]]]:
    """Return by key of `REMOVABLE` the steps of the strongest variants within the tolerance; `rows` score them."""
    strongest = set(strongest_within_tolerance(rows).index)
    removals: dict[str, list[Sequence[Step]]] = {}
    for index, variant in zip(rows.index, variants, strict=True):
        key = "branches" if variant.name.startswith(BRANCH) else variant.axis
        if key in REMOVABLE:
            removals.setdefault(key, []).extend([variant.steps] if index in strongest else [])
    return removals


def with_removable(
    network: OriginalModel,
    parts: pd.DataFrame,
    importance: pd.DataFrame,
    removals: Mapping[str, Sequence[Sequence[Step]]],
) -> pd.DataFrame:
    """Return the rows of `cost_by_part` with the columns of `REMOVABLE`.

    Args:
        network: The original model.
        parts: Its parts.
        importance: Its units, as in importance.csv.
        removals: By key of `REMOVABLE`, the steps of variants within the tolerance; the largest removal from a part
            counts. The column of a missing key is empty.
    """
    table = parts.assign(**dict.fromkeys(REMOVABLE.values(), float("nan")))
    if table.empty:
        return table
    names, flops = list(parts["part"][:-1]), parts["flops_share"] * network.count.total
    for key, variants in removals.items():
        removed = [
            _removed_by_part(network, names, _removed_by_module(network, importance, steps)) for steps in variants
        ]
        largest = pd.DataFrame([[0.0] * len(parts), *removed], columns=parts.index).max()
        table[REMOVABLE[key]] = (largest / flops.clip(lower=1)).clip(0, 1).round(4)
    return table


def _removed_by_module(network: OriginalModel, importance: pd.DataFrame, steps: Sequence[Step]) -> dict[str, float]:
    """Return the FLOPs that steps remove, by the outermost module that they change."""
    units = {step.axis: step.units for step in steps}
    remaining: dict[str, float] = {}
    for key, channels in units.get("channels", {}).items():
        name, _, side = key.rpartition(":")
        inputs, outputs = layers.widths(network.root.get_submodule(name))
        width = outputs if side == "out" else inputs
        remaining[name] = remaining.get(name, 1.0) * (1 - len(channels) / width)
    removed = {name: (1 - share) * network.flops[name] for name, share in remaining.items()}
    per_head = importance[importance["axis"] == "heads"].groupby("module")["flops"].first()
    removed |= {name: len(heads) * float(per_head[name]) for name, heads in units.get("heads", {}).items()}
    blocks = outermost(units.get("blocks", {}))
    removed = {name: flops for name, flops in removed.items() if not is_inside(name, blocks)}
    return removed | {name: network.flops[name] for name in blocks}


def _removed_by_part(network: OriginalModel, parts: Sequence[str], removed: Mapping[str, float]) -> list[float]:
    """Return the removed FLOPs of each part, and last those of everything else."""
    gone = [name for name, flops in removed.items() if flops == network.flops.get(name)]
    by_part = [
        network.flops[part]
        if is_inside(part, gone)
        else sum(flops for name, flops in removed.items() if name == part or is_inside(name, [part]))
        for part in parts
    ]
    return [*by_part, sum(removed.values()) - sum(by_part)]


def _parts(network: OriginalModel) -> list[str]:
    flops, total = network.flops, network.count.total

    def children(parent: str) -> list[str]:
        return [name for name in flops if name and name.rpartition(".")[0] == parent and flops[name] >= 0.01 * total]

    parts = children("")
    while True:
        large = [name for name in parts if flops[name] > MAX_SHARE * total]
        name = next((part for part in large if 0 < len(children(part)) <= MAX_PARTS - len(parts) + 1), None)
        if name is None:
            return [part for part in parts if part in sorted(parts, key=flops.__getitem__)[-MAX_PARTS:]]
        parts[parts.index(name) : parts.index(name) + 1] = children(name)
