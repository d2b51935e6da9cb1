"""Generated clips of the kinds on which a quantised model is weakest.

On smooth footage the original is almost exact, so the same rounding noise costs the most decibels. Drawings, titles and
flashes drive activations beyond the ranges that photographs reach. The drawn clips that verify share no generator and
no font with those that calibrate.
"""

import functools
import math
from dataclasses import replace

import numpy as np
import torch
from PIL import Image, ImageDraw, ImageFilter, ImageFont, ImageOps

from oasis.data import builtin
from oasis.data.video.tensors import frames_to_tensor
from oasis.redundancy.inputs.samples import Cropping, Frames, Sample, read_samples

SMOOTH_CLIPS = {
    "train": ("astronaut-zoom", "coffee-turn", "china-pan"),
    "test": ("chelsea-zoom", "flower-turn", "chelsea-over-flower"),
}
DEFOCUS, GRAIN = 0.4, 1.3
"""Smooth clips get a Gaussian blur of so many LQ pixels, and this much sensor noise, in levels."""
FRAME_STEP = 2
"""They take every second frame of a built-in clip, which hardly moves at their size."""
SUBTITLES = ("Where are you going?", "We leave at 7:45!")
CARD_PIXELS, MAX_CARDS = 48 * 48, 2
"""Small crops get several test cards of each kind, which together have about this many LQ pixels."""
_BARS = ("red", "blue", "lime", "yellow", "cyan", "magenta")
_CARDS = (("black",), ("white",)), (("white",), ("black",)), (_BARS, ("black", "white")), (_BARS, _BARS)
"""The colours of the background and of the letters, for each kind of test card."""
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
    """Return moving shapes with subtitles to calibrate on, or a cel and a screen with a title to test on."""
    size, scale = _size(cropping), cropping.scale
    if split == "train":
        drawn = [_shapes_clip(text, cropping.frames, size, scale) for text in SUBTITLES]
    else:
        drawn = [_panned(draw(size, scale), cropping.frames) for draw in (_cel, _screen)]
    clips = {f"drawn-{split}-{number}": clip for number, clip in enumerate(drawn)}
    return read_samples(None, clips, replace(cropping, is_calibration=False))


def extreme_samples(cropping: Cropping) -> list[Sample]:
    """Return a white flash, and test cards with letters of many sizes on black, on white and on saturated colours."""
    size, scale = _size(cropping), cropping.scale
    flash = torch.zeros(cropping.frames, 3, scale * size[0], scale * size[1], dtype=torch.uint8)
    flash[0] = 255
    count = len(_CARDS) * min(MAX_CARDS, math.ceil(CARD_PIXELS / math.prod(cropping.crop)))
    cards = {f"card-{number}": _panned(_test_card(number, size, scale), cropping.frames) for number in range(count)}
    return read_samples(None, {"flash": flash, **cards}, replace(cropping, is_calibration=False, max_clips=count + 1))


def _size(cropping: Cropping) -> tuple[int, int]:
    return cropping.crop[0] + _MARGIN, cropping.crop[1] + _MARGIN


@functools.lru_cache(maxsize=6)
def _smooth_clip(name: str, frames: int, size: tuple[int, int], scale: int) -> Frames:
    height, width = (4 * math.ceil(scale * side / 4) for side in size)
    length = FRAME_STEP * (frames - 1) + 1
    sharp = builtin.render_clip(name, frames=length, height=height, width=width, degraded=False).hr[::FRAME_STEP]
    blur = ImageFilter.GaussianBlur(DEFOCUS * scale)
    clip = frames_to_tensor(np.stack([np.asarray(Image.fromarray(frame).filter(blur)) for frame in sharp])).float()
    clip += GRAIN * torch.randn(clip[:, :1].shape, generator=torch.Generator().manual_seed(0))
    return clip.round().clamp(0, 255).to(torch.uint8)


