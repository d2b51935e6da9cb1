"""Read the properties and frames of a clip: a video file, an image or a folder of images.

`clip_info` and `frame_arrays` are strict, for scoring: they reject damaged clips. `describe_source` and
`upright_frames` behave like players, for upscaling: they conceal damage if possible. Both apply the display rotation.
"""

import contextlib
import itertools
from collections import deque
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, field, replace
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple

import av
from av.video.frame import VideoFrame

from oasis.core.runs.threads import map_ahead
from oasis.data.video import containers, decoding, folders, stills, timestamps
from oasis.data.video.colour import UNSPECIFIED_MATRICES, Colour, colour_of_frame, rgb_frame
from oasis.data.video.containers import OpenVideo
from oasis.data.video.side_data import read_side_data
from oasis.data.video.timestamps import FPS
from oasis.data.video.upright import Pixels, sample_bits, top_level, turn_upright, turned_alike, upright_pixels
from oasis.errors import UserError, prefixed

_MAX_REORDERED = 16  # maximum frame reordering depth of codecs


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

    `bits` is the stored bit depth, 8 to 16. `time_base` is seconds per tick; a tick is one frame if the file has no
    timestamps. `times` holds each frame's timestamp and duration. `origin` is the start of a recording's clock in
    seconds, excluded from `times`, and None for other files. `start` is the start time of any other video in seconds,
    included in `times` but omitted from outputs.

    `display` and `light` are the HDR10 mastering display and light levels in ffmpeg's format, or "". `projection` and
    `stereo` describe 360-degree and 3D video; see `spherical`. `captions` is true if there are closed captions.
    `profile` is the ICC profile of RGB images. `metadata` holds the tags of the file and its video stream.

    `images` lists the frame files (empty for a video), and `names` the stems of a folder's images. `is_mixed` means
    that they use several pixel formats, of which the deepest is reported. `notes` describes any repairs, `broken` lists
    the frames that are damaged in the file, and `lost` names side data that no output can store. `size` is the file
    size in bytes when it was read, since a video may still be recording.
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
    images: tuple[Path, ...] = ()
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

    All packets of a video are read, or only the first `frames`, which the result then describes. Only the first frame
    is decoded, so only some of the errors of `frame_arrays` are detected.
    """
    path = Path(path)
    with _open_clip(path) as (images, opened):
        info_of_first = _info_from_first_frame(path, images, opened, next(_decode_clip(path, images, opened)), fps)
    if opened is None:
        return info_of_first
    with containers.open_video(path) as (container, video):
        all_pts = (packet.pts for packet in container.demux(video) if packet.size and not packet.is_discard)
        stored = list(itertools.islice(all_pts, None if frames is None else frames + _MAX_REORDERED))
        times = sorted(pts for pts in stored if pts is not None)[:frames]
        tick = Fraction(video.time_base or 1)
    durations = [after - before for before, after in itertools.pairwise(times)]
    rate, is_constant = timestamps.frame_rate(info_of_first.fps, durations, tick), timestamps.is_constant_rate(times)
    return replace(info_of_first, fps=rate, frames=len(stored[:frames]), constant_rate=is_constant)


def frame_arrays(
    path: Path | str,
    *,
    untagged: int | None = None,
    keep_depth: bool = False,
    mask: Sequence[bool] | None = None,
    threads: int = 1,
) -> Iterator[Pixels]:
    """Yield the frames of a clip, RGB 0..255, in bounded memory.

    `untagged` is the colour matrix, a code of H.273, for frames that do not name one; by default it depends on their
    height. With `keep_depth`, frames of more than 8 bits are not rounded, but scaled to 0..65535. `mask`
    selects frames, and spares the decoding of other images and of the rest of a video. So many `threads` decode
    images, or convert the frames of a video to RGB.

    Videos are rotated as players do. Raises FileNotFoundError if `path` is missing, and UserError if it is not a video,
    is truncated or damaged, has no frames or transparent ones, or is an image with a rotation flag (programs disagree
    on those). Declared lengths are checked before the first frame, damage when it is reached, and a missing end after
    the last frame. Reading only the first frames is therefore fast, and unaffected by later damage. Some damage is
    undetectable: H.264 has no checksums, and a raw .264 file cut between two frames looks complete.
    """
    path = Path(path)

    def to_rgb(numbered: tuple[int, VideoFrame]) -> Pixels:
        number, frame = numbered
        if images and containers.display_directions(frame) != containers.UPRIGHT:
            raise UserError(f"{path}: the image has a rotation or mirroring flag; apply it and save the frames upright")
        if untagged is not None and frame.colorspace in UNSPECIFIED_MATRICES:
            frame.colorspace = untagged
        return upright_pixels(path, number, frame, None if keep_depth else 255)

    with _open_clip(path) as (images, opened):
        chosen = images if mask is None else list(itertools.compress(images, mask))
        decoded = turned_alike(path, _decode_clip(path, chosen, opened, threads=threads))
        frames: Iterator[tuple[int, VideoFrame]] = enumerate(decoded)
        if mask is not None and not images:
            frames = itertools.islice(itertools.compress(frames, mask), sum(mask))
        yield from map_ahead(to_rgb, frames, threads)


def has_high_bit_depth(path: Path) -> bool:
    """Return whether the first frame of a clip is stored with more than 8 bits; errors as in `frame_arrays`."""
    notes: list[str] = []
    with _open_clip(path) as (images, opened):
        first = next(_decode_clip(path, images, opened, notes.append if images else None))
    return sample_bits(first) > 8 or stills.TILED_TIFF_NOTE in notes


def count_frames(path: Path | str) -> int:
    """Return the number of frames, by decoding them; errors as in `frame_arrays`, except those about colours."""
    return sum(1 for _ in open_and_decode(Path(path)))


def describe_source(
    path: Path | str,
    *,
    fps: Fraction = FPS,
    frames: int | None = None,
    observe: Callable[[Iterator[Pixels], Container[int]], Any] | None = None,
) -> Source:
    """Return the properties that upscaling needs; `fps` is for clips that state no frame rate.

    The clip is decoded, so that unreadable clips fail early; with `frames`, only `frames + 1` frames are. Errors are
    those of `upright_frames`, but colours are checked for the first frame only. `observe` receives the upright frames
    as they are decoded, and the numbers of those found to be damaged.
    """
    path = Path(path)
    summary = _FrameSummary()
    with _open_clip(path) as (images, opened):
        size = path.stat().st_size
        metadata = (dict(opened[0].metadata), dict(opened[1].metadata)) if opened else ({}, {})
        origin, start = timestamps.start_of_clock(opened)
        times = timestamps.Clock(path, origin, summary.notes.append)
        timed = map(times.time, _decode_clip(path, images, opened, summary.notes.append, summary.broken))
        decoded = itertools.starmap(summary.add, itertools.islice(timed, None if frames is None else frames + 1))
        if observe is not None:
            observe(turn_upright(path, decoded), summary.broken)
        deque(decoded, maxlen=0)
        typical = summary.typical
        assert typical is not None  # decoding raises if there are no frames
        info = _info_from_first_frame(path, images, opened, typical, fps)
    upright_pixels(path, 0, typical)  # raises for unsupported colours
    has_times = not images and typical.pts is not None and typical.time_base
    tick = Fraction(typical.time_base or 1) if has_times else 1 / info.fps
    durations = summary.durations()
    fps = info.fps if images else timestamps.frame_rate(info.fps, durations, tick)
    info = replace(info, fps=fps, frames=len(summary.starts), constant_rate=timestamps.is_constant_rate(summary.starts))
    matrix, range_ = (2, 0) if images else (typical.colorspace, typical.color_range)  # viewers show images as RGB
    return Source(
        **vars(info),
        **read_side_data(summary.side_data, images[summary.number_of_typical] if images else path),
        path=path,
        bits=sample_bits(typical),
        time_base=tick,
        tags=Tags(matrix, typical.color_primaries, typical.color_trc, range_),
        times=tuple(zip(summary.starts, durations, strict=True)),
        origin=origin,
        start=start,
        metadata=metadata,
        images=tuple(images),
        is_mixed=len(summary.formats) > 1,
        names=() if path.is_file() or _only_count(images) else tuple(image.stem for image in images),
        notes=tuple(dict.fromkeys(summary.notes)),
        broken=tuple(sorted(summary.broken)),
        size=size,
    )


@dataclass
class _FrameSummary:
    """Accumulated frame properties. `typical` is the first frame with the highest depth, preferring colour."""

    typical: VideoFrame | None = None
    number_of_typical: int = 0
    starts: list[int] = field(default_factory=list)
    last_duration: int = 0
    formats: set[str] = field(default_factory=set)
    side_data: dict[str, bytes] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    broken: set[int] = field(default_factory=set)

    def add(self, frame: VideoFrame, start: int, duration: int) -> VideoFrame:
        """Record a frame and its timing in ticks, and return the frame."""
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
    return sample_bits(frame), len(frame.format.components) >= 3


def _only_count(images: list[Path]) -> bool:
    """Return whether the images are named 0, 1, 2 and so on; outputs then get 8-digit numbers."""
    return all(image.stem.isdecimal() and int(image.stem) == number for number, image in enumerate(images))


def with_missing_images(source: Source, longest: int) -> tuple[Source, list[int]]:
    """Fill the gaps in a folder of frames, and return the new source and the filled frame numbers.

    Gaps of at most `longest` frames repeat the previous image. Other kinds of clips are returned unchanged.
    """
    if not source.path.is_dir():
        return source, []
    images, names, missing = folders.frames_without_gaps(source.path, longest)
    times = tuple((number, 1) for number in range(len(images)))
    filled = replace(source, images=tuple(images), names=tuple(names), times=times, frames=len(times))
    return filled, missing


def upright_frames(path: Path | str | Source) -> Iterator[Pixels]:
    """Yield the frames of a clip, upright, in bounded memory; those of a folder are the `images` of a source.

    Errors are those of `frame_arrays`, but damage is concealed as players do, and frames before the first key frame are
    skipped. Raises UserError if the rotation is not a multiple of 90 degrees or changes between frames.
    """
    return turn_upright(path.path if isinstance(path, Source) else Path(path), decoded_frames(path))


def decoded_frames(path: Path | str | Source) -> Iterator[VideoFrame]:
    """Yield the frames of `upright_frames` as decoded, without rotation.

    If the source `is_mixed`, all images are converted to upright RGB at the source's bit depth.
    """
    if isinstance(path, Source) and path.path.is_dir():
        top = top_level(path.bits)
        for number, frame in enumerate(folders.decode_images(path.images)):
            yield rgb_frame(upright_pixels(path.path, number, frame, top)) if path.is_mixed else frame
    else:
        yield from open_and_decode(path.path if isinstance(path, Source) else Path(path), lambda text: None)


def open_and_decode(path: Path, log: Callable[[str], Any] | None = None) -> Iterator[VideoFrame]:
    """Yield the frames of a clip as decoded. Damage raises UserError, or with `log` is concealed and reported."""
    with _open_clip(path) as opened:
        yield from _decode_clip(path, *opened, log)


def chroma_location_of_clip(path: Path) -> str:
    """Return the chroma sample location of a clip; see `containers.chroma_location`."""
    with _open_clip(path) as (_, opened):
        return containers.chroma_location(*opened) if opened else "center"  # as in JPEG


@contextlib.contextmanager
def _open_clip(path: Path) -> Iterator[tuple[list[Path], OpenVideo | None]]:
    """Yield (image paths, None) for a folder or a single image, and ([], opened video) for a video."""
    images = folders.images_of_clip(path)
    with contextlib.nullcontext() if images else containers.open_video(path) as opened:
        yield images, opened


def _decode_clip(
    path: Path,
    images: list[Path],
    opened: OpenVideo | None,
    log: Callable[[str], Any] | None = None,
    broken: set[int] | None = None,
    threads: int = 1,
) -> Iterator[VideoFrame]:
    if opened:
        return decoding.decode_frames(path, *opened, log, broken)
    return folders.decode_images(images, log or (lambda text: None), threads)


def _info_from_first_frame(
    path: Path, images: list[Path], opened: OpenVideo | None, first: VideoFrame, fps: Fraction
) -> Info:
    """Return the properties of a clip from its first frame and the file's header."""
    with prefixed(path):
        colour = colour_of_frame(first)
    codec = opened[1].codec_context.name if opened else stills.image_codec(images[0])
    version = ".".join(map(str, av.library_versions["libavcodec"]))
    decoder = f"{codec} (PyAV {av.__version__}, FFmpeg libavcodec {version})"
    info = Info(fps=fps, height=first.height, width=first.width, colour=colour, frames=len(images), decoder=decoder)
    if opened is None:
        info = replace(info, pixel_aspect=stills.read_pixel_aspect(images[0]))
    else:
        aspect = Fraction(opened[1].sample_aspect_ratio or 1)
        interlaced = first.interlaced_frame or opened[1].codec_context.field_order > 1  # 0 unknown, 1 progressive
        info = replace(info, fps=timestamps.stated_rate(opened, fps), pixel_aspect=aspect, interlaced=interlaced)
    if containers.display_directions(first)[0]:
        return info
    return replace(info, height=info.width, width=info.height, pixel_aspect=1 / info.pixel_aspect)  # rotated
