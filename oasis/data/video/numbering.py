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


class _NumberedImage(NamedTuple):
    """An image, and the numbers in its name."""

    numbers: tuple[int, ...]
    path: Path


_Texts: TypeAlias = tuple[str, ...]
"""The text around the numbers in a file name; the last element is the suffix."""


def order_images(folder: Path, images: Sequence[Path]) -> FrameSequence:
    """Return the largest group of images whose names differ only in numbers, in frame order.

    The order comes from one counter, several that increase together (possibly from below zero), or a date and time.
    Raises UserError if the order is ambiguous or there are two such groups.
    """
    groups: dict[_Texts, list[_NumberedImage]] = defaultdict(list)
    for path in images:
        parts = re.split(r"(\d+)", path.stem)
        groups[(*parts[::2], path.suffix.lower())].append(_NumberedImage(tuple(map(int, parts[1::2])), path))
    _join_negative_numbers(groups)
    _join_other_endings(groups)
    largest, *others = sorted(groups.values(), key=len, reverse=True)
    if others and (len(largest) == 1 or len(others[0]) > 1):
        names = f"{largest[0].path.name} and {others[0][0].path.name}"
        raise UserError(
            f"{folder}: {names} are not numbered as one sequence; keep only the frames of one clip in the folder"
        )
    frames, is_counted = _number_frames(folder, sorted(largest))
    return FrameSequence(frames, [image.path for group in others for image in group], is_counted)


def _join_negative_numbers(groups: dict[_Texts, list[_NumberedImage]]) -> None:
    """Treat "-" before the last number as a minus sign if the same names also occur without it."""
    for texts in [texts for texts in groups if len(texts) > 2 and texts[-3].endswith("-")]:
        unsigned = (*texts[:-3], texts[-3][:-1], *texts[-2:])
        # A sequence that starts below zero must include 0.
        if any(image.numbers[-1] == 0 for image in groups.get(unsigned, ())):
            groups[unsigned] += [
                _NumberedImage((*numbers[:-1], -numbers[-1]), path) for numbers, path in groups.pop(texts)
            ]


def _join_other_endings(groups: dict[_Texts, list[_NumberedImage]]) -> None:
    """Merge into the largest group the images that differ only in suffix and have numbers that it lacks."""
    texts, largest = max(groups.items(), key=lambda item: len(item[1]))
    lengths = {len(image.path.stem) for image in largest}
    for other in [other for other in groups if other != texts and other[:-1] == texts[:-1]]:
        is_new = {image.numbers for image in largest}.isdisjoint(image.numbers for image in groups[other])
        if len(largest) > 1 and is_new and any(len(image.path.stem) in lengths for image in groups[other]):
            largest += groups.pop(other)


def _number_frames(folder: Path, images: Sequence[_NumberedImage]) -> tuple[dict[int, Path], bool]:
    """Map frame numbers to the sorted images, and return whether the numbers are indices rather than timestamps."""
    columns = list(zip(*(image.numbers for image in images), strict=True))
    changing = [column for column, numbers in enumerate(columns) if len(set(numbers)) > 1]
    if len(images) == 1:
        return {columns[-1][0] if columns else 0: images[0].path}, True
    if _are_timestamped(images):
        moments = _join_digits([columns[column] for column in changing])
        return {moment: image.path for moment, image in zip(moments, images, strict=True)}, False
    for before, after in itertools.pairwise(images):
        if not changing or any(before.numbers[column] >= after.numbers[column] for column in changing):
            raise UserError(
                f"{folder}: the order of {before.path.name} and {after.path.name} is ambiguous; rename the frames "
                "with a single increasing number"
            )
    return {image.numbers[changing[0]]: image.path for image in images}, True


def _join_digits(columns: Sequence[Sequence[int]]) -> list[int]:
    """Concatenate the numbers of each row into one integer, zero-padding each column to its widest entry."""
    joined = [0] * len(columns[0])
    for column in columns:
        base = 10 ** len(str(max(column)))
        joined = [base * before + number for before, number in zip(joined, column, strict=True)]
    return joined


def _are_timestamped(images: Sequence[_NumberedImage]) -> bool:
    """Return whether the sorted images are named by strictly increasing dates and times."""
    moments = [match for image in images if (match := _MOMENT.search(image.path.stem))]
    if len(moments) < len(images) or len({match[0] for match in moments}) == 1:  # e.g. a recording's start time
        return False
    clock = [tuple(map(int, re.findall(r"\d+", match.string[match.start() :]))) for match in moments]
    return all(before < after for before, after in itertools.pairwise(clock))
