"""Read still images of any format, with metadata such as colour profile, date, location or prompt.

FFmpeg's decoders check all checksums, which Pillow does not, and keep 16 bits. But they return a black image for a
TIFF in tiles, which Pillow reads, and single tiles of a HEIC or AVIF, which `heif` joins.
"""

import contextlib
import io
import re
import struct
import warnings
import zlib
from collections.abc import Callable
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import numpy as np
from av.video.codeccontext import VideoCodecContext
from av.video.frame import VideoFrame
from av.video.reformatter import Colorspace
from PIL import ExifTags, Image, TiffImagePlugin
from PIL.PngImagePlugin import PngInfo
from PIL.TiffImagePlugin import TiffImageFile

from oasis.data.video import containers, decoding, heif
from oasis.data.video.colour import UNSPECIFIED_MATRICES
from oasis.errors import UserError

_TIFF = (b"II*\0", b"II+\0", b"MM\0*", b"MM\0+")  # byte order, then 42, or 43 for BigTIFF
_MODES = ("1", "L", "LA", "P", "PA", "RGB", "RGBA", "RGBX", "CMYK", "YCbCr")  # Pillow's modes of 8 bits or less
_MARKER = re.compile(rb"\xff[^\x00\xff\xd0-\xd7]")  # segment markers, not those inside compressed data
_XMP = "XML:com.adobe.xmp"
TILED_TIFF_NOTE = "this tiled 16-bit TIFF is read with 8 bits per sample; save it as PNG to keep all 16"
# Raised by Pillow for non-images, damaged or oversized images and missing pages, and by `heif` for missing boxes.
_PILLOW_ERRORS = (OSError, SyntaxError, TypeError, ValueError, EOFError, Image.DecompressionBombError)
_IMAGE_ERRORS = (*_PILLOW_ERRORS, LookupError, struct.error)


def is_still_image(path: Path) -> bool:
    """Return whether a file is a still image, judging by its content; non-video files may be false positives."""
    if not path.is_file():
        return False
    start = containers.read_first_bytes(path)
    return start[:4] in _TIFF or heif.is_heif(start) or not containers.is_video(path)


def image_codec(path: Path) -> str:
    """Return FFmpeg's name of the codec of an image."""
    if containers.read_first_bytes(path)[:4] in _TIFF:
        return "tiff"
    with containers.open_video(path) as (_, video):
        return video.codec_context.name


def decode_image(path: Path, codecs: dict[bytes, str], log: Callable[[str], Any]) -> VideoFrame:
    """Decode an image; raise UserError if it is damaged.

    `codecs` remembers the codecs of a clip's images by their magic bytes, since suffixes can be wrong. `log` gets a
    message about content that is left out. If no colour matrix is named, it is BT.601, as in all viewers.
    """
    try:
        content = path.read_bytes()
        kind = codecs[content[:4]] = codecs.get(content[:4]) or image_codec(path)
        if heif.is_heif(content):
            return heif.decode_heif(path, content)
        page = _read_tiff(path, content, log) if content[:4] in _TIFF else None
        if page is not None:
            return page
        decoder = av.CodecContext.create(kind, "r")
        assert isinstance(decoder, VideoCodecContext)
        decoder.thread_count = 1
        decoder.options = decoding.CHECKS[kind]
        frames = decoder.decode(av.Packet(decoding.hide_png_profile(content)))
    except OSError as error:
        raise UserError(f"{path}: cannot be read ({error.strerror})") from error
    except (KeyError, IndexError, struct.error) as error:  # from missing boxes
        raise UserError(f"{path}: not a valid HEIC or AVIF (damaged or truncated)") from error
    except av.FFmpegError as error:
        raise UserError(f"{path}: not a valid {kind.upper()} (damaged or truncated: {error.strerror})") from error
    if len(frames) != 1 or frames[0].is_corrupt or (kind == "mjpeg" and not _has_jpeg_end(content)):
        raise UserError(f"{path}: not a valid {kind.upper()} (damaged or truncated)")
    if frames[0].colorspace in UNSPECIFIED_MATRICES:
        frames[0].colorspace = Colorspace.ITU601
    return frames[0]


def _has_jpeg_end(jpeg: bytes) -> bool:
    """Return whether a JPEG has its end marker; without its last rows, FFmpeg decodes it without an error.

    The segments are walked in order, because embedded thumbnails and appended videos also contain end markers.
    """
    marker = _MARKER.search(jpeg, 2)
    while marker and marker[0] != b"\xff\xd9":
        marker = _MARKER.search(jpeg, marker.end() + int.from_bytes(jpeg[marker.end() : marker.end() + 2]))
    return marker is not None


def _ignoring_pillows_complaints() -> contextlib.suppress:
    # The filter stays, because `catch_warnings` is not safe while other threads decode.
    warnings.filterwarnings("ignore", module=r"PIL\.")
    return contextlib.suppress(*_IMAGE_ERRORS)


