"""Validate the output format before the first frame, and encode frames to a video file or a folder of PNGs."""

import functools
import itertools
import os
import re
import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from pathlib import Path

import numpy as np
from av.video.format import VideoFormat
from einops import rearrange
from jaxtyping import UInt
from numpy import ndarray
from torch import Tensor

from oasis.core import files
from oasis.core.runs import limits
from oasis.core.runs.threads import map_ahead, thread_pool, write_behind
from oasis.data.video import ffmpeg, spherical
from oasis.data.video.colour import MATRICES, UNSPECIFIED_MATRICES
from oasis.data.video.side_data import PROFILE, STEREO
from oasis.data.video.source import Source, Tags
from oasis.data.video.stills import encode_png_chunk
from oasis.data.video.streams import choose_other_streams, container_timestamps
from oasis.data.video.upright import Pixels
from oasis.errors import UserError

# Codecs of each container; the first is the default.
_CODECS = {".mp4": ("h264", "h265"), ".mkv": ("ffv1", "h264", "h265"), ".mov": ("prores", "h264", "h265"), "": ("png",)}
# Encoder, and its pixel formats by depth.
_LOSSY = {
    "h264": ("libx264", {8: "yuv420p", 10: "yuv420p10le"}),
    "h265": ("libx265", {8: "yuv420p", 10: "yuv420p10le", 12: "yuv420p12le"}),
    "prores": ("prores_ks", {10: "yuv422p10le"}),
}
_LOSSLESS = {
    "ffv1": ("ffv1", {8: "bgr0", 10: "gbrp10le", 12: "gbrp12le", 16: "gbrp16le"}),
    "png": ("png", {8: "rgb24", 16: "rgb48be"}),
    "h264": ("libx264rgb", {8: "rgb24"}),
    "h265": ("libx265", {8: "gbrp", 10: "gbrp10le", 12: "gbrp12le"}),
}
_CRF = 18
_QUEUED_BYTES = 2**28
_PNG_THREADS = 8
# Codes of primaries and of transfers that are shown like those of sRGB.
_SRGB_CODES = ((1, 2), (1, 2, 4, 6, 13))
# Characters added to the output's name, for its record and temporary files.
_RESERVED_NAME_LENGTH = 16


