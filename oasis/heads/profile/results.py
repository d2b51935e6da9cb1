"""Read the files of a profiling run, and check that they are consistent."""

import warnings
import zipfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from numpy.typing import NDArray

from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import uniform_kl
from oasis.core.files import records, tables
from oasis.errors import UserError
from oasis.heads.profile import legacy
from oasis.routing import RoutingTable, identity_of
from oasis.routing.heads import read_heads
from oasis.routing.layers import has_names, parts_of

AttentionMaps = Mapping[str, NDArray[Any]]
"""The arrays of looks.npz: the attention of some heads from one `query` (t, y, x) over the `frames` of a `clip`."""
DIMENSIONS = {"frames": 4, "query": 1, "heads": 2, "labels": 1, "attention": 4, "clip": 0}
LOOKS = "looks.npz"
RUN_FILES = ("heads.csv", "routing.json", "profiles.csv", LOOKS, "run.json")
_RERUN = "Run `oasis profile` again."


@dataclass(frozen=True)
class _HeadOnClip:
    clip: str
    layer: int
    head: int


@dataclass(frozen=True)
class OffsetMass(_HeadOnClip):
    """A row of profiles.csv: the attention mass of a head `dt` frames after the query's."""

    dt: int
    mass: float


@dataclass(frozen=True)
class TextMass(_HeadOnClip):
    """A row of text.csv: a head's attention mass on text tokens, for models with joint text-video attention."""

    text_mass: float

    def __post_init__(self) -> None:
        if not 0 <= self.text_mass <= 1:
            raise UserError(f"text_mass is {self.text_mass}, but must be between 0 and 1")


@dataclass(frozen=True, kw_only=True)
class ProfiledRun:
    """The contents of a run's files; `text` is None without text tokens, and `attention_maps` may be empty."""

    heads: pd.DataFrame
    profiles: pd.DataFrame
    table: RoutingTable
    attention_maps: AttentionMaps
    record: Mapping[str, Any]
    text: pd.DataFrame | None = None


def read_run(folder: Path) -> ProfiledRun:
    """Read the files of a profiling run; raise `UserError` if one is missing or invalid."""
    if missing := [name for name in RUN_FILES if name != LOOKS and not (folder / name).is_file()]:
        raise UserError(f"{folder}: {missing[0]} is missing. Pass an output folder of `oasis profile`.")
    heads = read_heads(folder / "heads.csv")
    table = RoutingTable.load(folder / "routing.json")
    for (name, *sides), rows in heads.groupby(["pattern", "T", "H", "W"]):
        if uniform_kl(parse_pattern(name), Grid(*map(int, sides))) == 0:  # it has every token: kl_rel would be 0 / 0
            heads.loc[rows.index, "kl_rel"] = np.nan
    profiles = _read_rows(folder / "profiles.csv", OffsetMass)
    record = records.parse_file(folder / "run.json", _read_record)
    has_no_maps = "script" in record or (has_names(heads) and not (folder / LOOKS).exists())
    maps = {} if has_no_maps else _read_attention_maps(folder / LOOKS)
    shown = {*map(tuple, maps["heads"].tolist())} if maps else set()
    measured, others = ({*zip(rows["layer"], rows["head"], strict=True)} for rows in (heads, profiles))
    if not measured == set(table.pattern_by_head) == others | shown:
        raise UserError(f"{folder}: heads.csv, routing.json, profiles.csv and looks.npz have different heads. {_RERUN}")
    weights = (identity_of(parts_of(heads)) if has_names(heads) else heads.iloc[0])["weights_sha256"]
    if weights != table.weights_sha256:
        raise UserError(
            f"{folder}: routing.json belongs to weights {table.weights_sha256}, but heads.csv to {weights}. "
            f"Run `oasis route {folder / 'heads.csv'}` to choose a matching routing."
        )
    if (chosen_on := set(table.probe.get("clips", ()))) and chosen_on != set(heads["clip"]):
        warnings.warn(f"{folder}: routing.json was chosen on other clips than those of heads.csv", stacklevel=2)
    return ProfiledRun(
        heads=heads,
        profiles=profiles,
        table=table,
        attention_maps=maps,
        record=record,
        text=_read_rows(folder / "text.csv", TextMass) if table.text else None,
    )


def _read_rows(path: Path, row_type: type[_HeadOnClip]) -> pd.DataFrame:
    rows, _ = tables.read_rows(path, row_type)
    if not rows:
        raise UserError(f"{path}: there are no rows. {_RERUN}")
    return pd.DataFrame(map(vars, rows))  # pandas would deep-copy dataclass instances


def _read_attention_maps(path: Path) -> AttentionMaps:
    if not path.is_file():
        raise UserError(f"{path.parent}: {path.name} is missing. Pass an output folder of `oasis profile`.")
    try:
        with np.load(path, allow_pickle=False) as archive:
            maps = {name: archive[name] for name in DIMENSIONS}
    except (ValueError, OSError, EOFError, KeyError, zipfile.BadZipFile) as error:
        raise UserError(f"{path}: not a file of attention maps ({error}). {_RERUN}") from error
    fitting = all(maps[name].ndim == dimensions for name, dimensions in DIMENSIONS.items())
    if not fitting or maps["attention"].shape[:2] != (len(maps["heads"]), len(maps["frames"])):
        shapes = {name: array.shape for name, array in maps.items()}
        raise UserError(f"{path}: shapes do not fit each other: {shapes}. {_RERUN}")
    if not ((maps["query"] >= 0) & (maps["query"] < maps["attention"].shape[1:])).all():
        raise UserError(f"{path}: query {maps['query'].tolist()} lies outside {maps['attention'].shape[1:]}. {_RERUN}")
    return maps | {"labels": legacy.corrected_labels(maps["labels"], list(map(prefers_one_frame, maps["attention"])))}


def prefers_one_frame(attention: NDArray[Any]) -> bool:
    """Return whether a map (frames, rows, columns) is nearer to attending to one frame than to all of them alike."""
    masses = attention.sum(axis=(1, 2))
    return bool(masses.max() > masses.sum() * (1 + 1 / len(masses)) / 2)


def _read_record(file: records.Field) -> Mapping[str, Any]:
    file.mapping().get("trained", records.Field("trained", None)).boolean()
    return file.value
