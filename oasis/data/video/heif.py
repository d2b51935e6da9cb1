"""Decode the primary image of HEIC and AVIF files: join its tiles, crop and rotate it (ISO/IEC 23008-12).

PyAV decodes single tiles, so the boxes that describe the whole image are read here. pillow-heif and Pillow upsample
chroma in another way than `colour` does for videos, and Pillow reduces AVIF to 8 bits.
"""

import io
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from av.video.frame import VideoFrame
from av.video.reformatter import Colorspace
from jaxtyping import UInt8, UInt16
from numpy import ndarray

from oasis.data.video import containers
from oasis.data.video.colour import TRANSPARENCY_MESSAGE, UNSPECIFIED_MATRICES, frame_to_rgb, rgb_frame
from oasis.data.video.filters import apply_ffmpeg_filters
from oasis.errors import UserError, prefixed

# Brands of still images; those of image sequences are hevc, msf1 and avis.
_BRANDS = (b"heic", b"heix", b"heim", b"heis", b"mif1", b"mif2", b"miaf", b"avif")
_ALPHA = (b"urn:mpeg:mpegB:cicp:systems:auxiliary:alpha\0", b"urn:mpeg:hevc:2015:auxid:1\0")


def is_heif(start: bytes) -> bool:
    """Return whether a file is a still HEIC or AVIF, by its first bytes."""
    return start[4:8] == b"ftyp" and start[8:12] in _BRANDS


class _Items:
    """The items of a HEIF file: the primary item `main`, and each item's `properties` and `references`."""

    def __init__(self, content: bytes) -> None:
        meta = dict(_read_boxes(dict(_read_boxes(content))[b"meta"][4:]))
        self.main = int.from_bytes(meta[b"pitm"][4:])
        self.layered = self.main.to_bytes(2) + b"\0\0iovl" in meta[b"iinf"]
        boxes = dict(_read_boxes(meta[b"iprp"]))
        known = list(_read_boxes(boxes[b"ipco"]))
        uses = io.BytesIO(boxes[b"ipma"])
        wide = uses.read(1)[0]  # version: item IDs have 4 bytes if it is not 0
        long = uses.read(3)[2] & 1  # flag: property indices have 2 bytes
        self.properties = {}
        for _ in range(int.from_bytes(uses.read(4))):
            item = int.from_bytes(uses.read(4 if wide else 2))
            count = uses.read(1)[0]
            indices = [int.from_bytes(uses.read(1 + long)) & (0x7FFF if long else 0x7F) for _ in range(count)]
            self.properties[item] = [known[index - 1] for index in indices if index]
        references = meta.get(b"iref", bytes(4))
        size = 4 if references[0] else 2
        self.references = [
            (
                kind,
                [int.from_bytes(numbers[start : start + size]) for start in (0, *range(size + 2, len(numbers), size))],
            )
            for kind, numbers in _read_boxes(references[4:])
        ]

    def tiles(self, item: int) -> list[int]:
        """Return the coded images that make up an image, row by row."""
        return next((items[1:] for kind, items in self.references if kind == b"dimg" and items[0] == item), [item])

    def alpha(self) -> int | None:
        """Return the image that holds the transparency of the main one, None if there is none."""
        auxiliary = (items[0] for kind, items in self.references if kind == b"auxl" and self.main in items[1:])
        alphas = (item for item in auxiliary if dict(self.properties[item]).get(b"auxC", b"")[4:].startswith(_ALPHA))
        return next(alphas, None)

    def colour(self, *kinds: bytes) -> bytes:
        """Return the colour of the main image or its tiles: codes of H.273 ("nclx") or a profile ("prof", "rICC")."""
        properties = self.properties[self.main] + self.properties[self.tiles(self.main)[0]]
        return next((content[4:] for name, content in properties if name == b"colr" and content.startswith(kinds)), b"")


def read_heif_metadata(content: bytes) -> dict[str, bytes]:
    """Return colour profile, Exif and XMP data under the names that Pillow gives them."""
    meta = dict(_read_boxes(dict(_read_boxes(content))[b"meta"][4:]))
    kinds = _read_item_kinds(meta[b"iinf"])
    items = {}
    for number, is_inside, parts in _read_item_locations(meta[b"iloc"]):
        stored = meta[b"idat"] if is_inside else content
        items[kinds.get(number, b"")] = b"".join(stored[part] for part in parts)
    return {
        "icc_profile": _Items(content).colour(b"prof", b"rICC"),
        "exif": items.get(b"Exif", b"")[4:],
        "xmp": items.get(b"mime", b""),
    }


def _read_item_kinds(box: bytes) -> dict[int, bytes]:
    """Return the kinds of a file's items, such as "Exif", by number, from its box "iinf"."""
    kinds = {}
    for _, entry in _read_boxes(box[8 if box[0] else 6 :]):
        end = 8 if entry[0] > 2 else 6  # end of the item ID, which 2 bytes and the type follow
        kinds[int.from_bytes(entry[4:end])] = entry[end + 2 : end + 6]
    return kinds


