"""Read and validate heads.csv, the table of per-head attention statistics."""

import itertools
import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

import numpy as np
import pandas as pd
from jaxtyping import Float

from oasis.attention.patterns import parse_pattern
from oasis.core.files import records
from oasis.errors import UserError, prefixed
from oasis.routing import Pattern
from oasis.routing.layers import LAYER_COLUMNS, MAX_FLOPS, by_head, check_layers, has_names, select_layers, shapes_of

PATTERNS = ("frame", "window-8x8")
"""The default candidate patterns for the heads of a video model."""
COLUMNS = (
    *("model", "weights_sha256", "clip", "T", "H", "W", "timestep", "layer", "head", "pattern"),
    *("kl_mean", "kl_p50", "kl_p95", "kl_rel", "mass_mean", "out_err"),
    *("entropy_mean", "dist_t", "dist_xy", "self_mass", "queries", "dtype", "backend"),
)
DENSITY = "density"
"""An optional column after `COLUMNS`."""
IMPORTANCE = "importance"
"""An optional column: the output error estimated from gradients (`oasis profile --importance`)."""
THUMBNAILS = "thumbnails"
"""An optional last column, and an entry of a routing's `probe`: the profiled clips, as `oasis.data.thumbnails`."""
_OPTIONAL = (DENSITY, *LAYER_COLUMNS, IMPORTANCE, THUMBNAILS)
KEY_COLUMNS = ["layer", "head", "pattern", "clip"]
CONSTANT_COLUMNS = ("model", "weights_sha256", "T", "H", "W", "dtype")
SPECIALISED_KL_REL = 0.7
"""A head with a lower `kl_rel` is specialised: it puts more mass inside a pattern than a uniform head does."""
KL_ROUNDING = 1e-4
"""How far below zero, in nats, the difference of two float32 log-sum-exps may fall."""
ColumnForm = tuple[Callable[[str], Any], Callable[[Any], object], str]
"""A parser, a validator and a description of the valid values."""


def read_heads(path: Path) -> pd.DataFrame:
    """Read heads.csv: one row per (clip, layer, head, pattern), every combination once.

    Raises:
        UserError: If the file is invalid. The message names the line or the combination.
    """
    (_, heads), *others = (tables := read_heads_by_shape(path)).items()
    if others:
        raise UserError(
            f"{path}: its layers differ in shape ({', '.join(tables)}), which only `oasis route` and `oasis plot` "
            "take from a table without FLOPs; profile the model again"
        )
    return heads


def read_heads_by_shape(path: Path) -> dict[str, pd.DataFrame]:
    """Read a heads.csv whose layers may differ in their grid or number of heads; see `split_by_shape`."""
    numbers = {name: _COLUMN_FORMS.get(name, (float,))[0] is not str for name in (*COLUMNS, *_OPTIONAL)}
    sheet = records.read_csv_texts(path, numbers, optional=_OPTIONAL)
    with prefixed(path):
        texts = zip(sheet.header, zip(*sheet.rows, strict=True), strict=True) if sheet.rows else ()
        columns = {name: parse_column(name, column, sheet.lines) for name, column in texts}
        _check_columns(list(sheet.header))
        return split_by_shape(pd.DataFrame(columns, columns=sheet.header))


def split_by_shape(heads: pd.DataFrame) -> dict[str, pd.DataFrame]:
    """Return the checked tables that each get one routing, by the shape of their first layer.

    That is the whole table, except for one whose layers differ and have no names. It has no FLOPs to weigh them
    by, so the layers of each shape stay apart, numbered from 0 as for a routing with `layers=`.
    """
    shapes = shapes_of(heads)
    if has_names(heads) or len(shapes) < 2 or heads["layer"].nunique() <= heads["layer"].max():
        check_heads(heads)
        return {next(iter(shapes)): heads}
    tables = {name: select_layers(heads, layers) for name, layers in shapes.items()}
    for table in tables.values():
        check_heads(table)
    return tables


def path_for_shape(path: Path, shape: str) -> Path:
    """Return the path of a file or folder for the layers of one shape."""
    return path.with_stem(f"{path.stem}-{shape.replace(' ', '-')}")


