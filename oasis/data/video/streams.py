"""Audio, subtitle and data streams, chapters and tags: test with ffmpeg which of them a container can hold."""

import itertools
import math
import os
import re
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path

from av.audio.stream import AudioStream
from av.container import InputContainer
from av.stream import Disposition, Stream

from oasis.data.video import containers, ffmpeg, stills
from oasis.data.video.source import Source
from oasis.errors import UserError

MUXERS = {".mkv": "matroska", ".mp4": "mp4", ".mov": "mov"}
ENCODERS = {
    ".mkv": {"audio": ("flac", "pcm_s24le"), "subtitle": ("ass",)},
    ".mp4": {"audio": ("alac", "flac", "pcm_s24le"), "subtitle": ("mov_text",)},
    ".mov": {"audio": ("alac", "pcm_s24le"), "subtitle": ("mov_text",)},
}
"""Lossless encoders for streams that a container cannot hold unchanged, the best first."""
CONVERTIBLE = ("audio", "subtitle")
LENIENT = ("-max_error_rate", "1")
"""Options that make ffmpeg skip undecodable packets, however many there are."""
# Prefix of the encoder for captions within the video, as in television (CEA-608), which become a stream of their own.
CAPTIONS = "captions as "
# Prefix of a cover's name in Matroska, which holds covers as files; as a stream it would be a second video.
ATTACHED = "attached "
# Suffix and media type of covers by FFmpeg's codec.
_COVERS = {
    "png": ("png", "image/png"),
    "gif": ("gif", "image/gif"),
    "tiff": ("tif", "image/tiff"),
    "bmp": ("bmp", "image/bmp"),
    "webp": ("webp", "image/webp"),
}
# Matches the MOV streams that FFmpeg regenerates from tags: timecode and chapter titles.
_WRITTEN_ANEW = re.compile(r"Stream #0:(\d+).*: Data: .*\((?:tmcd|text) /")
# Tags about the container, not its content.
_OF_CONTAINER = ("major_brand", "minor_version", "compatible_brands", "encoder", "ENCODER", "software")
# Tags in which ComfyUI and others say how a video was generated; they read them back from it.
_OF_GENERATORS = {"prompt", "workflow", "parameters"}


@dataclass(frozen=True)
class StreamPlan:
    """The plan for copying or converting source stream `number`. See `choose_other_streams` for `codec`.

    `layout` forces one channel layout and fills gaps in the audio with silence. `charset` is the subtitle encoding.
    """

    number: int
    codec: str
    layout: str = ""
    charset: str = ""

    def input_options(self) -> list[str]:
        """Return the ffmpeg options that precede the input."""
        return [f"-sub_charenc:{self.number}", self.charset] if self.charset else []

    def output_options(self, source: int, index: int) -> list[str]:
        """Return the ffmpeg options that map the stream from input `source` to output stream `index`."""
        options = ["-map", f"{source}:{self.number}", f"-c:{index}", self.codec]
        if self.layout:
            options += [f"-ch_layout:{index}", self.layout, f"-filter:{index}", "aresample=async=1:min_hard_comp=0.02"]
        return options


def choose_other_streams(
    source: Source, suffix: str, selection: str = "all"
) -> tuple[tuple[tuple[int, str], ...], tuple[str, ...]]:
    """Return the non-video streams to write into a container, and notes on what changes or is lost.

    Each stream gets "copy" or the encoder that it needs, judged from its beginning; `remux_check` later checks all of
    it. `selection` is "all", "none", or numbers and kinds of streams, such as "1,subtitle". Raises UserError if the
    file has none of the selected streams.
    """
    if source.path.is_dir() or source.images:
        return (), _note_on_image_tags(source, suffix)
    with containers.open_video(source.path) as (container, video):
        others = _streams_beside(container, video)
        if not suffix:
            return (), () if selection == "none" else _note_on_what_png_loses(source, others)
        selected = _parse_selection(selection, source, others)
        is_trimmed = suffix == ".mkv" and _has_trimmed_audio(container)
        chosen = [stream for stream in others if selected & {"all", str(stream.index), stream.type}]
        codecs = [_choose_codec(stream, source, suffix, is_trimmed=is_trimmed) for stream in chosen]
        carried = [(stream.index, codec) for stream, codec in zip(chosen, codecs, strict=True) if codec]
        notes = [_note_on_stream(stream, codec, suffix) for stream, codec in zip(chosen, codecs, strict=True)]
        if source.captions and selected & {"all", "subtitle"}:
            carried.append((video.index, CAPTIONS + ENCODERS[suffix]["subtitle"][0]))
            notes.append("closed captions: converted to subtitles")
    carried.sort(key=lambda stream: stream[1].startswith(ATTACHED))  # ffmpeg always writes attached files last
    if lost := _lost_tags(source, suffix):
        notes.append(f"{', '.join(lost)}: lost, because {suffix} cannot store it")
    return tuple(carried), tuple(filter(None, notes))


