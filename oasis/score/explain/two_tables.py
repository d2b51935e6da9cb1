"""Compare two tables of per-clip or per-frame values, and detect an offset, a reordering or a factor."""

import itertools
import math
import re
import statistics
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from oasis.core.runs import formatting
from oasis.errors import UserError
from oasis.score.comparability import shorten_list
from oasis.score.explain.reported import MEANS, is_metric, parse_value, read_cells

LIMITED_TO_FULL = 20 * math.log10(255 / 219)
"""PSNR gain in dB of limited-range luma over full-range luma."""
MAX_OFFSET = 10
"""Frames by which two lists may be shifted."""


class Value(NamedTuple):
    """A value, and one step of its last digit."""

    number: float
    unit: float


Clips = dict[str, dict[int | None, Value]]
"""Values by clip and frame; a table without frames has one value for each clip, of frame None."""


def compare_tables(mine: Path, theirs: Path) -> tuple[bool, list[str]]:
    """Return whether two tables agree, and sentences on where they differ.

    Rows are clips or frames, columns metrics; tables of `oasis score` are understood. Raises ValueError if they
    share nothing.
    """
    ours, others = read_values(mine), read_values(theirs)
    lines = []
    agree = True
    for name, their_values in others.items():
        results = {metric: _compare(ours[metric], their_values) for metric in _counterparts(name, ours)}
        if not results:
            continue
        best = min(results, key=lambda metric: results[metric].distance)
        agree &= results[best].equal
        label = name if name.casefold() == best.casefold() else f"{name} against our {best}"
        lines += [f"{label}: {text}" for text in results[best].texts]
    if not lines:
        listed = f"{', '.join(ours) or 'none'}, but {theirs} has {', '.join(others) or 'none'}"
        raise UserError(f"{mine} has the metrics {listed}; the tables need a metric in common")
    return agree, lines


def _counterparts(name: str, ours: Collection[str]) -> list[str]:
    """Return our candidates for one of their metrics: the one of the same name, or else all of its family."""
    return [name] if name in ours else [metric for metric in ours if _family(metric) == _family(name)]


def read_values(path: Path) -> dict[str, Clips]:
    """Return the values of a table by metric, as the table calls it; its mean rows are left out."""
    rows = list(itertools.dropwhile(lambda row: not _is_header(row), read_cells(path)))
    if not rows:
        raise UserError(f"{path}: no column names a metric; expected a header such as clip,psnr,ssim")
    columns = _Columns(rows[0], path)
    table: dict[str, Clips] = {}
    for number, row in enumerate(rows[1:]):
        clip = columns.clip(row)
        if MEANS.fullmatch(clip):
            continue
        frame = columns.frame(row, number)
        for name, text in columns.values(row):
            value = parse_value(name, _shorten(text), str(path))
            clips = table.setdefault(value.protocol or name, {})
            clips.setdefault(clip, {})[frame] = Value(value.value, value.unit)
    return table


def _is_header(row: Sequence[str]) -> bool:
    return any(map(is_metric, row)) or _is_long(row)


def _is_long(header: Sequence[str]) -> bool:
    """Return whether a table is in long format (one row per value), rather than one column per metric."""
    return {"measure", "value"} <= set(map(str.casefold, header))


class _Columns:
    """Locates the clip, frame and value columns of a table from its header."""

    def __init__(self, header: Sequence[str], path: Path) -> None:
        self._header = header
        self._path = path
        self._names = [cell.casefold() for cell in header]
        self._clip = self._find("clip|video|name|sequence|folder|file")
        self._frame = self._find("frame|frames?[ _]?(no|number|id)|n|index")
        if self._clip is None and self._frame is None and not is_metric(self._names[0]):
            self._clip = 0

    def clip(self, row: Sequence[str]) -> str:
        """Return a row's clip, or "" if the table has no clip column."""
        return "" if self._clip is None else row[self._clip]

    def frame(self, row: Sequence[str], number: int) -> int | None:
        """Return a row's frame, or None for a whole clip; without clip and frame columns, return `number`."""
        if self._frame is not None:
            return _frame_number(self._path, row[self._frame])
        return number if self._clip is None else None

    def values(self, row: Sequence[str]) -> list[tuple[str, str]]:
        """Return the metrics that a row has a value of, each with its text."""
        if _is_long(self._header):
            cells = [(row[self._names.index("measure")], row[self._names.index("value")])]
        else:
            indices = [index for index, name in enumerate(self._names) if index != self._clip and is_metric(name)]
            cells = [(self._header[index], row[index]) for index in indices]
        return [(name, text) for name, text in cells if text]

    def _find(self, pattern: str) -> int | None:
        return next((index for index, name in enumerate(self._names) if re.fullmatch(pattern, name)), None)


