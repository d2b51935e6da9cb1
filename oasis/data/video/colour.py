"""Convert decoded frames to RGB: matrices, ranges, bit depths and transparency."""

from dataclasses import dataclass
from typing import Any

import numpy as np
from av.video.format import VideoFormat
from av.video.frame import VideoFrame
from av.video.reformatter import ColorRange, Colorspace, Interpolation
from jaxtyping import UInt8, UInt16
from numpy import ndarray

from oasis.errors import UserError

# Full chroma resolution and exact rounding; swscale's faster defaults are wrong by several grey levels.
SCALER = (
    Interpolation.BICUBIC
    | Interpolation.FULL_CHR_H_INT
    | Interpolation.FULL_CHR_H_INP
    | Interpolation.ACCURATE_RND
    | Interpolation.BITEXACT
)
# Keyed by the matrix codes of H.273, table 4.
MATRICES = {
    1: Colorspace.ITU709,
    4: Colorspace.FCC,
    5: Colorspace.ITU601,
    6: Colorspace.ITU601,
    7: Colorspace.SMPTE240M,
    9: Colorspace.BT2020,
}
# Codes that name no matrix for luma and chroma: RGB, unspecified, reserved.
UNSPECIFIED_MATRICES = (0, 2, 3)
TRANSPARENCY_MESSAGE = "it has transparent pixels, which are not supported; save the frames without an alpha channel"
# Weights of red and blue in luma: K_R and K_B of the same table.
_LUMA_WEIGHTS = {
    Colorspace.ITU709: (0.2126, 0.0722),
    Colorspace.FCC: (0.30, 0.11),
    Colorspace.ITU601: (0.299, 0.114),
    Colorspace.SMPTE240M: (0.212, 0.087),
    Colorspace.BT2020: (0.2627, 0.0593),
}


@dataclass(frozen=True, kw_only=True)
class Colour:
    """How a clip stores colour.

    `pixels` is FFmpeg's pixel format. `matrix` is None for RGB and grey, and `assumed` if no tag names it.
    `full_range`: levels use all of 0..255.
    """

    pixels: str
    matrix: Colorspace | None
    full_range: bool
    assumed: bool = False


def colour_of_frame(frame: VideoFrame) -> Colour:
    """Return how a decoded frame stores colour; an untagged clip is BT.601 below 720 rows and BT.709 from there on.

    Untagged RGB, grey and FFmpeg's yuvj formats have full range, all others limited range. ValueError if the matrix is
    not supported.
    """
    pixels = frame.format
    matrix = frame.colorspace
    if pixels.is_rgb or pixels.has_palette:
        return Colour(pixels=pixels.name, matrix=None, full_range=True)
    full = frame.color_range == ColorRange.JPEG or (
        frame.color_range != ColorRange.MPEG and (_is_grey_format(pixels) or pixels.name.startswith("yuvj"))
    )
    if _is_grey_format(pixels):
        return Colour(pixels=pixels.name, matrix=None, full_range=full)
    if matrix not in MATRICES and matrix not in UNSPECIFIED_MATRICES:
        known = ", ".join(f"{code} ({space.name})" for code, space in MATRICES.items())
        raise UserError(f"the colour matrix {matrix} (H.273) is not supported; convert the video to one of {known}")
    untagged = Colorspace.ITU601 if frame.height < 720 else Colorspace.ITU709
    assumed = matrix in UNSPECIFIED_MATRICES
    return Colour(pixels=pixels.name, matrix=MATRICES.get(matrix, untagged), full_range=full, assumed=assumed)


def frame_to_rgb(frame: VideoFrame, top: int = 255) -> UInt8[ndarray, "h w 3"] | UInt16[ndarray, "h w 3"]:
    """Return a frame as RGB 0..255, or 0..65535 with `top`, which keeps samples of up to 16 bits apart.

    8-bit luma and chroma are converted by swscale, which is at most 0.52 levels of 255 from the formulas of H.273 for
    legal codes. It is off by up to 1.6 levels for deeper samples and ignores the range of grey, so these are computed
    by the formulas and rounded. RGB of n bits gives `round(level * 65535 / (2**n - 1))`, which can be reversed. An
    alpha channel that is opaque everywhere is dropped. ValueError if a pixel is transparent, or the pixel format or
    matrix is not supported.
    """
    colour = colour_of_frame(frame)
    frame = _in_readable_format(frame)
    bits = frame.format.components[0].bits
    alpha = frame.format.has_palette or any(component.is_alpha for component in frame.format.components)
    if bits == 8 and not _is_grey_format(frame.format):
        samples = convert_pixel_format(frame, colour, "rgba" if alpha else "rgb24").to_ndarray()
    elif colour.matrix is None:
        samples = _stored_samples(frame)
    else:
        planes = "yuva" if alpha else "yuv"
        samples = _stored_samples(convert_pixel_format(frame, colour, f"{planes}444p{bits}le"))
    if alpha:
        samples = _without_alpha(samples, bits)
    if bits > 8 or (colour.matrix is None and not colour.full_range):
        samples = _levels_to_rgb(samples, colour, bits, top)
    elif top > 255:
        samples = samples.astype(np.uint16) * 257
    return np.ascontiguousarray(samples) if samples.shape[2] == 3 else np.repeat(samples, 3, axis=2)


