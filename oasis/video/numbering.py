"""Decide from file names which images in a folder are frames, and their order."""

import itertools
import re
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple, TypeAlias

from oasis.errors import UserError

# A date, year first, and a time of the day.
_MOMENT = re.compile(
    r"(?<!\d)(19|20)\d\d([-_.]?)(0[1-9]|1[0-2])\2[0-3]\d\D{0,4}[0-2]\d([-_:.h]?)[0-5]\d(\4[0-5]\d|m[0-5]\d)?"
)


class FrameSequence(NamedTuple):
    """The frames of a folder by number, in order, and its other images.

    If `is_counted`, the numbers are frame indices and a gap means missing frames; otherwise they are timestamps.
    """

    frames: dict[int, Path]
    others: list[Path]
    is_counted: bool = True

    @property
    def missing(self) -> str:
        """The missing frame numbers, formatted as ranges."""
        pairs = itertools.pairwise(self.frames) if self.is_counted else ()
        gaps = [(before + 1, after - 1) for before, after in pairs if after > before + 1]
        runs = [str(first) if first == last else f"{first} to {last}" for first, last in gaps]
        return ", ".join(runs if len(runs) <= 20 else [*runs[:20], "..."])


class _Named(NamedTuple):
    """An image, and the numbers in its name."""

    numbers: tuple[int, ...]
    path: Path


_Words: TypeAlias = tuple[str, ...]
"""The text around the numbers in a file name; the last element is the suffix."""


def order_pictures(folder: Path, pictures: Sequence[Path]) -> FrameSequence:
    """Return the largest group of images whose names differ only in numbers, in frame order.

    The order comes from one counter, several that increase together (possibly from below zero), or a date and time.
    Raises UserError if the order is ambiguous or there are two such groups.
    """
    groups: dict[_Words, list[_Named]] = defaultdict(list)
    for path in pictures:
        parts = re.split(r"(\d+)", path.stem)
        groups[*parts[::2], path.suffix.lower()].append(_Named(tuple(map(int, parts[1::2])), path))
    _join_negative_numbers(groups)
    _join_other_endings(groups)
    largest, *others = sorted(groups.values(), key=len, reverse=True)
    if others and (len(largest) == 1 or len(others[0]) > 1):
        names = f"{largest[0].path.name} and {others[0][0].path.name}"
        raise UserError(
            f"{folder}: {names} are not numbered as one sequence; keep only the frames of one clip in the folder"
        )
    frames, is_counted = _number_frames(folder, sorted(largest))
    return FrameSequence(frames, [each.path for group in others for each in group], is_counted)


def _join_negative_numbers(groups: dict[_Words, list[_Named]]) -> None:
    """Treat "-" before the last number as a minus sign if the same names also occur without it."""
    for words in [words for words in groups if len(words) > 2 and words[-3].endswith("-")]:
        unsigned = (*words[:-3], words[-3][:-1], *words[-2:])
        # A sequence that starts below zero must include 0.
        if any(each.numbers[-1] == 0 for each in groups.get(unsigned, ())):
            groups[unsigned] += [_Named((*numbers[:-1], -numbers[-1]), path) for numbers, path in groups.pop(words)]


def _join_other_endings(groups: dict[_Words, list[_Named]]) -> None:
    """Merge into the largest group the images that differ only in suffix and have numbers that it lacks."""
    words, largest = max(groups.items(), key=lambda item: len(item[1]))
    lengths = {len(each.path.stem) for each in largest}
    for other in [other for other in groups if other != words and other[:-1] == words[:-1]]:
        is_new = {each.numbers for each in largest}.isdisjoint(each.numbers for each in groups[other])
        if len(largest) > 1 and is_new and any(len(each.path.stem) in lengths for each in groups[other]):
            largest += groups.pop(other)


def _number_frames(folder: Path, named: Sequence[_Named]) -> tuple[dict[int, Path], bool]:
    """Map frame numbers to the sorted images, and return whether the numbers are indices rather than timestamps."""
    columns = list(zip(*(each.numbers for each in named), strict=True))
    changing = [place for place, numbers in enumerate(columns) if len(set(numbers)) > 1]
    if len(named) == 1:
        return {columns[-1][0] if columns else 0: named[0].path}, True
    if _are_named_by_a_clock(named):
        moments = _join_digits([columns[place] for place in changing])
        return {moment: each.path for moment, each in zip(moments, named, strict=True)}, False
    for before, after in itertools.pairwise(named):
        if not changing or any(before.numbers[place] >= after.numbers[place] for place in changing):
            raise UserError(
                f"{folder}: the order of {before.path.name} and {after.path.name} is ambiguous; rename the frames "
                "with a single increasing number"
            )
    return {each.numbers[changing[0]]: each.path for each in named}, True


def _join_digits(columns: Sequence[Sequence[int]]) -> list[int]:
    """Concatenate the numbers of each row into one integer, zero-padding each column to its widest entry."""
    joined = [0] * len(columns[0])
    for column in columns:
        base = 10 ** len(str(max(column)))
        joined = [base * before + number for before, number in zip(joined, column, strict=True)]
    return joined


def _are_named_by_a_clock(named: Sequence[_Named]) -> bool:
    """Return whether the sorted images are named by strictly increasing dates and times."""
    moments = [found for each in named if (found := _MOMENT.search(each.path.stem))]
    if len(moments) < len(named) or len({found[0] for found in moments}) == 1:  # e.g. a recording's start time
        return False
    clock = [tuple(map(int, re.findall(r"\d+", found.string[found.start() :]))) for found in moments]
    return all(before < after for before, after in itertools.pairwise(clock))
