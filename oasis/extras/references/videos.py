"""Read videos and images with their properties: colour, alpha, frame rate, value range and audio tracks."""

from collections.abc import Iterator
from pathlib import Path

from av.video.frame import VideoFrame
from jaxtyping import UInt8
from numpy import ndarray

from oasis.data.video import containers, folders
from oasis.data.video.colour import TRANSPARENCY_MESSAGE, colour_of_frame, convert_pixel_format, frame_to_rgb
from oasis.data.video.source import clip_info, open_and_decode
from oasis.data.video.upright import sample_bits
from oasis.errors import UserError, prefixed
from oasis.extras.references.sketch import Content

_HDR = {16: "PQ", 18: "HLG"}
"""HDR transfer functions by H.273 code. The others display alike and are not tagged consistently."""


def content_of_clip(path: Path) -> Content:
    """Open a video, an image or a folder of images; frames are decoded lazily.

    Raises the same errors as `oasis.data.video.source.frame_arrays`, but allows transparency unless the file stores
    alpha as a second video stream (WebM, AVIF, HEIC).
    """
    info = clip_info(path)
    first = next(open_and_decode(path))
    form = {
        "bits of a sample": str(sample_bits(first)),
        "dynamic range": _HDR.get(first.color_trc, "standard"),
    }
    if not folders.images_of_clip(path):
        with containers.open_video(path) as (container, _):
            tracks = [f"{track.layout.nb_channels} x {track.rate} Hz" for track in container.streams.audio]
        form["frame rate"] = f"{float(info.fps):.4g} a second"
        form["range of levels"] = "full" if info.colour.full_range else "limited"
        form["shape of a pixel"] = f"{info.pixel_aspect.numerator}:{info.pixel_aspect.denominator}"
        form["sound"] = " and ".join(tracks) or "none"
    return Content(_frames(path), False, form)


def _frames(path: Path) -> Iterator[UInt8[ndarray, "h w c"]]:
    for number, frame in enumerate(open_and_decode(path)):
        if containers.display_directions(frame) != containers.UPRIGHT:
            raise UserError(f"{path}: the video has a rotation or mirroring flag; apply it and save the frames upright")
        with prefixed(f"{path}: frame {number}"):
            pixels = _pixels(frame)
        yield pixels


def _pixels(frame: VideoFrame) -> UInt8[ndarray, "h w c"]:
    """Return a frame as RGB, or as RGBA if some of it is transparent."""
    try:
        return frame_to_rgb(frame)
    except ValueError as error:
        if str(error) != TRANSPARENCY_MESSAGE:
            raise
    return convert_pixel_format(frame, colour_of_frame(frame), "rgba").to_ndarray()
