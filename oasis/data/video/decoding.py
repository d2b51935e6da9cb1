"""Decode the frames of an opened video file, either strictly or tolerating errors as players do."""

import re
import zlib
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import av
import numpy as np
from av.container import InputContainer
from av.video.frame import VideoFrame
from av.video.stream import VideoStream

from oasis.data.video import containers, damage
from oasis.data.video.colour import TRANSPARENCY_MESSAGE, reformat
from oasis.data.video.filters import FrameShaper
from oasis.data.video.tallies import DamageTrail, FrameTally
from oasis.errors import UserError

# Errors that decoders must not ignore. With "explode", a TIFF would fail for any tag unknown to FFmpeg, such as
# ResolutionUnit.
CHECKS = defaultdict(lambda: {"err_detect": "crccheck+explode"}, tiff={"err_detect": "crccheck"})
_PNG_CODECS = ("png", "apng")
_CODEC_ERROR = 15  # maximum codec error, in levels, on a uniform alpha plane


def decode_frames(
    path: Path,
    container: InputContainer,
    video: VideoStream,
    log: Callable[[str], Any] | None = None,
    broken: set[int] | None = None,
) -> Iterator[VideoFrame]:
    """Yield the frames of an open file in display order, cropped as the container specifies.

    By default, UserError is raised if the file is damaged or truncated, or changes its size or pixel format; a missing
    end is reported after the last frame. With `log`, such files are decoded as ffmpeg does and `log` receives a
    message: damaged frames are decoded as far as possible, and all frames get the size and format of the first.
    `broken` collects the numbers of damaged frames and of those after them up to the next key frame.
    """
    shaper = _prepare_decoder(path, container, video, log)
    _check_opaque_animation(path, container, video)
    tally = FrameTally(is_avi=container.format.name == "avi")
    trail = DamageTrail()
    for frame in _decode_packets(path, container, video, tally, trail, log):
        if trail.reaches(frame) and broken is not None:
            broken.add(tally.shown)
        shaped = shaper.shaped(frame, tally.shown)
        tally.add_frame(shaped)
        yield shaped
    if not tally.shown or tally.last is None:
        raise UserError(f"{path}: the video has no frames")
    announced = containers.announced_frame_count(container, video) - tally.hidden
    if tally.shown < announced:
        message = f"truncated: the header declares {announced} frames, but only {tally.shown} were found"
        _raise_or_report(path, message, log)
    elif not trail.was_damaged and (flaw := damage.describe_missing_end(path, container, video, tally.last, tally.end)):
        _raise_or_report(path, f"truncated: {flaw}", log)


def _prepare_decoder(
    path: Path, container: InputContainer, video: VideoStream, log: Callable[[str], Any] | None
) -> FrameShaper:
    """Configure the decoder, strictly unless `log` is given, and return the post-processor for its frames."""
    decoder = video.codec_context
    # Frame threading is faster but loses errors: damaged frames near the end would be dropped silently. Slice threading
    # loses errors in H.264.
    video.thread_type = "SLICE"
    if decoder.name == "h264":
        decoder.thread_count = 1
    chroma = containers.chroma_location(container, video)
    checks = CHECKS[decoder.name] if log is None else {}
    # dav1d has frame threads of its own, with which an error would be reported for a later frame.
    decoder.options = {"chroma_sample_location": chroma, "max_frame_delay": "1"} | checks
    if decoder.name in _PNG_CODECS and decoder.extradata:
        decoder.extradata = hide_png_profile(decoder.extradata)
    return FrameShaper(path, _crop_options(container, video), None if decoder.format is None else chroma, log)


def _crop_options(container: InputContainer, video: VideoStream) -> str:
    """Return the options of FFmpeg's filter `crop` for the borders that a container cuts away, "" if it does not."""
    stream = rf"\n  Stream #0:{video.index}\b(?:(?!\n  Stream #).)*"  # up to the next stream
    cropping = r"\n +Frame Cropping: (\d+)/(\d+)/(\d+)/(\d+)"
    match = re.search(stream + cropping, containers.ffmpeg_description(container), re.DOTALL)
    return "iw-{0}-{1}:ih-{2}-{3}:{0}:{2}:exact=1".format(*match.groups()) if match else ""


def _decode_packets(
    path: Path,
    container: InputContainer,
    video: VideoStream,
    tally: FrameTally,
    trail: DamageTrail,
    log: Callable[[str], Any] | None,
) -> Iterator[VideoFrame]:
    """Decode all packets and yield the frames, counting packets in `tally` and recording damage in `trail`."""
    # Browsers flag every recording as transparent, so check the alpha plane that accompanies the frames.
    may_be_transparent = video.metadata.get("alpha_mode") == "1"
    opacity = av.CodecContext.create(video.codec_context.name, "r") if may_be_transparent else None
    for packet in read_packets(path, container, video, log):
        if log and tally.waits_for_start and packet.is_keyframe:
            log("the video does not start with a keyframe; frames before the first keyframe are skipped")
        if not tally.add_packet(packet):
            continue
        frames, reason = _decode_packet(packet, opacity, f"{path}: frame {tally.shown}")
        tally.hidden += bool(reason)
        is_damaged = reason or packet.is_corrupt or any(frame.is_corrupt for frame in frames)
        if is_damaged and not tally.waits_for_start:
            first_damage = f"damaged or truncated at frame {tally.shown}{reason}"
            _raise_or_report(path, "later frames are damaged too" if trail.was_damaged else first_damage, log)
            trail.begin(packet, frames)
        yield from frames


