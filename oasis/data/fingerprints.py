"""Perceptual fingerprints, which distinguish a published clip from another video with the same name."""

from pathlib import Path
from typing import Literal

import numpy as np
from numpy.typing import NDArray
from PIL import Image

from oasis.data.cards.dataset import FrameSize
from oasis.data.degrade.recipes import SCALE
from oasis.data.video import folders
from oasis.data.video.source import frame_arrays

Verdict = Literal["same", "different", "unknown"]
_GRID = 16
# Shares of differing bits. On 15 clips of Vid4, REDS4 and VideoLQ, downscaled and H.264 copies differ by at most 0.05,
# copies that start two frames later by at most 0.29, and different videos by at least 0.41.
_SAME_BELOW, _DIFFERENT_ABOVE = 0.15, 0.35


def fingerprint(clip: Path) -> str:
    """Compute the fingerprint of a clip, as dataset cards store it.

    Args:
        clip: A video or a folder of frames.

    Returns:
        The frame size and a 256-bit difference hash of the first frame, such as "1280x720 17490b...".

    Raises:
        ValueError: If the clip cannot be decoded.
    """
    return of_frame(next(frame_arrays(clip)))


def of_frame(frame: NDArray[np.uint8]) -> str:
    """Return the fingerprint of a clip that begins with this frame."""
    size, bits = _size_and_bits(frame)
    return f"{size} {np.packbits(bits).tobytes().hex()}"


def compare(clip: Path, expected: str) -> Verdict:
    """Compare a clip with the fingerprint of a published clip.

    Args:
        clip: A video or a folder of frames.
        expected: A result of `fingerprint`.

    Returns:
        "different" only for a clip of the published size, or a quarter of it. At other sizes the clip may be a crop,
        which a fingerprint cannot recognise, so a mismatch is "unknown". So is a blank first frame, or a later frame
        with which a folder begins.

    Raises:
        ValueError: If the clip cannot be decoded.
    """
    size, bits = _size_and_bits(next(frame_arrays(clip)))
    distance = np.mean(bits != np.unpackbits(np.frombuffer(bytes.fromhex(expected.split()[1]), np.uint8)))
    if distance < _SAME_BELOW:
        return "same"
    has_published_size = expected.split()[0] in (str(size), f"{SCALE * size.width}x{SCALE * size.height}")
    begins_later = clip.is_dir() and min(folders.find_frame_sequence(clip).frames) > 1
    is_comparable = has_published_size and bits.any() and not begins_later
    return "different" if distance > _DIFFERENT_ABOVE and is_comparable else "unknown"


def show_same_scene(one: Path, other: Path) -> bool:
    """Return whether two clips begin with the same picture, at any size and quality; False if one is unreadable."""
    try:
        first, second = (_size_and_bits(next(frame_arrays(clip)))[1] for clip in (one, other))
    except (ValueError, OSError):
        return False
    return bool(np.mean(first != second) <= _DIFFERENT_ABOVE)


def _size_and_bits(frame: NDArray[np.uint8]) -> tuple[FrameSize, NDArray[np.bool_]]:
    image = Image.fromarray(frame)
    grey = np.asarray(image.convert("F").resize((_GRID + 1, _GRID), Image.Resampling.BOX))
    return FrameSize(*image.size), (grey[:, 1:] > grey[:, :-1]).ravel()
