"""Concatenate segments into the final video with one ffmpeg call, which also copies the source's other streams.

The result is compared with the source. If something is missing, ffmpeg runs again with `remux_check`'s fallbacks.
"""

import itertools
import math
import tempfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from pathlib import Path
from typing import IO

import av
from av.container import OutputContainer
from av.video.stream import VideoStream

from oasis.core import files
from oasis.data.video import containers, decoding, ffmpeg, remux_check, spherical, stills, streams
from oasis.data.video.source import Source
from oasis.data.video.streams import StreamPlan
from oasis.data.video.target import (
    Target,
    encoder_frame_rate,
    ffmpeg_hdr_options,
    remove_stale_frames,
    viewing_elements,
)
from oasis.data.video.timestamps import CLOCK_RESTARTED
from oasis.errors import UserError

# MP4 can be piped only in fragments; with one frame in each, they store all times exactly.
_FRAGMENTS = {
    "movflags": "frag_every_frame+empty_moov+default_base_moof+frag_discont+skip_trailer",
    "use_editlist": "1",
}


def join_segments(
    out: Path | str, parts: Sequence[Path | str], target: Target, source: Source, times: Sequence[tuple[int, int]]
) -> list[str]:
    """Join segments of a target, in order, to the video `out`, which is written atomically; return notes.

    `times` are (pts, duration) of every frame, in ticks of `source.time_base`. Copied streams, chapters and tags stay
    in sync with the video, and end with it if the source is longer. Incompletely copied audio and subtitles are retried
    with other codecs. The notes are the target's, updated with everything that was changed or lost.

    PNG outputs get the source's colour profile and image metadata. Without either, the segments' files are hard-linked,
    or copied if links are unsupported. Raises UserError if segments are damaged, were encoded with different settings,
    or do not match `times` in frame count.
    """
    out = Path(out)
    paths = [Path(part) for part in parts]
    if not target.suffix:
        _link_images(out, paths, len(times), target, source)
        return list(target.notes)
    late = round(source.start / source.time_base)
    tick, ticks = streams.container_timestamps(out, target.suffix, source, [(pts - late, span) for pts, span in times])
    is_shortened = len(times) < len(source.times) or source.path.stat().st_size > source.size
    original = remux_check.Original.read(source, target, sum(ticks[-1]) * tick if is_shortened else None)
    with files.replacing_file(out) as temporary:
        return _Remuxer(out, temporary, paths, target, source, original, tick, ticks).write_checked()


