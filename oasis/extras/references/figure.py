"""Draw what changed: for each prompt, a reference, the new video, and the difference above the noise level."""

import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
from jaxtyping import Float, UInt8
from numpy import ndarray
from PIL import Image, ImageDraw, ImageFont
from PIL.PngImagePlugin import PngInfo

from oasis.core import files
from oasis.extras.references.localisation import ChangeLocation
from oasis.extras.references.runs import SKETCH, read_content
from oasis.extras.references.sketch import Sketch

HEIGHT, WIDEST = 240, 640
"""Size of a frame in the image."""
MAX_PROMPTS = 12
"""Maximum number of prompts in the image."""
_SOFTWARE = "OASIS, oasis verify --references"
"""The PNG Software tag that identifies images written here."""
_GAP, _LINE, _TEXT = 6, 22, 14
_HOT = np.array([255, 70, 0], np.float32)


class Row(NamedTuple):
    """A changed prompt, with the path (None if in memory) and sketch of a reference and of the new video."""

    prompt: str
    location: ChangeLocation
    reference: tuple[Path | None, Sketch]
    new: tuple[Path | None, Sketch]


def write_figure(path: Path, rows: Sequence[Row]) -> None:
    """Write a PNG of up to `MAX_PROMPTS` changed prompts. Raises `UserError` if `path` is an unrelated file."""
    strips = [_draw_row(row) for row in rows[:MAX_PROMPTS]]
    width = max(strip.width for strip in strips)
    sheet = Image.new("RGB", (width, sum(strip.height for strip in strips)), "white")
    for strip, top in zip(strips, itertools.accumulate((strip.height for strip in strips), initial=0), strict=False):
        sheet.paste(strip, (0, top))
    files.check_overwrite([path], may_replace=_is_ours)
    path.parent.mkdir(parents=True, exist_ok=True)
    note = PngInfo()
    note.add_text("Software", _SOFTWARE)
    with files.replacing_file(path) as temporary:
        sheet.save(temporary, format="PNG", pnginfo=note)


def _is_ours(path: Path) -> bool:
    try:
        with Image.open(path) as image:
            return image.info.get("Software") == _SOFTWARE
    except (OSError, ValueError, SyntaxError):
        return False


def _draw_row(row: Row) -> Image.Image:
    number = row.location.first
    reference, new = (_read_frame(*run, number) for run in (row.reference, row.new))
    frames = [reference, new, _mark(new, row.location.beyond)]
    font = ImageFont.load_default(_TEXT)
    size = frames[0].size
    strip = Image.new("RGB", (3 * size[0] + 2 * _GAP, size[1] + _LINE + _GAP), "white")
    draw = ImageDraw.Draw(strip)
    name = "".join(letter if letter.isprintable() else "?" for letter in row.prompt)[-60:]
    labels = f"{name}, frame {number}: reference", "new", "difference beyond the noise"
    for index, (frame, text) in enumerate(zip(frames, labels, strict=True)):
        left = index * (size[0] + _GAP)
        strip.paste(frame.resize(size), (left, _LINE))
        while len(text) > 3 and draw.textlength(text, font=font) > size[0]:
            text = text[1:]  # the end of the label is more informative
        draw.text((left, 2), text, fill="black", font=font)
    return strip


def _read_frame(path: Path | None, sketch: Sketch, number: int) -> Image.Image:
    """Return a frame at display size, falling back to the sketch's thumbnail if the frame is unavailable."""
    number = min(number, sketch.shape[0] - 1)
    if path is not None and not sketch.latent and not path.name.endswith(SKETCH):
        pixels = next(itertools.islice(read_content(path, like=sketch).frames, number, None))
    else:
        nearest = int(np.abs(np.array(sketch.numbers) - number).argmin())
        pixels = np.dstack([layer.pictures[nearest] for layer in (sketch, sketch.opacity) if layer])
    _, height, width, _ = sketch.shape
    scale = min(HEIGHT / height, WIDEST / width)
    size = max(1, round(width * scale)), max(1, round(height * scale))
    return Image.fromarray(_as_rgb(pixels, sketch.latent)).resize(size, Image.Resampling.BICUBIC)


def _as_rgb(pixels: Float[ndarray, "h w c"] | UInt8[ndarray, "h w c"], latent: bool) -> UInt8[ndarray, "h w 3"]:
    """Convert pixels to RGB; latents are shown as their channel mean, stretched to the full range.

    Transparent pixels are composited over a chequerboard.
    """
    if latent:
        grey = pixels.astype(np.float32).mean(axis=2, keepdims=True)
        pixels = (grey - grey.min()) * (255 / max(float(np.ptp(grey)), 1e-6))
    elif pixels.shape[2] == 4:
        rows, columns = np.indices(pixels.shape[:2]) // max(len(pixels) // 16, 1)
        board = np.where((rows + columns) % 2, 200, 255)[..., None]
        opacity = pixels[..., 3:] / 255
        pixels = opacity * pixels[..., :3] + (1 - opacity) * board
    rgb = np.clip(np.round(pixels.astype(np.float32)), 0, 255).astype(np.uint8)
    return np.ascontiguousarray(np.broadcast_to(rgb, (*rgb.shape[:2], 3)))


def _mark(frame: Image.Image, beyond: Float[ndarray, "rows columns"]) -> Image.Image:
    """Return a frame in faint grey, with what differs beyond the noise in orange."""
    heat = Image.fromarray((beyond * 255).astype(np.uint8)).resize(frame.size, Image.Resampling.BILINEAR)
    strength = np.asarray(heat, np.float32)[..., None] / 255
    grey = np.asarray(frame.convert("L"), np.float32)[..., None] * 0.5 + 110
    return Image.fromarray(np.clip(grey * (1 - strength) + _HOT * strength, 0, 255).astype(np.uint8))