def _read_tiff(path: Path, content: bytes, log: Callable[[str], Any]) -> VideoFrame | None:
    """Return the first page of a TIFF, read by Pillow; None if FFmpeg reads it better: 16 bits in strips."""
    pixels = None
    pages = 1
    deep = False
    with _ignoring_pillows_complaints(), Image.open(io.BytesIO(content)) as opened:
        assert isinstance(opened, TiffImageFile)
        # Camera raw files start with a preview, which Canon and Phase One do not flag; Pillow cannot read the rest.
        while opened.tag_v2.get(ExifTags.Base.NewSubfileType, 0) & 1 or content[8:10] in (b"CR", b"II", b"MM"):
            opened.seek(opened.tell() + 1)
        tags = opened.tag_v2
        pages = opened.n_frames - opened.tell()
        deep = tags.get(TiffImagePlugin.BITSPERSAMPLE, (1,))[0] == 16
        if deep and TiffImagePlugin.STRIPOFFSETS in tags and b"*" in content[:4] and not opened.tell():
            return None
        pixels = _tiff_pixels(opened, deep)
    if pixels is None:
        reasons = "not a valid TIFF (damaged, truncated, a camera raw image, or an unsupported variant)"
        raise UserError(f"{path}: {reasons}; save it as PNG")
    if pages > 1:
        log(f"only the first of its {pages} pages is used")
    if deep and pixels.ndim == 3:
        log(TILED_TIFF_NOTE)
    if pixels.ndim == 2:
        return VideoFrame.from_ndarray(pixels, format="gray16le")
    return VideoFrame.from_ndarray(pixels, format="rgb24" if pixels.shape[2] == 3 else "rgba")


def _tiff_pixels(page: TiffImageFile, deep: bool) -> np.ndarray | None:
    """Return grey of 16 bits, or RGB of 8 with its alpha; None for other kinds. `deep`: samples have 16 bits."""
    if page.mode.startswith("I;16"):
        grey = np.asarray(page).astype(np.uint16)
        zero_is_black = page.tag_v2.get(TiffImagePlugin.PHOTOMETRIC_INTERPRETATION)
        return grey if zero_is_black else 65535 - grey
    has_deep_planes = deep and page.tag_v2.get(TiffImagePlugin.PLANAR_CONFIGURATION) == 2  # which Pillow mixes up
    if page.mode not in _MODES or has_deep_planes:
        return None
    return np.asarray(page.convert("RGBA" if page.mode[-1] == "A" else "RGB"))


def read_image_tags(path: Path, *, with_text: bool = False) -> dict[str, Any]:
    """Return an image's metadata under Pillow's names, such as "icc_profile", "exif" and "xmp".

    `with_text` adds "text" and all else that follows the pixels of a PNG, which takes as long as decoding it.
    """
    with _ignoring_pillows_complaints(), path.open("rb") as file:
        if heif.is_heif(start := file.read(12)):
            return heif.read_heif_metadata(start + file.read())
        with Image.open(file) as opened:
            info: dict[Any, Any] = opened.info | {"text": getattr(opened, "text", {}) if with_text else {}}
            if isinstance(opened, TiffImageFile):  # most of its tags are about the file
                tags = opened.getexif()
                exif = Image.Exif()
                directories = (ExifTags.IFD.Exif, ExifTags.IFD.GPSInfo)
                exif.update({tag: tags.get_ifd(tag) for tag in directories if tag in tags})
                exif.update({tag: text for tag, text in tags.items() if isinstance(text, str)})
                info["exif"] = exif.tobytes() if len(exif) else b""
            return info
    return {}


def read_pixel_aspect(path: Path) -> Fraction:
    """Return the pixel aspect ratio as ffmpeg stores it in PNG and JPEG, or 1 if there is none."""
    info = read_image_tags(path)
    width, height = info.get("aspect") or (info.get("jfif_unit") == 0 and info["jfif_density"]) or (1, 1)
    return Fraction(width, height) if width and height else Fraction(1)


def tags_as_png_chunks(path: Path, height: int = 0, width: int = 0) -> dict[str, bytes]:
    """Return Exif, XMP and texts of an image by name, as chunks for a PNG of this size."""
    info = read_image_tags(path, with_text=True)
    texts = PngInfo()
    if info.get("xmp"):
        texts.add_itxt(_XMP, re.sub(rb"""(tiff:Orientation(?:=["']|>))\d""", rb"\g<1>1", info["xmp"]))
    for key, text in info.get("text", {}).items():
        if key != _XMP:
            texts.add_text(key, text)
    exif = _upright_exif(info.get("exif", b""), height, width)
    return ({"Exif": encode_png_chunk(b"eXIf", exif)} if exif else {}) | {
        str(content.partition(b"\0")[0], "latin-1"): encode_png_chunk(kind, content)
        for kind, content, _ in texts.chunks
    }


def encode_png_chunk(kind: bytes, content: bytes) -> bytes:
    """Return a chunk of a PNG: length, kind, content, checksum."""
    return len(content).to_bytes(4) + kind + content + zlib.crc32(kind + content).to_bytes(4)


def _upright_exif(exif: bytes, height: int, width: int) -> bytes:
    """Update Exif data for an upright image of this size; return b"" if it has no other tags.

    Tags are patched in place, because maker notes contain absolute offsets.
    """
    content = bytearray(re.sub(b"^(Exif\0\0)+", b"", exif))
    order = "<" if content.startswith(b"II") else ">"
    replacements = {ExifTags.Base.Orientation: 1, 0x100: width, 0xA002: width, 0x101: height, 0xA003: height}
    tags = set()
    with contextlib.suppress(struct.error):  # damaged Exif is patched as far as possible
        tables = list(struct.unpack_from(f"{order}I", content, 4))
        for table in tables:
            for entry in range(struct.unpack_from(f"{order}H", content, table)[0]):
                offset = table + 2 + 12 * entry
                tag, _, _, value = struct.unpack_from(f"{order}HHII", content, offset)
                tags.add(tag)
                if tag in replacements:
                    struct.pack_into(f"{order}HHII", content, offset, tag, 4, 1, replacements[tag])
                elif tag == ExifTags.IFD.Exif and len(tables) == 1:
                    tables.append(value)
    return bytes(content) if tags - replacements.keys() else b""