def _in_readable_format(frame: VideoFrame) -> VideoFrame:
    """Return the frame with at least 8 bits per sample; raise UserError if its pixel format is unsupported."""
    pixels = frame.format
    bits = frame.format.components[0].bits
    if bits < 8 and not pixels.name.startswith("bayer"):  # 1-bit, or 5 and 6 bits per colour
        return reformat(frame, format="rgb24" if pixels.is_rgb else "gray")
    packed = pixels.is_rgb and bits > 8 and not pixels.name.startswith(("gbr", "rgb48", "rgba64"))
    if not 8 <= bits <= 16 or packed or pixels.name.startswith("xyz"):
        raise UserError(
            f"the pixel format {pixels.name} is not supported; convert the video to integer samples of 8 to 16 bits, "
            "such as PNG frames"
        )
    return frame


def _without_alpha(samples: ndarray, bits: int) -> ndarray:
    """Drop the alpha channel; raise UserError unless every pixel is opaque."""
    if (samples[..., -1] != 2**bits - 1).any():
        raise UserError(TRANSPARENCY_MESSAGE)
    return samples[..., :-1]


def rgb_frame(pixels: UInt8[ndarray, "h w 3"] | UInt16[ndarray, "h w 3"]) -> VideoFrame:
    """Return RGB of 8 or 16 bits as a frame."""
    packed = "rgb48le" if pixels.dtype == np.uint16 else "rgb24"
    return VideoFrame.from_ndarray(np.ascontiguousarray(pixels), format=packed)


def _is_grey_format(pixels: VideoFormat) -> bool:
    return not pixels.has_palette and sum(not component.is_alpha for component in pixels.components) == 1


def reformat(frame: VideoFrame, **options: Any) -> VideoFrame:
    """Call `frame.reformat` in this thread. PyAV keeps its scaler, whose threads a forked process would wait for."""
    return frame.reformat(**options, threads=1)


def convert_pixel_format(frame: VideoFrame, colour: Colour, target: str) -> VideoFrame:
    """Convert a frame to another pixel format; `colour` describes the non-RGB side of the conversion."""
    if colour.matrix is None:
        return reformat(frame, format=target)
    range_ = ColorRange.JPEG if colour.full_range else ColorRange.MPEG
    return reformat(
        frame,
        format=target,
        src_colorspace=colour.matrix,
        dst_colorspace=colour.matrix,
        src_color_range=ColorRange.JPEG if frame.format.is_rgb else range_,
        dst_color_range=ColorRange.JPEG if target.startswith("rgb") else range_,
        interpolation=SCALER,
    )


def _stored_samples(frame: VideoFrame) -> UInt8[ndarray, "h w c"] | UInt16[ndarray, "h w c"]:
    """Return the stored samples; channels are in the order of FFmpeg's components: RGB, YCbCr or grey, then alpha."""
    components = frame.format.components
    two_bytes = ">u2" if frame.format.is_big_endian else "<u2"
    kind = np.dtype("u1" if components[0].bits == 8 else two_bytes)
    planes = [np.frombuffer(memoryview(plane), kind).reshape(frame.height, -1) for plane in frame.planes]
    if len(planes) == 1:
        return planes[0][:, : frame.width * len(components)].reshape(frame.height, frame.width, len(components))
    return np.stack([planes[component.plane][:, : frame.width] for component in components], axis=-1)


def _levels_to_rgb(samples: ndarray, colour: Colour, bits: int, top: int) -> ndarray:
    # H.273, clause 8.3.
    if colour.full_range:
        levels = samples / (2**bits - 1)
        middle = 2 ** (bits - 1) / (2**bits - 1)
        chroma_levels = 1.0
    else:
        levels = (samples / 2 ** (bits - 8) - 16) / 219
        middle = (128 - 16) / 219
        chroma_levels = 219 / 224
    if colour.matrix is not None:
        luma, chroma = levels[..., 0], (levels[..., 1:] - middle) * chroma_levels  # Cb and Cr, -0.5..0.5
        red, blue = _LUMA_WEIGHTS[colour.matrix]
        r = luma + 2 * (1 - red) * chroma[..., 1]
        b = luma + 2 * (1 - blue) * chroma[..., 0]
        levels = np.stack([r, (luma - red * r - blue * b) / (1 - red - blue), b], axis=-1)
    return np.rint(top * levels.clip(0, 1)).astype(np.uint8 if top == 255 else np.uint16)