def _shorten(text: str) -> str:
    """Rewrite a number in scientific notation as a plain decimal."""
    try:
        return f"{float(text):.12f}" if "e" in text.lower() else text
    except ValueError:
        return text


def _frame_number(path: Path, text: str) -> int:
    match = re.fullmatch(r"\D*(\d+)(\.0|\.\D+)?", text)
    if match is None:
        raise UserError(f"{path}: the frame number {text!r} is not an integer")
    return int(match[1])


def _family(name: str) -> str:
    return parse_value(name, "0").family


class _Comparison(NamedTuple):
    equal: bool
    distance: float
    texts: list[str]


def _compare(ours: Clips, theirs: Clips) -> _Comparison:
    """Compare the values of one metric."""
    clips = sorted(ours.keys() & theirs.keys())
    if not clips:
        text = _same_under_other_names(_means(ours), _means(theirs))
        return _Comparison(False, 0.0 if text else math.inf, [text or "no clip is in both tables under the same name"])
    unpaired = [
        f"only {whose} table has {shorten_list(names)}"
        for whose, names in (("our", ours.keys() - theirs.keys()), ("their", theirs.keys() - ours.keys()))
        if names
    ]
    if any(None in frames for frames in (*ours.values(), *theirs.values())):
        return _compare_means(_means(ours), _means(theirs), clips, unpaired)
    return _compare_series(ours, theirs, clips, unpaired)


def _compare_means(
    ours: Mapping[str, Value], theirs: Mapping[str, Value], clips: Sequence[str], unpaired: Sequence[str]
) -> _Comparison:
    """Compare the shared `clips` by one value each; `unpaired` describes the remaining clips."""
    text = _difference_of_clips({clip: (ours[clip], theirs[clip]) for clip in clips})
    distance = statistics.fmean(abs(theirs[clip].number - ours[clip].number) for clip in clips)
    return _Comparison(not (unpaired or text), distance, [*unpaired, text or f"all {len(clips)} clips agree"])


def _compare_series(ours: Clips, theirs: Clips, clips: Sequence[str], unpaired: Sequence[str]) -> _Comparison:
    """Compare the shared `clips` frame by frame; `unpaired` describes the remaining clips."""
    texts = list(unpaired)
    distances = []
    for clip in clips:
        one, two = _count_from_0(ours[clip]), _count_from_0(theirs[clip])
        shared = sorted(one.keys() & two.keys())
        distances.append(statistics.fmean(abs(two[n].number - one[n].number) for n in shared) if shared else math.inf)
        if text := _difference_of_frames(one, two, shared, distances[-1]):
            texts.append(f"{clip}: {text}" if clip else text)
    return _Comparison(not texts, statistics.fmean(distances), texts or ["all frames agree"])


def _difference_of_clips(pairs: Mapping[str, tuple[Value, Value]]) -> str:
    """Describe how the clips' values differ, or return "" if they agree."""
    differing = {clip: pair for clip, pair in pairs.items() if not _same(*pair)}
    if not differing:
        return ""
    ours, theirs = ({clip: pair[side] for clip, pair in differing.items()} for side in range(2))
    if reason := _same_under_other_names(ours, theirs) or _constant([*pairs.values()]):
        return reason
    differences = {clip: two.number - one.number for clip, (one, two) in differing.items()}
    worst = sorted(differences, key=lambda clip: -abs(differences[clip]))
    same = f"; the other {len(pairs) - len(differences)} agree" if len(differences) < len(pairs) else ""
    listed = formatting.list_names([f"{clip} {differences[clip]:+.4g}" for clip in worst], 8)
    return f"{len(differences)} of {len(pairs)} clips differ (theirs minus ours): {listed}{same}"