def _decode_packet(packet: "av.Packet[Any]", opacity: Any, where: str) -> tuple[list[VideoFrame], str]:
    """Return (frames, ""), or ([], reason) if decoding fails; raise UserError if the frames are transparent.

    `opacity` is the decoder of the alpha side data, or None if the video is not flagged as transparent.
    """
    if packet.stream.codec_context.name in _PNG_CODECS:
        packet.update(hide_png_profile(bytes(packet)))
    try:
        frames = packet.decode()
        auxiliary = bytes(packet.get_sidedata("matroska_block_additional"))[8:] if opacity else b""
        if auxiliary and any(map(_is_partly_transparent, opacity.decode(av.Packet(auxiliary)))):
            raise UserError(f"{where}: {TRANSPARENCY_MESSAGE}")
    except av.FFmpegError as error:
        return [], f" ({error.strerror})"
    return frames, ""


def _is_partly_transparent(opacity: VideoFrame) -> bool:
    # A fully transparent frame only means that the page had not drawn yet. Allow for lossy coding of the levels.
    levels = np.frombuffer(memoryview(opacity.planes[0]), np.uint8).reshape(opacity.height, -1)[:, : opacity.width]
    return bool(levels.min() < 255 - _CODEC_ERROR and levels.max() > _CODEC_ERROR)


def _check_opaque_animation(path: Path, container: InputContainer, video: VideoStream) -> None:
    auxiliary = [container.streams[number] for number in containers.stills_of_animation(container)]
    numbers = [stream.index for stream in auxiliary if stream.duration is not None and stream.index != video.index]
    if numbers:
        with containers.open_file(path) as again:
            for number, opacity in enumerate(again.decode(again.streams[numbers[0]])):
                if isinstance(opacity, VideoFrame) and _is_partly_transparent(reformat(opacity, format="gray")):
                    raise UserError(f"{path}: frame {number}: {TRANSPARENCY_MESSAGE}")


def read_packets(
    path: Path, container: InputContainer, video: VideoStream, log: Callable[[str], Any] | None = None
) -> Iterator[av.Packet]:
    """Yield the packets of a video; ValueError if a checksum or the container says that one is damaged.

    Matroska checksums are verified lazily, as packets are read. With `log`, damaged packets are marked as corrupt
    instead, and damage in a Matroska file is reported to `log`.
    """
    truncation, elements = damage.matroska_elements(path)
    if truncation:
        _raise_or_report(path, truncation, log)
    unread = deque(elements)
    protected = set[bool | None]()  # FFV1 checksum results, which must be the same for all frames
    for number, packet in enumerate(_packets_up_to_damage(path, container, video, log)):
        if packet.has_sidedata("encryption_info"):
            raise UserError(f"{path}: {containers.PROTECTED}")
        if wrong := damage.describe_first_wrong_checksum(path, unread, packet.pos):  # the flush packet has no pos
            _raise_or_report(path, wrong, log)
        if packet.size and video.codec_context.name == "ffv1":
            protected.add(damage.ffv1_checksums_match(bytes(packet)))
            packet.is_corrupt = packet.is_corrupt or False in protected or len(protected) > 1
        if packet.is_corrupt and log is None:
            raise UserError(f"{path}: damaged or truncated: frame {number} has a wrong checksum or length")
        protected.discard(False)
        yield packet


def _packets_up_to_damage(
    path: Path, container: InputContainer, video: VideoStream, log: Callable[[str], Any] | None
) -> Iterator[av.Packet]:
    """Yield the readable packets, followed by an empty one that flushes the decoder."""
    count = 0
    try:
        for packet in container.demux(video):
            count += 1
            yield packet
    except av.FFmpegError as error:
        if not count:
            raise
        # Camera streams end with a multipart boundary that announces another image.
        if container.format.name != "mpjpeg" or not _ends_with_boundary(path):
            _raise_or_report(path, f"damaged or truncated after frame {count - 1} ({error.strerror})", log)
        flush: av.Packet[Any] = av.Packet()
        flush.stream = video
        yield flush


def _ends_with_boundary(path: Path) -> bool:
    """Return whether a multipart JPEG stream ends with a text boundary after its last image."""
    _, end, text = path.read_bytes()[-4096:].rpartition(b"\xff\xd9")
    return bool(end) and text.strip().startswith(b"--") and text.isascii()


def _raise_or_report(path: Path, text: str, log: Callable[[str], Any] | None) -> None:
    if log is None:
        raise UserError(f"{path}: {text}")
    log(text)


def hide_png_profile(png: bytes) -> bytes:
    """Return a PNG with its ICC profile hidden from FFmpeg, because PyAV frees the profile twice and crashes."""
    start = png.find(b"iCCP", 0, png.find(b"IDAT"))
    end = start + 4 + int.from_bytes(png[start - 4 : start], "big")
    if start < 0 or zlib.crc32(png[start:end]).to_bytes(4, "big") != png[end : end + 4]:
        return png  # no profile, or a damaged one that the decoder will report
    passed = b"icCP" + png[start + 4 : end]
    return png[:start] + passed + zlib.crc32(passed).to_bytes(4, "big") + png[end + 4 :]
