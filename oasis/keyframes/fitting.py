"""The legacy entry point for fitting key frames, which now fit themselves."""

from collections.abc import Callable, Sequence

from torch import Tensor

from oasis.keyframes.settings import SELF_FITTING, KeyFrameSettings
from oasis.keyframes.stream import Network


def fit_settings(network_for: Callable[[Tensor], Network], clips: Sequence[Tensor], scale: int) -> KeyFrameSettings:
    """Return `SELF_FITTING`, which does better than constants from calibration clips."""
    return SELF_FITTING