@dataclass(frozen=True)
class _Remuxer:
    """Joins segments into `file`, the temporary name of `out`; `times` are (pts, duration) in units of `tick`."""

    out: Path
    file: Path
    parts: list[Path]
    target: Target
    source: Source
    original: remux_check.Original
    tick: Fraction
    times: list[tuple[int, int]]

    def write_checked(self) -> list[str]:
        """Write the file, retrying with fallbacks for incomplete streams, and return notes for the user."""
        planned = [StreamPlan(number, codec) for number, codec in self.target.carried]
        attempt = self._attempt(planned)
        suspects = self.original.contents if attempt.failure else attempt.losses
        plans = self.original.better_plans(planned, suspects, self.file.parent)
        if plans != planned:
            attempt = self._attempt(plans)
        if attempt.failure:
            advice = "; select fewer audio, subtitle or data streams with `oasis upscale --streams`" if plans else ""
            raise UserError(f"{attempt.failure}{advice}")
        return [*self.original.notes(self.target, plans, attempt.losses), *attempt.colour_notes]

    def _attempt(self, plans: Sequence[StreamPlan]) -> "_Attempt":
        """Write the file and compare it with the source."""
        try:
            self._write(plans)
        except ffmpeg.FfmpegFailed as error:
            return _Attempt(failure=str(error))
        if (count := remux_check.count_stored_frames(self.file)) != len(self.times):
            return _Attempt(failure=f"{self.out}: ffmpeg wrote only {count} of {len(self.times)} frames")
        return _Attempt(
            losses=self.original.losses_of(self.file, plans),
            colour_notes=remux_check.describe_changed_colours(self.file, self.source, self.target),
        )

    def _write(self, plans: Sequence[StreamPlan]) -> None:
        kind, settings = self._pipe_format()
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            arguments = [
                *streams.LENIENT,
                *self._input_options(kind, plans, folder),
                *self._stream_options(plans, folder),
                *self._container_options(),
                f"file:{self.file.absolute()}",
            ]
            with ffmpeg.ffmpeg_with_pipe(self.out, arguments, folder) as pipe:
                tolerant_pipe = _TolerantPipe(pipe)
                with av.open(tolerant_pipe, "w", format=kind, options=settings) as container:
                    self._send_video(container, tolerant_pipe)

    def _pipe_format(self) -> tuple[str, dict[str, str]]:
        """Return the container in which the video goes to ffmpeg, and its options."""
        if self.target.suffix == ".mkv":
            return "matroska", {}
        if self.source.projection and self.target.suffix == ".mp4":  # MOV cannot describe a partial sphere
            return "mp4", _FRAGMENTS | {"strict": "unofficial"}
        return "mov", _FRAGMENTS

    def _send_video(self, container: OutputContainer, pipe: "_TolerantPipe") -> None:
        """Put the packets of all segments into a container, with their times."""
        elements = viewing_elements(self.source, self.target.suffix)
        with containers.open_video(self.parts[0]) as (_, first):
            template = spherical.stream_template_with_element(self.parts[0], elements) if elements else first
            video = container.add_stream_from_template(template, opaque=True)
        video.codec_context.framerate = encoder_frame_rate(self.target)
        video.time_base = self.tick
        for packet, time in itertools.zip_longest(_segment_packets(self.parts, video), self.times):
            if packet is None or time is None:
                raise UserError(
                    f"{self.out}: the segments do not contain the expected {len(self.times)} frames; delete them and "
                    "run again"
                )
            if pipe.is_broken:
                return
            packet.stream = video
            packet.time_base = self.tick
            packet.pts = packet.dts = time[0]
            packet.duration = time[1]
            container.mux(packet)

    def _input_options(self, kind: str, plans: Sequence[StreamPlan], folder: Path) -> list[str]:
        """Return ffmpeg's inputs: the video from a pipe, the source if it is a video, and its captions."""
        source = self.source
        # Keeps times as they are, except those of recordings, whose clocks ffmpeg joins and starts at 0.
        start = ["-copyts"]
        if source.origin is not None or source.start:
            start = ["-itsoffset", _microseconds(self.times[0][0] * self.tick)]
        # Otherwise ffmpeg treats 10 s without audio as a discontinuity and removes the gap.
        steady = [] if CLOCK_RESTARTED in source.notes else ["-dts_delta_threshold", "1e6"]
        options = ["-f", kind, *steady, *ffmpeg_hdr_options(self.target), *start, "-i", "pipe:0"]
        if not source.path.is_file() or source.images:
            return options
        path = source.path.absolute()
        options += [word for plan in plans for word in plan.input_options()]
        if self.original.delay:  # ffmpeg rebases a recording on the earliest stream that it maps
            options += ["-itsoffset", _microseconds(self.original.delay)]
        options += ["-i", f"file:{path}"]
        if any(plan.codec.startswith(streams.CAPTIONS) for plan in plans):
            (folder / "video").symlink_to(path)  # a name that needs no escaping in a filter
            options += [*start, "-f", "lavfi", "-i", "movie=video[out0+subcc]"]
        return options + streams.ffmpeg_metadata_options(source)

    def _stream_options(self, plans: Sequence[StreamPlan], folder: Path) -> list[str]:
        """Return ffmpeg's options for every stream of the output; covers are extracted into `folder`."""
        shape = self.target.pixel_aspect * self.target.width / self.target.height
        options = ["-map", "0:v", "-c:0", "copy", "-disposition:0", "default"]
        options += ["-aspect:0", f"{shape.numerator}:{shape.denominator}"]
        for index, plan in enumerate(plans, 1):
            if plan.codec.startswith(streams.ATTACHED):
                options += _attach_cover(self.source.path, plan, index, folder)
            elif plan.codec.startswith(streams.CAPTIONS):
                options += ["-map", "2:s", f"-c:{index}", plan.codec.removeprefix(streams.CAPTIONS)]
            else:
                options += plan.output_options(1, index)
        return options

    def _container_options(self) -> list[str]:
        """Return ffmpeg's options for the output as a whole."""
        suffix = self.target.suffix
        # Other audio is buffered until converted audio starts, which in a broadcast can take an hour.
        options = ["-muxing_queue_data_threshold", str(2**30)]
        if (end := self.original.length) is not None:
            # Subtitles that begin before the end must also end there.
            options += ["-t", _microseconds(end), "-bsf:s", f"setts=duration=min(DURATION\\,{float(end)}/TB-PTS)"]
        if suffix != ".mkv":
            # The unit of the tracks' start times: common to video and audio, if that fits into 31 bits.
            shared = math.lcm(self.tick.denominator, 48000, 44100)
            unit = shared if shared < 2**31 else (2**31 - 1) // self.tick.denominator * self.tick.denominator
            options += ["-movie_timescale", str(unit)]
        if self.target.codec == "libx265" and suffix != ".mkv":
            options += ["-tag:0", "hvc1"]  # Apple's players accept no other tag
        if self.source.projection:
            options += ["-strict", "unofficial"]
        exact = ["-fflags", "+bitexact", "-flags", "+bitexact", "-avoid_negative_ts", "disabled"]
        return [*options, *exact, *streams.muxer_options(self.source, suffix)]


