"""Find the blank frames of a clip. Their scores are extreme, so a sample must not leave them to chance."""

import contextlib
import itertools
from collections.abc import Sequence
from pathlib import Path

from oasis.benchmark.store.aggregate import FrameDraw
from oasis.data.video import folders, pixels
from oasis.data.video.source import frame_arrays
from oasis.score import sampled_metrics

MAX_BLANK_FRAMES = 8
"""A sample scores about so many of a clip's blank frames."""


def find_blank_frames(path: Path) -> list[int]:
    """Return the numbers of the frames that have one colour, apart from noise.

    Blank images make the smallest files, so a folder is searched by size, until a larger file is not blank.
    """
    with contextlib.suppress(OSError, ValueError):  # scoring reports an unreadable clip
        images = folders.images_of_clip(path)
        sizes = [image.stat().st_size for image in images]
        if len(set(sizes)) < 2:
            return [number for number, is_blank in enumerate(_are_blank(path)) if is_blank]
        by_size = sorted(range(len(sizes)), key=sizes.__getitem__)
        return sorted(itertools.takewhile(lambda number: all(_are_blank(images[number])), by_size))
    return []


def draw_frames(metric: str, length: int, blank: Sequence[int], *, size: int, seed: int, clip: str) -> FrameDraw:
    """Return some `blank` frames of a clip, and `size` random others.

    The others are sampled as a clip of their own, so that each is equally likely and the error bound holds.
    """
    if len(blank) == length:
        blank = ()
    frames = sampled_metrics.draw(metric, length - len(blank), size, seed, clip)
    if blank:
        others = sorted(set(range(length)).difference(blank))
        frames = [others[index] for index in frames]
    population = sampled_metrics.population(metric, length - len(blank))
    return FrameDraw(frames, population, blank[:: max(1, len(blank) // MAX_BLANK_FRAMES)], len(blank))


def _are_blank(path: Path) -> list[bool]:
    return list(map(pixels.is_blank, frame_arrays(path)))
