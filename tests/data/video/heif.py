"""Photographs as phones store them: HEIC and AVIF whose image is a grid of tiles (ISO/IEC 23008-12, 6.6.2.3)."""

import struct
from pathlib import Path

import av
import numpy as np
from made import encode

CODECS = {"heic": ("libx265", b"hvc1", b"hvcC"), "avif": ("libsvtav1", b"av01", b"av1C")}
OPTIONS = {
    "libx265": {"x265-params": "keyint=1:crf=4:log-level=none"},
    "libsvtav1": {"crf": "4", "preset": "12", "g": "1"},
}
SRGB = struct.pack(">4sHHHB", b"nclx", 1, 13, 6, 0)


def box(kind: bytes, *parts: bytes, version: int | None = None) -> bytes:
    """Return a box, a full one where a version (and flags) is given."""
    content = b"".join(parts) if version is None else struct.pack(">I", version) + b"".join(parts)
    return struct.pack(">I4s", 8 + len(content), kind) + content


def photograph(
    path: Path,
    image: np.ndarray,
    *,
    tile: int = 64,
    colour: bytes = SRGB,
    turned: bytes = b"",
    pixels: str = "yuv420p",
    exif: bytes = b"",
) -> Path:
    """Write RGB as a grid of tiles, with a thumbnail beside it; `turned` is a box (`irot`, `imir`) of the whole."""
    codec, kind, settings = CODECS[path.suffix[1:].lower()]
    height, width = image.shape[:2]
    rows, columns = -(-height // tile), -(-width // tile)
    padded = np.pad(image, ((0, rows * tile - height), (0, columns * tile - width), (0, 0)), "edge")
    tiles = padded.reshape(rows, tile, columns, tile, 3).swapaxes(1, 2).reshape(-1, tile, tile, 3)
    video_file = encode(
        path.with_suffix(".mp4"), [*tiles, tiles[0]], codec=codec, pixels=pixels, options=OPTIONS[codec]
    )
    with av.open(str(video_file)) as container:
        extradata = container.streams.video[0].codec_context.extradata
        coded = [bytes(packet) for packet in container.demux(video=0) if packet.size]
    video_file.unlink()
    grid, thumbnail = len(coded) + 1, len(coded)
    coded.append(struct.pack(">BBBBHH", 0, 0, rows - 1, columns - 1, width, height))
    coded += [struct.pack(">I", 6) + exif] if exif else []  # where its tables begin
    sizes = (box(b"ispe", struct.pack(">II", *size), version=0) for size in ((tile, tile), (width, height)))
    properties = [
        box(settings, extradata),
        *sizes,
        *([box(b"colr", colour)] if colour else []),
        *([turned] if turned else []),
    ]
    used = dict.fromkeys(range(1, grid), b"\x81\2") | {grid: bytes(range(3, len(properties) + 1))}
    items = [
        box(
            b"infe",
            struct.pack(">HH4sx", item, 0, b"grid" if item == grid else kind),
            version=(2 << 24) + (item < thumbnail),
        )
        for item in used
    ]
    metadata_items = [(b"Exif", b"cdsc", grid + 1)] if exif else []
    items += [
        box(b"infe", struct.pack(">HH4sx", item, 0, name), version=(2 << 24) + 1) for name, _, item in metadata_items
    ]
    parts = struct.pack(f">HH{thumbnail - 1}H", grid, thumbnail - 1, *range(1, thumbnail))
    meta_boxes = [
        box(b"hdlr", b"\0\0\0\0pict", bytes(13), version=0),
        box(b"pitm", struct.pack(">H", grid), version=0),
        box(b"iinf", struct.pack(">H", len(items)), *items, version=0),
        box(
            b"iref",
            box(b"dimg", parts),
            box(b"thmb", struct.pack(">HHH", thumbnail, 1, grid)),
            *(box(kind, struct.pack(">HHH", item, 1, grid)) for _, kind, item in metadata_items),
            version=0,
        ),
        box(
            b"iprp",
            box(b"ipco", *properties),
            box(
                b"ipma",
                struct.pack(">I", grid),
                *(struct.pack(">HB", i, len(p)) + p for i, p in used.items()),
                version=0,
            ),
        ),
    ]
    start = box(b"ftyp", path.suffix[1:].lower().encode(), bytes(4), b"mif1")
    offset = len(start) + len(box(b"meta", *meta_boxes, version=0)) + 16 + 14 * len(coded) + 8
    locations = b""
    for item, content in enumerate(coded, 1):
        locations += struct.pack(">HHHII", item, 0, 1, offset, len(content))
        offset += len(content)
    meta_boxes.append(box(b"iloc", b"\x44\0", struct.pack(">H", len(coded)), locations, version=0))
    path.write_bytes(start + box(b"meta", *meta_boxes, version=0) + box(b"mdat", *coded))
    return path
