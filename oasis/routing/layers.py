"""Tables of named layers, which may differ in their grid, their heads and their cost, and belong to several parts."""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
import pandas as pd
from jaxtyping import Shaped

from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.errors import UserError
from oasis.routing import Part

LAYER_COLUMNS = ("part", "module", "dense_flops", "flops")
"""The columns of such a table: where a layer lies, and the FLOPs of one head on one clip, dense and restricted."""
_OF_LAYER = ("model", "weights_sha256", "part", "module", "T", "H", "W")
MAX_FLOPS = 2**62
"""The FLOPs of all rows of one pattern must fit into an integer of 64 bits."""


def has_names(rows: pd.DataFrame) -> bool:
    """Return whether a table has `LAYER_COLUMNS`. Otherwise all its heads are taken to cost the same."""
    return "flops" in rows


def joined_rows(rows: pd.DataFrame, columns: Sequence[str]) -> pd.DataFrame:
    """Make one table of the rows of `oasis.attention.costs.with_costs`, with `columns` and then `LAYER_COLUMNS`.

    Layers are numbered from 0, and get the largest grid that they had. A layer in which patterns only mask scores keeps
    its dense FLOPs, so that no rule restricts it. If all layers are of that kind, they get those of a sparse kernel.
    """
    rows = rows.reset_index(drop=True)
    rows = rows.assign(layer=rows["layer"].rank(method="dense").astype(int) - 1, part=rows.get("part", ""))
    largest = (rows["T"] * rows["H"] * rows["W"]).groupby(rows["layer"]).transform("idxmax")
    rows[["T", "H", "W"]] = rows.loc[largest, ["T", "H", "W"]].to_numpy()
    patterns = {name: parse_pattern(name) for name in rows["pattern"].unique()}
    if len({pattern.text for pattern in patterns.values()}) > 1:
        rows["pattern"] = rows["pattern"].map({name: replace(one, text=0).name for name, one in patterns.items()})
    is_masked = rows["saves_nothing"].astype(bool)
    if not is_masked.groupby(rows["layer"]).any().all():
        rows["flops"] = rows["flops"].mask(is_masked, rows["dense_flops"])
    return rows[[*columns, *LAYER_COLUMNS]]


def check_layers(rows: pd.DataFrame) -> None:
    """Raise UserError unless each layer has one name and grid, and every head and pattern on each of its clips."""
    if missing := [name for name in LAYER_COLUMNS if name not in rows]:
        raise UserError(f"column {missing[0]!r} is missing; a table with FLOPs needs {', '.join(LAYER_COLUMNS)}")
    by_layer = rows.groupby("layer")
    if by_layer.ngroups <= rows["layer"].max():
        absent = min(set(range(by_layer.ngroups + 1)) - set(rows["layer"]))
        raise UserError(f"layer {absent} is missing; layers must be numbered from 0, without gaps")
    for name in _OF_LAYER:
        if (several := by_layer[name].nunique() > 1).any():
            raise UserError(f"layer {several.idxmax()} has several values of {name!r}; keep runs in separate files")
    expected = (by_layer["head"].max() + 1) * by_layer["clip"].nunique() * rows["pattern"].nunique()
    distinct = rows.drop_duplicates(["layer", "head", "pattern", "clip"]).groupby("layer").size()
    if (is_wrong := (distinct != expected) | (by_layer.size() != expected)).any():
        raise UserError(
            f"a row of layer {is_wrong.idxmax()} is missing or appears twice; it needs one for every combination of "
            "head, pattern and clip"
        )
    if rows["dense_flops"].astype(float).sum() > MAX_FLOPS * rows["pattern"].nunique():
        raise UserError(f"the table has more than {MAX_FLOPS:.1e} FLOPs; profile fewer clips")


def by_head(
    rows: pd.DataFrame, column: str, patterns: Sequence[str], over_clips: str = "mean"
) -> Shaped[np.ndarray, "layers heads patterns"]:
    """Aggregate a column over clips, as by "mean" or "max". Layers with fewer heads are padded with zeros."""
    values = rows.sort_values("clip").groupby(["layer", "head", "pattern"])[column].agg(over_clips)
    axes = [range(rows["layer"].max() + 1), range(rows["head"].max() + 1), patterns]
    return values.reindex(pd.MultiIndex.from_product(axes), fill_value=0).to_numpy().reshape(*map(len, axes))


def parts_of(rows: pd.DataFrame) -> tuple[Part, ...]:
    """Return the parts of a table, with the names of their layers. Raises UserError if their layers are interleaved."""
    layers = rows.drop_duplicates("layer").sort_values("layer")
    parts = layers.groupby(["part", "model", "weights_sha256"], sort=False)
    if not parts.ngroup().is_monotonic_increasing:
        raise UserError("the layers of a part must have consecutive numbers; profile the model again")
    return tuple(Part(name, model, sha256, tuple(of_part["module"])) for (name, model, sha256), of_part in parts)


def main_grid(rows: pd.DataFrame) -> Grid:
    """Return the grid of a table, or the one that has the most FLOPs."""
    if has_names(rows):
        return Grid(*map(int, rows["dense_flops"].astype(float).groupby([rows[axis] for axis in "THW"]).sum().idxmax()))
    return Grid(*(int(rows[axis].iloc[0]) for axis in "THW"))


def shapes_of(rows: pd.DataFrame) -> dict[str, list[int]]:
    """Return the layers of each shape, such as "5 heads over 1x64x64", in the order of their first layers."""
    by_layer = rows.groupby("layer").agg({"head": "max", "T": "first", "H": "first", "W": "first", "pattern": "first"})
    shapes: dict[str, list[int]] = {}
    for layer, head, *sides, pattern in by_layer.itertuples():
        name = f"{head + 1} heads over {'x'.join(map(str, sides))}"
        text = parse_pattern(pattern).text
        shapes.setdefault(f"{name} and {text} text tokens" if text else name, []).append(layer)
    return shapes


def select_layers(rows: pd.DataFrame, layers: Sequence[int]) -> pd.DataFrame:
    """Return the rows of some layers, numbered from 0."""
    chosen = rows[rows["layer"].isin(layers)]
    return chosen.assign(layer=chosen["layer"].map({layer: number for number, layer in enumerate(layers)}))
