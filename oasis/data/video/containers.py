"""Open and validate video containers, and read their metadata. `decoding` yields the frames."""

import contextlib
import io
import re
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypeAlias

import av
import numpy as np
from av.container import InputContainer
from av.format import ContainerFormat
from av.sidedata.sidedata import SideDataContainer
from av.stream import Disposition
from av.video.frame import VideoFrame
from av.video.stream import VideoStream

from oasis.data.video import ffmpeg
from oasis.errors import UserError

OpenVideo: TypeAlias = tuple[InputContainer, VideoStream]
"""An open container and its video stream."""
UPRIGHT = (1, 0, 0, 1)
CHROMA_LOCATIONS = ("left", "center", "topleft", "top", "bottomleft", "bottom")
"""FFmpeg's names of the chroma sample locations."""
_USUAL = "asf avi dv flv h264 hevc ivf matroska mov mpeg mpegts mpegvideo mxf nut obu ogg rm yuv4mpegpipe"
_SUFFIXES = {suffix for name in _USUAL.split() for suffix in ContainerFormat(name).extensions}
_SUFFIXES -= {"avif", "heic", "heif", "isma", "m4a", "m4b", "mka", "mks", "ogg", "ra", "wma"}  # images, audio, text
_IMAGE_FORMATS = {"image2", *(name for name in av.formats_available if name.endswith("_pipe"))}
# Rejected formats: those that read text as ANSI art, and playlists, which refer to other files and URLs.
_TEXT_ART = {"adf", "bin", "idf", "tty", "xbin"}
_PLAYLIST_FORMATS = {"concat", "dash", "hls", "imf", "sdp", "vobsub", "webm_dash_manifest"}
_NO_VIDEOS = _TEXT_ART | _PLAYLIST_FORMATS
# Without pattern_type, FFmpeg takes a file name with % or * for a sequence of images.
_OPTIONS = {"format_whitelist": ",".join(av.formats_available - _NO_VIDEOS), "pattern_type": "none"}
# Magic bytes of non-TIFF camera raw formats: Canon, Fujifilm, Minolta, Olympus, Panasonic and Sigma.
_RAW = (b"\0\0\0\x18ftypcrx", b"II\x1a\0\0\0HEAP", b"FUJIFILMCCD", b"\0MRM", b"IIR", b"MMOR", b"IIU\0", b"FOVb")
_LOGGING = threading.Lock()
_QUIET = -8  # AV_LOG_QUIET
# Brands of files that contain an animation as well as a still image (ISO/IEC 23008-12, and AVIF).
_SEQUENCES = ("avis", "msf1", "hevc", "hevx")
# Magic bytes of ZIP, RAR, 7z, gzip, bzip2, xz and Zstandard.
_ARCHIVES = (b"PK\3\4", b"Rar!", b"7z\xbc\xaf", b"\x1f\x8b\x08", b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd")
PROTECTED = "the video is encrypted (DRM) and cannot be decoded; use an unprotected copy"
# Magic bytes of playlists.
_PLAYLISTS = (b"#EXTM3U", b"\xef\xbb\xbf#EXTM3U", b"ffconcat")


@contextlib.contextmanager
def open_video(path: Path, **options: str) -> Iterator[tuple[InputContainer, VideoStream]]:
    """Open a file, with further `options` of FFmpeg, and find its video: the default one, or the first.

    Raises FileNotFoundError if the file is missing, and UserError if it is unreadable, is not a video, or FFmpeg fails
    inside the block.
    """
    begin = _first_bytes_of_video(path)
    try:
        readable = _convert_animated_webp(path) if _is_animated_webp(begin) else path
        with open_file(readable, **options) as container:
            yield container, _choose_video_stream(path, container)
    except av.FFmpegError as error:
        raise UserError(f"{path}: not a video, or damaged or truncated ({error.strerror})") from error


def open_file(file: Path | io.BytesIO, **options: str) -> InputContainer:
    """Open any media file except a playlist. PyAV's errors are not translated."""
    # "file:" because FFmpeg takes "a:b.mp4" for the protocol "a".
    readable = f"file:{file}" if isinstance(file, Path) else file
    try:
        return av.open(readable, "r", options=_OPTIONS | options)
    except UnicodeDecodeError:  # PyAV 18, for tags that are not UTF-8; PyAV 19 does the following by default
        return av.open(readable, "r", options=_OPTIONS | options, metadata_errors="surrogateescape")


def announced_frame_count(container: InputContainer, video: VideoStream) -> int:
    """Return the frame count declared by the container (0 if none), including frames hidden by an edit list."""
    # The number in an MP4 includes groups of frames that its edit list removes.
    return len(video.index_entries) if container.format.name.startswith("mov") and video.frames else video.frames


def ffmpeg_description(container: Any) -> str:  # Any, because PyAV's stub lacks dumps_format
    """Return the description that `ffmpeg -i` prints, which has facts that PyAV does not offer."""
    with _LOGGING, av.logging.Capture(local=False):  # discards what other threads log meanwhile
        level = av.logging.get_level()
        skips = av.logging.get_skip_repeated()
        av.logging.set_level(av.logging.VERBOSE)
        av.logging.set_libav_level(av.logging.VERBOSE)  # otherwise the chroma location is omitted
        av.logging.set_skip_repeated(False)
        try:
            return container.dumps_format()
        finally:
            av.logging.set_skip_repeated(skips)
            av.logging.set_libav_level(_QUIET)
            # At the level None, PyAV prints a traceback for each message that another thread has begun to log.
            av.logging.set_level(_QUIET if level is None else level)
            if level in (None, _QUIET):
                av.logging.restore_default_callback()  # PyAV's would make the threads of a decoder wait for the GIL


def chroma_location(container: InputContainer, video: VideoStream) -> str:
    """Return FFmpeg's name of the chroma sample location, or "left" if it is unspecified.

    "left" is the default of BT.601 to BT.2100 and of zscale; swscale would assume the centre.
    """
    lines = ffmpeg_description(container).splitlines()
    stream = next((line for line in lines if line.startswith(f"  Stream #0:{video.index}")), "")
    match = re.search(rf"[(, ]({'|'.join(CHROMA_LOCATIONS)})\)", stream)
    return match[1] if match else "left"


def is_video(path: Path) -> bool:
    """Return whether a file is a video or an animation: by its suffix if that is a common one, else by opening it."""
    if path.suffix[1:].lower() in _SUFFIXES:
        return True
    with contextlib.suppress(ValueError, FileNotFoundError), open_video(path) as (container, video):
        return container.format.name not in _IMAGE_FORMATS and (container.format.name != "gif" or video.frames > 1)
    return False


def has_several_videos(path: Path) -> bool:
    """Return whether a file holds further videos beside the one that is read, such as that of a second camera."""
    with contextlib.suppress(ValueError, FileNotFoundError), open_video(path) as (container, _):
        return len(_video_streams(container)) > 1
    return False


def read_first_bytes(path: Path) -> bytes:
    """Return the first 21 bytes of a file, which tell most kinds apart; ValueError if it cannot be read."""
    try:
        with path.open("rb") as file:
            return file.read(21)
    except OSError as error:
        raise UserError(f"{path}: cannot be read ({error.strerror})") from error


def _first_bytes_of_video(path: Path) -> bytes:
    """Return the first bytes of a file, with specific errors for files that FFmpeg would reject or misread."""
    if not path.exists():
        raise FileNotFoundError(f"{path}: no such file or folder")
    if not path.is_file():
        raise UserError(f"{path}: neither a file nor a folder")
    begin = read_first_bytes(path)
    suffix = path.suffix.lower()
    is_playlist = begin.startswith(_PLAYLISTS) or suffix == ".mpd"
    is_archive = begin.startswith(_ARCHIVES) or suffix == ".tar"
    is_yuv = suffix == ".yuv"
    reasons = {
        "not a video: the file is empty": not begin,
        f"this is a playlist, which only lists the parts of a video; join them first with ffmpeg -i {path.name} -c "
        "copy OUT.mkv": is_playlist,
        "this is an archive; unpack it, and pass the video or the folder of frames inside": is_archive,
        "raw YUV samples do not record their frame size; add it with ffmpeg -s WIDTHxHEIGHT -i IN.yuv OUT.y4m": is_yuv,
        # FFmpeg would decode only the embedded JPEG preview of some.
        "camera raw images are not supported; save it as PNG or JPEG": begin.startswith(_RAW),
        # FFmpeg would read it as if it were complete.
        "the GIF is truncated": begin[:4] == b"GIF8" and not path.read_bytes().rstrip(b"\0").endswith(b";"),
    }
    for reason, applies in reasons.items():
        if applies:
            raise UserError(f"{path}: {reason}")
    return begin


def _video_streams(container: InputContainer) -> list[VideoStream]:
    stills = stills_of_animation(container)
    videos = (video for video in container.streams.video if not video.disposition & Disposition.attached_pic)
    return [video for video in videos if video.index not in stills]


def stills_of_animation(container: InputContainer) -> list[int]:
    """Return the indices of the auxiliary streams of an AVIF or HEIF animation: still images and alpha."""
    if container.metadata.get("major_brand") not in _SEQUENCES:
        return []
    moving = [video for video in container.streams.video if video.duration is not None]
    return [video.index for video in container.streams.video if video not in moving[:1]] if moving else []


def _choose_video_stream(path: Path, container: InputContainer) -> VideoStream:
    videos = _video_streams(container)
    if not videos:
        raise UserError(f"{path}: not a video (it has no video stream)")
    video = next((video for video in videos if video.disposition & Disposition.default), videos[0])
    if "enc_key_id" in video.metadata or "ASF_Protection_Type" in container.metadata:  # WebM, Windows Media
        raise UserError(f"{path}: {PROTECTED}")
    if video.codec_context is None:
        raise UserError(
            f"{path}: no decoder is available for this {container.format.long_name} file; convert it, for example to "
            "PNG"
        )
    # FFmpeg's decoders would return its colours as if they were YCbCr.
    description = ffmpeg_description(container)
    if vision := re.search(r"DOVI configuration record: .*profile: (\d+).*compatibility id: 0\b", description):
        raise UserError(
            f"{path}: the colours of Dolby Vision profile {vision[1]} cannot be decoded; convert it to HDR10 first"
        )
    return video


def display_directions(frame: VideoFrame) -> tuple[int, int, int, int]:
    """Return the display offsets (x, y) of a pixel's right neighbour, followed by those of its lower neighbour.

    They are -1, 0 or 1, the signs in the display matrix of the container; `UPRIGHT` if there is none.
    """
    matrix = frame_side_data(frame).get("DISPLAYMATRIX")
    if matrix is None:
        return UPRIGHT
    right, down_right, _, right_down, down = np.sign(np.frombuffer(matrix, np.int32)[:5]).tolist()
    return right, down_right, right_down, down


def frame_side_data(frame: VideoFrame) -> dict[str, bytes]:
    """Return a frame's side data, such as HDR metadata, by PyAV's names."""
    # `frame.side_data` makes a reference cycle, which keeps the frame's pixels until the garbage collector runs.
    data: Any = SideDataContainer(frame)  # type: ignore[call-arg]  # PyAV's stub lacks the argument
    return {kind.name: bytes(content) for kind, content in data.items()}


def _is_animated_webp(begin: bytes) -> bool:
    # By the flag in its header (RFC 9649, section 2.7).
    return begin[:4] == b"RIFF" and begin[8:16] == b"WEBPVP8X" and len(begin) > 20 and bool(begin[20] & 2)


def is_animated_image(path: Path) -> bool:
    """Return whether a file with a WebP, AVIF or HEIF suffix is an animation, judging by its header."""
    if path.suffix.lower() not in (".webp", ".avif", ".avifs", ".heic", ".heif", ".heics", ".heifs", ".hif"):
        return False
    try:
        begin = read_first_bytes(path)
    except ValueError:
        return False
    return _is_animated_webp(begin) or (begin[4:8] == b"ftyp" and begin[8:12].decode("latin-1") in _SEQUENCES)


def _convert_animated_webp(path: Path) -> io.BytesIO:
    # PyAV cannot decode animated WebP. The FFV1 copy preserves timestamps and alpha.
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder, "copy.mkv")
        options = ["-fps_mode", "passthrough", "-enc_time_base", "1/1000", "-c:v", "ffv1", "-pix_fmt", "bgra"]
        try:
            ffmpeg.run_checked(copy, "-xerror", "-i", f"file:{path}", *options, str(copy))
        except ffmpeg.FfmpegFailed as error:
            raise UserError(
                f"{path}: not a valid WebP (damaged or truncated){str(error).removeprefix(str(copy))}"
            ) from error
        return io.BytesIO(copy.read_bytes())