def _shapes_clip(subtitle: str, frames: int, size: tuple[int, int], scale: int) -> Frames:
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
    return frames_to_tensor(np.stack(clip))


def _test_card(number: int, size: tuple[int, int], scale: int) -> Image.Image:
    random, (height, width) = np.random.default_rng(number), (scale * side for side in size)
    backgrounds, inks = _CARDS[number % len(_CARDS)]
    image = Image.new("RGB", (width, height))
    draw, top = ImageDraw.Draw(image), 0.0
    for index, colour in enumerate(random.permutation(backgrounds)):
        draw.rectangle((index % 3 * width / 3, index // 3 * height / 2, width, height), str(colour))
    while top < height:
        points = scale * 2 ** random.uniform(2, 4)
        letters = "".join(map(chr, random.integers(ord("0"), ord("z") + 1, size[1])))
        position = -random.random() * points, top - points / 4
        boldness = int(random.choice([0, 0, round(points / 25)]))
        draw.text(position, letters, str(random.choice(inks)), ImageFont.load_default(points), stroke_width=boldness)
        top += points * random.uniform(0.9, 1.4)
    return image


def _cel(size: tuple[int, int], scale: int) -> Image.Image:
    """Return a held-out photograph in a few flat colours, with ink where they meet, and a subtitle."""
    photo = builtin.render_clip("chelsea-over-flower", frames=1, height=192, width=256, degraded=False).hr[0]
    canvas = _SUPERSAMPLING * scale * size[1], _SUPERSAMPLING * scale * size[0]
    regions = Image.fromarray(photo).filter(ImageFilter.GaussianBlur(3)).resize(canvas).quantize(8)
    labels = Image.fromarray(np.asarray(regions))
    ink = labels.filter(ImageFilter.FIND_EDGES).filter(ImageFilter.MaxFilter(3)).point([0] + [255] * 255)
    image = ImageOps.autocontrast(regions.convert("RGB"))
    image.paste("black", mask=ink)
    _write(image, "Hold on, Quinn... why?", "yellow", (0.15, 0.72, 0.85, 0.85))
    return image.reduce(_SUPERSAMPLING)


def _screen(size: tuple[int, int], scale: int) -> Image.Image:
    """Return a white title on black, above a window with a coloured bar and small text."""
    image = Image.new("RGB", (_SUPERSAMPLING * scale * size[1], _SUPERSAMPLING * scale * size[0]))
    _write(image, "Part IV", "white", (0.1, 0.12, 0.9, 0.42))
    for colour, top in (("royalblue", 0.5), ("white", 0.58)):
        image.paste(colour, (image.width // 8, round(top * image.height), image.width, image.height))
    _write(image, "File  Edit  View  Help\n12 items, 3.4 GB free\nnotes.txt  09:41", "black", (0.16, 0.6, 0.9, 0.9))
    return image.reduce(_SUPERSAMPLING)


def _write(image: Image.Image, text: str, colour: str, box: tuple[float, float, float, float]) -> None:
    """Fill a box, in shares of the image, with text in Pillow's bitmap font, enlarged to smooth outlines."""
    letters = Image.new("L", (8 * len(text), 48))
    ImageDraw.Draw(letters).text((1, 1), text, 255, ImageFont.load_default_imagefont(), spacing=0)
    left, top, right, bottom = (round(share * side) for share, side in zip(box, 2 * image.size, strict=True))
    mask = letters.crop(letters.getbbox()).resize((right - left, bottom - top), Image.Resampling.BICUBIC)
    mask = mask.filter(ImageFilter.GaussianBlur(mask.height / (text.count("\n") + 1) / 20))
    image.paste(colour, (left, top), mask.point([255 if level > 100 else 0 for level in range(256)]))


def _panned(image: Image.Image, frames: int) -> Frames:
    return frames_to_tensor(np.stack([np.roll(np.asarray(image), frame, axis=1) for frame in range(frames)]))
