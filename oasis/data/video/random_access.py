"""Random access to the frames of a video, seeking where the format allows it."""

import tempfile
from dataclasses import replace
from fractions import Fraction
from itertools import islice
from pathlib import Path

import av

from oasis.data.video import containers, ffmpeg, folders, pixels
from oasis.data.video.source import Source, count_frames, describe_source, upright_frames
from oasis.data.video.upright import Pixels, upright_pixels
from oasis.errors import UserError

FRAMES = 16
"""Frames read at once: the minimum that `colour@drift` needs to measure colour drift."""

_SEEK_MARGIN = 10.0  # seconds; far longer than the key frame interval of recordings


def describe_video(path: Path) -> Source:
    """Describe a video, a folder of frames or an image from its first frames.

    `frames` is the total count, estimated from the duration if the container does not declare it. See `describe_source`
    for errors.
    """
    source = describe_source(path, frames=FRAMES)
    if source.images:
        return replace(source, frames=len(source.images))
    with containers.open_video(path) as (container, video):
        announced_frames = containers.announced_frame_count(container, video)
        expected_frames = round(Fraction(container.duration or 0, av.time_base) * source.fps)
    return replace(source, frames=announced_frames or expected_frames or count_frames(path))


def frame_at(source: Source, seconds: float) -> int:
    """Return the frame that is shown at a time; ValueError if the video is shorter."""
    number = int(seconds * source.fps)
    if number >= source.frames:
        length = float(source.frames / source.fps)
        raise UserError(
            f"{source.path}: the video ends after {length:.1f} s; choose an earlier time than {seconds:g} s"
        )
    return number


def read_frames(source: Source, first: int, max_width: int | None = None) -> list[Pixels]:
    """Return `FRAMES` 8-bit RGB frames from number `first` on; a video is limited to `max_width` in width."""
    with tempfile.TemporaryDirectory() as folder:
        piece = Path(folder, "piece.mkv")
        if source.images:
            decoded = folders.decode_images(source.images[first : first + FRAMES])
            frames = [upright_pixels(source.path, number, frame) for number, frame in enumerate(decoded, first)]
        elif _extract_frames(source, piece, first, max_width):
            frames = list(upright_frames(piece))
        else:  # ffmpeg cannot seek in it
            frames = list(islice(upright_frames(source.path), first, first + FRAMES))
    return [pixels.to_8_bits(frame) for frame in frames]


def _extract_frames(source: Source, piece: Path, first: int, max_width: int | None) -> bool:
    """Write frames to a lossless file by ffmpeg, which seeks in most containers; return whether it found any."""
    with containers.open_video(source.path) as (_, video):
        number = video.index
    start = max(float(Fraction(2 * first - 1, 2) / source.fps), 0.0)  # half a frame early: files round times
    # Recordings have no index, so ffmpeg starts at some later key frame. Seek well before the target.
    seek_to = max(start - _SEEK_MARGIN, 0.0) if source.origin is not None else start
    output_options = ["-map", f"0:{number}", "-frames:v", str(FRAMES), "-fps_mode", "passthrough", "-c:v", "ffv1"]
    output_options += [] if max_width is None else ["-vf", f"scale=min({max_width}\\,iw):-2"]
    input_options = ["-ss", f"{seek_to:.6f}", "-i", f"file:{source.path}", "-ss", f"{start - seek_to:.6f}"]
    succeeded, messages = ffmpeg.run_ffmpeg(*input_options, *output_options, str(piece))
    return succeeded and "nothing was encoded" not in messages