def _streams_beside(container: InputContainer, video: Stream) -> list[Stream]:
    """Return all streams except the main video and those that ffmpeg regenerates."""
    left_out = {video.index, *containers.stills_of_animation(container)}
    left_out.update(map(int, _WRITTEN_ANEW.findall(containers.ffmpeg_description(container))))
    return [stream for stream in container.streams if stream.index not in left_out]


def _parse_selection(selection: str, source: Source, others: Sequence[Stream]) -> set[str]:
    """Split a stream selection into its terms; raise UserError if one matches no stream."""
    selected = set(selection.split(","))
    allowed = {"all", "none", *(str(stream.index) for stream in others), *(stream.type for stream in others)}
    if source.captions:
        allowed.add("subtitle")
    if unknown := selected - allowed:
        available = "; ".join(map(describe_stream, others)) or "nothing"
        raise UserError(f"{source.path}: no stream matches {min(unknown)!r}; use all, none, or any of: {available}")
    return selected


def _choose_codec(stream: Stream, source: Source, suffix: str, *, is_trimmed: bool) -> str:
    """Return "copy" or the first encoder that can write the start of a stream, or "" if none can."""
    if _is_cover(stream) and suffix == ".mkv":
        return ATTACHED + _cover_name(stream)
    encoders = ENCODERS[suffix].get(stream.type, ())
    if is_trimmed and stream.type == "audio":
        return encoders[0]
    for codec in ("copy", *encoders):
        if _can_write_streams(suffix, source, *StreamPlan(stream.index, codec).output_options(1, 1)):
            return codec
    return ""


def _is_cover(stream: Stream) -> bool:
    return bool(stream.disposition & Disposition.attached_pic)


def _note_on_stream(stream: Stream, codec: str, suffix: str) -> str:
    """Return a note for the user about writing a stream with this codec, or "" if none is needed."""
    if not codec:
        return f"{describe_stream(stream)}: lost, because {suffix} cannot store it"
    if codec in ENCODERS[suffix].get(stream.type, ()):
        return f"{describe_stream(stream)}: converted to {codec}, because {suffix} does not support its codec"
    if stream.type == "video" and not _is_cover(stream):
        return f"{describe_stream(stream)}: a second video stream, copied without upscaling"
    return ""


def _note_on_image_tags(source: Source, suffix: str) -> tuple[str, ...]:
    images = source.images[: source.frames] if suffix else ()
    names = dict.fromkeys(name for image in images for name in stills.tags_as_png_chunks(image))
    return (f"{', '.join(names)} of its frames: lost, because {suffix} cannot store it",) if names else ()


def _note_on_what_png_loses(source: Source, others: Sequence[Stream]) -> tuple[str, ...]:
    names = [*map(describe_stream, others), *(key for key in source.metadata[0] if key not in _OF_CONTAINER)]
    return (f"{'; '.join(names)}: lost, because PNG files hold only images",) if names else ()


def _cover_name(stream: Stream) -> str:
    """Return a cover's original file name or the conventional one; players choose covers by name."""
    suffix, _ = _COVERS.get(stream.codec_context.name, ("jpg", ""))
    return stream.metadata.get("filename") or f"cover.{suffix}"


def cover_media_type(name: str) -> str:
    """Return the media type of a cover by its file name."""
    return dict(_COVERS.values()).get(Path(name).suffix[1:].lower(), "image/jpeg")


def describe_stream(stream: Stream) -> str:
    """Return a short description, such as "stream 1: audio aac, 48000 Hz, stereo, eng"."""
    context = stream.codec_context
    name = stream.metadata.get("filename", "of unknown codec") if context is None else context.codec.canonical_name
    parts = [f"stream {stream.index}: {stream.type} {name}"]
    if isinstance(stream, AudioStream) and context is not None:
        parts += [f"{stream.codec_context.sample_rate} Hz", stream.codec_context.layout.name]
    if stream.language and stream.language != "und":
        parts.append(stream.language)
    return ", ".join(parts)


