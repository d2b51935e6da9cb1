"""Read the properties and frames of a clip, which is a video file, a picture or a folder of pictures.

`clip_info` and `frame_arrays` are strict, for scoring: they refuse damaged clips and return 8 bits.
`describe_source` and `upright_frames` do what players do, for upscaling: they repair damage if possible, and give up
to 16 bits. Both turn films upright.
"""

import contextlib
import itertools
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import dataclass, field, replace
from fractions import Fraction
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple, TypeAlias

import av
import numpy as np
from av.container import InputContainer
from av.format import Flags
from av.video.frame import VideoFrame
from av.video.stream import VideoStream
from jaxtyping import UInt8, UInt16
from numpy import ndarray

from oasis.video import containers, decoding, folders, spherical, stills
from oasis.video.colour import UNSPECIFIED_MATRICES, Colour, colour_of_frame, frame_to_rgb, rgb_frame

Film: TypeAlias = tuple[InputContainer, VideoStream]
Pixels: TypeAlias = UInt8[ndarray, "h w 3"] | UInt16[ndarray, "h w 3"]
"""A frame in RGB, 0..255, or 0..65535 if its samples have more than 8 bits."""
FPS = Fraction(25)
PROFILE = "the colour profile (ICC)"
STEREO = "how the two pictures of a stereoscopic video lie"
# The note on a recording whose times go back, or leap without sound in between.
CLOCK_RESTARTED = "its clock starts anew on the way; the parts are joined"
# Side data of frames that no output can hold.
_LOST_SIDE_DATA = {
    "DYNAMIC_HDR_PLUS": "HDR10+",
    "DYNAMIC_HDR_VIVID": "HDR Vivid",
    "DOVI_METADATA": "Dolby Vision",
    "DOVI_RPU_BUFFER": "Dolby Vision",
    "SPHERICAL": "the projection of a spherical video",
    "STEREO3D": STEREO,
    "ICC_PROFILE": PROFILE,
}
# Steps in time, in seconds, beyond which ffmpeg assumes a new clock; the video must follow, because ffmpeg copies the
# sound.
_MAX_STEP_BACK, _MAX_STEP_AHEAD = Fraction(-1, 10), 10
# The same for a film without sound, where a long step is rather a pause.
_MAX_SILENT_PAUSE = 3600

_MOST_REORDERED = 16  # frames that codecs store, at most, before one that is shown earlier


@dataclass(frozen=True, kw_only=True)
class Info:
    """The properties of a clip.

    `fps` is the mean if `constant_rate` is false. Sizes are those of upright frames, and nothing is stretched by
    `pixel_aspect`, a pixel's width divided by its height. `interlaced` frames are read as they are, two fields in one.
    """

    fps: Fraction
    height: int
    width: int
    colour: Colour
    frames: int
    decoder: str
    constant_rate: bool = True
    pixel_aspect: Fraction = Fraction(1)
    interlaced: bool = False


class Tags(NamedTuple):
    """Colour tags of a stream, as codes of H.273 (2: unspecified); `range` is 0 unspecified, 1 limited, 2 full."""

    matrix: int = 2
    primaries: int = 2
    transfer: int = 2
    range: int = 0