def share_of_specialised_heads(heads: pd.DataFrame) -> float:
    """Return the share of heads whose mean `kl_rel` is below SPECIALISED_KL_REL for some pattern."""
    means = heads.groupby(["layer", "head", "pattern"])["kl_rel"].mean()
    return float((means.groupby(["layer", "head"]).min() < SPECIALISED_KL_REL).mean())


def check_heads(heads: pd.DataFrame) -> None:
    """Raise ValueError unless each combination of the key occurs once, for named layers or one model on one grid."""
    _check_columns(list(heads.columns))
    if heads.empty:
        raise UserError("the table has no rows; it needs at least one head")
    missing = heads.isna()
    if missing.any(axis=None):
        name = missing.any().idxmax()
        head = _describe_head(heads.loc[missing[name], KEY_COLUMNS].iloc[0])
        raise UserError(f"column {name!r} has no value (NaN) for {head}")
    if has_names(heads):
        check_layers(heads)
        return
    for name in CONSTANT_COLUMNS:
        values = heads[name].unique()
        if len(values) > 1:
            raise UserError(
                f"column {name!r} contains both {values[0]!s} and {values[1]!s}, but must be constant; keep separate "
                "runs in separate files"
            )
    if (several := heads.groupby("clip")["timestep"].nunique().gt(1)).any():
        raise UserError(
            f"column 'timestep' has several values for clip {several.idxmax()}; each clip must have a single timestep"
        )
    text_counts = sorted({parse_pattern(name).text for name in heads["pattern"].unique()})
    if len(text_counts) > 1:
        raise UserError(
            f"the patterns have different numbers of text tokens ({text_counts[0]} and {text_counts[1]}); keep "
            "separate runs in separate files"
        )
    shape = (int(heads["layer"].max()) + 1, int(heads["head"].max()) + 1)
    check_complete(heads, shape, sorted(set(heads["pattern"])), sorted(set(heads["clip"])))


def check_complete(rows: pd.DataFrame, shape: tuple[int, int], patterns: Sequence[str], clips: Sequence[str]) -> None:
    """Raise ValueError unless there is one row for every layer, head, pattern and clip, and no other."""
    present = pd.MultiIndex.from_frame(rows[KEY_COLUMNS])
    expected = pd.MultiIndex.from_product([range(shape[0]), range(shape[1]), patterns, clips])
    missing = expected.difference(present, sort=False)
    problems = {
        "appears twice; remove the duplicate row": present[present.duplicated()],
        "is missing; the table needs a row for every combination of layer, head, pattern and clip": missing,
        f"is outside the model's {shape[0]} layers of {shape[1]} heads": present.difference(expected, sort=False),
    }
    for problem, keys in problems.items():
        if len(keys):
            raise UserError(f"{_describe_head(keys[0])} {problem}")


def mean_by_head(
    rows: pd.DataFrame, column: str, patterns: Sequence[str]
) -> Float[np.ndarray, "layers heads patterns"]:
    """Return the mean of a column over clips. Named layers with fewer heads than others are padded with zeros."""
    if has_names(rows):
        return by_head(rows, column, patterns)
    return column_array(rows, column, patterns, KEY_COLUMNS).mean(axis=-1)


def worst_step_by_head(
    rows: pd.DataFrame, column: str, patterns: Sequence[str], worst: Literal["max", "min"] = "max"
) -> Float[np.ndarray, "layers heads patterns"]:
    """Return `mean_by_head` at each head's worst timestep, because one routing serves all steps of a sampler."""
    if "timestep" not in rows or rows["timestep"].nunique() == 1:
        return mean_by_head(rows, column, patterns)
    by_step = rows.sort_values("clip").groupby(["layer", "head", "pattern", "timestep"], as_index=False)[column].mean()
    return by_head(by_step.assign(clip=by_step["timestep"]), column, patterns, worst)


def clip_names(rows: pd.DataFrame) -> "pd.Series[str]":
    """Return the clip of each row, without the forward pass or the timestep that its name may end in."""
    return rows["clip"].str.replace(r"(^|, )(forward \d+|timestep \S+)(, .*)?$", "", regex=True)


def column_array(
    rows: pd.DataFrame, column: str, patterns: Sequence[str], axes: Sequence[str]
) -> Float[np.ndarray, "..."]:
    """Return a column of complete rows as an array over `axes`, some order of KEY_COLUMNS; patterns as given."""
    rank = {name: number for number, name in enumerate(patterns)}
    ordered = rows.assign(pattern=rows["pattern"].map(rank)).sort_values([*axes])
    return ordered[column].to_numpy(np.float64).reshape([rows[axis].nunique() for axis in axes])


