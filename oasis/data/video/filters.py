"""Apply FFmpeg filters to decoded frames, and normalise the size and format of a video's frames."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from av.filter import Graph
from av.video.frame import VideoFrame

from oasis.data.video.colour import SCALER, reformat
from oasis.errors import UserError


def apply_ffmpeg_filters(frames: list[VideoFrame], **filters: str) -> VideoFrame:
    """Apply FFmpeg filters, given as name=options, to frames of one format, and return the first output frame."""
    graph = _filter_graph(frames[0], **filters)
    for frame in frames:
        graph.vpush(frame)
    return graph.vpull()


def _filter_graph(first: VideoFrame, **filters: str) -> Graph:
    """Build a filter graph for frames with the size and format of `first`."""
    graph = Graph()
    graph.threads = 1  # starting several takes up to a second
    start = graph.add_buffer(None, first.width, first.height, first.format.name, time_base=first.time_base)
    graph.link_nodes(start, *(graph.add(*option) for option in filters.items()), graph.add("buffersink")).configure()
    return graph


@dataclass
class FrameShaper:
    """Converts frames to the size and format of the first one; without `log`, a change raises UserError.

    `crop` holds the options of the crop filter, or "". `chroma_location` is set on every frame, because swscale reads
    it there and some decoders omit it; it is None if only the frames can provide it.
    """

    path: Path
    crop: str
    chroma_location: str | None
    log: Callable[[str], Any] | None
    _first_shape: tuple[int, int, str] | None = None
    _marking: Graph | None = None

    def shaped(self, frame: VideoFrame, number: int) -> VideoFrame:
        """Return the frame in the first frame's format, cropped and tagged with its chroma location."""
        frame = self._like_first(frame, number)
        if self.crop:
            frame = apply_ffmpeg_filters([frame], crop=self.crop)
        if self.chroma_location is None or frame.format.chroma_width(frame.width) == frame.width:
            return frame
        self._marking = self._marking or _filter_graph(frame, setparams=f"chroma_location={self.chroma_location}")
        self._marking.vpush(frame)
        return self._marking.vpull()

    def _like_first(self, frame: VideoFrame, number: int) -> VideoFrame:
        shape = frame.width, frame.height, frame.format.name
        self._first_shape = self._first_shape or shape
        if shape == self._first_shape:
            return frame
        before, now = ("{}x{} {}".format(*size) for size in (self._first_shape, shape))
        if self.log is None:
            raise UserError(
                f"{self.path}: the format changes from {before} to {now} at frame {number}, so the file is damaged or "
                "joins two clips; re-encode it with ffmpeg -i IN OUT.mkv"
            )
        self.log(f"some frames are {now}; they are converted to the format of the first frame")
        width, height, pixel_format = self._first_shape
        return reformat(frame, width=width, height=height, format=pixel_format, interpolation=SCALER)
