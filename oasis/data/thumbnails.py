"""Recognise a frame under any name, and after scaling, compression or degradation, by the means of a few cells."""

import re
from collections.abc import Iterable

import numpy as np
from jaxtyping import Float, UInt8
from PIL import Image

_SIDE = 6
_PREFIX = f"{_SIDE}x{_SIDE}:"
_MIN_CONTRAST = 2.0
"""The standard deviation of the cells, in grey levels, below which a frame could be of any clip."""
_MAX_DISTANCE = 0.1
"""The largest root mean square difference between two versions of a frame, as a share of its contrast."""


def of_frame(frame: UInt8[np.ndarray, "h w 3"]) -> str:
    """Return the thumbnail of a frame: its mean luma in 6x6 cells, in hexadecimal digits."""
    luma = Image.fromarray(frame).convert("L")
    return _PREFIX + luma.resize((_SIDE, _SIDE), Image.Resampling.BOX).tobytes().hex()


def of_clip(frames: Iterable[UInt8[np.ndarray, "h w 3"]]) -> str:
    """Return the thumbnail of the first frame that is not flat, or else of the last."""
    for text in map(of_frame, frames):
        if _cells([text]).std() >= _MIN_CONTRAST:
            break
    return text


def any_match(some: Iterable[str], others: Iterable[str]) -> bool:
    """Return whether two collections of thumbnails have a frame in common."""
    first, second = _cells(some), _cells(others)
    contrast = first.std(axis=1, keepdims=True)
    distances = np.sqrt(np.square(first[:, None] - second).mean(axis=2))
    return bool(((distances <= _MAX_DISTANCE * contrast) & (contrast >= _MIN_CONTRAST)).any())


def _cells(texts: Iterable[str]) -> Float[np.ndarray, "thumbnails cells"]:
    digits = re.findall(rf"{_PREFIX}([0-9a-f]{{{2 * _SIDE**2}}})", " ".join(map(str, texts)))
    return np.frombuffer(bytes.fromhex("".join(digits)), np.uint8).reshape(-1, _SIDE**2).astype(float)
