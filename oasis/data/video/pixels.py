"""OpenCV-compatible greyscale, resize and blur, without OpenCV, which many servers cannot load."""

import functools
from typing import Any

import numpy as np
from einops import rearrange
from jaxtyping import Float, Float32, UInt, UInt8, UInt16
from numpy import ndarray
from numpy.typing import NDArray

from oasis.data.video.colour import reformat, rgb_frame

MAX_BLANK_DEVIATION = 2.0
"""The largest standard deviation of a blank frame, in 8-bit levels."""
_STRIP_VALUES = 2**19  # converted to floats at a time; a whole frame of them needs fresh pages of memory
_BLOCK = 16  # output values per matrix product; filtering by products takes a fraction of the time of scipy.ndimage


def to_8_bits(frame: UInt8[ndarray, "h w 3"] | UInt16[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    """Return a frame of 8 or 16 bits in 8."""
    return frame if frame.dtype == np.uint8 else (frame >> 8).astype(np.uint8)


def round_to_8_bits(frame: UInt8[ndarray, "h w 3"] | UInt16[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    """Return the nearest 8-bit levels, as decoding to 8 bits gives them. `to_8_bits` is faster, but truncates."""
    return frame if frame.dtype == np.uint8 else ((frame + np.uint32(128)) // 257).astype(np.uint8)


def rgb_to_grey(rgb: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w"]:
    """Return luma of BT.601 in full range, 0..255, rounded: bit for bit OpenCV's RGB2GRAY."""
    weights = np.array([9798, 19235, 3735], dtype=np.float32) / 2**15
    strips = np.array_split(rgb, 1 + rgb.size // _STRIP_VALUES)
    return np.concatenate([(strip.astype(np.float32) @ weights + 0.5).astype(np.uint8) for strip in strips])


def through_yuv444(rgb: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    """Return a frame after a round trip through 8-bit YUV 4:4:4, with ffmpeg's default conversion."""
    return reformat(reformat(rgb_frame(rgb), format="yuv444p"), format="rgb24").to_ndarray()


def shrink_by_area(image: NDArray[Any], height: int, width: int) -> Float[ndarray, "height width *c"]:
    """Return means over equal areas, as OpenCV's INTER_AREA, not rounded; float64 for float64, float32 for all else."""
    precision: type[Any] = np.float64 if image.dtype == np.float64 else np.float32
    rows, columns = (
        area_weights(*sides).astype(precision) for sides in zip(image.shape, (height, width), strict=False)
    )
    shrunk_rows = np.tensordot(rows, image.astype(precision, copy=False), axes=1)
    return np.moveaxis(np.tensordot(columns, shrunk_rows, axes=(1, 1)), 0, 1)


def area_weights(old: int, new: int) -> Float[ndarray, "new old"]:
    """Return the weight of each of `old` pixels in the means over `new` equal parts of a side."""
    edges = np.linspace(0, old, new + 1)[:, None]
    pixels = np.arange(old)
    return np.clip(np.minimum(edges[1:], pixels + 1) - np.maximum(edges[:-1], pixels), 0, 1) * (new / old)


def resize_like_opencv(frame: UInt[ndarray, "y x *c"], height: int, width: int) -> UInt[ndarray, "height width *c"]:
    """Resize by area means if no side grows, else bicubic with a = -0.75, as OpenCV's INTER_AREA and INTER_CUBIC.

    Some values are rounded to the neighbouring level.
    """
    if height <= frame.shape[0] and width <= frame.shape[1]:
        return (shrink_by_area(frame, height, width) + 0.5).astype(frame.dtype)
    import torch  # it takes seconds, and nothing else here needs it
    from torch.nn import functional

    planes = rearrange(torch.from_numpy(np.ascontiguousarray(np.atleast_3d(frame), np.float32)), "y x c -> 1 c y x")
    larger = functional.interpolate(planes, (height, width), mode="bicubic").clamp_(0, np.iinfo(frame.dtype).max)
    levels = rearrange(larger.round_(), "1 c y x -> y x c").numpy().astype(frame.dtype, order="C")
    return levels.reshape(height, width, *frame.shape[2:])


def gaussian_weights(sigma: float, reach: int) -> NDArray[np.float64]:
    """Return the weights, with a sum of 1, of a Gaussian, cut off after `reach` pixels."""
    taps = np.exp(-0.5 * (np.arange(-reach, reach + 1) / sigma) ** 2)
    return taps / taps.sum()


def filter_rows_and_columns(image: Float32[ndarray, "*c h w"], taps: NDArray[np.float64]) -> Float32[ndarray, "*c v u"]:
    """Apply a separable filter with an odd number of symmetric `taps`, without padding ("valid" mode)."""
    band = _band_matrix(tuple(taps))
    *channels, height, width = image.shape
    extra = len(taps) - 1
    down = np.empty((*channels, height - extra, width), np.float32)
    for top in range(0, height - extra, _BLOCK):
        rows = image[..., top : top + len(band), :]
        np.matmul(band.T[: rows.shape[-2] - extra, : rows.shape[-2]], rows, out=down[..., top : top + _BLOCK, :])
    lines = down.reshape(-1, width)
    across = np.empty((len(lines), width - extra), np.float32)
    for left in range(0, width - extra, _BLOCK):
        columns = lines[:, left : left + len(band)]
        np.matmul(columns, band[: columns.shape[1], : columns.shape[1] - extra], out=across[:, left : left + _BLOCK])
    return across.reshape(*down.shape[:-1], -1)


@functools.cache
def _band_matrix(taps: tuple[float, ...]) -> Float32[ndarray, "inputs outputs"]:
    band = np.zeros((_BLOCK + len(taps) - 1, _BLOCK), dtype=np.float32)
    for column in range(_BLOCK):
        band[column : column + len(taps), column] = taps
    return band


def is_blank(frame: ndarray) -> bool:
    """Return whether an RGB frame in 0..255 has one colour, apart from noise."""
    return bool(frame[::7, ::7].std(axis=(0, 1)).max() <= MAX_BLANK_DEVIATION)