def container_timestamps(
    out: Path, suffix: str, source: Source, times: Sequence[tuple[int, int]]
) -> tuple[Fraction, list[tuple[int, int]]]:
    """Return a container's tick in seconds, and (pts, duration) of every frame in these ticks.

    MP4 and MOV store times exactly, and constant-rate timestamps that the source rounded are made uniform again.
    Matroska stores milliseconds, so times are rounded, and a frame that collides with the previous one is delayed by 1
    ms. Raises UserError if frames are less than 1 ms apart on average.
    """
    tick = source.time_base
    step = 1 / source.fps
    seconds = [(pts * tick, duration * tick) for pts, duration in times]
    even = [(seconds[0][0] + number * step, step) for number in range(len(seconds))]
    deviations = (abs(a - b) for (a, _), (b, _) in zip(seconds, even, strict=True))
    if source.constant_rate and len(seconds) > 1 and max(deviations) < tick:
        seconds = even
    if suffix == ".mkv":
        unit = Fraction(1, 1000)
    else:
        unit = Fraction(1, math.lcm(*{moment.denominator for time in seconds for moment in time}))
        if unit.denominator >= 2**31:
            raise UserError(
                f"{out}: MP4 and MOV cannot store a time base of 1/{unit.denominator} s; write .mkv, which rounds "
                "timestamps to 1 ms"
            )
    ticks = [(round(start / unit), round(duration / unit)) for start, duration in seconds]
    if ticks[-1][0] - ticks[0][0] < len(ticks) - 1:
        raise UserError(f"{out}: Matroska cannot store frames that are less than 1 ms apart; write .mp4 or .mov")
    starts = itertools.accumulate((start for start, _ in ticks), lambda before, start: max(start, before + 1))
    return unit, [(start, max(duration, 1)) for start, (_, duration) in zip(starts, ticks, strict=True)]


def ffmpeg_metadata_options(source: Source) -> list[str]:
    """Return the options of ffmpeg that copy tags and chapters of the source, which is its second input."""
    of_file, of_video = source.metadata
    # Phones write tags under long names; players and containers know the short ones.
    tags = {_short_tag_name(key): value for key, value in of_file.items() if _short_tag_name(key) != key}
    tags |= dict.fromkeys(_OF_CONTAINER, "") | {key: of_video[key] for key in ("timecode",) if key in of_video}
    of_video = {key: of_video[key] for key in ("language", "title") if key in of_video}
    options = [("-metadata", item) for item in tags.items()] + [("-metadata:s:0", item) for item in of_video.items()]
    arguments = [word for option, (key, value) in options for word in (option, f"{key}={value}")]
    return ["-map_metadata", "1", "-map_chapters", "1", *arguments]


def muxer_options(source: Source, suffix: str) -> list[str]:
    """Return the options of ffmpeg that choose the container of an output.

    MP4 and MOV store either standard tags or arbitrary ones. The latter are chosen if the source has generation
    metadata.
    """
    is_generated = not _OF_GENERATORS.isdisjoint(map(str.lower, source.metadata[0]))
    any_tags = ["-movflags", "use_metadata_tags"] if is_generated and suffix != ".mkv" else []
    return [*any_tags, "-f", MUXERS[suffix]]


def _can_write_streams(suffix: str, source: Source, *options: str, out: Path | str = os.devnull) -> bool:
    # Test by writing the start of the streams.
    inputs = ["-f", "lavfi", "-i", "color=size=16x16:duration=0.04", "-i", f"file:{source.path}", "-map", "0:v"]
    return ffmpeg.run_ffmpeg(*LENIENT, *inputs, *options, "-fs", "1", *muxer_options(source, suffix), str(out))[0]


def _has_trimmed_audio(container: InputContainer) -> bool:
    # Whether an edit list trims more than the audio codec's delay. Matroska has no edit lists.
    first = next(container.demux(audio=0)) if container.streams.audio else None
    return first is not None and first.pts is not None and (first.pts + (first.duration or 0)) * first.time_base < -0.1


def _lost_tags(source: Source, suffix: str) -> list[str]:
    keys = [key for key in source.metadata[0] if key not in _OF_CONTAINER]
    if not keys or suffix == ".mkv":  # Matroska holds all tags
        return []
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder, "start")
        _can_write_streams(suffix, source, *ffmpeg_metadata_options(source), out=out)
        with containers.open_file(out) as copy:
            return [key for key in keys if _short_tag_name(key) not in copy.metadata]


def _short_tag_name(key: str) -> str:
    return key.removeprefix("com.apple.quicktime.").removesuffix(".ISO6709")
