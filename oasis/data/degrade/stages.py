"""The steps of a degradation, and random walks for their strengths.

A step maps the frames of a clip, float32 "h w 3" in 0..255 without clamping, to degraded ones; their sizes differ if
the resize factor changes over time. A step is plain data: `op` names it, lists hold one value per frame.
"""

import io
import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from fractions import Fraction
from functools import partial
from typing import Any, Literal

import av
import numpy as np
from av.video.frame import VideoFrame
from av.video.reformatter import Colorspace
from jaxtyping import Float, Float32, UInt8
from numpy import ndarray
from numpy.typing import NDArray
from PIL import Image
from scipy.special import j1

from oasis.data import opencv
from oasis.data.video import pixels
from oasis.errors import UserError

SCALE = 4
Frame = Float32[ndarray, "h w 3"]
Frames = Iterator[Frame]
Stage = Mapping[str, Any]
# Maps a step index and a frame index to the generator for that frame's noise.
NoiseSource = Callable[[int, int], np.random.Generator]
StageObserver = Callable[[Stage, Frames], Frames]
Domain = Literal["unit", "byte"]
Codec = Literal["libx264", "mpeg4"]
Precision = Literal["double", "uint8"]
Phase = Literal["mmagic", "pfnl"]
Border = Literal["symmetric", "edge", "reflect"]

# Filters by their names in recipes: those of OpenCV, which does not smooth before it reduces, and those of Pillow.
INTERPOLATIONS = {"bilinear": "INTER_LINEAR", "area": "INTER_AREA", "bicubic": "INTER_CUBIC"}
FILTERS = {
    "bicubic": Image.Resampling.BICUBIC,
    "area": Image.Resampling.BOX,
    "bilinear": Image.Resampling.BILINEAR,
}
# The families of blur kernels, with their parameters for `blur_kernel`.
KERNELS = {
    "iso": ("sigma_x",),
    "aniso": ("sigma_x", "sigma_y", "angle"),
    "generalised_iso": ("sigma_x", "beta"),
    "generalised_aniso": ("sigma_x", "sigma_y", "angle", "beta"),
    "plateau_iso": ("sigma_x", "beta"),
    "plateau_aniso": ("sigma_x", "sigma_y", "angle", "beta"),
    "sinc": ("omega",),
}
BLUR_SIGMA = 1.6  # of the Gaussian of BD, in pixels of the clean clip
# With AVX-512, x264 (core 165) gave different bytes in 16 of 400 encodings of one small clip, and without it in none.
_CODEC_OPTIONS: dict[Codec, dict[str, str]] = {"libx264": {"x264-params": "asm=SSE4.2"}, "mpeg4": {}}
_ROWS_AT_A_TIME = 16  # so that they stay in the cache while the taps are summed


def ignore_stages(stage: Stage, frames: Frames) -> Frames:
    """Return the frames unchanged. This is the default observer."""
    return frames


def apply_stages(
    clip: Iterable[UInt8[ndarray, "h w 3"]], stages: Iterable[Stage], noise: NoiseSource, observe: StageObserver
) -> Iterator[UInt8[ndarray, "h/4 w/4 3"]]:
    """Yield the frames of a clip after all steps, rounded; `observe` sees them after each step.

    Frames pass through all steps one by one. Codecs hold them compressed: each further frame needs about 25 kB.
    """
    frames: Frames = (frame.astype(np.float32) for frame in clip)
    for number, stage in enumerate(stages):
        frames = observe(stage, _apply_stage(frames, stage, partial(noise, number)))
    return map(round_to_uint8, frames)


def _apply_stage(frames: Frames, stage: Stage, noise: Callable[[int], np.random.Generator]) -> Frames:
    """Apply a step to the frames of a clip.

    Blurring by a kernel reflects borders without their outermost pixel, OpenCV's default. Resizing by OpenCV is not
    antialiased; its bicubic has a = -0.75.
    """
    match stage:
        case {"op": "video", "codec": name, "bitrate": bitrate}:
            yield from compress_as_video(frames, name, bitrate, wrap=stage.get("wrap", False))
        case {"op": "blend", "share": shares}:
            yield from _blend_with_next_frame(frames, shares)
        case {"op": "drop", "shown": sources}:
            yield from _repeat_rows(frames, [slice(0 if number == t else None) for t, number in enumerate(sources)])
        case {"op": "tear", "rows": rows}:
            yield from _repeat_rows(frames, [slice(top, top + count) for top, count in rows])
        case _:
            for number, frame in enumerate(frames):
                yield _degrade_frame(frame, stage, number, noise)


