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

from oasis.errors import UserError
from oasis.video import containers, damage
from oasis.video.colour import TRANSPARENCY_MESSAGE
from oasis.video.filters import FrameShaper
from oasis.video.tallies import DamageTrail, FrameTally

# Errors that decoders must not ignore. With "explode", a TIFF would fail for any tag unknown to FFmpeg, such as
# ResolutionUnit.
CHECKS = defaultdict(lambda: {"err_detect": "crccheck+explode"}, tiff={"err_detect": "crccheck"})
_PNG_CODECS = ("png", "apng")
_CODEC_ERROR = 15  # levels by which a codec changes an even image of opacity, at most


def decode_frames(
    path: Path,
    container: InputContainer,
    video: VideoStream,
    say: Callable[[str], Any] | None = None,
    broken: set[int] | None = None,
) -> Iterator[VideoFrame]:
    """Yield the frames of an opened file in order of display, without the borders that its container cuts away.

    ValueError, with the path in it, if the file is damaged or cut off, or changes its size or pixel format; if frames
    are missing at the end, after the last one. With `say` such files are read as ffmpeg does it, and `say` gets a
    message: damaged frames are shown as far as they go, and all frames get the size and format of the first. `broken`
    gets the numbers of frames that are damaged, or made of such ones: from there to the next key frame.
    """
    shaper = _prepare_decoder(path, container, video, say)
    _refuse_transparent_animation(path, container, video)
    tally = FrameTally(is_avi=container.format.name == "avi")
    trail = DamageTrail()
    for frame in _decode_packets(path, container, video, tally, trail, say):
        if trail.reaches(frame) and broken is not None:
            broken.add(tally.shown)
        shaped = shaper.shaped(frame, tally.shown)
        tally.add_frame(shaped)
        yield shaped
    if not tally.shown or tally.last is None:
        raise UserError(f"{path}: the video has no frames")
    announced = containers.announced_frame_count(container, video) - tally.hidden
    if tally.shown < announced:
        _raise_or_report(
            path, f"truncated: the header declares {announced} frames, but only {tally.shown} were found", say
        )
    elif not trail.was_damaged and (lack := damage.describe_missing_end(path, container, video, tally.last, tally.end)):
        _raise_or_report(path, f"truncated: {lack}", say)


def _prepare_decoder(
    path: Path, container: InputContainer, video: VideoStream, say: Callable[[str], Any] | None
) -> FrameShaper:
    """Set a video's decoder up, strictly unless there is `say`; return what its frames must pass afterwards."""
    decoder = video.codec_context
    # Threads by frame are faster but lose errors: damaged frames near the end would be missing without a message. Those
    # by slice lose errors of H.264.
    video.thread_type = "SLICE"
    if decoder.name == "h264":
        decoder.thread_count = 1
    place = containers.chroma_place(container, video)
    checks = CHECKS[decoder.name] if say is None else {}
    decoder.options = {"chroma_sample_location": place} | checks
    if decoder.name in _PNG_CODECS and decoder.extradata:
        decoder.extradata = hide_png_profile(decoder.extradata)
    return FrameShaper(path, _crop_options(container, video), None if decoder.format is None else place, say)


def _crop_options(container: InputContainer, video: VideoStream) -> str:
    """Return the options of FFmpeg's filter `crop` for the borders that a container cuts away, "" if it does not."""
    stream = rf"\n  Stream #0:{video.index}\b(?:(?!\n  Stream #).)*"  # up to the next stream
    match = re.search(
        stream + r"\n +Frame Cropping: (\d+)/(\d+)/(\d+)/(\d+)", containers.ffmpeg_description(container), re.DOTALL
    )
    return "iw-{0}-{1}:ih-{2}-{3}:{0}:{2}:exact=1".format(*match.groups()) if match else ""


def _decode_packets(
    path: Path,
    container: InputContainer,
    video: VideoStream,
    tally: FrameTally,
    trail: DamageTrail,
    say: Callable[[str], Any] | None,
) -> Iterator[VideoFrame]:
    """Yield what the decoder makes of all packets; these are counted in `tally`, damaged ones noted in `trail`."""
    # Browsers mark all that they record as transparent; frames that are have a grey image of their opacity with them.
    may_be_transparent = video.metadata.get("alpha_mode") == "1"
    opacity = av.CodecContext.create(video.codec_context.name, "r") if may_be_transparent else None
    for packet in read_packets(path, container, video, say):
        if say and tally.waits_for_start and packet.is_keyframe:
            say("the video does not start with a keyframe; frames before the first keyframe are skipped")
        if not tally.add_packet(packet):
            continue
        frames, reason = _decode_packet(packet, opacity, f"{path}: frame {tally.shown}")
        tally.hidden += bool(reason)
        is_damaged = reason or packet.is_corrupt or any(frame.is_corrupt for frame in frames)
        if is_damaged and not tally.waits_for_start:
            first_damage = f"damaged or truncated at frame {tally.shown}{reason}"
            _raise_or_report(path, "later frames are damaged too" if trail.was_damaged else first_damage, say)
            trail.begin(packet, frames)
        yield from frames