@dataclass(frozen=True, kw_only=True)
class Source(Info):
    """The properties of a clip that upscaling needs.

    `bits`: depth of the stored samples, 8 to 16. `time_base`: seconds per tick; a tick is a frame if the file stores no
    times. `times`: when every frame is shown, and for how long. `origin`: the second at which the clock of a recording
    starts, which `times` do not include; None for other files. `start`: the second at which another film starts, which
    `times` include and outputs leave out. `display`, `light`: mastering display and light levels of HDR10 in ffmpeg's
    format, or "". `projection`, `stereo`: how a video in 360 degrees or in 3D is shown, see `spherical`. `captions`:
    the video contains closed captions. `profile`: ICC profile of RGB pictures. `names`: those of a folder's pictures,
    without suffix. `pictures`: the files that are its frames, none for a film. `is_mixed`: they are stored in several
    pixel formats, of which the deepest stands for all. `metadata`: tags of the file and of its video. `notes`:
    sentences on what was repaired. `broken`: numbers of frames that are damaged in the file. `lost`: side data that no
    output can hold, by name. `size`: length in bytes when it was read; a film that is still recorded grows on.
    """

    path: Path
    bits: int
    time_base: Fraction
    tags: Tags
    times: tuple[tuple[int, int], ...] = ()
    origin: Fraction | None = None
    start: Fraction = Fraction(0)
    display: str = ""
    light: str = ""
    projection: bytes = b""
    stereo: bytes = b""
    captions: bool = False
    profile: bytes = b""
    pictures: tuple[Path, ...] = ()
    is_mixed: bool = False
    names: tuple[str, ...] = ()
    metadata: tuple[dict[str, str], dict[str, str]] = ({}, {})
    notes: tuple[str, ...] = ()
    broken: tuple[int, ...] = ()
    lost: tuple[str, ...] = ()
    size: int = 0

    def seconds(self, number: int) -> float:
        """Return the second at which players show a frame."""
        return float(self.times[number][0] * self.time_base - self.start)


def clip_info(path: Path | str, *, fps: Fraction = FPS, frames: int | None = None) -> Info:
    """Return the properties of a clip; folders do not state a frame rate, so they get `fps`.

    A film is read to its end, or with `frames` for its first so many alone, which it then describes; only the first is
    decoded. Errors as in `frame_arrays`, as far as they show so.
    """
    path = Path(path)
    with _open_clip(path) as (pictures, film):
        info_of_first = _info_from_first_frame(path, pictures, film, next(_decode_clip(path, pictures, film)), fps)
    if film is None:
        return info_of_first
    with containers.open_video(path) as (container, video):
        shown = (packet.pts for packet in container.demux(video) if packet.size and not packet.is_discard)
        stored = list(itertools.islice(shown, None if frames is None else frames + _MOST_REORDERED))
        times = sorted(pts for pts in stored if pts is not None)[:frames]
        tick = Fraction(video.time_base or 1)
    rate = _frame_rate(info_of_first.fps, [after - before for before, after in itertools.pairwise(times)], tick)
    return replace(info_of_first, fps=rate, frames=len(stored[:frames]), constant_rate=_is_constant_rate(times))


def frame_arrays(path: Path | str, *, untagged: int | None = None) -> Iterator[UInt8[ndarray, "h w 3"]]:
    """Yield the frames of a clip, RGB 0..255, in bounded memory.

    `untagged` is the colour matrix, a code of H.273, for frames that do not name one; by default it depends on their
    height.

    FileNotFoundError if there is nothing at `path`; ValueError, with the path in it, if it is no video, is cut off or
    damaged, has no frames or transparent ones, or is a picture that must be turned for display: programs disagree on
    those. A film is turned as players do it. Stated lengths are checked before the first frame, damage is reported
    where it is met, and a missing end after the last frame. So what reads only the first frames takes no longer for a
    long film, and is not stopped by damage behind them.
    Some damage cannot be seen: H.264 has no checksums, and a raw .264 that is cut between two frames looks complete.
    """
    path = Path(path)
    with _open_clip(path) as (pictures, film):
        for number, frame in enumerate(_turned_alike(path, _decode_clip(path, pictures, film))):
            if pictures and containers.display_directions(frame) != containers.UPRIGHT:
                raise ValueError(f"{path}: to be turned or mirrored for display; store its frames upright")
            if untagged is not None and frame.colorspace in UNSPECIFIED_MATRICES:
                frame.colorspace = untagged
            yield _upright_pixels(path, number, frame, 255)


def count_frames(path: Path | str) -> int:
    """Return the number of frames, by decoding them; errors as in `frame_arrays`, except those about colours."""
    with _open_clip(Path(path)) as opened:
        return sum(1 for _ in _decode_clip(Path(path), *opened))


