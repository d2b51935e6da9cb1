"""Read clips as PyTorch tensors."""

import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path

import torch
from jaxtyping import UInt8
from torch import Tensor

from oasis.data.video.colour import Colour
from oasis.data.video.source import clip_info, frame_arrays
from oasis.data.video.tensors import frames_to_tensor


@dataclass(frozen=True, kw_only=True)
class Clip:
    """A clip in memory, RGB 0..255."""

    frames: UInt8[Tensor, "t 3 h w"]
    fps: Fraction
    colour: Colour


def frame_tensors(path: Path | str) -> Iterator[UInt8[Tensor, "3 h w"]]:
    """Yield the frames of a clip as tensors; otherwise like `frame_arrays`."""
    return map(frames_to_tensor, frame_arrays(path))


def read_clip(path: Path | str, frames: int | None = None) -> Clip:
    """Read a clip, or its first `frames`, into memory; errors as in `frame_arrays`, as far as it is read."""
    properties = clip_info(path, frames=frames)
    pixels = torch.stack(list(itertools.islice(frame_tensors(path), frames)))
    return Clip(frames=pixels, fps=properties.fps, colour=properties.colour)
