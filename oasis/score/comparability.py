"""Decide from two score files whether their results are comparable, and compute per-clip differences."""

import math
import re
import statistics
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal, NamedTuple

from oasis.core.files import records, tables
from oasis.core.files.tables import Score
from oasis.core.runs.formatting import list_names
from oasis.data import weights
from oasis.errors import UserError
from oasis.score import registry, undefined_frames

Kind = Literal["different", "unknown", "caution"]


@dataclass(frozen=True, kw_only=True)
class Reason:
    """A reason why two results may not be comparable.

    "different" makes them incomparable, "unknown" means that information is missing, and "caution" may change the
    values slightly.
    """

    kind: Kind
    text: str


class ScoreTable(NamedTuple):
    """The rows of a score file, and its fingerprint."""

    rows: list[Score]
    fingerprint: dict[str, Any]


def match_clips(first: Path, second: Path) -> tuple[ScoreTable, ScoreTable]:
    """Read two score files, and rename the clips of the second to match the first.

    Clips are matched by the hash of their ground truth, because folder names can differ between machines. Without
    ground truth they are matched by name, ignoring leading zeros, which spreadsheets remove.

    Raises:
        UserError: If a file contains several results.
    """
    one, two = map(_read_table, (first, second))
    clip_by_identity = {_clip_identity(row): row.clip for row in one.rows}
    names = {row.clip: clip_by_identity.get(_clip_identity(row), row.clip) for row in two.rows}
    if len(clip_by_identity) != len({row.clip for row in one.rows}) or len(set(names.values())) != len(names):
        return one, two
    by_clip = {key: entry for key in ("lq_sha256", "compared") if isinstance(entry := two.fingerprint.get(key), dict)}
    renamed = {key: {names.get(clip, clip): text for clip, text in entry.items()} for key, entry in by_clip.items()}
    rows = [replace(row, clip=names[row.clip]) for row in two.rows]
    return one, ScoreTable(rows, two.fingerprint | renamed)


def _read_table(path: Path) -> ScoreTable:
    header, *lines = records.read_text(path).splitlines() or [""]
    if header in lines:  # each concatenated table has its own fingerprint
        raise UserError(
            f"{path}: the header is repeated in line {lines.index(header) + 2}, so several tables seem to have been "
            "concatenated; pass the table of a single run, or score all clips in one run"
        )
    table = ScoreTable(*tables.read_rows(path, Score))
    rows = dict[tuple[str, str], Score]()
    for row in table.rows:
        if rows.setdefault((row.clip, row.measure), row) != row:
            advice = "pass the scores of a single method"
            raise UserError(f"{path}: clip {row.clip!r} has two values of {row.measure}; {advice}")
    return table


def _clip_identity(row: Score) -> str:
    return row.reference_sha256 or row.clip.lstrip("0")


def find_differences(one: ScoreTable, two: ScoreTable) -> list[Reason]:
    """Return what differs between two results apart from method and values; empty if nothing does."""
    return [
        *_differences_of_rows(one.rows, two.rows),
        *_differences_of_regions(one, two),
        *_differences_of_inputs(one, two),
        *_differences_of_fingerprints(one, two),
    ]


def summarize(reasons: list[Reason]) -> str:
    """Return one word for all reasons: comparable, unknown or different."""
    kinds = {reason.kind for reason in reasons}
    if "different" in kinds:
        return "different"
    return "unknown" if "unknown" in kinds else "comparable"


def is_identical(one: ScoreTable, two: ScoreTable, *, to_reference: bool = False) -> bool:
    """Return whether the second table's outputs are pixel-identical to the first's outputs, or to its references."""
    hashes = {row.clip: row.reference_sha256 if to_reference else row.output_sha256 for row in one.rows}
    return all(row.output_sha256 and row.output_sha256 == hashes.get(row.clip) for row in two.rows)


