"""Reads and writes clips: their codecs, containers, colour matrices, ranges and channel order.

`source` reads. Frames of films come from `decoding`, of files that `containers` opens; pictures from `stills`, also
those of `folders`, which `numbering` orders. `clock` gives them their times, `upright` their pixels, by `colour`.
`film` reads a few from any place. `target` writes with the program `ffmpeg`: a whole clip, or segments, which `joining`
puts together with the `streams` of the source; `mending` holds the `contents` of the result against the source's.
`cuts` finds scene cuts. `tensors` has clips for networks. Names are loaded when they are asked for: reading needs no
torch, and watching the heads of a model no PyAV.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from av.video.reformatter import Colorspace

    from oasis.video.colour import Colour
    from oasis.video.source import FPS, Info, clip_info, count_frames, describe_source, frame_arrays
    from oasis.video.tensors import (
        Clip,
        frame_tensors,
        frames_to_tensor,
        from_network,
        read_clip,
        to_network,
        write_clip,
    )

__all__ = [
    "FPS",
    "Clip",
    "Colorspace",
    "Colour",
    "Info",
    "clip_info",
    "count_frames",
    "describe_source",
    "frame_arrays",
    "frame_tensors",
    "frames_to_tensor",
    "from_network",
    "read_clip",
    "to_network",
    "write_clip",
]
_IN_SOURCE = ("FPS", "Info", "clip_info", "count_frames", "describe_source", "frame_arrays")
_ELSEWHERE = {"Colorspace": "av.video.reformatter", "Colour": "oasis.video.colour"}


def __getattr__(name: str) -> Any:
    """Return a name of one of the modules here, which is imported now."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module = "oasis.video.source" if name in _IN_SOURCE else _ELSEWHERE.get(name, "oasis.video.tensors")
    return getattr(import_module(module), name)
