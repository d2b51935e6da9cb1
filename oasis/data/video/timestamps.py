"""Frame timestamps and frame rate of a clip."""

from collections.abc import Callable
from fractions import Fraction
from pathlib import Path
from statistics import median
from typing import Any

import av
from av.format import Flags
from av.video.frame import VideoFrame

from oasis.data.video import containers

FPS = Fraction(25)
# The note for a recording whose timestamps jump backwards, or forwards with no audio in the gap.
CLOCK_RESTARTED = "its timestamps restart midway; the parts are joined"
# Timestamp jumps, in seconds, that ffmpeg treats as a discontinuity. The video must use the same limits to stay in sync
# with the audio that ffmpeg copies.
_MAX_STEP_BACK, _MAX_STEP_AHEAD = Fraction(-1, 10), 10
# The forward limit for a video without audio, where a long gap is more likely a pause.
_MAX_SILENT_PAUSE = 3600


class Clock:
    """Assigns timestamps to consecutive frames, and reports each repair to `log`.

    Frames without timestamps, as in folders and raw streams, are numbered from 0. Discontinuities in a recording are
    closed, and non-increasing timestamps are moved after the previous frame. See `Source` for `origin`.
    """

    def __init__(self, path: Path, origin: Fraction | None, log: Callable[[str], Any]) -> None:
        self.path = path
        self.origin = origin
        self.log = log
        self._count = 0
        self._is_numbered = False
        # In ticks:
        self._start = 0  # of the last frame
        self._duration = 0
        self._shift = 0  # offset from stored to assigned timestamps

    def time(self, frame: VideoFrame) -> tuple[VideoFrame, int, int]:
        """Return the next frame with its start and its usual duration, in ticks."""
        tick = Fraction(frame.time_base or 1)
        if not self._count:
            self._is_numbered = frame.pts is None
            self._shift = -round((self.origin or 0) / tick)
        stored = self._count if self._is_numbered else frame.pts
        # A single-frame video may not state a duration; assume 25 fps.
        self._duration = 1 if self._is_numbered else frame.duration or self._duration or max(1, round(1 / (FPS * tick)))
        self._start = self._start_after_last(stored, tick) if self._count else (stored or 0) + self._shift
        self._count += 1
        return frame, self._start, self._duration

    def _start_after_last(self, stored: int | None, tick: Fraction) -> int:
        expected = self._start + self._duration
        start = expected if stored is None else stored + self._shift
        before, after = ((time - self._shift) * tick for time in (self._start, start))
        if self.origin is not None and _clock_restarts(self.path, before, after):
            self.log(CLOCK_RESTARTED)
            self._shift += expected - start
            return expected
        if start <= self._start:
            self.log("some timestamps do not increase; each such frame is shown just after the previous one")
            return self._start + max(1, self._duration // 2)
        return start


def _clock_restarts(path: Path, before: Fraction, after: Fraction) -> bool:
    """Return whether two frame times, in seconds, span a discontinuity; a gap that contains audio is not one."""
    if after - before <= _MAX_STEP_AHEAD:
        return after - before < _MAX_STEP_BACK
    with containers.open_video(path) as (container, _):
        if not container.streams.audio:
            return after - before > _MAX_SILENT_PAUSE
        audio = (packet for packet in container.demux() if packet.stream.type == "audio" and packet.pts is not None)
        # Allow a margin, because audio is interleaved only approximately with the video.
        return not any(before + 3 < (packet.pts or 0) * packet.time_base < after - 3 for packet in audio)


def start_of_clock(opened: containers.OpenVideo | None) -> tuple[Fraction | None, Fraction]:
    """Return `origin` and `start` of a source.

    For MPEG recordings, ffmpeg removes discontinuities itself. Live streams in other containers keep counting, so a
    start time of 1 s or more is treated as an offset. So is a negative one, which outputs cannot represent.
    """
    if opened is None or opened[0].start_time is None:
        return None, Fraction(0)
    start = Fraction(opened[0].start_time, av.time_base)
    if opened[0].format.name in ("mpeg", "mpegts"):
        return start, Fraction(0)
    return None, start if start >= 1 or (opened[1].start_time or 0) < 0 else Fraction(0)


def stated_rate(opened: containers.OpenVideo, fps: Fraction) -> Fraction:
    """Return the frames per second that a video states; `fps` for a raw stream that does not."""
    container, video = opened
    # For a raw stream, average_rate is always 25. An unknown rate is later derived from the timestamps.
    if container.format.flags & Flags.no_timestamps.value:  # type: ignore[operator]  # PyAV's stub has no numbers
        return Fraction(video.codec_context.framerate or fps)
    return Fraction(video.average_rate or 1 / (video.time_base or 1))


def frame_rate(stated: Fraction, durations: list[int], tick: Fraction) -> Fraction:
    """Return the stated frame rate, or the mean rate if the median frame lasts over twice the stated duration.

    A rate within 1e-6 of n * 1000/1001 is snapped to that value, because Matroska rounds durations to nanoseconds.
    """
    if durations and stated * tick * median(durations) > 2:
        stated = len(durations) / (sum(durations) * tick)
    ntsc = Fraction(round(stated * 1001 / 1000) * 1000, 1001)
    return ntsc if abs(stated - ntsc) < stated / 10**6 else stated


def is_constant_rate(times: list[int]) -> bool:
    """Return whether times, in order, are equally far apart, except for rounding to whole ticks."""
    steps = len(times) - 1
    return all(abs((time - times[0]) * steps - (times[-1] - times[0]) * n) <= steps for n, time in enumerate(times))
