"""Validate score rows, and mark those that are valid but not comparable with the others."""

from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
import pandas as pd
from numpy.typing import NDArray

from oasis.benchmark.leaderboard import datasets
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError
from oasis.score import registry, undefined_frames

_SENTENCES = {
    "other version": "from a different version of the metric",
    "other reference": "scored against a different ground truth from the other methods",
    "other input": "based on a different low-quality input from the other methods",
    "other frames": "based on a different number of frames from the other methods",
    "other region": "scored on a different region from the other methods",
}
REASONS = ("", *_SENTENCES)
_TOLERANCE = 1e-5  # rounding of float32 networks


def check_score_file(
    name: str, scores: pd.DataFrame, fingerprint: Mapping[str, Any], cards: Mapping[str, MethodCard]
) -> None:
    """Raise `UserError` if a score file is empty, contradicts its fingerprint, or names a method without a card."""
    if scores.empty:
        raise UserError(f"{name}: there are no rows. Pass a scores.csv written by `oasis score`.")
    for field in ("method", "dataset"):
        stated = fingerprint.get(field)
        _check_field(scores, scores[field] != stated, field, f"{stated!r}, as in the file's fingerprint")
    method = scores["method"].iloc[0]
    if method not in cards:
        raise UserError(
            f"{name}, line {scores['line'].iloc[0]}: method is {method!r}, which has no card. Add a method card with "
            f"this name to methods/ (existing cards: {', '.join(cards) or 'none'})."
        )
    for field, values in (("lq_sha256", "hashes"), ("compared", "regions")):
        if not isinstance(fingerprint.get(field) or {}, dict):
            raise UserError(f"{name}: the fingerprint's {field} must map clips to {values}. Run `oasis score` again.")


def check_rows(frame: pd.DataFrame) -> None:
    """Raise `UserError` for unknown metrics or clips, out-of-range values and duplicates; `frame` must be sorted."""
    for name in frame["measure"].cat.categories:
        rows = frame["measure"] == name
        try:
            low, high = registry.find(name).bounds
        except ValueError as error:
            raise UserError(f"{file_and_line(frame[rows].iloc[0])}: {error}") from error
        # A value out of range is probably in another unit, such as per cent.
        outside = (frame["value"] < low - _TOLERANCE) | (frame["value"] > high + _TOLERANCE)
        _check_field(frame, outside & rows, "value", f"between {low:g} and {high:g} for {name}. Check its unit.")
    for dataset in frame["dataset"].cat.categories:
        rows, names = frame["dataset"] == dataset, datasets.accepted_clip_names(dataset)
        if datasets.canonical_name(dataset) != dataset:
            _check_field(frame, rows, "dataset", f"{datasets.canonical_name(dataset)!r}, the name on its dataset card")
        if names is not None:
            _check_field(frame, rows & ~frame["clip"].isin(names), "clip", f"a clip of the dataset {dataset}")
    duplicates = frame.duplicated(["dataset", "measure", "kind", "method", "clip"])
    if duplicates.any():
        second = int(np.flatnonzero(duplicates)[0])
        first, row = frame.iloc[second - 1], frame.iloc[second]
        raise UserError(
            f"{file_and_line(row)}: clip {row['clip']!r} has a second {row['measure']} of {row['method']!r} on "
            f"{row['dataset']!r} (the first is in {file_and_line(first)}). Remove one of them."
        )


def _check_field(frame: pd.DataFrame, bad: Any, field: str, allowed: str) -> None:
    if bad.any():
        row = frame.iloc[int(np.flatnonzero(bad)[0])].to_dict()
        value = float(row[field]) if field == "value" else row[field]
        raise UserError(f"{file_and_line(row)}: {field} is {value!r}, but must be {allowed}")


def file_and_line(row: Mapping[Any, Any] | pd.Series) -> str:
    """Return file and line of a row."""
    return f"{row['file']}, line {row['line']}"


def mark_incomparable_rows(scores: pd.DataFrame) -> pd.DataFrame:
    """Add the column `apart`: the first reason why a row is not comparable with the others, or "".

    A row must agree with the most frequent value for its clip (and metric, for the frame count). Rows measured here
    take precedence, and ties go to the first value in sorted order.
    """
    ok = (scores["status"] == "ok").to_numpy()
    current = scores["measure"].map(lambda name: registry.find(name).version).to_numpy(np.int64)
    compared = scores["measure"].map(lambda name: registry.find(name).needs_gt).to_numpy(np.bool_)
    has_input = (scores["lq_sha256"] != "").to_numpy()
    has_region = ok & ~scores["region"].isin(("", "none")).to_numpy()
    with_undefined = scores.assign(frames=scores["frames"] + scores["reason"].map(undefined_frames.count).astype(int))
    tests = {
        "other version": scores["version"].to_numpy() != current,
        "other reference": _differs_from_majority(scores, ok & compared, ["dataset", "clip"], "reference_sha256"),
        "other input": _differs_from_majority(scores, has_input, ["dataset", "clip"], "lq_sha256"),
        "other frames": _differs_from_majority(with_undefined, ok, ["dataset", "measure", "clip"], "frames"),
        "other region": _differs_from_majority(scores, has_region, ["dataset", "clip"], "region"),
    }
    codes = np.select(list(tests.values()), [REASONS.index(reason) for reason in tests])  # the first that is true
    return scores.assign(apart=pd.Categorical.from_codes(codes, categories=list(REASONS)))


def describe_incomparable_rows(scores: pd.DataFrame) -> Iterator[str]:
    """Yield a sentence on each file and reason for rows that are not compared."""
    rows = scores[(scores["apart"] != "") & ~scores["dataset"].astype(str).str.endswith(datasets.ESTIMATES)]
    for (file, reason), part in rows.groupby(["file", "apart"], observed=True, sort=True):
        first = part.loc[part["line"].idxmin()]
        subject = "1 row is" if len(part) == 1 else f"{len(part)} rows are"
        yield (
            f"{file}: {subject} {_SENTENCES[str(reason)]} (first in line {first['line']}: {first['measure']} of clip "
            f"{first['clip']}). Such rows are shown, but not ranked or compared."
        )


def _differs_from_majority(
    scores: pd.DataFrame, rows: NDArray[np.bool_], group: list[str], field: str
) -> NDArray[np.bool_]:
    """Return which of `rows` differ in `field` from the most frequent value of their group."""
    part = scores.loc[rows, [*group, field]].assign(here=(scores.loc[rows, "kind"] == "measured here").astype(int))
    counts = part.groupby([*group, field], observed=True)["here"].agg(["sum", "size"]).reset_index()
    majority = counts.sort_values([*group, "sum", "size", field], ascending=[*[True] * len(group), False, False, True])
    majority = majority.drop_duplicates(group)
    differs = np.zeros(len(scores), dtype=bool)
    if len(majority) < len(counts):
        merged = part.merge(majority[[*group, field]], on=group, how="left", suffixes=("", "_rule"))
        differs[rows] = (merged[field].astype(object) != merged[f"{field}_rule"].astype(object)).to_numpy()
    return differs
