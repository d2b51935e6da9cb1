"""Fit the explorer's maps into a page of limited size, by keeping fewer of the stored queries.

Every head stays, and so does every key of the queries that are kept. Their values do not change.
"""

import json
import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from oasis.attention.map_format import spread
from oasis.heads.explorer import storage
from oasis.heads.explorer.storage import Maps

MIN_SHARE_OF_QUERIES = 0.1
"""The last recordings are left out rather than keeping a smaller share of the queries."""
AXES = ("t", "y", "x")


def thin_maps(maps: Maps, max_bytes: int) -> Maps:
    """Return `maps` itself if it fits into `max_bytes`, and else a copy with fewer queries or recordings.

    The size is approximate, because rows compress differently. One query of the first recording is always kept.
    """
    count = len(maps.index)
    if _affordable_share(maps, count, max_bytes) >= 1:
        return maps
    while count > 1 and _affordable_share(maps, count, max_bytes) < MIN_SHARE_OF_QUERIES:
        count -= 1
    share = _affordable_share(maps, count, max_bytes)
    index, heads = [], {}
    for number, recording in enumerate(maps.index[:count]):
        layers = {}
        for layer, entry in recording["layers"].items():
            kept = _kept_positions(entry["lattice"], share)
            rows = _query_numbers(entry["lattice"])[np.ix_(*kept)].ravel()
            layers[layer] = _thinned_entry(entry, kept, rows)
            for name in storage.head_names(number, layer, entry):
                heads[name] = _thinned_head(maps.heads[name], entry, rows)
        index.append(recording | {"layers": layers})
    return Maps(index, heads)


def _affordable_share(maps: Maps, count: int, max_bytes: int) -> float:
    """Return the share of the queries of the first `count` recordings that fits beside their images and index."""
    index = maps.index[:count]
    head_bytes = sum(len(maps.heads[name]) for name in storage.all_head_names(index))
    return (max_bytes - len(json.dumps(index))) / max(head_bytes, 1)


def _kept_positions(lattice: Mapping[str, Any], share: float) -> list[list[int]]:
    """Return evenly spaced indices into each axis of a lattice. The longest axis is thinned first."""
    lengths = [len(lattice[axis]) for axis in AXES]
    counts = list(lengths)
    while math.prod(counts) > max(share * math.prod(lengths), 1):
        counts[counts.index(max(counts))] -= 1
    return [spread(count, length) for count, length in zip(counts, lengths, strict=True)]


def _query_numbers(lattice: Mapping[str, Any]) -> np.ndarray:
    """Return the row in which each query of a lattice is stored, by frame, row and column."""
    shape = [len(lattice[axis]) for axis in AXES]
    return np.arange(math.prod(shape)).reshape(shape)


def _thinned_entry(entry: Mapping[str, Any], kept: Sequence[Sequence[int]], rows: np.ndarray) -> dict[str, Any]:
    """Return a layer's entry in the index for the kept queries."""

    def select(by_axis: Sequence[Sequence[Any]]) -> list[list[Any]]:
        return [[values[index] for index in indices] for values, indices in zip(by_axis, kept, strict=True)]

    positions = select([entry["lattice"][axis] for axis in AXES])
    thinned = {
        **entry,
        "lattice": entry["lattice"] | dict(zip(AXES, positions, strict=True)),
        "outlines": [(pattern, select(keys)) for pattern, keys in entry["outlines"]],
    }
    if windows := entry.get("windows"):
        thinned["windows"] = windows | {"of_query": [windows["of_query"][row] for row in rows]}
    return thinned


def _thinned_head(encoded: str, entry: Mapping[str, Any], rows: np.ndarray) -> str:
    sums = entry["grid"]["t"] + len(entry["outlines"])
    return storage.select_rows(encoded, rows, queries=_query_numbers(entry["lattice"]).size, sums=sums)
