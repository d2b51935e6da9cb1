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

    `is_counted`: the numbers count frames, so a gap means that some are missing; those of a clock only order them.
    """

    frames: dict[int, Path]
    others: list[Path]
    is_counted: bool = True

    @property
    def missing(self) -> str:
        """The numbers missing between frames, in words."""
        pairs = itertools.pairwise(self.frames) if self.is_counted else ()
        gaps = [(before + 1, after - 1) for before, after in pairs if after > before + 1]
        runs = [str(first) if first == last else f"{first} to {last}" for first, last in gaps]
        return ", ".join(runs if len(runs) <= 20 else [*runs[:20], "..."])


class _Named(NamedTuple):
    """An image, and the numbers in its name."""

    numbers: tuple[int, ...]
    path: Path


_Words: TypeAlias = tuple[str, ...]
"""What stands around the numbers of a name; the last word is its ending."""


def order_pictures(folder: Path, pictures: Sequence[Path]) -> FrameSequence:
    """Return the largest group of images whose names differ in numbers alone, in their order.

    One number counts them, or several that grow together, also from below zero; or they are a date and a time.
    ValueError if nothing orders them, or there are two such groups.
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
    """Take "-" before the last number for its sign where the same names also come without it; else it is a dash."""
    for words in [words for words in groups if len(words) > 2 and words[-3].endswith("-")]:
        unsigned = (*words[:-3], words[-3][:-1], *words[-2:])
        # Counting from below zero passes it.
        if any(each.numbers[-1] == 0 for each in groups.get(unsigned, ())):
            groups[unsigned] += [_Named((*numbers[:-1], -numbers[-1]), path) for numbers, path in groups.pop(words)]


def _join_other_endings(groups: dict[_Words, list[_Named]]) -> None:
    """Add to the largest group the images that are named like it but for their ending, if it lacks their numbers."""
    words, largest = max(groups.items(), key=lambda item: len(item[1]))
    lengths = {len(each.path.stem) for each in largest}
    for other in [other for other in groups if other != words and other[:-1] == words[:-1]]:
        is_new = {each.numbers for each in largest}.isdisjoint(each.numbers for each in groups[other])
        if len(largest) > 1 and is_new and any(len(each.path.stem) in lengths for each in groups[other]):
            largest += groups.pop(other)


def _number_frames(folder: Path, named: Sequence[_Named]) -> tuple[dict[int, Path], bool]:
    """Return images, which are sorted, by number, and whether these numbers count them."""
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
    """Return the numbers of every row written as one, each with as many digits as the largest of its column."""
    joined = [0] * len(columns[0])
    for column in columns:
        base = 10 ** len(str(max(column)))
        joined = [base * before + number for before, number in zip(joined, column, strict=True)]
    return joined


def _are_named_by_a_clock(named: Sequence[_Named]) -> bool:
    """Return whether sorted images have a date and a time in their names, which go on from the first to the last."""
    moments = [found for each in named if (found := _MOMENT.search(each.path.stem))]
    if len(moments) < len(named) or len({found[0] for found in moments}) == 1:  # as of a recording's start
        return False
    clock = [tuple(map(int, re.findall(r"\d+", found.string[found.start() :]))) for found in moments]
    return all(before < after for before, after in itertools.pairwise(clock))