def _decode_packet(packet: "av.Packet[Any]", opacity: Any, where: str) -> tuple[list[VideoFrame], str]:
    """Return the frames of a packet and "", or none and the reason in brackets; ValueError if they are transparent.

    `opacity` decodes what lies beside the frames of a video that may be transparent, and is None for others.
    """
    if packet.stream.codec_context.name in _PNG_CODECS:
        packet.update(hide_png_profile(bytes(packet)))
    try:
        frames = packet.decode()
        beside = bytes(packet.get_sidedata("matroska_block_additional"))[8:] if opacity else b""
        if beside and any(map(_is_partly_transparent, opacity.decode(av.Packet(beside)))):
            raise UserError(f"{where}: {TRANSPARENCY_MESSAGE}")
    except av.FFmpegError as error:
        return [], f" ({error.strerror})"
    return frames, ""


def _is_partly_transparent(opacity: VideoFrame) -> bool:
    # All of it is transparent where a page had drawn nothing yet. Codecs keep levels only nearly.
    levels = np.frombuffer(memoryview(opacity.planes[0]), np.uint8).reshape(opacity.height, -1)[:, : opacity.width]
    return bool(levels.min() < 255 - _CODEC_ERROR and levels.max() > _CODEC_ERROR)


def _refuse_transparent_animation(path: Path, container: InputContainer, video: VideoStream) -> None:
    beside = [container.streams[number] for number in containers.stills_of_animation(container)]
    numbers = [each.index for each in beside if each.duration is not None and each.index != video.index]
    if numbers:
        with containers.open_file(path) as again:
            for number, opacity in enumerate(again.decode(again.streams[numbers[0]])):
                if isinstance(opacity, VideoFrame) and _is_partly_transparent(opacity.reformat(format="gray")):
                    raise UserError(f"{path}: frame {number}: {TRANSPARENCY_MESSAGE}")


def read_packets(
    path: Path, container: InputContainer, video: VideoStream, say: Callable[[str], Any] | None = None
) -> Iterator[av.Packet]:
    """Yield the packets of a video; ValueError if a checksum or the container says that one is damaged.

    Checksums of a Matroska file are compared as far as packets are asked for. With `say`, damaged packets are marked as
    corrupt instead, and `say` gets a message about damage in a Matroska file.
    """
    cut_off, elements = damage.matroska_elements(path)
    if cut_off:
        _raise_or_report(path, cut_off, say)
    unread = deque(elements)
    protected = set[bool | None]()  # whether frames of FFV1 have right checksums, or none: all must be alike
    for number, packet in enumerate(_packets_up_to_damage(path, container, video, say)):
        if packet.has_sidedata("encryption_info"):
            raise UserError(f"{path}: {containers.PROTECTED}")
        if wrong := damage.describe_first_wrong_checksum(path, unread, packet.pos):  # the last packet has no place
            _raise_or_report(path, wrong, say)
        if packet.size and video.codec_context.name == "ffv1":
            protected.add(damage.ffv1_checksums_match(bytes(packet)))
            packet.is_corrupt = packet.is_corrupt or False in protected or len(protected) > 1
        if packet.is_corrupt and say is None:
            raise UserError(f"{path}: damaged or truncated: frame {number} has a wrong checksum or length")
        protected.discard(False)
        yield packet


def _packets_up_to_damage(
    path: Path, container: InputContainer, video: VideoStream, say: Callable[[str], Any] | None
) -> Iterator[av.Packet]:
    """Yield the packets that can be read, and an empty one, which makes the decoder give all frames."""
    count = 0
    try:
        for packet in container.demux(video):
            count += 1
            yield packet
    except av.FFmpegError as error:
        if not count:
            raise
        # Cameras end what they send with a line that announces a further image.
        if container.format.name != "mpjpeg" or not _ends_with_boundary(path):
            _raise_or_report(path, f"damaged or truncated after frame {count - 1} ({error.strerror})", say)
        flush: av.Packet[Any] = av.Packet()
        flush.stream = video
        yield flush


def _ends_with_boundary(path: Path) -> bool:
    """Return whether a file of JPEGs, as from a camera, ends with whole lines of text behind the last one."""
    _, end, text = path.read_bytes()[-4096:].rpartition(b"\xff\xd9")
    return bool(end) and text.strip().startswith(b"--") and text.isascii()


def _raise_or_report(path: Path, text: str, say: Callable[[str], Any] | None) -> None:
    if say is None:
        raise UserError(f"{path}: {text}")
    say(text)


def hide_png_profile(png: bytes) -> bytes:
    """Return a PNG with its colour profile hidden from FFmpeg: PyAV frees the profile twice, which ends the program."""
    start = png.find(b"iCCP", 0, png.find(b"IDAT"))
    end = start + 4 + int.from_bytes(png[start - 4 : start], "big")
    if start < 0 or zlib.crc32(png[start:end]).to_bytes(4, "big") != png[end : end + 4]:
        return png  # none, or damaged, which is an error
    passed = b"icCP" + png[start + 4 : end]
    return png[:start] + passed + zlib.crc32(passed).to_bytes(4, "big") + png[end + 4 :]
