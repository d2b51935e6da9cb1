"""Video and image I/O: codecs, containers, colour matrices, ranges and channel order.

Reading starts in `source`. Videos are opened by `containers` and decoded by `decoding`; images are read by `stills`,
and folders of them by `folders`. `random_access` seeks to frames. Writing starts in `target`, which encodes with
the ffmpeg binary; `remux` joins segments with the source's other `streams`, and `remux_check` verifies the result.
`tensors` converts clips for networks. Names are imported lazily, so reading does not import torch, and profiling
attention heads does not import PyAV.

Pitfalls of the libraries and formats:

- PyAV's `frame.side_data` creates a reference cycle, and PyAV crashes on a PNG with a colour profile unless the
  profile's name is hidden.
- FFmpeg decodes tiled TIFF as black, PyAV returns single tiles of HEIC, and ffmpeg starts the clock at the first stream
  that it maps.
- Matroska has no edit lists, so trimmed audio is re-encoded. Chrome marks every recording as transparent; only frames
  with a BlockAddition can be.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from av.video.reformatter import Colorspace

    from oasis.video.colour import Colour
    from oasis.video.source import FPS, Info, clip_info, count_frames, describe_source, frame_arrays
    from oasis.video.target import write_clip
    from oasis.video.tensors import Clip, frame_tensors, frames_to_tensor, from_network, read_clip, to_network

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
    """Import a public name lazily from its submodule."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module = "oasis.video.source" if name in _IN_SOURCE else _ELSEWHERE.get(name, "oasis.video.tensors")
    return getattr(import_module(module), name)