@dataclass(frozen=True, kw_only=True)
class _Attempt:
    """The result of one remux: an error message, or what is missing from each stream, by source index."""

    failure: str = ""
    losses: Mapping[int, Sequence[str]] = field(default_factory=dict)
    colour_notes: Sequence[str] = ()


@dataclass
class _TolerantPipe:
    """A pipe that records a BrokenPipeError instead of raising it, because PyAV would mask it with another error."""

    pipe: IO[bytes]
    is_broken: bool = False

    def write(self, content: bytes) -> int:
        try:
            self.pipe.write(content)
        except BrokenPipeError:
            self.is_broken = True
        return len(content)


def _attach_cover(source: Path, plan: StreamPlan, index: int, folder: Path) -> list[str]:
    """Extract a video's cover into a folder; return the options of ffmpeg that attach it as stream number `index`."""
    cover = folder / f"cover-{plan.number}"
    one_image = ["-c", "copy", "-f", "image2", "-update", "1"]
    ffmpeg.run_checked(source, "-i", f"file:{source}", "-map", f"0:{plan.number}", *one_image, str(cover))
    name = plan.codec.removeprefix(streams.ATTACHED)
    tag = f"-metadata:s:{index}"
    return ["-attach", str(cover), tag, f"mimetype={streams.cover_media_type(name)}", tag, f"filename={name}"]


def _microseconds(time: Fraction) -> str:
    return f"{round(time * 10**6)}us"


def _segment_packets(parts: list[Path], video: VideoStream) -> Iterator[av.Packet]:
    extradata = video.codec_context.extradata
    for part in parts:
        with containers.open_video(part, skip_frame="all") as (container, stream):  # or FFmpeg decodes some of H.264
            if stream.codec_context.extradata != extradata or stream.codec_context.name != video.codec_context.name:
                raise UserError(
                    f"{part}: was encoded with different settings than {parts[0].name}; delete the segments and run "
                    "again"
                )
            yield from (packet for packet in decoding.read_packets(part, container, stream) if packet.size)


def _link_images(out: Path, parts: list[Path], count: int, target: Target, source: Source) -> None:
    frames = [frame for part in parts for frame in sorted(part.glob("*.png"))]
    if len(frames) != count:
        raise UserError(f"{out}: the segments do not contain the expected {count} frames; delete them and run again")
    profile = stills.encode_png_chunk(b"iCCP", b"ICC\0\0" + zlib.compress(source.profile)) if source.profile else b""
    tags = (b"".join(stills.tags_as_png_chunks(image, target.height, target.width).values()) for image in source.images)
    chunks_of_frames = (profile + chunks for chunks in itertools.chain(tags, itertools.repeat(b"")))
    if out.suffix:  # one image
        with files.replacing_file(out) as temporary:
            _link_or_copy_image(frames[0], temporary, next(chunks_of_frames))
        return
    # Keep the source's names, because editing software finds frames by name.
    names = source.names[:count] if len(source.names) >= count else [f"{number:08d}" for number in range(count)]
    with files.replacing_folder(out) as folder:
        for name, frame, chunks in zip(names, frames, chunks_of_frames, strict=False):
            _link_or_copy_image(frame, folder / f"{name}.png", chunks)
    remove_stale_frames(out, names)


def _link_or_copy_image(frame: Path, path: Path, chunks: bytes) -> None:
    if chunks:
        content = frame.read_bytes()
        path.write_bytes(content[:33] + chunks + content[33:])  # after the header
    else:
        files.link_or_copy(frame, path)
