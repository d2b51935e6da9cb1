"""Choose the frames and clips of a sample. `oasis.score.sampling_error` bounds the error of its mean.

Random numbers come from SHA-256, so a seed gives the same sample on every machine and with every library version.
"""

import hashlib
import itertools
from collections.abc import Iterable, Iterator


def frame_order(frames: int, seed: int, clip: str) -> list[int]:
    """Return a permutation of a clip's frames whose first N entries are the sample of size N.

    The sample is spread evenly over the clip's halves, over their halves, and so on. Each part draws independently,
    so the sample cannot lock onto a period. Every frame is equally likely at every position, so the plain mean of
    a sample is unbiased.

    Args:
        frames: Number of frames in the clip.
        seed: Seed of the sample.
        clip: Name of the clip. Clips with different names draw independently.
    """
    draws = (_random_integer("frames", seed, clip, count) for count in itertools.count())
    return _interleave_halves(list(range(frames)), draws)


def sample_pairs(frames: int, size: int, seed: int, clip: str) -> list[int]:
    """Return the frames at which `size` pairs start: `frame_order` without the last frame, which starts none."""
    return [frame for frame in frame_order(frames, seed, clip) if frame != frames - 1][:size]


def clip_order(names: Iterable[str], seed: int) -> list[str]:
    """Return clip names in a random order that does not depend on the given one."""
    return sorted(names, key=lambda name: _random_integer("clips", seed, name))


def _interleave_halves(frames: list[int], draws: Iterator[int]) -> list[int]:
    if len(frames) < 2:
        return frames
    if len(frames) % 2:  # unequal halves would favour the frames of the shorter one
        last = frames[next(draws) % len(frames)]
        return [*_interleave_halves([frame for frame in frames if frame != last], draws), last]
    middle = len(frames) // 2
    early = _interleave_halves(frames[:middle], draws)
    late = _interleave_halves(frames[middle:], draws)
    order: list[int] = []
    for pair in zip(early, late, strict=True):
        order += reversed(pair) if next(draws) % 2 else pair
    return order


def _random_integer(*key: int | str) -> int:
    text = "\0".join(map(str, key))
    return int.from_bytes(hashlib.sha256(text.encode(errors="surrogateescape")).digest()[:8], "big")