def parse_column(name: str, column: tuple[str, ...], lines: list[int], form: ColumnForm | None = None) -> list[Any]:
    """Return the values of a column, by default in the form that it has in heads.csv; UserError names a bad line."""
    convert, is_valid, meaning = form or _COLUMN_FORMS.get(name, (float, math.isfinite, "a finite number"))
    values = []
    for line, text in zip(lines, column, strict=True):
        try:
            values.append(convert(text))
            if not is_valid(values[-1]):
                raise UserError(text)
        except ValueError as error:
            raise UserError(f"line {line}, column {name!r}: {text!r} is not {meaning}") from error
    return values


def _check_columns(header: list[str]) -> None:
    columns = (*COLUMNS, *(name for name in _OPTIONAL if name in header))
    for number, (name, expected) in enumerate(itertools.zip_longest(header, columns), 1):
        if name != expected:
            raise UserError(
                f"column {number} is {name!r}, but should be {expected!r}; the required order is {', '.join(columns)}"
            )


def _describe_head(key: Iterable[Any]) -> str:
    return ", ".join(f"{name} {value}" for name, value in zip(KEY_COLUMNS, key, strict=True))


def _parse_flops(text: str) -> int:
    """Read a number of FLOPs, which a spreadsheet saves as 1.2E+12."""
    return int(text) if text.isdecimal() else round(min(max(float(text), 0), MAX_FLOPS))


def _is_local_pattern(name: str) -> bool:
    pattern = parse_pattern(name)
    return pattern.name == name and pattern.kind != "global" and not pattern.summary


_COLUMN_FORMS: dict[str, ColumnForm] = {
    **dict.fromkeys(("model", "weights_sha256", "clip", "dtype", "backend"), (str, str.strip, "a non-empty string")),
    **dict.fromkeys(("T", "H", "W", "queries"), (records.parse_integer, lambda n: n > 0, "a positive integer")),
    **dict.fromkeys(("layer", "head"), (records.parse_integer, lambda n: n >= 0, "a non-negative integer")),
    **dict.fromkeys(
        ("kl_mean", "kl_p50", "kl_p95", "kl_rel"),
        (float, lambda value: -KL_ROUNDING <= value < math.inf, "a finite, non-negative number"),
    ),
    **dict.fromkeys(("part", "module", THUMBNAILS), (str, lambda _: True, "a name")),
    **dict.fromkeys(("dense_flops", "flops"), (_parse_flops, lambda n: 0 < n < MAX_FLOPS, "a positive number")),
    IMPORTANCE: (float, lambda value: 0 <= value < math.inf, "a finite, non-negative number"),
    DENSITY: (float, lambda value: 0 < value <= 1, "a number above 0 and at most 1"),
    "pattern": (
        str,
        _is_local_pattern,
        "a local pattern (frame, window-[Tx]AxC[-shift], neighbour-K or sliding-r[Tx]RxS, optionally followed by "
        "+textL)",
    ),
}
"""The form of each column. The default is a finite number."""


def parse_local_patterns(names: Sequence[str], text: int = 0, *, summaries: bool = False) -> tuple[Pattern, ...]:
    """Parse pattern names and add the model's text tokens; UserError unless all are local and distinct.

    Patterns with a summary need `summaries`, because statistics of the mass inside a pattern cannot judge them.
    """
    patterns = [parse_pattern(name) for name in names]
    if not summaries and (summarised := [pattern.name for pattern in patterns if pattern.summary]):
        raise UserError(
            f"the KL divergence cannot judge the summary of {summarised[0]}; list the pattern without +summary, and "
            "use `oasis profile --summaries` or oasis.heads.profile_summaries()"
        )
    are_local = all(pattern.kind != "global" and not pattern.text for pattern in patterns)
    if not patterns or not are_local or len(set(patterns)) < len(patterns):
        raise UserError(
            f"invalid patterns {', '.join(names)!r}; list at least one local pattern, each only once, without "
            "'global' (always the baseline) or a +text suffix (set by the model)"
        )
    return tuple(replace(pattern, text=text) for pattern in patterns)
