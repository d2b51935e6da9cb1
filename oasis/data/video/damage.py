"""Detect damaged and truncated videos that FFmpeg reads without an error.

FFmpeg checks neither the checksums of Matroska nor those of frames in FFV1, nor whether a file has its end.
"""

import re
import zlib
from collections import deque
from fractions import Fraction
from pathlib import Path
from typing import BinaryIO, NamedTuple

import av
from av.container import InputContainer
from av.video.stream import VideoStream

from oasis.data.video.colour import reformat

_HEADER, _SEGMENT = 0x1A45DFA3, 0x18538067
# Elements of a segment: seek head, info, tracks, tags, cluster, cues, chapters, attachments, void and CRC-32 (RFC 9559,
# section 5; RFC 8794, section 11.3).
_PARTS = {0x114D9B74, 0x1549A966, 0x1654AE6B, 0x1254C367, 0x1F43B675, 0x1C53BB6B, 0x1043A770, 0x1941A469, 0xEC, 0xBF}
_CRC, _CRC_SIZE = b"\xbf\x84", 6  # start and length of a CRC-32 element
_STARTS = (0xFFFFFFFF, 0xA1CEFD61)
_REVERSED = bytes(int(f"{byte:08b}"[::-1], 2) for byte in range(256))


class Checked(NamedTuple):
    """Byte offsets of a checksummed Matroska element: its start, its content and its end."""

    start: int
    content: int
    stop: int


class _Head(NamedTuple):
    """The header of a Matroska element, with byte offsets. See `read_matroska_element` for `length`."""

    start: int
    content: int
    identifier: int
    length: int | None

    def describe_flaw(self, end: int) -> str:
        """Describe why the element is invalid in a file of `end` bytes, or return "" if it is valid."""
        if self.start and self.identifier not in _PARTS:
            return f"damaged or truncated at byte {self.start}: no valid Matroska element starts there"
        if self.length is not None and not 0 <= self.length <= end - self.content:
            return f"truncated: the element at byte {self.start} extends past the end at byte {end}"
        return ""


def describe_missing_end(
    path: Path, container: InputContainer, video: VideoStream, last: av.Packet, end: Fraction
) -> str:
    """Describe why a file appears truncated, or return "" if it seems complete.

    `last` is the last packet of the video, and `end` the time in seconds at which its frames end, 0 if they have no
    times.
    """
    rate = video.average_rate or 25
    unstated = (last.duration or 0) * last.time_base * rate < Fraction(1, 10)  # browsers omit the duration
    if end and end < _announced_end(container, video) - Fraction(1 + 2 * unstated, 2) / rate:
        return f"it ends after {float(end):.2f} s, before its declared duration"
    kind = container.format.name
    size = path.stat().st_size
    match kind:
        case "dv" | "obu" | "yuv4mpegpipe":  # nothing but frames
            is_complete = (last.pos or 0) + last.size == size
        case "mpegts":
            is_complete = any(size % packet == 0 for packet in (188, 192, 204))
        case "ogg":
            is_complete = _ends_with_ogg_page(path)
        case _:
            is_complete = True
    if is_complete and kind in ("hevc", "mpegts") and video.codec_context.name == "hevc":
        is_complete = _is_whole_hevc_frame(bytes(last), video.codec_context.extradata)
    return "" if is_complete else "it ends in the middle of a frame"


def _announced_end(container: InputContainer, video: VideoStream) -> Fraction:
    """Return the time in seconds at which Matroska or MP4 say that the video ends, 0 if they do not."""
    tag = re.fullmatch(r"(\d+):(\d+):(\d+\.\d+)", video.metadata.get("DURATION", ""))
    if tag and container.format.name.startswith("matroska"):  # other formats may have copied the tag from a longer file
        return int(tag[1]) * 3600 + int(tag[2]) * 60 + Fraction(tag[3])
    if container.format.name.startswith(("matroska", "mov")) and len(container.streams) == 1 and container.duration:
        return Fraction(container.duration, av.time_base)
    return Fraction(0)


def _ends_with_ogg_page(path: Path) -> bool:
    # RFC 3533, section 6: a whole page that is marked as the last.
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - 2**16))
        page = file.read()
    page = page[page.rfind(b"OggS") :]
    header = 27 + page[26] if len(page) > 26 else len(page) + 1
    return len(page) == header + sum(page[27:header]) and bool(page[5] & 4)