def _read_item_locations(box: bytes) -> Iterator[tuple[int, bool, list[slice]]]:
    """Yield each item's ID, whether it is stored in "idat", and its byte ranges, from an "iloc" box."""
    reader = io.BytesIO(box)
    version, _, _, _, sizes, others = reader.read(6)
    number_size = 4 if version == 2 else 2
    offset_size, length_size = divmod(sizes, 16)
    start_size, index_size = divmod(others, 16)

    def read_number(size: int) -> int:
        return int.from_bytes(reader.read(size))

    for _ in range(read_number(number_size)):
        number = read_number(number_size)
        is_inside = bool(version and read_number(2))
        read_number(2)  # data reference index: always this file
        start = read_number(start_size)
        parts = []
        for _ in range(read_number(2)):
            read_number(index_size if version else 0)
            first = start + read_number(offset_size)
            parts.append(slice(first, first + read_number(length_size)))
        yield number, is_inside, parts


def decode_heif(path: Path, content: bytes) -> VideoFrame:
    """Return a file's main image, upright, as RGB of 8 or 16 bits; ValueError if it is damaged or transparent."""
    items = _Items(content)
    alpha = items.alpha()
    needed_tiles = {tile for item in (items.main, alpha) if item is not None for tile in items.tiles(item)}
    with containers.open_video(path) as (container, _):
        packets = container.demux([stream for stream in container.streams.video if stream.id in needed_tiles])
        intact = (packet for packet in packets if not packet.is_corrupt)
        frames: dict[int, Any] = {packet.stream.id: frame for packet in intact for frame in packet.decode()}
    if items.layered or needed_tiles - frames.keys():
        raise UserError(f"{path}: damaged or truncated, or a multi-layer image, which is not supported; save it as PNG")
    with prefixed(path):
        pixels = _item_pixels(items, items.main, frames)
        if alpha is not None and (opacity := _item_pixels(items, alpha, frames)).min() < np.iinfo(opacity.dtype).max:
            raise UserError(TRANSPARENCY_MESSAGE)
    image = rgb_frame(pixels)
    if items.colour(b"nclx"):
        image.color_primaries, image.color_trc = struct.unpack_from(">HH", items.colour(b"nclx"))
    return image


def _item_pixels(
    items: _Items, item: int, frames: dict[int, VideoFrame]
) -> UInt8[ndarray, "h w 3"] | UInt16[ndarray, "h w 3"]:
    properties = items.properties[item]
    width, height = struct.unpack_from(">II", dict(properties)[b"ispe"], 4)
    joined = _join_tiles([frames[tile] for tile in items.tiles(item)], height, width)
    if items.colour(b"nclx"):
        joined.colorspace, full = struct.unpack_from(">HB", items.colour(b"nclx"), 4)
        joined.color_range = 2 if full else 1
    if joined.colorspace in UNSPECIFIED_MATRICES:  # at any size, as in libavif and libheif
        joined.colorspace = Colorspace.ITU601
    pixels = frame_to_rgb(joined, 255 if joined.format.components[0].bits == 8 else 65535)
    for kind, values in properties:  # transformations apply in the stored order
        if kind == b"clap":
            pixels = pixels[_clean_aperture(values, height, width)]
        elif kind == b"irot":
            pixels = np.rot90(pixels, values[0] & 3)
        elif kind == b"imir":
            pixels = np.flip(pixels, values[0] & 1)
    return np.ascontiguousarray(pixels)


def _clean_aperture(values: bytes, height: int, width: int) -> tuple[slice, slice]:
    """Return the rows and columns of an image that its property "clap" shows: a size, and a shift from the middle."""
    columns, rows, right, down = (top / bottom for top, bottom in struct.iter_unpack(">iI", values))
    top, left = round((height - rows) / 2 + down), round((width - columns) / 2 + right)
    return slice(top, top + round(rows)), slice(left, left + round(columns))


def _join_tiles(tiles: list[VideoFrame], height: int, width: int) -> VideoFrame:
    # Join the tiles before upsampling chroma, to avoid seams.
    columns, rows = -(-width // tiles[0].width), -(-height // tiles[0].height)
    return apply_ffmpeg_filters(tiles, tile=f"{columns}x{rows}", crop=f"{width}:{height}:0:0:exact=1")


def _read_boxes(content: bytes) -> Iterator[tuple[bytes, bytes]]:
    # ISO/IEC 14496-12, section 4.2.
    while len(content) >= 8:
        size, kind = struct.unpack_from(">I4s", content)
        start = 8
        if size == 1:
            size = int.from_bytes(content[8:16])
            start = 16
        size = max(size, start) if size else len(content)
        yield kind, content[start:size]
        content = content[size:]
