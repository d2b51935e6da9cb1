"""The work that key frames add to that of the network, in a form that can be timed."""

import functools
from collections import deque
from collections.abc import Callable
from dataclasses import replace

import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.networks.keyframes.selection import Transferred
from oasis.networks.keyframes.settings import SELF_FITTING
from oasis.networks.keyframes.stream import KeyFrameStream

_WITHOUT_LIMITS = replace(SELF_FITTING, tolerance=1e9, regions=False, overhead=0.0)


def transfer_call(frames: Float[Tensor, "t 3 h w"], scale: int) -> Callable[[], int]:
    """Return a function that matches and transfers the frames of a short clip, and returns how many it transferred.

    Bicubic upscaling stands in for the network, and has already run.
    """
    return functools.partial(_transfer, frames, F.interpolate(frames, scale_factor=scale, mode="bicubic"), scale)


def _transfer(frames: Float[Tensor, "t 3 h w"], outputs: Float[Tensor, "t 3 y x"], scale: int) -> int:
    stream = KeyFrameStream(frames, lambda number, _: outputs[number], scale, _WITHOUT_LIMITS)
    steps = list(stream.steps())
    deque(stream.outputs(steps), maxlen=0)
    return sum(isinstance(step, Transferred) for step in steps)
