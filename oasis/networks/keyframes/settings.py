"""The constants of key frames that a reduced model stores."""

import math
from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class KeyFrameSettings:
    """When a frame may be transferred, and how.

    Attributes:
        tolerance: Multiplies the mismatch that a transferred frame may have. Less gives more key frames.
        denoising: How much of a mismatch the network would remove, as a multiple of what it removed from a key frame.
        sharpening: The share of the sharpness that is restored of what blending takes.
        regions: Whether the network takes crops, so that a part of a transferred frame can be computed.
        adaptive: Whether the transfer fits itself to the video's key frames, and fences get the network.
        local: Whether each cell is also judged by its own content, and the transfer hides the borders of its blocks.
        local_gain: Whether a cell's limit follows the detail that the network adds in that cell, and not in the whole
            frame. It needs `local`.
        overhead: The time to match and transfer a frame, as a share of the network's time for a frame. With `local`, a
            frame is transferred only if that is estimated to save time.
        backs_off: Whether the search for such frames pauses after it has lost time. It needs `local`.
    """

    tolerance: float = 1.0
    denoising: float = 1.0
    sharpening: float = 1.0
    regions: bool = True
    adaptive: bool = False
    local: bool = False
    local_gain: bool = False
    overhead: float = 0.0
    backs_off: bool = False

    def __post_init__(self) -> None:
        for name, value in vars(self).items():
            if not (isinstance(value, int | float) and math.isfinite(value) and value >= 0):
                raise TypeError(f"the {name} of key frames is {value!r}, not a finite number of at least 0")


SELF_FITTING = KeyFrameSettings(adaptive=True, local=True, local_gain=True, overhead=0.1, backs_off=True)
"""Settings for any network and video, which need no calibration. An analysis measures the `overhead`."""
