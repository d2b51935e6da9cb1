"""The options of a model's calling convention. The command line and experiments read them without importing torch."""

import re
from dataclasses import dataclass
from typing import Any

from oasis.core.options import COUNT, SWITCH, TEXT, WHOLE, Kind, option, require

LAYOUTS = ("tchw", "btchw", "bcthw", "cthw", "thwc", "bthwc", "bchw", "bhwc", "chw", "hwc")
_RANGES = ("0..1", "-1..1", "0..255")
NUMBER_OR_TEXT = Kind("a number or a string", lambda value: value)


def _spelling_of(*words: str) -> Kind:
    """Return the kind of some words, which also takes spellings such as ``"(b, t, c, h, w)"`` and ``(-1, 1)``."""

    def convert(value: Any) -> str:
        text = "..".join(f"{end:g}" for end in value) if isinstance(value, tuple | list) else str(value)
        word = re.sub(r"[(), ]", "", text.lower())
        return require(word, word in words)

    return Kind(f"one of {', '.join(words)}", convert)


def _choice(flag: str, words: tuple[str, ...], help_text: str) -> Any:
    return option(_spelling_of(*words), usage=f"{flag} {'|'.join(words)}  {help_text}")


@dataclass(frozen=True, kw_only=True)
class ConventionOptions:
    """The fields of `oasis.networks.spec.Convention`, which describes them. Those without a usage have no flag."""

    layout: str | None = option(
        _spelling_of(*LAYOUTS),
        usage="--layout AXES  axes of the input, such as btchw, bcthw, tchw, or bchw for single frames",
    )
    value_range: str | None = _choice(
        "--value-range", _RANGES, "range of pixel values (default: 0..1, unless that clearly fails)"
    )
    channels: str | None = _choice(
        "--channels", ("rgb", "bgr", "y"), "channel order, or y for luma only (default: rgb)"
    )
    scale: int | None = option(COUNT)
    pre_upsample: int | None = option(
        COUNT, usage="--pre-upsample N  upsample the input bicubically first, as for SRCNN"
    )
    window: int | None = option(COUNT, usage="--window N  the model restores one frame from a sliding window of N")
    window_target: int | None = option(
        WHOLE, usage="--window-target INT  index of that frame in the window (default: centre)"
    )
    window_padding: str | None = _choice(
        "--window-padding",
        ("replicate", "reflection", "reflection_circle"),
        "fills windows at the ends of a clip, as in BasicSR (default: replicate)",
    )
    size_multiple: int | None = option(COUNT, usage="--size-multiple N  pad height and width to a multiple of N")
    min_size: int | None = option(COUNT, usage="--min-size N  pad height and width to at least N")
    lost_pixels: int | None = option(
        COUNT, usage="--lost-pixels N  the output lacks a border: N pixels in height and in width"
    )
    frame_multiple: int | str | None = option(
        NUMBER_OR_TEXT, usage="--frame-multiple RULE  pad clips to a length such as 4 (a multiple) or 8n+1"
    )
    min_frames: int | None = option(COUNT, usage="--min-frames N  pad clips to at least N frames")
    max_frames: int | None = option(COUNT, usage="--max-frames N  split clips into chunks of at most N frames")
    output_key: int | str | None = option(
        NUMBER_OR_TEXT, usage="--output-key KEY  index or key of the frames in a tuple or dict result"
    )
    output_layout: str | None = option(_spelling_of(*LAYOUTS))
    output_range: str | None = _choice(
        "--output-range", _RANGES, "range of the output, if it differs from that of the input"
    )
    stateful: bool | None = option(
        SWITCH,
        usage="--stateless  the model keeps no state between calls; the benchmark then loads it once, not for "
        "every clip",
    )
    cell: str | None = option(
        TEXT,
        usage="--cell ROLES  run a recurrent cell over the clip; the role of each argument, as in "
        "frame,previous,state:64",
    )
    redirect_cuda: bool | None = option(SWITCH)
    align_corners: bool | None = option(
        SWITCH, usage="--align-corners  make align_corners=True the default of grid_sample, as before PyTorch 1.3"
    )
