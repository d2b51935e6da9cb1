"""Pair clips, and the frames of two clips, by name, tolerating timestamps in names and gaps in numbering."""

import itertools
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from oasis import video
from oasis.video import folders

BY_NAME = "paired by the numbers in their names"


class PairedFrames(NamedTuple):
    """Masks of the frames that have a counterpart, for an output and for its reference."""

    output: tuple[bool, ...]
    other: tuple[bool, ...]

    @property
    def consecutive(self) -> bool:
        """Whether the frames with a partner are consecutive."""
        return len([paired for paired, _ in itertools.groupby(self.other) if paired]) == 1

    def __str__(self) -> str:
        return f"{sum(self.other)} of {len(self.other)} frames, {BY_NAME}"


def pair_frames_by_name(output: Path, other: Path) -> list[PairedFrames]:
    """Return the candidate pairings by frame number, or none if there are no gaps and frames pair in order.

    One clip may count from 0 and the other from 1. The offset that pairs the most frames wins; ties are all returned,
    for the alignment check to decide.
    """
    output_files, other_files = _numbered_files(output), _numbered_files(other)
    steps = _steps(output_files), _steps(other_files)
    evenly_spaced = max(map(len, steps)) < 2
    if evenly_spaced and steps[0] == steps[1]:
        return []
    one = list(output_files or range(video.count_frames(output)))
    two = list(other_files or range(video.count_frames(other)))
    if evenly_spaced and len(one) == len(two):
        return []
    if output_files and len(one) == 1:  # a single name does not show which of its numbers counts frames
        one = _numbers_by_same_name(output_files, other_files or {})
    return _best_pairings(one, two)


def _numbered_files(clip: Path) -> Mapping[int, Path] | None:
    """Return the frames of a folder by the numbers in their names; None for a video."""
    return folders.find_frame_sequence(clip).frames if clip.is_dir() else None


def _steps(files: Mapping[int, Path] | None) -> set[int]:
    """Return the distinct differences between consecutive frame numbers."""
    return {1} if files is None else {after - before for before, after in itertools.pairwise(files)}


def _numbers_by_same_name(files: Mapping[int, Path], others: Mapping[int, Path]) -> list[int]:
    """Return for each file the frame number of its namesake in `others`, or a number that never pairs."""
    number_by_stem = {path.stem: number for number, path in others.items()}
    return [number_by_stem.get(path.stem, -2) for path in files.values()]


def _best_pairings(one: Sequence[int], two: Sequence[int]) -> list[PairedFrames]:
    """Return the pairings of numbers, as they are or off by one, that pair the most."""
    shifts = (0,) if one[0] == two[0] == 0 else (0, 1, -1)
    pairings = [PairedFrames(tuple(n + by in two for n in one), tuple(n - by in one for n in two)) for by in shifts]
    max_pairs = max(sum(pairing.output) for pairing in pairings)
    return [pairing for pairing in pairings if max_pairs and sum(pairing.output) == max_pairs]


_TIMESTAMP = re.compile(
    r"(?<!\d)(19|20)\d\d([-_.]?)[01]\d\2[0-3]\d"
    r"(?:[-_ T.]*[0-2]\d([-_:.h]?)[0-5]\d(?:[-_:.m]?[0-5]\ds?)?(?:[-_.]\d{3,6})?)?(?!\d)"
)
"""A date, possibly with a time: 20250227_123552, 2025-02-27T12:35:52."""


def pair_clips_by_name(names: Collection[str], others: Collection[str]) -> dict[str, str]:
    """Map the clips of one run to the equivalently named clips of another; empty if the names are inconclusive.

    Generated videos are often named by the prompt plus a part that varies between runs: a time, a counter, a random ID
    or the seed. The rest of the name must be unique within a run.
    """
    in_both_runs = set(_words(" ".join(names))) & set(_words(" ".join(others)))

    def common_parts(name: str) -> tuple[str, ...]:
        return tuple(word for word in _words(name) if word in in_both_runs)

    for key_of in (_without_time, _without_time_and_id, common_parts, _without_numbers):
        if pairs := _pair_by_key(names, others, key_of):
            return pairs
    return {}


def _pair_by_key(
    names: Collection[str], others: Collection[str], key_of: Callable[[str], tuple[str, ...]]
) -> dict[str, str]:
    """Pair names with equal keys; empty unless keys are unique within each run and one run is fully paired."""
    one = {key_of(name): name for name in names}
    two = {key_of(name): name for name in others}
    shared = (one.keys() & two.keys()) - {()}
    if len(one) < len(names) or len(two) < len(others) or len(shared) < min(len(one), len(two)):
        return {}
    return {one[key]: two[key] for key in shared}


def _without_time(name: str) -> tuple[str, ...]:
    return _words(_TIMESTAMP.sub(" ", name))


def _without_time_and_id(name: str) -> tuple[str, ...]:
    return tuple(word for word in _without_time(name) if not re.fullmatch(r"[0-9a-f]{6,}", word))


def _without_numbers(name: str) -> tuple[str, ...]:
    return tuple(word for word in _words(name) if not word.isdecimal())


def _words(name: str) -> tuple[str, ...]:
    return tuple(re.findall(r"[^\W_]+", name.lower()))