def describe_source(
    path: Path | str,
    *,
    fps: Fraction = FPS,
    frames: int | None = None,
    observe: Callable[[Iterator[Pixels], Container[int]], Any] | None = None,
) -> Source:
    """Return the properties that upscaling needs; `fps` is for clips that state no frame rate.

    Decodes the clip, so that damaged ones are refused here; with `frames` only so many, and one more. Errors are those
    of `upright_frames`, but colours are checked for the first frame only. `observe` gets these frames
    on their way, upright, and the numbers of those that turn out to be damaged.
    """
    path = Path(path)
    seen = _SeenFrames()
    with _open_clip(path) as (pictures, film):
        size = path.stat().st_size
        metadata = (dict(film[0].metadata), dict(film[1].metadata)) if film else ({}, {})
        origin, start = _start_of_clock(film)
        timed = _decode_with_times(path, pictures, film, seen.notes.append, seen.broken)
        decoded = itertools.starmap(seen.add, itertools.islice(timed, None if frames is None else frames + 1))
        if observe is not None:
            observe(_turn_upright(path, decoded), seen.broken)
        deque(decoded, maxlen=0)
        typical = seen.typical
        assert typical is not None  # `_decode_with_times` raises if there are no frames
        info = _info_from_first_frame(path, pictures, film, typical, fps)
    upright_pixels(path, 0, typical)  # refuses colours that are not read
    has_times = not pictures and typical.pts is not None and typical.time_base
    tick = Fraction(typical.time_base or 1) if has_times else 1 / info.fps
    durations = seen.durations()
    info = replace(
        info,
        fps=info.fps if pictures else _frame_rate(info.fps, durations, tick),
        frames=len(seen.starts),
        constant_rate=_is_constant_rate(seen.starts),
    )
    matrix, range_ = (2, 0) if pictures else (typical.colorspace, typical.color_range)  # viewers show pictures as RGB
    return Source(
        **vars(info),
        **_read_side_data(seen.side_data, pictures[seen.number_of_typical] if pictures else path),
        path=path,
        bits=_sample_bits(typical),
        time_base=tick,
        tags=Tags(matrix, typical.color_primaries, typical.color_trc, range_),
        times=tuple(zip(seen.starts, durations, strict=True)),
        origin=origin,
        start=start,
        metadata=metadata,
        pictures=tuple(pictures),
        is_mixed=len(seen.formats) > 1,
        names=() if path.is_file() or _only_count(pictures) else tuple(picture.stem for picture in pictures),
        notes=tuple(dict.fromkeys(seen.notes)),
        broken=tuple(sorted(seen.broken)),
        size=size,
    )


@dataclass
class _SeenFrames:
    """What the frames of a clip have told so far; `typical` is the first with the most depth, then colour."""

    typical: VideoFrame | None = None
    number_of_typical: int = 0
    starts: list[int] = field(default_factory=list)
    last_duration: int = 0
    formats: set[str] = field(default_factory=set)
    side_data: dict[str, bytes] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    broken: set[int] = field(default_factory=set)

    def add(self, frame: VideoFrame, start: int, duration: int) -> VideoFrame:
        """Note a frame with its times in ticks, and return it."""
        if self.typical is None or _richness(frame) > _richness(self.typical):
            self.typical = frame
            self.number_of_typical = len(self.starts)
        self.starts.append(start)
        self.last_duration = duration
        self.formats.add(frame.format.name)
        self.side_data = containers.frame_side_data(frame) | self.side_data
        return frame

    def durations(self) -> list[int]:
        """Return how long every frame is shown, in ticks."""
        return [*(after - before for before, after in itertools.pairwise(self.starts)), self.last_duration]


def _richness(frame: VideoFrame) -> tuple[int, bool]:
    return _sample_bits(frame), len(frame.format.components) >= 3


