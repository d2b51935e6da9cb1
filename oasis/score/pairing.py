"""Pair clips, and the frames of two clips, by name, tolerating timestamps in names and gaps in numbering."""

import contextlib
import itertools
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
from PIL import Image

from oasis.data.pairs import words_of
from oasis.data.video import folders
from oasis.data.video.source import count_frames, frame_arrays

BY_NAME = "paired by the numbers in their names"
_CLEARLY_LESS = 0.8


class PairedFrames(NamedTuple):
    """Masks of the frames that have a counterpart, for an output and for its reference."""

    output: tuple[bool, ...]
    other: tuple[bool, ...]

    @property
    def consecutive(self) -> bool:
        """Whether the frames with a partner are next to each other in the reference."""
        return len([paired for paired, _ in itertools.groupby(self.other) if paired]) == 1

    def __str__(self) -> str:
        return f"{sum(self.other)} of {len(self.other)} frames, {BY_NAME}"


def frame_numbers(*clips: Path | None) -> tuple[int, ...]:
    """Return the numbers of the frames of the first clip that lacks some, counted from 0; () if none lacks any.

    Only the file names in a folder can show that frames are missing. The first file is frame 0, unless the files
    before it seem to be missing too, as in 10, 20, 30.
    """
    for folder in (clip for clip in clips if clip and clip.is_dir()):
        with contextlib.suppress(ValueError, OSError):  # reported when the clip is read
            sequence = folders.find_frame_sequence(folder)
            if sequence.missing:
                first = min(sequence.frames)
                origin = 0 if 1 < first <= max(_steps(sequence.frames)) + 1 else first
                return tuple(number - origin for number in sequence.frames)
    return ()


def pair_frames_by_name(output: Path, other: Path) -> list[PairedFrames | None]:
    """Return the candidate pairings of two clips in the order to try, or none if frames can pair only in order.

    None stands for the pairing in order. One clip may count from 0 and the other from 1. The offset that pairs the most
    frames wins; ties are all returned, for the alignment check to decide.
    """
    output_files, other_files = _numbered_files(output), _numbered_files(other)
    steps = _steps(output_files), _steps(other_files)
    starts = [min(files or [0]) for files in (output_files, other_files)]
    if steps == ({1}, {1}) and abs(starts[0] - starts[1]) <= 1:  # a shorter clip is cut off, not a selection
        return []
    one = list(output_files or range(count_frames(output)))
    two = list(other_files or range(count_frames(other)))
    evenly_spaced = max(map(len, steps)) < 2
    if evenly_spaced and len(one) == len(two):
        return []
    if output_files and len(one) == 1:  # a single name does not show which of its numbers counts frames
        one = _numbers_by_same_name(output_files, other_files or {})
    is_renumbered = len(one) == len(two) and {1} in steps  # as a video that was made of the other clip's frames
    by_name = _best_pairings(one, two)
    return [None, *by_name] if is_renumbered or (evenly_spaced and steps[0] == steps[1]) else [*by_name]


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


def closest_first(output: Path, other: Path, pairings: Sequence[PairedFrames | None]) -> Sequence[PairedFrames | None]:
    """Move the pairing to the front whose frames are clearly the most alike, if the numbers allow several.

    The alignment check alone may accept a pairing that is off by one frame, if the camera stands still.
    """
    if len(pairings) < 2 or None in pairings:
        return pairings
    errors = {paired: _difference(output, other, paired) for paired in pairings if paired}
    by_error: list[PairedFrames] = sorted(errors, key=errors.__getitem__)
    first_error, *_ = errors.values()
    return by_error if errors[by_error[0]] < _CLEARLY_LESS * first_error else pairings


def _difference(output: Path, other: Path, paired: PairedFrames) -> float:
    """Return the mean squared difference of the first three pairs of frames, at the smaller of their sizes."""
    clips = frame_arrays(output, mask=paired.output), frame_arrays(other, mask=paired.other)
    errors = []
    for frames in itertools.islice(zip(*clips, strict=False), 3):
        images = [Image.fromarray(frame).convert("F") for frame in frames]
        size = min(image.size for image in images)
        one, two = (np.asarray(image.resize(size, Image.Resampling.BICUBIC)) for image in images)
        errors.append(np.square(one - two).mean())
    return float(np.mean(errors))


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
    in_both_runs = set(words_of(" ".join(names))) & set(words_of(" ".join(others)))

    def common_parts(name: str) -> tuple[str, ...]:
        return tuple(word for word in words_of(name) if word in in_both_runs)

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
    return tuple(words_of(_TIMESTAMP.sub(" ", name)))


def _without_time_and_id(name: str) -> tuple[str, ...]:
    return tuple(word for word in _without_time(name) if not re.fullmatch(r"[0-9a-f]{6,}", word))


def _without_numbers(name: str) -> tuple[str, ...]:
    return tuple(word for word in words_of(name) if not word.isdecimal())
