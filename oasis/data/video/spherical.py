"""Write 360-degree and stereo 3D metadata as Matroska, which ffmpeg converts for other containers."""

import io
import struct
from collections.abc import Sequence
from pathlib import Path

import av
from av.video.stream import VideoStream

from oasis.data.video import damage

_VIDEO = (0x18538067, 0x1654AE6B, 0xAE, 0xE0)  # segment, tracks, track, its image
_LEFT_OUT = (0xBF, 0x114D9B74)  # checksums and seek positions, which would become wrong
# Matroska's StereoMode by FFmpeg's kind (1 side by side, 2 top and bottom) and whether the right eye comes first.
_STEREO_MODES = {(1, 0): 1, (1, 1): 11, (2, 0): 3, (2, 1): 2}


def projection_for_matroska(mapping: bytes) -> bytes:
    """Return FFmpeg's AVSphericalMapping as an element of Matroska; b"" unless it is equirectangular."""
    kind, *angles, left, top, right, bottom = struct.unpack("=4i4I", mapping[:32].ljust(32, b"\xff"))
    if kind not in (0, 2):
        return b""
    bounds = _encode_element(0x7672, struct.pack(">5I", 0, top, bottom, left, right))
    turned = (_encode_element(0x7673 + axis, struct.pack(">d", angle / 2**16)) for axis, angle in enumerate(angles))
    return _encode_element(0x7670, _encode_element(0x7671, b"\1"), bounds, *turned)


def stereo_mode_for_matroska(stereo: bytes) -> bytes:
    """Convert FFmpeg's AVStereo3D to a Matroska element; b"" unless the views are side by side or top and bottom.

    Upscaling would mix eyes that alternate by rows, columns or frames.
    """
    kind, flags = struct.unpack("=2i", stereo[:8].ljust(8, b"\0"))
    mode = _STEREO_MODES.get((kind, flags & 1))
    return b"" if mode is None else _encode_element(0x53B8, bytes([mode]))


def covers_whole_sphere(projection: bytes) -> bool:
    """Return whether an element of `projection_for_matroska` cuts nothing off, unlike that of a VR180 video."""
    return bytes(20) in projection  # its version and four bounds


def stream_template_with_element(segment: Path, element: bytes) -> VideoStream:
    """Return the video of a segment as a template for streams that also have this element."""
    with segment.open("rb") as file:
        return av.open(io.BytesIO(_insert_element(file.read(2**20), _VIDEO, element))).streams.video[0]


def _insert_element(content: bytes, path: Sequence[int], added: bytes) -> bytes:
    """Return the elements in `content`, with `added` appended to the element at `path`."""
    file = io.BytesIO(content)
    result = b""
    while file.tell() < len(content):
        name, length = damage.read_matroska_element(file)
        inner = file.read(length)
        if name == path[0]:
            inner = _insert_element(inner, path[1:], added) if path[1:] else inner + added
        result += b"" if name in _LEFT_OUT else _encode_element(name, inner)
    return result


def _encode_element(name: int, *parts: bytes) -> bytes:
    content = b"".join(parts)
    return name.to_bytes((name.bit_length() + 7) // 8) + (1 << 56 | len(content)).to_bytes(8) + content