def _difference_of_frames(
    ours: dict[int, Value], theirs: dict[int, Value], shared: Sequence[int], distance: float
) -> str:
    """Describe how two series differ, or return "" if they agree."""
    unshifted = _matches(ours, theirs, 0)
    if unshifted == len(ours) == len(theirs):
        return ""
    alphabetical = dict(enumerate(ours[n] for n in sorted(ours, key=str)))
    if len(ours) == len(theirs) == _matches(alphabetical, theirs, 0):
        return "their frames are sorted alphabetically (1, 10, 11, 2); the file names need leading zeros"
    offset = max(range(-MAX_OFFSET, MAX_OFFSET + 1), key=lambda by: (_matches(ours, theirs, by), -abs(by)))
    count = _matches(ours, theirs, offset)
    if offset and count > max(unshifted, 0.8 * min(len(ours), len(theirs)) - abs(offset)):
        first = max(0, -offset)
        return f"their frame {first} is our frame {first + offset}, and so on: with this offset {count} frames agree"
    if 2 * unshifted >= len(theirs):
        wrong = [n for n in shared if not _same(ours[n], theirs[n])]
        missing = sorted(ours.keys() ^ theirs.keys())
        parts = [f"frames {_ranges(wrong)} differ"] if wrong else []
        parts += [f"only one table has frames {_ranges(missing)}"] if missing else []
        return f"{'; '.join(parts)}; the other {unshifted} agree"
    return _constant([(ours[n], theirs[n]) for n in shared]) or (
        f"{len(theirs) - unshifted} of {len(theirs)} frames differ, on average by {distance:.4g}"
    )


def _constant(pairs: Sequence[tuple[Value, Value]]) -> str:
    """Describe a constant offset or factor between all pairs, or return "" if there is none."""
    if len(pairs) < 2:
        return ""
    differences = [two.number - one.number for one, two in pairs]
    mean = statistics.fmean(differences)
    tolerance = max(max(one.unit, two.unit) for one, two in pairs) * 1.01
    if max(abs(offset - mean) for offset in differences) <= tolerance:
        ranges = abs(abs(mean) - LIMITED_TO_FULL) <= tolerance
        why = ", because one used limited-range luma and the other full-range luma" if ranges else ""
        return f"all values differ by {mean:+.4g}{why}"
    for factor in (100, 0.01, 10, 0.1, 1000, 0.001):
        if all(abs(two.number - one.number * factor) <= max(two.unit, one.unit * factor) for one, two in pairs):
            return f"theirs are ours times {factor:g}"
    return ""


def _same_under_other_names(ours: Mapping[str, Value], theirs: Mapping[str, Value]) -> str:
    """Describe a permutation of clip names that explains all of their values, or return "" if there is none."""
    partner: dict[str, str] = {}
    for name, value in theirs.items():
        same = [other for other, candidate in ours.items() if _same(candidate, value)]
        if len(same) != 1 or same[0] in partner.values():
            return ""
        partner[name] = same[0]
    pairs = ", ".join(f"their {one} is our {two}" for one, two in partner.items())
    return f"the values are the same, but the clip names differ: {pairs}" if len(partner) > 1 else ""


def _same(one: Value, two: Value) -> bool:
    return abs(one.number - two.number) <= 0.51 * max(one.unit, two.unit) + 2e-5


def _matches(ours: Mapping[int, Value], theirs: Mapping[int, Value], by: int) -> int:
    return sum(n + by in ours and _same(ours[n + by], value) for n, value in theirs.items())


def _count_from_0(frames: Mapping[int | None, Value]) -> dict[int, Value]:
    numbers = sorted(number for number in frames if number is not None)
    first = 1 if numbers[0] == 1 and numbers[-1] == len(numbers) else 0
    return {number - first: frames[number] for number in numbers}


def _means(clips: Clips) -> dict[str, Value]:
    return {
        clip: Value(statistics.fmean(v.number for v in frames.values()), min(v.unit for v in frames.values()))
        for clip, frames in clips.items()
    }


def _ranges(numbers: Sequence[int]) -> str:
    return formatting.format_ranges(numbers, to=" to ", comma=", ")