def _read_side_data(side_data: dict[str, bytes], file: Path) -> dict[str, Any]:
    """Return the fields of a `Source` that the side data of its frames give; `file` may hold a colour profile, too."""
    profile = side_data.get("ICC_PROFILE") or stills.read_picture_tags(file).get("icc_profile") or b""
    written = {
        "ICC_PROFILE": profile if profile[16:20] == b"RGB " else b"",  # others do not apply to the RGB that is written
        "SPHERICAL": spherical.projection_for_matroska(side_data.get("SPHERICAL", b"")),
        "STEREO3D": spherical.stereo_mode_for_matroska(side_data.get("STEREO3D", b"")),
    }
    present = {*side_data, "ICC_PROFILE"} if profile else set(side_data)
    lost = (name for kind, name in _LOST_SIDE_DATA.items() if kind in present and not written.get(kind))
    return {
        "display": _format_mastering_display(side_data.get("MASTERING_DISPLAY_METADATA", bytes(88))),
        "light": ",".join(map(str, np.frombuffer(side_data.get("CONTENT_LIGHT_LEVEL", b""), np.uint32)[:2])),
        "projection": written["SPHERICAL"],
        "stereo": written["STEREO3D"],
        "captions": "A53_CC" in side_data,
        "profile": written["ICC_PROFILE"],
        "lost": tuple(dict.fromkeys(lost)),
    }


def _only_count(pictures: list[Path]) -> bool:
    """Return whether pictures are called 0, 1 and on: outputs then count with 8 digits, as they always did."""
    return all(picture.stem.isdecimal() and int(picture.stem) == number for number, picture in enumerate(pictures))


def with_missing_pictures(source: Source, longest: int) -> tuple[Source, list[int]]:
    """Return a folder of pictures without gaps, and the numbers of frames that are missing, none for other clips.

    In gaps of at most `longest` pictures, the one before is shown again.
    """
    if not source.path.is_dir():
        return source, []
    pictures, names, missing = folders.frames_without_gaps(source.path, longest)
    times = tuple((number, 1) for number in range(len(pictures)))
    whole = replace(source, pictures=tuple(pictures), names=tuple(names), times=times, frames=len(times))
    return whole, missing


def upright_frames(path: Path | str | Source) -> Iterator[Pixels]:
    """Yield the frames of a clip, upright, in bounded memory; those of a folder are the `pictures` of a source.

    Errors as in `frame_arrays`, but damage is repaired as players do it: frames before the first whole one are left
    out. ValueError if frames must be turned by an angle that is no multiple of 90 degrees, or not all by the same.
    """
    return _turn_upright(path.path if isinstance(path, Source) else Path(path), decoded_frames(path))


def _turn_upright(path: Path, frames: Iterable[VideoFrame]) -> Iterator[Pixels]:
    """Yield decoded frames as players show them; `path` is for messages."""
    for number, frame in enumerate(_turned_alike(path, frames)):
        yield upright_pixels(path, number, frame)


def _turned_alike(path: Path, frames: Iterable[VideoFrame]) -> Iterator[VideoFrame]:
    """Yield frames; ValueError if they are not all to be turned the same way."""
    first = None
    for number, frame in enumerate(frames):
        placement = containers.display_directions(frame)
        first = first or placement
        if placement != first:
            raise ValueError(f"{path}: frame {number} is to be turned otherwise than those before it")
        yield frame


def decoded_frames(path: Path | str | Source) -> Iterator[VideoFrame]:
    """Yield the frames of `upright_frames` as their decoder gives them, not turned.

    Pictures of a source that `is_mixed` all come in RGB of its depth, and upright.
    """
    if isinstance(path, Source) and path.path.is_dir():
        top = 255 if path.bits == 8 else 65535
        for number, frame in enumerate(folders.decode_pictures(path.pictures)):
            yield rgb_frame(_upright_pixels(path.path, number, frame, top)) if path.is_mixed else frame
        return
    path = path.path if isinstance(path, Source) else Path(path)
    with _open_clip(path) as opened:
        yield from _decode_clip(path, *opened, lambda text: None)


def chroma_place_of_clip(path: Path) -> str:
    """Return where colours lie among the pixels of a clip that share them, see `containers.chroma_place`."""
    with _open_clip(path) as (_, film):
        return containers.chroma_place(*film) if film else "center"  # so it is in JPEG


@contextlib.contextmanager
def _open_clip(path: Path) -> Iterator[tuple[list[Path], Film | None]]:
    """Yield the pictures of a folder, or the file if it is a picture, and None; or no pictures, and the opened film."""
    pictures = folders.pictures_of_clip(path)
    with contextlib.nullcontext() if pictures else containers.open_video(path) as film:
        yield pictures, film