def _is_whole_hevc_frame(packet: bytes, parameters: bytes | None) -> bool:
    """Return whether an HEVC frame is complete; appending bytes changes the decoded image only if it is not."""
    decoded = []
    for following in (b"", b"\xff" * 64):
        decoder = av.CodecContext.create("hevc", "r")
        decoder.extradata = parameters
        decoder.options = {"flags": "+output_corrupt"}  # its reference frames are missing
        try:
            frames = [*decoder.decode(av.Packet(packet + following)), *decoder.decode(None)]
        except av.FFmpegError:
            return False
        decoded.append([reformat(frame, format="gray").to_ndarray().tobytes() for frame in frames])
    return decoded[0] == decoded[1] != []


def matroska_elements(path: Path) -> tuple[str, list[Checked]]:
    """Return a description of a Matroska file's truncation ("" if none), and its checksummed elements in order.

    Only element headers are read, up to the first of unknown length (RFC 8794, sections 4 to 6). Other formats have no
    elements.
    """
    checked: list[Checked] = []
    end = stop = path.stat().st_size
    with path.open("rb") as file:
        if read_matroska_element(file)[0] != _HEADER:
            return "", []
        file.seek(0)
        while (start := file.tell()) < min(stop, end):
            identifier, length = read_matroska_element(file)
            head = _Head(start, file.tell(), identifier, length)
            if identifier == _SEGMENT:  # the other elements lie within it
                stop = end if length is None else head.content + length
                continue
            flaw = head.describe_flaw(end)
            if flaw or length is None:
                return flaw, checked
            if length >= _CRC_SIZE and file.read(_CRC_SIZE).startswith(_CRC):
                checked.append(Checked(start, head.content, head.content + length))
            file.seek(head.content + length)
    return (f"truncated: the header declares {stop} bytes, but the file has {end}" if end < stop else ""), checked


def describe_first_wrong_checksum(path: Path, unread: deque[Checked], offset: int | None) -> str:
    """Pop and verify the elements of `unread` that start at or before byte `offset` (all if it is None).

    Returns a description of the first mismatch and clears `unread`, or returns "" if all checksums match.
    """
    while unread and (offset is None or unread[0].start <= offset):
        element = unread.popleft()
        if not _has_valid_checksum(path, element):
            unread.clear()
            return f"damaged between bytes {element.start} and {element.stop}: the checksum does not match"
    return ""


def _has_valid_checksum(path: Path, element: Checked) -> bool:
    """Verify the CRC-32 of an element (RFC 8794, section 11.3.1)."""
    with path.open("rb") as file:
        file.seek(element.content)
        checksum = file.read(_CRC_SIZE)
        return zlib.crc32(file.read(element.stop - file.tell())) == int.from_bytes(checksum[2:], "little")


def read_matroska_element(file: BinaryIO) -> tuple[int, int | None]:
    """Read the identifier of an element and the length of its content: None if unknown, negative if the file ends."""
    identifier, _ = _read_matroska_number(file)
    length, marker = _read_matroska_number(file)
    return identifier, None if length == 2 * marker - 1 else length - marker


def _read_matroska_number(file: BinaryIO) -> tuple[int, int]:
    """Read a number of variable length; return it with its marker bit, and the marker bit."""
    first = file.read(1) or b"\0"
    following = 8 - first[0].bit_length()
    return int.from_bytes(first + file.read(following)), 1 << 7 * (following + 1)


def ffv1_checksums_match(packet: bytes) -> bool | None:
    """Return whether the checksums of a frame in FFV1 are right; None if it has none, or damage hides them.

    A frame is a chain of slices, read from its end. A slice ends with its length (3 bytes), a status and a CRC-32,
    highest bit first, which starts from 0 (RFC 9043, section 4.9), or in version 4 from another number.
    """
    slices = []
    end = len(packet)
    while end:
        start = end - 8 - int.from_bytes(packet[end - 8 : end - 5]) if end > 8 else -1
        if start < 0:
            return None
        slices.append(packet[start:end])
        end = start
    # The CRC of a slice with its checksum equals the start value; zlib needs reversed bits, and inverts before and
    # after.
    return any(all(zlib.crc32(part.translate(_REVERSED), start) == start for part in slices) for start in _STARTS)
