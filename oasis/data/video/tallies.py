"""Decoder bookkeeping: expected frame counts and timestamps, and how far corruption propagates."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

import av
from av.video.frame import VideoFrame


@dataclass
class FrameTally:
    """Counts the frames shown so far, and the hidden ones that are declared but will never be shown.

    With `is_avi`, the n-th displayed frame gets the n-th decoding time, because AVI stores no others. `end` is the end
    time of the shown frames in seconds. `last` is the last non-empty packet. `headless` is True if the video does not
    start with a key frame.
    """

    is_avi: bool
    shown: int = 0
    hidden: int = 0
    end: Fraction = Fraction(0)
    last: "av.Packet[Any] | None" = None
    headless: bool = False
    _avi_times: deque[int] = field(default_factory=deque)
    _next_avi_time: int = 0

    @property
    def waits_for_start(self) -> bool:
        """Whether the decoder is still waiting for its first decodable frame."""
        return self.headless and not self.shown

    def add_packet(self, packet: "av.Packet[Any]") -> bool:
        """Count a packet, and return whether to decode it; empty packets that only repeat a frame are skipped."""
        self.headless = self.headless or (self.last is None and not packet.is_keyframe)
        self.hidden += packet.is_discard  # an edit list may cut frames away
        if packet.size:
            self.last = packet
        if packet.dts is None:  # as the last packet, which flushes the decoder
            return True
        if not packet.size:
            self.hidden += 1
            return False
        if self.is_avi:
            self.hidden += packet.dts - self._next_avi_time  # FFmpeg skips the empty packets of AVI
            self._next_avi_time = packet.dts + 1
            self._avi_times.append(packet.dts)
        return True

    def add_frame(self, frame: VideoFrame) -> None:
        """Count a frame that is shown; one of an AVI gets its time."""
        if frame.pts is not None and frame.time_base:
            self.end = max(self.end, frame.time_base * (frame.pts + frame.duration))
        if self.is_avi:
            frame.pts = self._avi_times.popleft() if self._avi_times else None
        self.shown += 1


@dataclass
class DamageTrail:
    """Tracks the frames affected by damage: from a damaged packet to the next key frame."""

    was_damaged: bool = False
    _lasts: bool = False
    _since: int | None = None

    def begin(self, packet: "av.Packet[Any]", frames: Sequence[VideoFrame]) -> None:
        """Note a damaged packet, and the frames that came with it."""
        self.was_damaged = True
        self._lasts = True
        self._since = next((frame.pts for frame in frames if frame.is_corrupt), packet.pts)

    def reaches(self, frame: VideoFrame) -> bool:
        """Return whether a frame is affected by damage. Must be called in display order."""
        if frame.pts is not None and self._since is not None and frame.pts < self._since:
            return False
        if frame.key_frame and not frame.is_corrupt and frame.pts != self._since:
            self._lasts = False
        return self._lasts