@dataclass(frozen=True, kw_only=True)
class Target:
    """The format of an output.

    `suffix` names the container ("" for PNG), `codec` FFmpeg's encoder, `pixels` its pixel format. `bits` is the depth
    of the stored samples, to which deeper frames are rounded. `crf` is the rate factor of x264 and x265, else None.
    `lossless`: RGB of this depth is stored exactly. `display` and `light` are those of the source. `carried`: numbers
    of the source's other streams, each with "copy" or the encoder that it needs. `notes`: sentences on streams and tags
    that are changed or lost.
    """

    suffix: str
    codec: str
    pixels: str
    bits: int
    crf: int | None
    lossless: bool
    tags: Tags
    height: int
    width: int
    fps: Fraction
    pixel_aspect: Fraction = Fraction(1)
    display: str = ""
    light: str = ""
    carried: tuple[tuple[int, str], ...] = ()
    notes: tuple[str, ...] = ()

    @property
    def queued_frames(self) -> int:
        """How many frames may wait for the encoder. A network gives a whole chunk of them at once."""
        return max(1, min(32, _QUEUED_BYTES // (3 * self.height * self.width * -(-self.bits // 8))))


def choose_target(
    path: Path | str,
    source: Source,
    *,
    scale: int,
    codec: str | None = None,
    crf: int | None = None,
    lossless: bool = False,
    streams: str = "all",
) -> Target:
    """Return the format of `path` for a source made `scale` times as large.

    The suffix chooses the container and its default codec: `.mp4` H.264, `.mkv` FFV1, `.mov` ProRes 422 HQ; no suffix,
    or `.png` for one image, gives PNG. FFV1 and PNG store RGB without loss, as H.264 (8 bits) and H.265 do with
    `lossless`. Otherwise chroma is 4:2:0 (ProRes 4:2:2), or 4:4:4 if a side is odd (ProRes 4444 if the width is). Depth
    and colour tags are those of the source; if it is untagged or RGB, the output is BT.709 in limited range. PNG is
    tagged if its colours are not those of sRGB. `crf` is 0 to 51, lower is better. `streams` chooses other streams to
    keep, see `choose_other_streams`.

    ValueError, in one sentence, if this cannot be written; `oasis.data.outputs` has checked the path.
    """
    path = Path(path)
    suffix = _choose_container(path, source)
    if codec is None:
        codec = next(name for name in _CODECS[suffix] if not lossless or name in _LOSSLESS)
    _check_name_and_codec(path, suffix, codec, lossless)
    lossless = lossless or codec not in _LOSSY
    crf = _choose_crf(path, codec, lossless, crf)
    encoder, formats = _LOSSLESS[codec] if lossless else _LOSSY[codec]
    bits = min((depth for depth in formats if depth >= source.bits), default=max(formats))
    if lossless and bits < source.bits:
        reason = f"{codec} stores at most {bits} bits per sample, so {source.bits} bits cannot be written losslessly"
        raise UserError(f"{path}: {reason}; for 16 bits, write .mkv with ffv1 or a folder of PNG files")
    height, width = source.height * scale, source.width * scale
    pixels = _pixel_format_for_size(formats[bits], height, width)
    carried, notes = choose_other_streams(source, suffix, streams)
    if suffix and source.times:
        container_timestamps(path, suffix, source, source.times)  # raises if the container cannot store the times
    if bits < source.bits:
        notes = (*notes, f"{source.bits} bits per sample: rounded to {bits}, the maximum of {codec}")
    result = Target(
        suffix=suffix,
        codec=encoder,
        pixels=pixels,
        bits=bits,
        crf=crf,
        lossless=lossless,
        tags=_choose_colour_tags(source, pixels, codec),
        height=height,
        width=width,
        fps=source.fps,
        pixel_aspect=source.pixel_aspect,
        display=source.display,
        light=source.light,
        carried=carried,
        notes=(*notes, *_notes_on_lost_side_data(source, suffix)),
    )
    if suffix and not _encoder_accepts_size(path, result):  # PNG accepts any size
        size, allowed = f"{width}x{height} pixels in {pixels}", _describe_alternatives(path, result, scale)
        raise UserError(f"{path}: {encoder} cannot encode {size}; use one of: {allowed}")
    return result


def _choose_container(path: Path, source: Source) -> str:
    """Return the container suffix of a path, "" for PNG; raise UserError if it is unsupported."""
    suffix = path.suffix.lower()
    if suffix == ".png" and source.frames == 1:
        return ""
    if suffix not in _CODECS:
        allowed = ".mp4, .mkv, .mov, a folder (a name without a suffix), or .png for a single image"
        raise UserError(f"{path}: cannot write {suffix!r}; use {allowed}")
    return suffix


def _check_name_and_codec(path: Path, suffix: str, codec: str, lossless: bool) -> None:
    length = len(os.fsencode(path.name))
    longest = os.pathconf(path.parent, "PC_NAME_MAX") - _RESERVED_NAME_LENGTH
    if length > longest:
        raise UserError(f"{path}: the file name has {length} bytes; shorten it to at most {longest}")
    if codec not in _CODECS[suffix]:
        raise UserError(
            f"{path}: codec {codec!r} is not supported for this format; choose from {', '.join(_CODECS[suffix])}"
        )
    if lossless and codec not in _LOSSLESS:
        raise UserError(f"{path}: {codec} cannot be lossless; write .mkv with ffv1, or a folder of PNG files")


def _choose_crf(path: Path, codec: str, lossless: bool, crf: int | None) -> int | None:
    """Return the CRF, or None if the codec has none; raise UserError if the requested one is invalid."""
    has_factor = not lossless and codec != "prores"
    if crf is None:
        return _CRF if has_factor else None
    if not has_factor:
        encoding = f"lossless {codec}" if lossless else codec
        raise UserError(f"{path}: crf {crf} does not apply to {encoding}; remove it")
    if not 0 <= crf <= 51:
        raise UserError(f"{path}: crf is {crf}; it must be between 0 and 51")
    return crf


def _notes_on_lost_side_data(source: Source, suffix: str) -> list[str]:
    """Return a note for each piece of display metadata that the container cannot store."""
    holds_projection = suffix and (suffix != ".mov" or spherical.covers_whole_sphere(source.projection))
    is_lost: dict[str, object] = {
        PROFILE: source.profile and suffix,
        "the light levels of HDR10": (source.display or source.light) and not suffix,
        "the projection of a spherical video": source.projection and not holds_projection,
        STEREO: source.stereo not in viewing_elements(source, suffix),
    }
    is_lost |= dict.fromkeys(source.lost, True)
    return [f"{name}: lost, because it cannot be written" for name in is_lost if is_lost[name]]


def viewing_elements(source: Source, suffix: str) -> bytes:
    """Return the Matroska elements for projection and stereo layout; MP4 stores stereo only for 360-degree video."""
    holds_stereo = suffix == ".mkv" or (suffix == ".mp4" and source.projection)
    return source.projection + (source.stereo if holds_stereo else b"")


def write_clip(
    path: Path | str,
    frames: Iterable[UInt[Tensor, "3 h w"]],
    fps: Fraction | int,
    *,
    crf: int = _CRF,
    fast: bool = False,
) -> None:
    """Write frames, RGB 0..255, one by one: `.mp4` (H.264), `.mkv` (FFV1, lossless) or a folder of PNG (no suffix).

    MP4 has tagged BT.709 in limited range, 4:2:0, or 4:4:4 if a side is odd. `crf` is 0 to 51, lower is better. A file
    is written atomically; in a folder the numbered frames are replaced. The lossless formats keep uint16 frames.
    `fast` gives an 8-bit `.mkv` the lossless codec Ut Video, which is larger but several times as fast. Another
    thread encodes while the next frames are made, so they must not be modified afterwards.
    """
    path = Path(path)
    codecs = {".mp4": _LOSSY["h264"], ".mkv": _LOSSLESS["ffv1"], "": _LOSSLESS["png"]}
    if path.suffix not in codecs:
        raise UserError(f"{path}: cannot write {path.suffix!r}; use .mp4, .mkv, or a folder (a name without a suffix)")
    if not path.parent.is_dir():
        raise FileNotFoundError(f"{path}: the folder {path.parent} does not exist; create it first")
    frames = iter(frames)
    first = next(frames, None)
    if first is None:
        raise UserError(f"{path}: a clip without frames cannot be written")
    height, width = first.shape[-2:]
    codec, formats = codecs[path.suffix]
    lossy = path.suffix == ".mp4"
    bits = 8 if lossy else 8 * first.element_size()
    if fast and (path.suffix, bits) == (".mkv", 8):
        codec = "utvideo"
        formats = {8: "gbrp"}
    target = Target(
        suffix=path.suffix,
        codec=codec,
        pixels=_pixel_format_for_size(formats[bits], height, width),
        bits=bits,
        crf=crf if lossy else None,
        lossless=not lossy,
        tags=Tags(1, 1, 1, 1) if lossy else Tags(),
        height=height,
        width=width,
        fps=Fraction(fps),
    )
    images = (rearrange(frame, "c h w -> h w c").cpu().numpy() for frame in itertools.chain([first], frames))
    write = functools.partial(write_segment, path, target=target, container="mp4" if lossy else "matroska")
    with thread_pool(1) as pool:
        write_behind(pool, write, images, target.queued_frames).result()


def write_segment(path: Path | str, frames: Iterable[Pixels], target: Target, container: str = "matroska") -> None:
    """Write frames, RGB 0..255 or 0..65535, as a segment of a target.

    A segment is independently decodable, and its bytes do not depend on the number of cores. The container defaults to
    Matroska for every target, because its checksums reveal corruption; a target without a suffix gives a folder of PNG
    files. Raises UserError if there are no frames or one has the wrong size.
    """
    path = Path(path)
    if not target.suffix:
        threads = min(_PNG_THREADS, limits.available_cpus(), target.queued_frames)
        with files.replacing_folder(path) as folder:
            named = ((folder / f"{n:08d}.png", pixels) for n, pixels in enumerate(_check_frames(path, frames, target)))
            count = sum(1 for _ in map_ahead(lambda image: _write_png(*image, target), named, threads))
        remove_stale_frames(path, [f"{number:08d}" for number in range(count)])
        return
    with files.replacing_file(path) as temporary:
        output = ["-f", container, f"file:{temporary.absolute()}"]
        with ffmpeg.ffmpeg_with_pipe(path, [*_ffmpeg_encoder_options(target), *output]) as pipe:
            for pixels in _check_frames(path, frames, target):
                samples = _round_to_depth(pixels, target.bits if target.lossless else 16)
                for channel in (1, 2, 0):  # planes of green, blue and red
                    pipe.write(np.ascontiguousarray(samples[..., channel]).data)


def remove_stale_frames(folder: Path, names: Sequence[str]) -> None:
    """Remove PNG frames that are not in `names` and were left by a longer or differently numbered output."""
    like_these = re.compile("|".join({r"\d{8}", re.sub(r"\d+", r"\\d+", re.escape(names[0]))}))
    for stale in {image.stem for image in folder.glob("*.png")}.difference(names):
        if like_these.fullmatch(stale):
            (folder / f"{stale}.png").unlink()


def encoder_frame_rate(target: Target) -> Fraction:
    """Return the frame rate as a fraction that encoders accept; at most 1000, since ticks are 1 ms."""
    return min(max(target.fps.limit_denominator(1001), Fraction(1, 1001)), Fraction(1000))


def _encoder_accepts_size(path: Path, target: Target) -> bool:
    """Return whether the encoder accepts the size, by opening it; sizes that all encoders accept are not tried."""
    if 64 <= min(target.height, target.width) <= max(target.height, target.width) <= 4096:
        return True
    try:
        with ffmpeg.ffmpeg_with_pipe(path, [*_ffmpeg_encoder_options(target), "-f", "null", "-"]):
            return True
    except ValueError:
        return False


def _describe_alternatives(path: Path, target: Target, scale: int) -> str:
    """Describe alternatives to a target whose size the encoder rejects. All except PNG are tested first."""
    lossless = replace(target, codec="ffv1", pixels="bgr0", bits=8, lossless=True)
    alternatives = []
    for less in range(scale - 1, 0, -1):
        smaller = replace(target, height=target.height // scale * less, width=target.width // scale * less)
        if scale % less == 0 and _encoder_accepts_size(path, smaller):
            alternatives.append(f"--scale {less}")
            break
    if _encoder_accepts_size(path, lossless):
        alternatives.append(".mkv")
    return ", ".join([*alternatives, "a folder of PNG files"])


def _write_png(path: Path, pixels: ndarray, target: Target) -> None:
    """Write a PNG of any size and depth: ffmpeg allows no more than 268 million pixels, and Pillow no 16-bit RGB."""
    samples = _round_to_depth(pixels, target.bits)
    rows = samples.astype(samples.dtype.newbyteorder(">"), order="C").view(np.uint8).reshape(target.height, -1)
    packed = zlib.compressobj(1)  # level 3 takes twice as long, and saves less than a tenth
    header = struct.pack(">IIBBBBB", target.width, target.height, 8 * samples.itemsize, 2, 0, 0, 0)
    with path.open("wb") as file:
        file.write(b"\x89PNG\r\n\x1a\n" + encode_png_chunk(b"IHDR", header))
        if target.tags != Tags():
            file.write(encode_png_chunk(b"cICP", bytes([target.tags.primaries, target.tags.transfer, 0, 1])))
        if target.pixel_aspect != 1:  # in ffmpeg's order
            file.write(encode_png_chunk(b"pHYs", struct.pack(">IIB", *target.pixel_aspect.as_integer_ratio(), 0)))
        for first in range(0, target.height, 256):
            above = rows[first - 1 : first] if first else np.zeros_like(rows[:1])
            some = rows[first : first + 256]
            differences = some - np.concatenate([above, some[:-1]])  # PNG's filter 2, "up"
            filtered = np.pad(differences, ((0, 0), (1, 0)), constant_values=2)
            file.write(encode_png_chunk(b"IDAT", packed.compress(filtered.tobytes())))
        file.write(encode_png_chunk(b"IDAT", packed.flush()) + encode_png_chunk(b"IEND", b""))


def ffmpeg_hdr_options(target: Target) -> list[str]:
    """Return the options that mark ffmpeg's next input as HDR10."""
    display = ["-mastering_display", target.display] if target.display else []
    return display + (["-content_light", target.light] if target.light else [])


def _ffmpeg_encoder_options(target: Target) -> list[str]:
    """Return ffmpeg's options for encoding a target from planes in a pipe.

    4 threads, because the bytes of x264 depend on their number. No B-frames, so packets come in order of display, and
    segments join without a shift in time.
    """
    matrix, primaries, transfer, range_ = target.tags
    filters = [f"format={target.pixels}"]
    if not target.lossless:  # zscale is within one level of the formulas of H.273, unlike swscale
        levels = "full" if range_ == 2 else "limited"
        filters.insert(0, f"zscale=matrix={matrix}:range={levels}:filter=bicubic:chromal=left")
    # Not all containers store the chroma location; unspecified means left.
    tags = f"colorspace={matrix}:color_primaries={primaries}:color_trc={transfer}:range={range_}"
    filters += [
        f"setparams={tags}:chroma_location=unspecified",
        f"setsar={target.pixel_aspect.numerator}/{target.pixel_aspect.denominator}",
    ]
    slices = ["-slices", "1"] if target.width == 1 else []  # FFV1's default of 4 fails for a single column
    quality = "lossless=1" if target.lossless else f"crf={target.crf}"
    options = {
        "libx264": ["-crf", str(target.crf)],
        "libx264rgb": ["-qp", "0"],
        # One thread, because with more the output depends on the number of cores.
        "libx265": ["-x265-params", f"{quality}:bframes=0:open-gop=0:frame-threads=1:pools=none:log-level=none"],
        "prores_ks": ["-profile:v", "4444" if "444" in target.pixels else "hq", "-vendor", "apl0"],
        "utvideo": ["-pred", "median"],
        "ffv1": ["-level", "3", "-slicecrc", "1", *slices],
    }
    bits = target.bits if target.lossless else 16
    size = ["-video_size", f"{target.width}x{target.height}", "-r", str(encoder_frame_rate(target))]
    source = ["-f", "rawvideo", "-pixel_format", "gbrp" if bits == 8 else f"gbrp{bits}le", *size, "-i", "pipe:0"]
    # Without bitexact the muxers write random identifiers.
    exact = ["-fflags", "+bitexact", "-flags:v", "+bitexact", "-threads", "4", "-fps_mode", "passthrough"]
    encoder = ["-c:v", target.codec, *options[target.codec], "-bf", "0"]
    return [*ffmpeg_hdr_options(target), *source, "-vf", ",".join(filters), *encoder, *exact]


def _check_frames(path: Path, frames: Iterable[ndarray], target: Target) -> Iterator[ndarray]:
    number = -1
    for number, pixels in enumerate(frames):
        if pixels.dtype not in ("uint8", "uint16") or pixels.shape != (target.height, target.width, 3):
            expected = f"uint8 or uint16 of shape ({target.height}, {target.width}, 3)"
            raise UserError(f"{path}: frame {number} is {pixels.dtype} of shape {pixels.shape}; expected {expected}")
        yield pixels
    if number < 0:
        raise UserError(f"{path}: a segment without frames cannot be written")


def _round_to_depth(pixels: ndarray, bits: int) -> ndarray:
    levels = 255 if pixels.dtype == np.uint8 else 65535
    if levels == 2**bits - 1:
        return pixels
    if levels == 255 and bits == 16:
        return pixels.astype("<u2") * np.uint16(257)  # exact, and quicker than rounding
    return np.rint(pixels * np.float32((2**bits - 1) / levels)).astype(np.uint8 if bits == 8 else "<u2")


def _pixel_format_for_size(pixels: str, height: int, width: int) -> str:
    """Return the pixel format, with full chroma if a side is odd and could not be halved."""
    if width % 2 or (height % 2 and "420" in pixels):
        return pixels.replace("420", "444").replace("422", "444")
    return pixels


def _choose_colour_tags(source: Source, pixels: str, codec: str) -> Tags:
    tags = source.tags
    if codec == "png":
        is_srgb = tags.primaries in _SRGB_CODES[0] and tags.transfer in _SRGB_CODES[1]
        return Tags() if is_srgb else _with_bt709_where_untagged(tags)._replace(matrix=0, range=2)
    if VideoFormat(pixels).is_rgb:
        return tags._replace(matrix=0, range=2)
    if tags.matrix not in MATRICES:  # grey may have any
        tags = _with_bt709_where_untagged(tags)._replace(matrix=1)
    full = source.colour.full_range and source.colour.matrix is not None and codec != "prores"
    return tags._replace(range=2 if full else 1)


def _with_bt709_where_untagged(tags: Tags) -> Tags:
    primaries, transfer = (1 if code in UNSPECIFIED_MATRICES else code for code in (tags.primaries, tags.transfer))
    return tags._replace(primaries=primaries, transfer=transfer)