def _decode_clip(
    path: Path,
    pictures: list[Path],
    film: Film | None,
    say: Callable[[str], Any] | None = None,
    broken: set[int] | None = None,
) -> Iterator[VideoFrame]:
    return (
        decoding.decode_frames(path, *film, say, broken)
        if film
        else folders.decode_pictures(pictures, say or (lambda text: None))
    )


def _info_from_first_frame(
    path: Path, pictures: list[Path], film: Film | None, first: VideoFrame, fps: Fraction
) -> Info:
    """Return the properties of a clip by its first frame; what that cannot say is taken from the head of the file."""
    try:
        colour = colour_of_frame(first)
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from error
    codec = film[1].codec_context.name if film else stills.picture_codec(pictures[0])
    version = ".".join(map(str, av.library_versions["libavcodec"]))
    decoder = f"{codec} (PyAV {av.__version__}, FFmpeg libavcodec {version})"
    info = Info(fps=fps, height=first.height, width=first.width, colour=colour, frames=len(pictures), decoder=decoder)
    if film is None:
        info = replace(info, pixel_aspect=stills.read_pixel_aspect(pictures[0]))
    else:
        video = film[1]
        info = replace(
            info,
            fps=_stated_rate(film, fps),
            pixel_aspect=Fraction(video.sample_aspect_ratio or 1),
            interlaced=first.interlaced_frame or video.codec_context.field_order > 1,  # 0 unknown, 1 progressive
        )
    if containers.display_directions(first)[0]:
        return info
    return replace(info, height=info.width, width=info.height, pixel_aspect=1 / info.pixel_aspect)  # it lies


def _stated_rate(film: Film, fps: Fraction) -> Fraction:
    """Return the frames per second that a film states; `fps` for a raw stream that does not."""
    container, video = film
    # For a raw stream average_rate is always 25. Where it is unknown, the times of the frames will tell.
    if container.format.flags & Flags.no_timestamps.value:  # type: ignore[operator]  # PyAV's stub has no numbers
        return Fraction(video.codec_context.framerate or fps)
    return Fraction(video.average_rate or 1 / (video.time_base or 1))


