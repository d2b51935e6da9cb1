"""Read the audio and subtitle streams of a video in full, and find what a copy of them is missing."""

import contextlib
import math
import re
from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from typing import Any, cast

import av
from av.audio.frame import AudioFrame
from av.audio.layout import AudioLayout
from av.container import InputContainer

from oasis.data.video import containers

SLACK = 0.15
"""Seconds that a copy may lack: codecs pad, and containers cut at whole packets."""
_SHORTEST_LAYOUT = 0.25  # seconds; damaged packets briefly decode to arbitrary layouts
_STEP_BACK = 1.0  # seconds; a larger backward jump is a timestamp discontinuity


@dataclass
class Contents:
    """A summary of an audio or subtitle stream.

    For audio, `layouts` maps each channel layout to its decodable seconds, and `damaged` is the undecodable seconds.
    For subtitles, `lines` is the number of lines and `display_seconds` their total duration in seconds.
    """

    layouts: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    damaged: float = 0.0
    lines: int = 0
    display_seconds: float = 0.0

    @property
    def seconds(self) -> float:
        """The seconds of audio."""
        return sum(self.layouts.values())

    @property
    def widest_layout(self) -> str:
        """The layout with the most channels, ignoring very brief ones; "" without audio."""
        enough = min(_SHORTEST_LAYOUT, max(self.layouts.values(), default=0.0))
        lasting = [name for name, seconds in self.layouts.items() if seconds >= enough]
        return max(lasting, key=lambda name: AudioLayout(name).nb_channels, default="")

    def add(self, packet: "av.Packet[Any]", seconds_left: float) -> None:
        """Count a packet of audio or subtitles, of which no more than `seconds_left` count."""
        seconds = min(float((packet.duration or 0) * packet.time_base), seconds_left)
        if packet.stream.type == "subtitle":
            if bytes(packet).strip(b"\0 \r\n"):  # MP4 fills the time between lines with empty ones
                self.lines += 1
                self.display_seconds += seconds
            return
        try:
            for frame in cast("list[AudioFrame]", packet.decode()):
                self.layouts[frame.layout.name] += frame.samples / frame.sample_rate
        except av.FFmpegError:
            self.damaged += seconds


def read_contents(container: InputContainer, numbers: Collection[int], end: float = math.inf) -> dict[int, Contents]:
    """Summarise the given streams of an open video up to time `end`, by stream index.

    Streams that are neither audio nor subtitles, or that have no decoder, appear empty.
    """
    contents = {number: Contents() for number in numbers}
    for packet, second in _timed_packets(container, numbers):
        if second < end:
            contents[packet.stream.index].add(packet, end - second)
    return contents


def _timed_packets(container: InputContainer, numbers: Collection[int]) -> Iterator[tuple["av.Packet[Any]", float]]:
    """Yield the readable audio and subtitle packets with their time in seconds, with backward jumps removed."""
    streams = [container.streams[number] for number in numbers]
    readable = [
        stream for stream in streams if stream.type in ("audio", "subtitle") and stream.codec_context is not None
    ]
    last = dict.fromkeys(numbers, -math.inf)
    shift = dict.fromkeys(numbers, 0.0)
    with contextlib.suppress(av.FFmpegError):  # the rest is damaged; decoding the video reported it
        for packet in container.demux(readable) if readable else ():
            number = packet.stream.index
            if packet.pts is not None:
                second = float(packet.pts * packet.time_base)
                if second + shift[number] < last[number] - _STEP_BACK:
                    shift[number] = last[number] - second
                last[number] = second + shift[number]
            yield packet, last[number]


def late_streams(container: InputContainer) -> list[str]:
    """Describe the audio and subtitle streams that were discovered only while reading, not when opening."""
    listed = re.findall(r"Stream #0:(\d+)\S*: (Audio|Subtitle): (\w+)", containers.ffmpeg_description(container))
    known = len(container.streams)
    return [f"stream {number}: {kind.lower()} {codec}" for number, kind, codec in listed if int(number) >= known]


def describe_losses(original: Contents, copy: Contents) -> list[str]:
    """Describe what is missing from the copy of a stream; the list is empty if it is complete."""
    losses = []
    if copy.seconds < original.seconds - min(SLACK, original.seconds / 2):
        losses.append(f"only {copy.seconds:.1f} s of its {original.seconds:.1f} s were copied")
    if copy.layouts and original.layouts and not _same_channels(original.widest_layout, copy.widest_layout):
        losses.append(f"its channels were downmixed from {original.widest_layout} to {copy.widest_layout}")
    if copy.lines < original.lines:
        losses.append(f"only {copy.lines} of its {original.lines} lines were copied")
    elif copy.display_seconds < original.display_seconds - SLACK:
        losses.append(
            f"its lines are shown for {copy.display_seconds:.1f} s instead of {original.display_seconds:.1f} s, "
            "because each ends when the next begins"
        )
    return losses


def _same_channels(one: str, other: str) -> bool:
    """Return whether two layouts have the same channels, or the same number if either has unnamed channels."""
    channels = [_channel_names(name) for name in (one, other)]
    if any("NONE" in names for names in channels):
        return len(channels[0]) == len(channels[1])
    return channels[0] == channels[1]


def _channel_names(layout: str) -> list[str]:
    """Return a layout's sorted channel names; a single surround pair counts as "back" even if labelled "side"."""
    names = [channel.name for channel in AudioLayout(layout).channels]
    if "BL" not in names:
        names = [{"SL": "BL", "SR": "BR"}.get(name, name) for name in names]
    return sorted(names)