def losses_by_clip(one: ScoreTable, two: ScoreTable) -> dict[str, dict[str, float]]:
    """Return how much worse the second result is, by metric and clip.

    Metrics with a missing value are skipped. So is the infinite PSNR that a score file may contain, which says nothing
    about the clip's other frames.
    """
    incomplete = {row.measure for row in (*one.rows, *two.rows) if row.value is None}
    others = {(row.measure, row.clip): row.value for row in two.rows}
    losses_by_metric: dict[str, dict[str, float]] = {}
    for row in one.rows:
        other = others.get((row.measure, row.clip))
        if row.measure not in incomplete and other is not None:
            metric = registry.find(row.measure)
            loss = 0.0 if row.value == other else metric.badness(other) - metric.badness(row.value)
            if math.isfinite(loss):
                losses_by_metric.setdefault(row.measure, {})[row.clip] = loss
    return losses_by_metric


def describe_difference(name: str, losses: Sequence[float], names: tuple[str, str]) -> str:
    """Describe which of two methods is better on one metric, given the second's per-clip losses."""
    metric = registry.find(name)
    mean = statistics.fmean(losses)
    if not mean:
        return f"{name}: equal on {len(losses)} clips"
    clips_won = sum(loss * mean > 0 for loss in losses)
    size = f"{abs(mean):.{metric.digits}f}" + (f" {metric.unit}" if metric.unit else "")
    better = names[1] if mean < 0 else names[0]
    return f"{name}: {better} is better by {size}, on {clips_won} of {len(losses)} clips"


_FIELDS_THAT_MUST_MATCH = {
    "version": "the definition of the metric changed for",
    "reference_sha256": "the decoded ground truth differs for",
    "frames": "the number of scored frames differs for",
}


def _differences_of_rows(one: list[Score], two: list[Score]) -> Iterator[Reason]:
    others = {(row.clip, row.measure): row for row in two}
    rows = {(row.clip, row.measure): row for row in one}
    pairs = [(row, others[key]) for key, row in rows.items() if key in others]
    datasets = {row.dataset for row in (*one, *two)}
    if len(datasets) > 1 and not (pairs and all(left.reference_sha256 for left, _ in pairs)):
        yield Reason(kind="different", text=f"the datasets are {' and '.join(sorted(datasets))}")
    yield from _only_in_one("clips", {row.clip for row in one}, {row.clip for row in two})
    yield from _only_in_one("metrics", {row.measure for row in one}, {row.measure for row in two})
    yield from _differences_of_fields([(left, right) for left, right in pairs if left.status == right.status == "ok"])
    yield from _missing_values(pairs)


def _only_in_one(what: str, first: set[str], second: set[str]) -> Iterator[Reason]:
    if first != second:
        kind: Kind = "different" if what == "clips" or not first & second else "caution"
        only_first, only_second = shorten_list(first - second), shorten_list(second - first)
        yield Reason(kind=kind, text=f"{what} only in the first: {only_first}; only in the second: {only_second}")


def _differences_of_fields(measured: list[tuple[Score, Score]]) -> Iterator[Reason]:
    if notes := undefined_frames.notes(row for pair in measured for row in pair):
        yield Reason(kind="caution", text=shorten_list(set(notes)))
    measured = [(_with_undefined_frames(left), _with_undefined_frames(right)) for left, right in measured]
    for field, text in _FIELDS_THAT_MUST_MATCH.items():
        label = "measure" if field == "version" else "clip"
        differing = {getattr(left, label) for left, right in measured if getattr(left, field) != getattr(right, field)}
        if differing:
            yield Reason(kind="different", text=f"{text} {shorten_list(differing)}")


def _with_undefined_frames(row: Score) -> Score:
    return replace(row, frames=row.frames + undefined_frames.count(row.reason))


def _missing_values(pairs: list[tuple[Score, Score]]) -> Iterator[Reason]:
    failed = [row for pair in pairs for row in pair if row.status != "ok"]
    if not failed:
        return
    incomplete = {row.measure for row in failed}
    text = f"there is no value for the clips {shorten_list({row.clip for row in failed})} ({failed[0].reason})"
    if incomplete == {left.measure for left, _ in pairs}:
        yield Reason(kind="different", text=text)
    else:
        yield Reason(kind="caution", text=f"{text}, so {shorten_list(incomplete)} is left out")