def _decode_with_times(
    path: Path, pictures: list[Path], film: Film | None, say: Callable[[str], Any], broken: set[int]
) -> Iterator[tuple[VideoFrame, int, int]]:
    """Yield every frame with its time and usual duration in ticks; `say` gets a sentence on all that was repaired.

    `broken` gets the numbers of damaged frames, as in `decoding.decode_frames`.

    Frames without stored times, as in folders and raw streams, are numbered from 0. A clock that starts again within a
    recording is continued, and a frame without a time after the previous one gets one.
    """
    before: int | None = None
    origin, _ = _start_of_clock(film)
    numbered = False
    step = shift = 0
    for number, frame in enumerate(_decode_clip(path, pictures, film, say, broken)):
        numbered = numbered or (number == 0 and frame.pts is None)
        # The only frame of a video may not state its duration: then it is shown as at 25 per second.
        tick = Fraction(frame.time_base or 1)
        step = 1 if numbered else frame.duration or step or max(1, round(1 / (FPS * tick)))
        pts = number if numbered else frame.pts
        if before is None:
            shift = -round((origin or 0) / tick)
            pts = (pts or 0) + shift
        else:
            pts = before + step if pts is None else pts + shift
            if origin is not None and _clock_restarts(path, *((time - shift) * tick for time in (before, pts))):
                say(CLOCK_RESTARTED)
                shift, pts = shift + before + step - pts, before + step
            elif pts <= before:
                say("frames that are to be shown no later than the one before are shown shortly after it")
                pts = before + max(1, step // 2)
        yield frame, pts, step
        before = pts


def _clock_restarts(path: Path, before: Fraction, after: Fraction) -> bool:
    """Return whether a recording's clock starts anew between frames at these seconds; not if sound lies between."""
    if after - before <= _MAX_STEP_AHEAD:
        return after - before < _MAX_STEP_BACK
    with containers.open_video(path) as (container, _):
        if not container.streams.audio:
            return after - before > _MAX_SILENT_PAUSE
        sound = (packet for packet in container.demux() if packet.stream.type == "audio" and packet.pts is not None)
        # It is stored near its picture, not exactly beside it.
        return not any(before + 3 < (packet.pts or 0) * packet.time_base < after - 3 for packet in sound)


def _start_of_clock(film: Film | None) -> tuple[Fraction | None, Fraction]:
    """Return `origin` and `start` of a source.

    Of recordings ffmpeg joins the parts where their clock starts anew. Live streams in other containers go on counting,
    so their start is that of a clock if nothing is there for a second; and outputs could not show what lies before 0.
    """
    if film is None or film[0].start_time is None:
        return None, Fraction(0)
    start = Fraction(film[0].start_time, av.time_base)
    if film[0].format.name in ("mpeg", "mpegts"):
        return start, Fraction(0)
    return None, start if start >= 1 or (film[1].start_time or 0) < 0 else Fraction(0)


def _format_mastering_display(stored: bytes) -> str:
    """Convert FFmpeg's AVMasteringDisplayMetadata to HEVC's units: 0.00002 for coordinates, 0.0001 cd/m2 for light."""
    top, bottom = np.frombuffer(stored[:80], np.int32).reshape(10, 2).T
    if not bottom.all() or not np.frombuffer(stored[80:88], np.int32).all():
        return ""
    numbers = np.rint(top / bottom * ([50000] * 8 + [10000] * 2)).astype(int)
    return "G({2},{3})B({4},{5})R({0},{1})WP({6},{7})L({9},{8})".format(*numbers)


def upright_pixels(path: Path, number: int, frame: VideoFrame) -> Pixels:
    """Return the pixels of a decoded frame as players show them; path and number are for messages."""
    return _upright_pixels(path, number, frame, 255 if _sample_bits(frame) == 8 else 65535)


def _upright_pixels(path: Path, number: int, frame: VideoFrame, top: int) -> ndarray:
    right, down_right, right_down, down = placement = containers.display_directions(frame)
    if sorted(map(abs, placement)) != [0, 0, 1, 1] or right * down == down_right * right_down:
        reason = "to be turned by an angle that is no multiple of 90 degrees, or to be skewed, for display"
        raise ValueError(f"{path}: frame {number}: {reason}")
    pixels = _rgb_pixels(path, number, frame, top)
    if not right:  # rows are shown as columns
        pixels, right, down = pixels.swapaxes(0, 1), right_down, down_right
    return np.ascontiguousarray(pixels[::down, ::right])


def _rgb_pixels(path: Path, number: int, frame: VideoFrame, top: int) -> ndarray:
    try:
        return frame_to_rgb(frame, top)
    except ValueError as error:
        raise ValueError(f"{path}: frame {number}: {error}") from error


def _sample_bits(frame: VideoFrame) -> int:
    return max(8, frame.format.components[0].bits)  # 1 for black and white


def _frame_rate(stated: Fraction, durations: list[int], tick: Fraction) -> Fraction:
    """Return frames per second: as stated, or the mean if half of the frames last more than twice as long as that says.

    It is n * 1000/1001 if within 1e-6 of it: Matroska rounds the duration of a frame to nanoseconds.
    """
    if durations and stated * tick * median(durations) > 2:
        stated = len(durations) / (sum(durations) * tick)
    ntsc = Fraction(round(stated * 1001 / 1000) * 1000, 1001)
    return ntsc if abs(stated - ntsc) < stated / 10**6 else stated


def _is_constant_rate(times: list[int]) -> bool:
    """Return whether times, in order, are equally far apart, except for rounding to whole ticks."""
    steps = len(times) - 1
    return all(abs((time - times[0]) * steps - (times[-1] - times[0]) * n) <= steps for n, time in enumerate(times))


def __getattr__(name: str) -> Any:
    """Return what this module had before tensors got their own, which imports torch."""
    if name not in ("Clip", "frame_tensors", "frames_to_tensor", "read_clip"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from oasis.video import tensors

    return getattr(tensors, name)