def _degrade_frame(
    frame: Frame, stage: Stage, t: int, noise: Callable[[int], np.random.Generator]
) -> Float32[ndarray, "y x 3"]:
    grey = stage.get("grey", False)
    noise_frame = 0 if stage.get("frozen") else t
    match stage:
        case {"op": "light", "factor": factor}:
            frame = round_to_uint8(frame * np.float32(factor[t])).astype(np.float32)
        case {"op": "blur", "sigma": sigma}:
            frame = blur_gaussian(frame, sigma[t])
        case {"op": "blur", "family": family, "size": size, "parameters": parameters}:
            kernel = blur_kernel(family, size, **{name: values[t] for name, values in parameters.items()})
            frame = opencv.load_opencv().filter2D(frame, -1, kernel)
        case {"op": "resize", "filter": name}:
            frame = downscale(frame, stage.get("by", SCALE), name)
        case {"op": "resize", "interpolation": name, "height": height, "width": width}:
            cv2 = opencv.load_opencv()
            frame = cv2.resize(frame, (width[t], height[t]), interpolation=getattr(cv2, INTERPOLATIONS[name]))
        case {"op": "jpeg", "quality": quality}:
            frame = compress_as_jpeg(frame, quality[t], swapped=stage.get("swapped", False))
        case {"op": "gaussian_noise", "sigma": sigma}:
            frame = add_gaussian_noise(frame, sigma[t], grey=grey, generator=noise(noise_frame))
        case {"op": "poisson_noise", "scale": scale, "domain": domain}:
            frame = add_poisson_noise(frame, scale[t], grey=grey, domain=domain, generator=noise(noise_frame))
    return frame


def _blend_with_next_frame(frames: Frames, shares: Sequence[float]) -> Frames:
    all_frames: Iterator[Any] = itertools.chain(frames, [None])
    for (frame, following), share in zip(itertools.pairwise(all_frames), shares, strict=False):
        yield frame if following is None or not share else np.rint(frame + np.float32(share) * (following - frame))


def _repeat_rows(frames: Frames, lost: Sequence[slice]) -> Frames:
    """Yield each frame with its lost rows copied from the previous frame."""
    before = None
    for frame, rows in zip(frames, lost, strict=False):
        if before is not None:
            frame = frame.copy()
            frame[rows] = before[rows]
        yield frame
        before = frame


def blur_gaussian(frame: NDArray[np.float32], sigma: float) -> NDArray[np.float32]:
    """Blur rows and columns of "h w c" with a Gaussian of `sigma` pixels, cut at 3 sigma, borders replicated."""
    if not sigma:
        return frame
    radius = math.ceil(3 * sigma)
    taps = pixels.gaussian_weights(sigma, radius).astype(np.float32)
    height, width, _ = frame.shape
    blurred = np.empty_like(frame)
    tall = np.pad(frame, ((radius, radius), (0, 0), (0, 0)), mode="edge")
    for top in range(0, height, _ROWS_AT_A_TIME):
        count = min(_ROWS_AT_A_TIME, height - top)
        rows = _weighted_sum([tall[top + start : top + start + count] for start in range(len(taps))], taps)
        wide = np.pad(rows, ((0, 0), (radius, radius), (0, 0)), mode="edge")
        blurred[top : top + count] = _weighted_sum([wide[:, start : start + width] for start in range(len(taps))], taps)
    return blurred


