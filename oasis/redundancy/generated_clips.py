"""Generated clips of the two kinds on which a quantised model is weakest.

On smooth footage the original is almost exact, so the same rounding noise costs the most decibels. Drawn frames with
outlines and subtitles drive activations beyond the ranges that photographs reach.
"""

import functools
from dataclasses import replace

import numpy as np
import torch
import torch.nn.functional as F
from PIL import Image, ImageDraw, ImageFont

from oasis import video
from oasis.data import builtin
from oasis.redundancy.samples import Cropping, Frames, Sample, read_samples

SMOOTH_CLIPS = {
    "train": ("astronaut-zoom", "coffee-turn", "china-pan"),
    "test": ("chelsea-zoom", "flower-turn", "chelsea-over-flower"),
}
GRAIN = 1.3
"""Smooth clips are rendered at the LQ size, enlarged, and given this much sensor noise, in levels."""
SUBTITLES = {
    "train": ("Where are you going?", "We leave at 7:45!"),
    "test": ("I knew you'd come back.", "Hold on, Quinn... why?"),
}
MIN_SMOOTH_SIZE = 80, 104
"""Smaller crops are cut from this LQ size; a whole photograph in fewer pixels would not be smooth."""
_MARGIN = 8  # LQ pixels that downscaling uses up
_SUPERSAMPLING = 2


def smooth_samples(split: builtin.Split, cropping: Cropping) -> list[Sample]:
    """Return out-of-focus clips, on which networks for bicubic x4 input reach about 42 dB."""
    height, width = map(max, _size(cropping), MIN_SMOOTH_SIZE)
    size = height, width
    clips = {
        f"smooth-{name}": _smooth_clip(name, cropping.frames, size, cropping.scale) for name in SMOOTH_CLIPS[split]
    }
    return read_samples(None, clips, replace(cropping, is_calibration=False))


def drawn_samples(split: builtin.Split, cropping: Cropping) -> list[Sample]:
    """Return clips of moving shapes with flat colours, black outlines and a subtitle."""
    clips = {
        f"drawn-{split}-{number}": _drawn_clip(text, cropping.frames, _size(cropping), cropping.scale)
        for number, text in enumerate(SUBTITLES[split])
    }
    return read_samples(None, clips, replace(cropping, is_calibration=False))


def _size(cropping: Cropping) -> tuple[int, int]:
    return cropping.crop[0] + _MARGIN, cropping.crop[1] + _MARGIN


@functools.lru_cache(maxsize=6)
def _smooth_clip(name: str, frames: int, size: tuple[int, int], scale: int) -> Frames:
    height, width = (4 * round(side / 4) for side in size)
    sharp = builtin.render_clip(name, frames=frames, height=height, width=width, degraded=False).hr
    clip = F.interpolate(video.frames_to_tensor(sharp).float(), (scale * size[0], scale * size[1]), mode="bicubic")
    clip += GRAIN * torch.randn(clip[:, :1].shape, generator=torch.Generator().manual_seed(0))
    return clip.round().clamp(0, 255).to(torch.uint8)


def _drawn_clip(subtitle: str, frames: int, size: tuple[int, int], scale: int) -> Frames:
    random = np.random.default_rng(list(subtitle.encode()))
    pixel = scale * _SUPERSAMPLING  # canvas pixels per LQ pixel
    height, width = pixel * size[0], pixel * size[1]
    centres, speeds = random.random((12, 2)) * (width, height), random.uniform(-0.7, 0.7, (12, 2)) * pixel
    radii, colours = random.uniform(5, 18, 12) * pixel, random.integers(20, 250, (13, 3)).tolist()
    font = ImageFont.load_default(7 * pixel)
    clip = []
    for frame in range(frames):
        image = Image.new("RGB", (width, height), tuple(colours[-1]))
        draw = ImageDraw.Draw(image)
        for number, (x, y) in enumerate(centres + frame * speeds):
            circle, corners = (x, y, radii[number]), (3, 4, 24)[number % 3]
            draw.regular_polygon(circle, corners, 25 * number, tuple(colours[number]), "black", max(1, 3 * pixel // 4))
        position = width / 2, height - 12 * pixel
        draw.text(position, subtitle, "white", font, anchor="mm", stroke_width=pixel // 2, stroke_fill="black")
        clip.append(np.asarray(image.reduce(_SUPERSAMPLING)))
    return video.frames_to_tensor(np.stack(clip))
