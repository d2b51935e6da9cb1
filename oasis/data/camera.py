"""Smooth, slightly shaking camera paths over photographs: position, scale and angle of each frame."""

import math
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

Array = NDArray[np.float64]
BORDER = 1.0  # margin of the photograph, in pixels, that no frame shows


class CameraPath(NamedTuple):
    """One similarity transform per frame, each field float64 "t".

    Frame pixel p shows photograph position (x, y) + scale * R(angle) (p - middle of the frame); angles in radians,
    scale in pixels of the photograph per pixel of the frame.
    """

    x: Array
    y: Array
    scale: Array
    angle: Array

    def to_photo(self, t: int, px: Array, py: Array) -> tuple[Array, Array]:
        """Return the positions in the photograph at offsets (px, py) from the middle of frame `t`."""
        cos, sin = self._cos_and_sin(t, self.scale[t])
        return self.x[t] + cos * px - sin * py, self.y[t] + sin * px + cos * py

    def to_frame(self, t: int, x: Array, y: Array) -> tuple[Array, Array]:
        """Return the offsets from the middle of frame `t` at which positions (x, y) of the photograph appear."""
        cos, sin = self._cos_and_sin(t, 1 / self.scale[t])
        dx, dy = x - self.x[t], y - self.y[t]
        return cos * dx + sin * dy, cos * dy - sin * dx

    def _cos_and_sin(self, t: int, scale: float) -> tuple[float, float]:
        return scale * math.cos(self.angle[t]), scale * math.sin(self.angle[t])


class PhotoObject(NamedTuple):
    """An object in a photograph: middle, radii, and the power of its outline (2: ellipse, large: rounded rectangle)."""

    x: float
    y: float
    radius_x: float
    radius_y: float
    power: int = 2


def draw_camera_path(
    generator: np.random.Generator, motion: str, photo: tuple[int, int], frame: tuple[int, int], frames: int
) -> CameraPath:
    """Draw a path that stays inside a photograph; sizes are (rows, columns).

    `motion`: "slide" moves by 0.3 to 1 pixels per frame and "pan" by 1.5 to 3.5; "zoom" changes the scale by 0.6 to 1.2
    % per frame and "turn" the angle by 0.3 to 0.8 degrees, while they slide.
    """
    t = centred_frame_numbers(frames)
    angle = generator.uniform(-0.03, 0.03) + _draw_camera_shake(generator, t, 0.0008)
    share = np.full(frames, generator.uniform(0.6, 0.8))
    speed = generator.uniform(0.3, 1.0)
    if motion == "pan":
        speed = generator.uniform(1.5, 3.5)
    elif motion == "zoom":
        share = 0.72 * np.exp(draw_slow_sine(generator, t, 0.2, generator.uniform(0.006, 0.012)))
    elif motion == "turn":
        angle = angle + draw_slow_sine(generator, t, math.radians(14), math.radians(generator.uniform(0.3, 0.8)))
        share = np.full(frames, generator.uniform(0.75, 0.9))

    # Half sides of the rotated frame's bounding box, in frame pixels; at share = 1 the largest one just fits the
    # photograph.
    half_h, half_w = (frame[0] - 1) / 2, (frame[1] - 1) / 2
    cos, sin = np.cos(angle), np.abs(np.sin(angle))
    half_x, half_y = half_w * cos + half_h * sin, half_h * cos + half_w * sin
    extent_x, extent_y = (photo[1] - 1) / 2 - BORDER, (photo[0] - 1) / 2 - BORDER
    scale = share * min(extent_x / half_x.max(), extent_y / half_y.max())

    heading = generator.uniform(-0.6, 0.6)
    tremble = generator.uniform(0.2, 0.5)
    middle = []
    for extent, half, rate in (
        (extent_x, half_x, speed * math.cos(heading)),
        (extent_y, half_y, speed * math.sin(heading)),
    ):
        free = extent - scale * (half + tremble)
        sway = draw_slow_sine(generator, t, 0.9, rate * scale.mean() / free.mean())
        middle.append(extent + BORDER + free * sway + scale * _draw_camera_shake(generator, t, tremble))
    return CameraPath(middle[0], middle[1], scale, angle)


def draw_object_path(
    generator: np.random.Generator, outline: PhotoObject, frame: tuple[int, int], frames: int
) -> CameraPath:
    """Draw the path of an object that crosses a frame of (rows, columns) by 1.5 to 4 pixels per frame."""
    t = centred_frame_numbers(frames)
    share = generator.uniform(0.55, 0.75)
    scale = np.full(frames, 2 * max(outline.radius_y / frame[0], outline.radius_x / frame[1]) / share)
    angle = draw_slow_sine(generator, t, 0.15, generator.uniform(0.002, 0.01))
    right = draw_slow_sine(generator, t, 0.3 * frame[1], generator.uniform(1.5, 4.0))
    down = draw_slow_sine(generator, t, 0.12 * frame[0], generator.uniform(0.1, 0.8))
    cos, sin = scale * np.cos(angle), scale * np.sin(angle)
    return CameraPath(outline.x - cos * right + sin * down, outline.y - sin * right - cos * down, scale, angle)


def draw_slow_sine(generator: np.random.Generator, t: Array, amplitude: float, rate: float) -> Array:
    """Return a slow sine over time within +-amplitude, which starts at about `rate` per frame, up or down."""
    phase = generator.uniform(-0.5, 0.5)
    sign = 1 if generator.uniform() < 0.5 else -1
    return sign * amplitude * np.sin(phase + t * rate / amplitude)


def _draw_camera_shake(generator: np.random.Generator, t: Array, amplitude: float) -> Array:
    waves = [
        np.sin(2 * math.pi * (generator.uniform(low, high) * t + generator.uniform()))
        for low, high in ((0.02, 0.05), (0.05, 0.12), (0.12, 0.25))
    ]
    return amplitude * (0.5 * waves[0] + 0.3 * waves[1] + 0.2 * waves[2])


def centred_frame_numbers(frames: int) -> Array:
    """Return frame numbers minus 8, which centres a swing in a clip of 17 frames."""
    return np.arange(frames, dtype=np.float64) - 8
