"""Input files for the examples of docs/upscaling.md."""

from pathlib import Path

import torch
from user_files import frames

from oasis.data.video.target import write_clip


def larger_film(path: Path) -> None:
    """Write what another upscaler made of video.mp4."""
    larger = torch.nn.functional.interpolate(frames(9, 24, 32).float(), scale_factor=4, mode="bilinear")
    write_clip(path, larger.round().to(torch.uint8), 25)


FILES = {"theirs.mp4": larger_film}