def _differences_of_regions(one: ScoreTable, two: ScoreTable) -> Iterator[Reason]:
    """Report clips that were scored on different pixels or frames. Some files record only the policy."""
    recorded = (table.fingerprint.get("compared") for table in (one, two))
    parts: list[dict[str, Any]] = [part for part in recorded if isinstance(part, dict)]
    if len(parts) < 2:
        parts = [
            {row.clip: _NON_GEOMETRIC_PARTS.sub("", row.align).strip(";") or "whole" for row in table.rows}
            for table in (one, two)
        ]
    first, second = parts  # "none": scored without a reference
    pairs = {clip: (first[clip], second[clip]) for clip in first if clip in second}
    differing = {clip for clip, pair in pairs.items() if pair[0] != pair[1] and "none" not in pair}
    if differing:
        clip = min(differing)
        yield Reason(
            kind="different",
            text=f"different pixels or frames were scored for {shorten_list(differing)} ({clip}: {first[clip]}, versus "
            f"{second[clip]}); to score their common region, put all outputs in one folder and use --align common",
        )


_NON_GEOMETRIC_PARTS = re.compile(r"(^|;)(none|matrix:[^;]*|as-is)")
"""Parts of a policy that leave pixels and frames where they are."""


def _differences_of_inputs(one: ScoreTable, two: ScoreTable) -> Iterator[Reason]:
    first, second = (table.fingerprint.get("lq_sha256") or {} for table in (one, two))
    if changed := [clip for clip in first if clip in second and first[clip] != second[clip]]:
        yield Reason(kind="different", text=f"the low-quality input differs for {shorten_list(changed)}")
    if first and second:
        return
    which = "both results"
    if first or second:
        which = "the second result" if first else "the first result"
    text = f"{which} did not record the low-quality input, so it may differ (score with --lq to record it)"
    yield Reason(kind="unknown", text=text)


def _differences_of_fingerprints(one: ScoreTable, two: ScoreTable) -> Iterator[Reason]:
    flat = [records.flatten_record(table.fingerprint) for table in (one, two)]
    scored = [{row.measure for row in table.rows if row.status == "ok"} for table in (one, two)]
    for name in sorted({*flat[0], *flat[1]}):
        left, right = (entries.get(name) for entries in flat)
        if left != right and (reason := _difference_of_entry(name, left, right, scored[0] & scored[1])):
            yield reason


def _difference_of_entry(name: str, left: Any, right: Any, compared: Collection[str]) -> Reason | None:
    """Return the consequence of a difference between two fingerprints for the `compared` metrics, if any."""
    group, _, member = name.partition(".")
    if group == "weights":
        # Ignore the weights of metrics that are not compared; they cannot have changed a compared value.
        used = any(member in registry.find(metric).weights for metric in compared)
        if used and not {left, right} <= weights.accepted_hashes(member):  # else the same tensors in another file
            return Reason(kind="different", text=f"{name}: {left} and {right}")
    if group == "own" and member in compared:
        if not any(str(version).startswith(registry.IN_MEMORY) for version in (left, right)):
            return Reason(kind="different", text=f"the custom metric {member} had other code, weights or settings")
        return Reason(kind="caution", text=f"the custom metric {member} may have had different code in the two runs")
    if name == "read_by":
        text = "only one result was decoded with OpenCV (--opencv), which gives different colours"
        return Reason(kind="different", text=text)
    if name == "high_bit_depth":
        return Reason(kind="caution", text=f"clips of more than 8 bits: {left or 'none'} versus {right or 'none'}")
    if name == "card_sha256":  # the rows already cover clips, lengths and ground truth
        return Reason(kind="caution", text="the dataset card differs, or was read by another version of OASIS")
    if group == "environment":
        return Reason(kind="caution", text=f"{member}: {left} and {right}")
    return None


def shorten_list(items: Collection[str]) -> str:
    """Join up to eight sorted words, followed by the number of remaining ones."""
    return list_names(sorted(items), 8) or "none"
