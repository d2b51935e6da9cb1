"""Write decoded frames losslessly in their original pixel format, as FFV1 in Matroska."""

from collections.abc import Iterable
from fractions import Fraction
from pathlib import Path

import av
import numpy as np
from av.codec import Codec
from av.video.frame import VideoFrame

from oasis.core import files
from oasis.data.video import containers, ffmpeg
from oasis.data.video.colour import colour_of_frame, convert_pixel_format, reformat, rgb_frame
from oasis.data.video.filters import apply_ffmpeg_filters
from oasis.data.video.source import chroma_location_of_clip
from oasis.data.video.upright import Pixels, upright_pixels


def write_with_changed_frames(
    path: Path, clip: Path, frames: Iterable[tuple[VideoFrame, Pixels | None]], rate: Fraction
) -> None:
    """Write the decoded frames of `clip` to `path`, replacing those that come with new pixels.

    New pixels are upright, as from `source.upright_frames`. Frames with a display rotation, or in a format that FFV1
    does not support, are written as upright RGB.
    """
    with (
        files.replacing_file(path) as temporary,
        av.open(str(temporary.absolute()), "w", format="matroska") as container,
    ):
        stream = None
        chroma = chroma_location_of_clip(clip)
        for number, (frame, pixels) in enumerate(frames):
            stored_frame = _in_stored_format(frame, chroma)
            if stored_frame is None:
                stored_frame = _ffv1_frame(upright_pixels(clip, number, frame) if pixels is None else pixels)
            elif pixels is not None:
                stored_frame = _with_pixels(stored_frame, pixels, chroma)
            if stream is None:
                options = {"level": "3", "slicecrc": "1", "chroma_sample_location": chroma}
                stream = container.add_stream("ffv1", rate=rate, options=options)
                stream.width, stream.height = stored_frame.width, stored_frame.height
                stream.pix_fmt = stored_frame.format.name
                context = stream.codec_context
                context.colorspace, context.color_range = stored_frame.colorspace, stored_frame.color_range
                context.color_primaries, context.color_trc = frame.color_primaries, frame.color_trc
            stored_frame.pts = number
            stored_frame.time_base = 1 / rate
            container.mux(stream.encode(stored_frame))
        if stream is not None:
            container.mux(stream.encode(None))


def _in_stored_format(frame: VideoFrame, chroma: str) -> VideoFrame | None:
    """Return the frame with unchanged samples, or None if it is rotated or FFV1 in Matroska cannot store it."""
    name = frame.format.name.replace("yuvj", "yuv")  # the old name of full range
    formats = {known.name for known in Codec("ffv1", "w").video_formats or ()}
    if containers.display_directions(frame) != containers.UPRIGHT or name not in formats:
        return None
    if chroma.startswith("bottom") and not frame.format.is_rgb:  # Matroska lacks these chroma locations
        return None
    return frame if name == frame.format.name else convert_pixel_format(frame, colour_of_frame(frame), name)


def _ffv1_frame(pixels: Pixels) -> VideoFrame:
    """Return pixels as a frame in RGB, in a format that FFV1 has."""
    return reformat(rgb_frame(pixels), format="gbrp16le" if pixels.dtype == np.uint16 else "bgr0")


def _with_pixels(frame: VideoFrame, pixels: Pixels, chroma: str) -> VideoFrame:
    """Return a copy of `frame` with new pixels, keeping its colour tags, interlacing and chroma location."""
    fields = "tff" if frame.interlaced_frame else "prog"  # fields have separate chroma; their order is irrelevant
    like_frame = apply_ffmpeg_filters([rgb_frame(pixels)], setparams=f"chroma_location={chroma}:field_mode={fields}")
    new = convert_pixel_format(like_frame, colour_of_frame(frame), frame.format.name)
    copy = apply_ffmpeg_filters([frame], copy="")  # the decoder may still need the frame itself
    for to, plane in zip(copy.planes, new.planes, strict=True):
        rows = np.frombuffer(memoryview(plane), np.uint8).reshape(-1, plane.line_size)
        width = min(plane.line_size, to.line_size)
        target = np.frombuffer(memoryview(to), np.uint8).reshape(-1, to.line_size)
        target[:, :width] = rows[: len(target), :width]
    return copy


def copy_without_conversion(path: Path, out: Path, frames: int, size: tuple[int, int] | None = None) -> None:
    """Copy the first frames of a video into FFV1, with their pixel format and colour tags.

    Args:
        path: The video.
        out: The copy, a Matroska file.
        frames: How many frames to copy at most.
        size: The height and width of the top left part to keep, if not the whole frame.
    """
    crop = ["-vf", f"crop={size[1]}:{size[0]}:0:0:exact=1"] if size else []
    options = ["-an", "-sn", "-frames:v", str(frames), "-fps_mode", "passthrough", *crop, "-c:v", "ffv1"]
    with files.replacing_file(out) as temporary:
        ffmpeg.run_checked(path, "-i", f"file:{path}", *options, "-f", "matroska", f"file:{temporary}")