def downscale(frame: NDArray[np.float32], scale: int, resize: str) -> NDArray[np.float32]:
    """Reduce "h w c" by the integer `scale` with an antialiased filter of `FILTERS`.

    Pixels are areas (output y covers input rows scale*y to scale*y + scale - 1), as in MATLAB's imresize. Raises
    ValueError if a side is not a multiple of `scale`.
    """
    check_divisible_size(frame, scale)
    height, width, channels = frame.shape
    small = np.empty((height // scale, width // scale, channels), np.float32)
    for channel in range(channels):
        plane = Image.fromarray(np.ascontiguousarray(frame[:, :, channel]))
        small[:, :, channel] = plane.resize((width // scale, height // scale), FILTERS[resize])
    return small


def _weighted_sum(parts: list[NDArray[np.float32]], weights: NDArray[np.float32]) -> NDArray[np.float32]:
    # In the order of the parts, because another order would round differently.
    total = parts[0] * weights[0]
    share = np.empty_like(parts[0])
    for part, weight in zip(parts[1:], weights[1:], strict=True):
        np.multiply(part, weight, out=share)
        np.add(total, share, out=total)
    return total


def blur_kernel(
    family: str,
    size: int,
    *,
    sigma_x: float = 1.0,
    sigma_y: float | None = None,
    angle: float = 0.0,
    beta: float = 1.0,
    omega: float = 0.0,
) -> Float[ndarray, "size size"]:
    """Return a blur kernel of `KERNELS`, float64 with a sum of 1, as in Real-ESRGAN and RealBasicVSR.

    Let d be the squared distance from the middle in units of the sigmas (pixels), along axes rotated by `angle`
    (radians from x to y, right to down). Gaussians are exp(-d^beta / 2), plateaus 1 / (1 + d^beta). "sinc" is a
    low-pass filter for frequencies up to `omega` radians per pixel, truncated to `size`. Source: BasicSR@8d56e3a,
    basicsr/data/degradations.py.
    """
    offsets = np.arange(size) - size // 2
    y, x = np.meshgrid(offsets, offsets, indexing="ij")
    along, across = np.cos(angle) * x + np.sin(angle) * y, np.cos(angle) * y - np.sin(angle) * x
    d = (along / sigma_x) ** 2 + (across / (sigma_x if sigma_y is None else sigma_y)) ** 2
    if family == "sinc":
        r = np.sqrt(d)
        r[size // 2, size // 2] = 1  # the limit there is omega^2 / (4 pi)
        values: NDArray[np.float64] = omega * j1(omega * r) / (2 * np.pi * r)
        values[size // 2, size // 2] = omega**2 / (4 * np.pi)
    elif family.startswith("plateau"):
        values = 1 / (1 + d**beta)
    else:
        values = np.exp(-0.5 * d**beta)
    return values / values.sum()


def add_gaussian_noise(frame: Frame, sigma: float, *, grey: bool, generator: np.random.Generator) -> Frame:
    """Add Gaussian noise of `sigma` grey levels; `grey` noise is the same in all channels."""
    height, width, channels = frame.shape
    field = generator.standard_normal((height, width, 1 if grey else channels), dtype=np.float32)
    field *= np.float32(sigma)
    return frame + field


def add_poisson_noise(
    frame: Frame, scale: float, *, grey: bool, domain: Domain, generator: np.random.Generator
) -> Frame:
    """Add Poisson noise, multiplied by `scale`; not clamped.

    With L the number of distinct levels in the frame, rounded up to a power of two (usually 256), a level v is a mean
    of L * v / 255 photons in the domain "unit" (Real-ESRGAN, mmediting 0.x) and of L * v in "byte" (mmagic 1.x,
    MGLD-VSR, DOVE). Noise is therefore 16 times weaker in "byte": its standard deviation at v = 127 and scale 1 is 0.70
    against 11.3. `grey` noise is that of the frame's luma, the same in all channels.
    """
    signal = frame
    if grey:
        cv2 = opencv.load_opencv()
        signal = cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY)[..., None]
    levels = np.rint(np.clip(signal, 0, 255)).astype(np.uint8)
    distinct = np.count_nonzero(np.bincount(levels.ravel(), minlength=256))
    photons = 2.0 ** np.ceil(np.log2(distinct)) / (255 if domain == "unit" else 1)
    counts = generator.poisson(levels * photons)
    return frame + np.float32(scale) * (counts / photons - levels).astype(np.float32)


def random_walk(
    generator: np.random.Generator,
    frames: int,
    first: float,
    limits: tuple[float, float],
    step: float,
    *,
    jump: float = 0.0,
    jump_limits: tuple[float, float] | None = None,
    digits: int | None = None,
) -> list[float]:
    """Return one value per frame: a random walk from `first` with uniform steps within +-`step`, clipped to `limits`.

    With probability `jump` a frame's value is drawn uniformly from `jump_limits` instead, by default the limits; 1
    makes all frames independent. Values are rounded to `digits` before the next step.
    """
    value = first
    values: list[float] = []
    for _ in range(frames):
        value = float(np.clip(value, *limits))
        value = value if digits is None else round(value, digits)
        values.append(value)
        value += generator.uniform(-step, step)
        if jump and generator.uniform() < jump:
            value = generator.uniform(*(jump_limits or limits))
    return values


def compress_as_jpeg(frame: Frame, quality: int, *, swapped: bool = False) -> Frame:
    """Compress a frame, clamped and rounded, as a JPEG (4:2:0) of `quality` 0..100 and decode it again.

    `swapped` exchanges red and blue for the encoder, as mmediting, mmagic and DOVE do by mistake.
    """
    order = slice(None, None, -1 if swapped else 1)
    buffer = io.BytesIO()
    Image.fromarray(round_to_uint8(frame)[..., order]).save(buffer, "JPEG", quality=quality)
    return np.asarray(Image.open(buffer))[..., order].astype(np.float32)


def compress_as_video(frames: Iterable[Frame], codec: Codec, bitrate: int, *, wrap: bool = False) -> Iterator[Frame]:
    """Encode frames as yuv420p (BT.601) with `bitrate` bits per frame, and decode them.

    The number of frames stays the same. All frames are resized to the size of the first (bicubic); odd sides are padded
    by one reflected pixel, which is cropped after decoding. All frames are encoded before the first is decoded; memory
    holds the encoder's look-ahead (tens of frames, 4:2:0) and the compressed clip. Encoding uses one thread, so that
    bytes do not depend on the number of cores.

    Values are clamped and rounded. With `wrap` they are truncated and taken modulo 256, which causes black and white
    specks, as in RealBasicVSR, mmagic, MGLD-VSR and DOVE.
    """
    buffer = io.BytesIO()
    levels = (frame.astype(np.int64).astype(np.uint8) if wrap else round_to_uint8(frame) for frame in frames)
    encoded, height, width = _encode_mp4(buffer, levels, codec, bitrate)
    buffer.seek(0)
    decoded = 0
    with av.open(buffer, "r", "mp4") as container:
        for frame in container.decode(video=0):
            decoded += 1
            yield _convert_pixel_format(frame, "rgb24").to_ndarray()[:height, :width].astype(np.float32)
    assert decoded == encoded, f"{codec} returned only {decoded} of {encoded} frames"


def round_to_uint8(frame: Frame) -> UInt8[ndarray, "h w 3"]:
    """Clamp to 0..255 and round to whole grey levels."""
    levels = np.clip(frame, 0, 255)
    return np.rint(levels, out=levels).astype(np.uint8)


def _encode_mp4(
    buffer: io.BytesIO, frames: Iterable[UInt8[ndarray, "h w 3"]], codec: Codec, bitrate: int
) -> tuple[int, int, int]:
    """Write an MP4 file; return its number of frames, and their height and width before they were made even."""
    number = height = width = 0
    with av.open(buffer, "w", "mp4") as container:
        for frame in frames:
            if not number:
                height, width, _ = frame.shape
                stream = container.add_stream(codec, rate=1, options=_CODEC_OPTIONS[codec])
                stream.height, stream.width = height + height % 2, width + width % 2
                stream.pix_fmt = "yuv420p"
                stream.bit_rate = bitrate
                stream.codec_context.thread_count = 1
            if frame.shape != (height, width, 3):
                cv2 = opencv.load_opencv()
                frame = cv2.resize(frame, (width, height), interpolation=cv2.INTER_CUBIC)
            even = np.pad(frame, ((0, height % 2), (0, width % 2), (0, 0)), mode="reflect")
            yuv = _convert_pixel_format(VideoFrame.from_ndarray(even, format="rgb24"), "yuv420p")
            yuv.pts = number
            yuv.time_base = Fraction(1)
            container.mux(stream.encode(yuv))
            number += 1
        container.mux(stream.encode(None))
    return number, height, width


def _convert_pixel_format(frame: VideoFrame, pixels: str) -> VideoFrame:
    from oasis.data.video.colour import Colour, convert_pixel_format  # a slow import, so only after validation

    return convert_pixel_format(frame, Colour(pixels="yuv420p", matrix=Colorspace.ITU601, full_range=False), pixels)


def downscale_bicubic(
    clip: UInt8[ndarray, "*t h w 3"], precision: Precision, scale: int = SCALE
) -> UInt8[ndarray, "*t h/scale w/scale 3"]:
    """Reduce frames as MATLAB's imresize(frame, 1/scale) does: bicubic with a = -0.5, antialiased, pixels as areas.

    Rows are reduced first; borders are mirrored, including the outermost pixel. `precision` is the class of MATLAB's
    input: for "uint8" (REDS), reduced rows are rounded to 0..255 before columns are reduced; for "double" (Vid4), only
    the result is. On Vid4 the two differ in a tenth of all values, mostly by one level, by up to 8 where rows overshoot
    0..255. Raises ValueError if a side is not a multiple of `scale`.
    """
    check_divisible_size(clip, scale)
    centre = (scale - 1) / 2
    first = math.ceil(centre - 2 * scale)
    taps = _keys_cubic_kernel((np.arange(first, math.floor(centre + 2 * scale) + 1) - centre) / scale)
    rows = _decimate(clip, taps, first, scale, axis=-3, border="symmetric")
    between = _round_halves_up(rows) if precision == "uint8" else rows
    return _round_halves_up(_decimate(between, taps, first, scale, axis=-2, border="symmetric"))


def blur_and_decimate(clip: UInt8[ndarray, "*t h w 3"], phase: Phase) -> UInt8[ndarray, "*t h/4 w/4 3"]:
    """Blur frames with a Gaussian of sigma 1.6 and keep every fourth pixel of every fourth row.

    "mmagic" (BD_degradation.m of BasicVSR-IconVSR@7d51e8f): 12 taps, borders replicated, pixels 1, 5, 9, ... from 0;
    since the middle of an even kernel lies between two pixels, a sample is centred at 1.5, as in `bi`. "pfnl" (utils.py
    of PFNL@b575497, `blur4` of UDM10, before it DUF): 13 taps, borders reflected, pixels 0, 4, 8, ..., centred at 0.
    The two are 1.5 pixels apart, which costs a network trained on the other one 13 dB (mmagic issue 803).

    Raises ValueError if a side is not a multiple of 4.
    """
    check_divisible_size(clip, SCALE)
    size, first, border = _PHASES[phase]
    taps = np.exp(-0.5 * ((np.arange(size) - (size - 1) / 2) / BLUR_SIGMA) ** 2)
    taps /= taps.sum()
    rows = _decimate(clip, taps, first, SCALE, axis=-3, border=border)
    return _round_halves_up(_decimate(rows, taps, first, SCALE, axis=-2, border=border))


# Number of taps, position of the first one relative to the sample, and padding at the borders.
_PHASES: dict[Phase, tuple[int, int, Border]] = {"mmagic": (12, -4, "edge"), "pfnl": (13, -6, "reflect")}


def check_divisible_size(clip: NDArray, scale: int) -> None:
    """Raise ValueError if a side of frames is not a multiple of `scale`."""
    height, width = clip.shape[-3:-1]
    if height % scale or width % scale:
        raise UserError(
            f"frames of {width}x{height} pixels cannot be downscaled by {scale}; first crop them at the right and "
            f"bottom to multiples of {scale}"
        )


def _keys_cubic_kernel(x: NDArray[np.float64]) -> NDArray[np.float64]:
    # a = -0.5
    x = np.abs(x)
    near, far = (1.5 * x - 2.5) * x**2 + 1, ((-0.5 * x + 2.5) * x - 4) * x + 2
    taps = np.where(x <= 1, near, np.where(x < 2, far, 0))
    return taps / taps.sum()


def _decimate(
    clip: NDArray, taps: NDArray[np.float64], first: int, scale: int, *, axis: int, border: Border
) -> Float[ndarray, "..."]:
    """Return sum_k taps[k] * clip[scale * i + first + k] for every output i along `axis`."""
    length = clip.shape[axis]
    width = [(0, 0)] * clip.ndim
    width[axis] = (-first, first + len(taps) - scale)
    padded = np.moveaxis(np.pad(clip, width, mode=border), axis, 0)
    shares = (tap * padded[start : start + length : scale] for start, tap in enumerate(taps))
    return np.moveaxis(sum(shares, start=np.zeros(())), 0, axis)


def _round_halves_up(values: NDArray[np.float64]) -> NDArray[np.uint8]:
    # Halves are rounded up, as in MATLAB; numpy's rint rounds them to even.
    return np.floor(np.clip(values, 0, 255) + 0.5).astype(np.uint8)
