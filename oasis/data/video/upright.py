"""Convert decoded frames to RGB in display orientation, applying the container's rotation and mirroring."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TypeAlias

import numpy as np
from av.video.frame import VideoFrame
from jaxtyping import UInt8, UInt16
from numpy import ndarray

from oasis.data.video import containers
from oasis.data.video.colour import frame_to_rgb
from oasis.errors import UserError, prefixed

Pixels: TypeAlias = UInt8[ndarray, "h w 3"] | UInt16[ndarray, "h w 3"]
"""A frame in RGB, 0..255, or 0..65535 if its samples have more than 8 bits."""


def upright_pixels(path: Path, number: int, frame: VideoFrame, top: int | None = None) -> Pixels:
    """Return the pixels of a decoded frame as players show them; path and number are for messages.

    `top`: the highest level, 255 or 65535; by default the one that the frame's samples need.
    """
    right, down_right, right_down, down = placement = containers.display_directions(frame)
    if sorted(map(abs, placement)) != [0, 0, 1, 1] or right * down == down_right * right_down:
        raise UserError(
            f"{path}: frame {number}: its display matrix is skewed, or rotates by an angle that is not a multiple of "
            "90 degrees; re-encode the video upright"
        )
    with prefixed(f"{path}: frame {number}"):
        pixels = frame_to_rgb(frame, top or top_level(sample_bits(frame)))
    if right:
        return np.ascontiguousarray(pixels[::down, ::right])
    return np.ascontiguousarray(pixels.swapaxes(0, 1)[::down_right, ::right_down])  # rows are shown as columns


def sample_bits(frame: VideoFrame) -> int:
    """Return the depth of a frame's samples, at least 8."""
    return max(8, frame.format.components[0].bits)  # 1 for black and white


def top_level(bits: int) -> int:
    """Return the highest level of `Pixels` for samples of this depth."""
    return 255 if bits == 8 else 65535


def turned_alike(path: Path, frames: Iterable[VideoFrame]) -> Iterator[VideoFrame]:
    """Yield the frames, raising UserError if their display rotation changes."""
    first = None
    for number, frame in enumerate(frames):
        placement = containers.display_directions(frame)
        first = first or placement
        if placement != first:
            raise UserError(
                f"{path}: frame {number} has a different rotation than the frames before it; re-encode the video "
                "upright"
            )
        yield frame


def turn_upright(path: Path, frames: Iterable[VideoFrame]) -> Iterator[Pixels]:
    """Yield decoded frames as players show them; `path` is for messages."""
    for number, frame in enumerate(turned_alike(path, frames)):
        yield upright_pixels(path, number, frame)
