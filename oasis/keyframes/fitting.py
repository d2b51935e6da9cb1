"""Fit the constants of the transfer to a network, so that transferred frames resemble the network's own."""

import functools
from collections.abc import Callable, Sequence
from dataclasses import replace

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.keyframes.device import plain_float32
from oasis.keyframes.matching import Matcher
from oasis.keyframes.selection import Transferred
from oasis.keyframes.settings import KeyFrameSettings
from oasis.keyframes.stream import KeyFrameStream, Network
from oasis.keyframes.transfer import sharpness

DENOISING = (0.25, 0.5, 1.0, 2.0)
SHARPENING = (1.0, 1.25, 1.5)
SHARPNESS = 0.98
"""What transferred frames should keep of the network's sharpness. The rest would mostly amplify noise."""
NOISE = 4 / 127.5
"""The first clip is also used with so much noise, which shows whether the network removes noise."""
Clip = Float[Tensor, "3 3 h w"]


@torch.no_grad()
def fit_settings(network_for: Callable[[Clip], Network], clips: Sequence[Clip], scale: int) -> KeyFrameSettings:
    """Return the constants with which the middle one of three frames is nearest to the network's, and as sharp.

    Args:
        network_for: Returns the network for a clip.
        clips: Calibration clips of three frames, RGB in [-1, 1].
        scale: The upscaling factor.
    """
    generator = torch.Generator("cpu").manual_seed(0)
    noise = torch.randn(clips[0].shape, generator=generator, dtype=torch.float32, device="cpu").to(clips[0])
    trials = [(clip, functools.cache(network_for(clip))) for clip in (*clips, (clips[0] + NOISE * noise).clamp(-1, 1))]
    with plain_float32(clips[0].device):
        steps = [Transferred(1, (0, 2), Matcher(clip.float()).match([(1, 0, 2)], 0)[0], ()) for clip, _ in trials]
    expected = [network(1, None).float().clamp(-1, 1).permute(1, 2, 0) for _, network in trials]

    def transferred(settings: KeyFrameSettings) -> list[tuple[Tensor, Tensor]]:
        streams = (KeyFrameStream(clip, network, scale, settings) for clip, network in trials)
        frames = (stream.transferred(step).frame.clamp(-1, 1) for stream, step in zip(streams, steps, strict=True))
        return list(zip(frames, expected, strict=True))

    def error(settings: KeyFrameSettings) -> float:
        return sum(float((frame - other).square().mean().log()) for frame, other in transferred(settings))

    def softness(settings: KeyFrameSettings) -> float:
        ratios = [sharpness(frame) / sharpness(other).clamp(min=1e-9) for frame, other in transferred(settings)[:-1]]
        return abs(float(torch.stack(ratios).mean()) - SHARPNESS)

    settings = KeyFrameSettings()
    settings = min((replace(settings, denoising=value) for value in DENOISING), key=error)
    return min((replace(settings, sharpening=value) for value in SHARPENING), key=softness)
